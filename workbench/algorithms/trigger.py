"""Slot ``trigger``: whether a round that is due merges, from short summaries of the learners' drift.

A trigger is a function of its options that returns two functions. ``summarize(drift, ctx)`` runs in each learner after
the step at which a fragment is due: drift (n,) float32 is its params minus their base. It returns a few numbers.
``should_merge(summaries)`` runs in the syncer, on a list of those as float64 arrays.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass

import numpy as np

from workbench.algorithms.context import PartContext
from workbench.algorithms.custom_parts import RuleFailed, running
from workbench.config.registry import read_part, where

FOLDER = "triggers"
SUMMARY, SUMMARY_OF = "drift_summary", "drift_summary_of"
"""Names among the measures of a step: the summary, and the fragment and base version that it is about."""
SUMMARY_ERROR = "drift_summary_error"
"""Name of the line of an error, which stands in the place of the summary."""
NUMBERS_MAX = 4096
"""Longest summary. Each is on the tape."""
NUMBER_BYTES = 4


@dataclass(frozen=True, kw_only=True)
class DriftContext(PartContext):
    """Read-only facts for ``summarize``; ``seed`` is the same for all learners and steps of a fragment."""

    last_update: np.ndarray | None  # (n,): the base minus the version before it; None if the learner never had that


def summary_of(value: str, drift: np.ndarray, ctx: DriftContext) -> list[float]:
    """Return a learner's summary, rounded to float32; `RuleFailed` for an error or too many numbers."""
    part = read_part(value)
    with running(FOLDER, part) as function, np.errstate(all="ignore"):
        summarize, _ = function(**part.options)
        summary = np.asarray(summarize(drift, ctx), np.float64).astype(np.float32).ravel()
    if not 1 <= summary.size <= NUMBERS_MAX:
        raise RuleFailed(
            f"{where(FOLDER, part)}: its summary has {summary.size:,} numbers; allowed: 1 to {NUMBERS_MAX}"
        )
    return [float(number) for number in summary]


def is_triggered(value: str, summaries: Sequence[Sequence[float]]) -> bool:
    """Return whether learners with these summaries are merged; `RuleFailed` for an error."""
    part = read_part(value)
    with running(FOLDER, part) as function:
        _, should_merge = function(**part.options)
        answer = should_merge([np.array(summary) for summary in summaries])
    if not isinstance(answer, bool | np.bool_):
        raise RuleFailed(f"{where(FOLDER, part)}: it returned {type(answer).__name__}; expected True or False")
    return bool(answer)
