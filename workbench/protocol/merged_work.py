"""The work that a MERGED record has brought into the model.

The record lists every contribution that its round took, and the protocol acknowledges them all. But the arithmetic
leaves out those of weight 0, so whatever reports merged work must leave them out too.

All others enter the merge. Whether the merge rule then used them is known only if it has reported its weights.
"""

from typing import NamedTuple

from workbench.protocol.details import Detail

ZERO_WEIGHT = "zero_weight"
"""Reason for which a contribution that a merge lists is not merged."""


class ListedWork(NamedTuple):
    """A contribution that a merge lists, captured after the local ``step``."""

    learner: int
    step: int
    tokens: int


def weightless_learners(detail: Detail) -> list[int]:
    """Return the learners whose contributions to a merge have weight 0. An imported merge has no weights."""
    weights = zip(detail.get("learners", ()), detail.get("weights", ()), strict=False)
    return [learner for learner, weight in weights if weight == 0]


def merged_learners(detail: Detail) -> list[int]:
    """Return the learners whose contributions have entered a merge."""
    weightless = weightless_learners(detail)
    return [learner for learner in detail.get("learners", ()) if learner not in weightless]


def weightless_work(detail: Detail) -> list[ListedWork]:
    """Return the contributions to a merge that have weight 0."""
    weightless = weightless_learners(detail)
    if not weightless:
        return []
    columns = detail["learners"], detail.get("steps_captured", ()), detail.get("c_tokens", ())
    listed = map(ListedWork, *columns, strict=False)
    return [work for work in listed if work.learner in weightless]


def weightless_tokens(detail: Detail) -> int:
    """Return the part of a MERGED record's ``tokens`` that has weight 0."""
    return sum(work.tokens for work in weightless_work(detail))


def rule_weight_by_learner(detail: Detail) -> dict[int, float]:
    """Return the weight that the merge rule reported for each learner that reached it; empty without a report."""
    weightless = weightless_learners(detail)
    weights = zip(detail.get("learners", ()), detail.get("rule_weights", ()), strict=False)
    return {learner: weight for learner, weight in weights if learner not in weightless}
