"""The subject of a question in words."""

from collections.abc import Sequence
from typing import NamedTuple

from workbench.effects.codes import ARTICLE, NO_CHANGE
from workbench.effects.findings import identify_new_settings
from workbench.replay.what_if.incidents.faults import describe_added_fault
from workbench.replay.what_if.plan import WhatIfPlan

NAMED_MAX = 3
"""Most faults that a sentence names."""


class EffectSubject(NamedTuple):
    """The faults or settings that a question is about."""

    name: str  # as a heading: ``kill of L1``, ``setting merge = mean``
    happened: bool  # the run had it, and the changed arm only leaves it out

    @property
    def phrase(self) -> str:
        """The name as it stands in a sentence."""
        if self.happened:
            return ARTICLE + self.name
        return self.name


def name_subject(plan: WhatIfPlan) -> EffectSubject:
    """Return the subject of a question: the incidents that it leaves out if that is all, else all that it does."""
    left_out = plan.incidents.removed_names
    adds_something = bool(plan.changes.values or plan.incidents.added_faults)
    if not left_out and not adds_something:
        return EffectSubject(name=NO_CHANGE, happened=False)
    if not adds_something:
        return EffectSubject(name=_join_incident_names(left_out), happened=True)

    actions = []
    if left_out:
        actions.append(f"leaving out the {_join_incident_names(left_out)}")
    if plan.incidents.added_faults:
        actions.append(_describe_added_faults(plan))
    if plan.changes.values:
        actions.append(_describe_new_settings(plan))
    return EffectSubject(name=" and ".join(actions), happened=False)


def _join_incident_names(names: Sequence[str]) -> str:
    """Return words that follow an article: ``A and the B``, or ``A and 3 more``."""
    if len(names) > NAMED_MAX:
        return f"{names[0]} and {len(names) - 1} more"
    return " and the ".join(names)


def _describe_added_faults(plan: WhatIfPlan) -> str:
    faults = plan.incidents.added_faults
    if len(faults) > NAMED_MAX:
        return f"adding {len(faults)} faults"
    return " and ".join(f"adding the {describe_added_fault(fault, plan.parent.began_ns)}" for fault in faults)


def _describe_new_settings(plan: WhatIfPlan) -> str:
    """Name the changed settings that the user typed, not those that follow from them; all if none was typed so."""
    changed_settings = plan.changes.values
    typed_settings = {key: value for key, value in changed_settings.items() if key in plan.question.values}
    return identify_new_settings(typed_settings or changed_settings, plan.question.from_round)
