"""Causes of a lead beside the compared setting: a state that was reset, or an outer step of another length."""

from __future__ import annotations

from typing import Any

import numpy as np

from workbench.analysis.compare.caveats import OF_LOSS
from workbench.analysis.compare.judge import Judge
from workbench.analysis.compare.sides import Side
from workbench.config.aliases import documented_key
from workbench.config.learning_rates import OUTER_LEARNING_RATES, UNKNOWN_OUTER
from workbench.config.outer_step import step_length_change
from workbench.utils.side_effects import SideEffects


def recorded_side_effects(side: Side) -> SideEffects:
    """Return the side effects in the header of a what-if; none for any other run."""
    return SideEffects(**_lineage(side).get("side_effects", {}))


def other_cause(judge: Judge, leading: Any, behind: Any) -> str:
    """Return a sentence on what else may explain the lead of one side over another, by label; it may be empty."""
    first, second = (judge.sides[label] for label in (leading, behind))
    if judge.criterion.variable not in OF_LOSS or not (first.counted and second.counted):
        return ""
    is_untuned = "untuned" in dict(judge.rule(leading, behind).caveats) and any(map(_has_untuned_step, (first, second)))
    for child, parent in ((first, second), (second, first)):
        side_effects = recorded_side_effects(child)
        if any(side_effects) and _lineage(child)["run_id"] == parent.counted[0].header.get("run_id"):
            sentence = (side_effects if is_untuned else side_effects._replace(step_length="")).sentence
            return sentence and f"For {child.name}: {sentence}"
    settings = [side.counted[0].settings for side in (second, first)]
    predicate = step_length_change(*settings) if is_untuned and all(settings) else ""
    return predicate and f"{first.name} {predicate}."


def _lineage(side: Side) -> dict[str, Any]:
    return side.counted[0].header.get("parent") or {}


def _has_untuned_step(side: Side) -> bool:
    rates = {rate for text in np.ravel(side.table.get("untuned", ())) for rate in str(text).split()}
    unswept = {rate for rate in rates if not {rate, documented_key(rate)} & set(side.table.coords)}
    return bool(unswept & {*OUTER_LEARNING_RATES, UNKNOWN_OUTER})
