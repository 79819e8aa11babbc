"""Causes of a lead beside the compared setting: a state that was reset, or an outer step of another length."""

from typing import Any

from workbench.analysis.compare.caveats import has_caveat
from workbench.analysis.compare.judge import Judge
from workbench.analysis.compare.side_tables import OF_LOSS, read_keys
from workbench.analysis.compare.sides import Side
from workbench.config.learning_rates import OUTER_LEARNING_RATES, UNKNOWN_OUTER
from workbench.config.outer_step import step_length_change
from workbench.reporting.caveat import Caveat
from workbench.reporting.side_effects import PARTS, SideEffects
from workbench.utils.formatting import listed


def find_other_causes(judge: Judge, leading_label: Any, trailing_label: Any) -> tuple[Caveat, ...]:
    """Return what else may explain why one of a judge's sides has a better loss than another.

    If one is a what-if of the other, its header has the side effects of its change. Otherwise the settings tell
    whether the outer step has another length. That length counts only if an outer learning rate was not tuned.
    """
    leading = judge.sides[leading_label]
    trailing = judge.sides[trailing_label]
    if judge.criterion.variable not in OF_LOSS or not leading.counted or not trailing.counted:
        return ()
    needs_tuning = has_caveat(judge.rule(leading_label, trailing_label).caveats, "untuned")
    is_step_untuned = needs_tuning and (_has_untuned_outer_rate(leading) or _has_untuned_outer_rate(trailing))

    for child, parent in ((leading, trailing), (trailing, leading)):
        side_effects = read_side_effects(child)
        if any(side_effects) and _is_what_if_of(child, parent):
            if not is_step_untuned:
                side_effects = SideEffects(reset=side_effects.reset)
            return name_side_effects(side_effects, child.name)

    leading_settings = leading.counted[0].settings
    trailing_settings = trailing.counted[0].settings
    if not (is_step_untuned and leading_settings and trailing_settings):
        return ()
    step_length = step_length_change(before=trailing_settings, after=leading_settings)
    return name_side_effects(SideEffects(step_length=step_length), leading.name)


def read_side_effects(side: Side) -> SideEffects:
    """Return the side effects in the header of a side's first run; only a what-if has any."""
    lineage = side.counted[0].header.get("parent") or {}
    return SideEffects(**lineage.get("side_effects", {}))


def name_side_effects(side_effects: SideEffects, subject: str) -> tuple[Caveat, ...]:
    """Return a caveat for each side effect of the change that ``subject`` names."""
    caveats = []
    if side_effects.reset:
        parts = listed([PARTS[key] for key in side_effects.reset])
        caveats.append(Caveat("state_reset", f"{subject} also resets the state of {parts}"))
    if side_effects.step_length:
        caveats.append(Caveat("untuned", f"{subject} {side_effects.step_length}"))
    return tuple(caveats)


def _is_what_if_of(child: Side, parent: Side) -> bool:
    """Return whether the first run of ``child``, which must be a what-if, branched from the first run of ``parent``."""
    return child.counted[0].header["parent"]["run_id"] == parent.counted[0].header.get("run_id")


def _has_untuned_outer_rate(side: Side) -> bool:
    """Return whether a side has an outer learning rate that was neither tuned nor swept."""
    untuned_keys = read_keys(side.table, "untuned") & {*OUTER_LEARNING_RATES, UNKNOWN_OUTER}
    swept_keys = set(side.table.coords)
    return any(key not in swept_keys for key in untuned_keys)
