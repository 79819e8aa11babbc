"""The side effects of a plan: states that its changes reset, and outer steps of another length.

A state is reset if an outer optimiser, merge rule, correction or codec that has a state is replaced during the run.
Other options of the same part keep the state. The outer step gets longer or shorter if the merge rule changes between
``mean``, ``rda`` and ``rda_all``, or the momentum of ``sgd``, ``nesterov`` and ``heavy_ball`` changes. Its length may
change if the merge rule or outer optimiser changes in any other way, or the correction or the discount on staleness
does. It is not mentioned if the outer learning rate changes too. Here the length follows from the settings. An effect
measures it, in these cases and after every change of the merge rule.

A live change that is left out counts too. An effect names them in its coordinate ``side_effects``. Comparisons and
verdicts repeat them for a what-if and its parent. For other runs they name the length of the step, unless the outer
learning rate was varied.
"""

from collections.abc import Iterator, Mapping
from functools import partial
from itertools import permutations
from typing import Any, NamedTuple

from workbench.algorithms.kept_steps import find_kept_steps
from workbench.algorithms.outer import OUTER_OPTIMIZERS
from workbench.algorithms.part_state import keeps_state
from workbench.config import flatten
from workbench.config.fold_counts import fold_caveats
from workbench.config.keys import slot_of, with_options
from workbench.config.outer_step import step_length_change
from workbench.config.registry import has_sources
from workbench.protocol.details import changed_values
from workbench.protocol.records import Kind
from workbench.protocol.settings import MERGE_KEYS, is_another_part, live_value
from workbench.replay.what_if.change_point import find_config_in_force, list_setting_changes
from workbench.replay.what_if.parent import ParentRun
from workbench.replay.what_if.plan import WhatIfPlan
from workbench.reporting.caveat import Caveat
from workbench.reporting.side_effects import PARTS, SideEffects


class _Switch(NamedTuple):
    """A change in which the answer and its parent differ: the question's own, or a live change that it leaves out."""

    event: int  # of the parent, at which it is made
    before: Mapping[str, Any]  # all settings by key
    after: Mapping[str, Any]


def find_side_effects(plan: WhatIfPlan) -> SideEffects:
    """Return the parts whose states a plan resets, and how it changes the length of the outer step."""
    switches = list(_find_switches(plan))
    late_switches = [switch for switch in switches if _follows_a_round(plan.parent, switch.event)]
    reset_parts = tuple(key for key in PARTS if any(_resets_state(key, switch) for switch in late_switches))
    for switch in switches:
        length_change = step_length_change(switch.before, switch.after)
        if length_change:
            return SideEffects(reset_parts, length_change)
    return SideEffects(reset_parts)


def changes_merge_rule(plan: WhatIfPlan) -> bool:
    """Return whether a plan sets another merge rule, or leaves out a live change that did."""
    return any(switch.before["merge"] != switch.after["merge"] for switch in _find_switches(plan))


def side_effect_caveats(plan: WhatIfPlan) -> Iterator[Caveat]:
    """Yield a caveat for each side effect, which says how to avoid it.

    Also yield one if a custom fold replaces a built-in one that counts a learner's steps differently, or vice versa.
    """
    yield from find_side_effects(plan).caveats()
    for switch in _find_switches(plan):
        for fold, other_fold in permutations([switch.before["fold"], switch.after["fold"]]):
            yield from fold_caveats(fold, other_fold, partial(_counts_kept_steps, fold))


def _counts_kept_steps(fold: str) -> bool:
    """Return whether a custom fold keeps the steps made since a contribution.

    It is False if this process lacks the fold's source, and so cannot try it.
    """
    return has_sources(fold) and find_kept_steps(fold).since_sent


def _find_switches(plan: WhatIfPlan) -> Iterator[_Switch]:
    """Yield the question's own change of settings, if any, and then each live change that it leaves out."""
    parent = plan.parent
    if plan.changes.values:
        event = 0 if plan.change_point is None else plan.change_point.event
        before = flatten(find_config_in_force(parent, plan.question.from_round))
        yield _Switch(event, before, after=flatten(plan.changes.config))

    for change in plan.incidents.removed_changes:
        record = parent.records[change.event]
        before = flatten(parent.config)
        for values in list_setting_changes(parent.records[: change.event], record.setting - 1):
            before = _apply_live_change(before, values)
        yield _Switch(change.event, before, after=_apply_live_change(before, changed_values(record.detail)))


def _apply_live_change(settings: dict[str, Any], requested: Mapping[str, Any]) -> dict[str, Any]:
    """Return the settings with the ``requested`` values for `MERGE_KEYS`, and for the parts that can have a state.

    An option such as ``merge.trim`` is written into the value of its slot, ``merge``. Other keys are ignored.
    """
    keys = {*MERGE_KEYS, *PARTS}
    values = {key: live_value(key, value) for key, value in requested.items() if (slot_of(key) or key) in keys}
    return settings | with_options(values, lambda slot: settings[slot])


def _follows_a_round(parent: ParentRun, event: int) -> bool:
    """Return whether a round has been opened before an event, so that a part can have a state by then."""
    if event > 0 and parent.origin_place.merges > 0:
        return True
    return any(record.kind == Kind.ROUND_OPENED for record in parent.records[:event])


def _resets_state(key: str, switch: _Switch) -> bool:
    """Return whether a switch replaces the part in the slot ``key``, and that part had a state which mattered."""
    before = switch.before
    if key == "outer":
        has_idle_momentum = before["outer"] in OUTER_OPTIMIZERS and not before["outer_momentum"]
        # A momentum of 0 has no effect, and a method that sends gradients has no outer optimiser.
        if has_idle_momentum or before["inner.payload"] == "gradient":
            return False
    return is_another_part(before[key], switch.after[key]) and keeps_state(key, before[key])
