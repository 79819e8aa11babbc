"""Opt_states that learners took from an autosave, computed again at the steps that the tape names."""

from __future__ import annotations

from typing import TYPE_CHECKING

from workbench.protocol.records import Record, adopts_autosave
from workbench.replay.program import Programs
from workbench.training.checkpoints.disk_arrays import move_to_disk
from workbench.training.checkpoints.saved_opt_state import SavedOptState

if TYPE_CHECKING:
    from workbench.training.learner_arithmetic import LearnerArithmetic


class ReplayedAutosaves:
    """Opt_states that the ``programs`` take, by process and local step."""

    def __init__(self, programs: Programs) -> None:
        records = (step.record for steps in programs.steps.values() for step in steps)
        self._wanted = {(r.process, r.version) for r in records if adopts_autosave(r)}
        self._saved: dict[tuple[int, int], SavedOptState] = {}

    def after_step(self, r: Record, executor: LearnerArithmetic) -> None:
        """Keep the opt_state after the step of a record, if it will be taken."""
        if (r.process, r.step) in self._wanted:
            self._saved[r.process, r.step] = SavedOptState(r.step, move_to_disk(executor.state.read_opt_state()))

    def taken(self, adoption: Record) -> SavedOptState | None:
        """Return the opt_state that a record takes; None if its step was not computed."""
        return self._saved.get((adoption.process, adoption.version))
