"""Part of the supervisor's machine that knows whether evaluations work, and why a validation loss is missing."""

from typing import TYPE_CHECKING

from workbench.supervisor import events as ev

if TYPE_CHECKING:
    from workbench.supervisor.machine import Supervisor

LAST_STARTS_MAX = 2
"""Evaluators that are started after training has ended."""


class EvaluationWatch:
    """State of a run's evaluations.

    Attributes
    ----------
    status
        Whether any is pending, and how long the last one took.
    failure
        Why validation losses are missing, if any are.
    """

    def __init__(self, core: Supervisor) -> None:
        self._core = core
        self.status = ev.EvaluationStatus(False)
        self.failure: str | None = None
        self._last_starts = 0
        self._is_abandoned = False

    @property
    def is_pending(self) -> bool:
        return self.status.pending and not self._is_abandoned

    def note_status(self, pending: bool, seconds: float) -> None:
        self.status = ev.EvaluationStatus(pending, seconds)
        self._core.ending.advance()

    def note_failure(self, cause: str) -> None:
        self.failure = self.failure or cause

    def ensure_evaluator(self) -> None:
        """Start an evaluator for the last evaluation unless there is one; the learners have left their devices."""
        evaluator = self._core.evaluator
        if evaluator.alive or evaluator.state == "starting":
            return
        if self._last_starts == LAST_STARTS_MAX or self._core.ending.finished in ev.EVICTIONS:
            self.abandon(self.describe_exit())
            return
        self._last_starts += 1
        self._core.starts.start_now(evaluator)

    def abandon(self, cause: str) -> None:
        """Stop waiting for the last evaluation. An evicted run lacks nothing by that: it evaluates when it resumes."""
        self._is_abandoned = True
        if self._core.ending.finished not in ev.EVICTIONS:
            self.note_failure(cause)

    def describe_exit(self) -> str:
        """Return why the last evaluator ended."""
        evaluator = self._core.evaluator
        cause = evaluator.cause if evaluator.has_hung else f"the evaluator failed ({evaluator.cause})"
        return f"{cause}; see logs/evaluator.log"
