"""The end of a run by its merges, a budget or a loss, and the times of evaluations."""

from __future__ import annotations

import math
from collections.abc import Iterable

from workbench.protocol.records import EVALUATOR, UNSET, Kind, Record
from workbench.protocol.syncer import loop_end
from workbench.protocol.syncer.state import SyncerState

REACHED = ("rounds", "tokens", "seconds", "loss", "script")
"""Reasons for the planned end of a run."""
BUDGETS = REACHED[1:]
"""Ends before the last of the rounds: those of `workbench.config.UntilConfig`, and that of a script's loop."""


def reached(state: SyncerState, now: int) -> str:
    """Return the first of `REACHED` that applies; empty while the run must continue."""
    fixed = state.fixed
    if state.rounds_done >= fixed.rounds:
        return "rounds"
    if loop_end.is_over(state):
        return "script"
    if fixed.until_tokens and state.tokens_made >= fixed.until_tokens:
        return "tokens"
    if fixed.until_ns and state.began_at != UNSET and now - state.began_at >= fixed.until_ns:
        return "seconds"
    return "loss" if state.loss_reached else ""


def wake_at(state: SyncerState) -> int | None:
    """Return the time at which the budget of seconds is spent [ns]; None without one."""
    fixed = state.fixed
    return state.began_at + fixed.until_ns if fixed.until_ns and state.began_at != UNSET else None


def count_progress(state: SyncerState, records: Iterable[Record]) -> None:
    """Count the tokens of new steps, and note when the target loss is reached, if the run has such a budget."""
    fixed = state.fixed
    if not fixed.until_tokens and not fixed.until_loss:
        return
    for record in records:
        if record.kind == Kind.STEP_ENDED and fixed.until_tokens:
            state.tokens_made += record.tokens
        elif record.kind == Kind.EVALUATED and record.process == EVALUATOR and record.value <= fixed.until_loss:
            state.loss_reached = True


FIRST_PARTS = 5
"""Evaluations in the first ``eval_every`` merges, where the loss of a new model falls fastest."""
FALL = 0.1
"""Relative fall of the loss between two evaluations above which the next evaluation starts at once."""


def spacing(merges: int, every: int) -> int:
    """Return the number of merges until the next evaluation, when ``merges`` are done.

    In virtual time this alone determines when a run is evaluated.

    Examples
    --------
    >>> spacing(20, 50), spacing(50, 50), spacing(0, 3)
    (10, 50, 1)
    """
    return every if merges >= every else max(1, every // FIRST_PARTS)


def is_evaluation_due(rounds_done: int, evaluated_round: int, every: int) -> bool:
    """Return whether a multiple of `spacing` lies after ``evaluated_round``; declined rounds count in both numbers.

    >>> is_evaluation_due(103, 98, 50), is_evaluation_due(149, 103, 50), is_evaluation_due(0, -1, 50)
    (True, False, True)
    """
    apart = spacing(rounds_done, every)
    return every > 0 and rounds_done // apart > evaluated_round // apart


def falls_fast(before: float | None, loss: float) -> bool:
    """Return whether a loss has fallen by more than `FALL` since the previous evaluation."""
    return before is not None and math.isfinite(before) and loss < (1 - FALL) * before
