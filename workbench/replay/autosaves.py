"""The opt_states that learners adopted from an autosave.

The tape has only the local step and the digest of such a state. So a replay keeps the opt_state when it recomputes
that step.
"""

from typing import TYPE_CHECKING

from workbench.protocol.records import Record, adopts_autosave
from workbench.replay.program import Programs
from workbench.training.checkpoints.disk_arrays import move_to_disk
from workbench.training.checkpoints.saved_opt_state import SavedOptState

if TYPE_CHECKING:
    from workbench.training.learner_arithmetic import LearnerArithmetic


class ReplayedAutosaves:
    """The opt_states that some step of the ``programs`` adopts from an autosave. No others are kept."""

    def __init__(self, programs: Programs) -> None:
        # Both are by process and local step. An adoption has that step in its column ``version``.
        records = (step.record for step in programs.iterate_steps())
        self._wanted = {(record.process, record.version) for record in records if adopts_autosave(record)}
        self._saved: dict[tuple[int, int], SavedOptState] = {}

    def keep_if_wanted(self, step_ended: Record, executor: LearnerArithmetic) -> None:
        """Keep the opt_state of an executor that has just made an inner step, if it will be adopted."""
        key = (step_ended.process, step_ended.step)
        if key in self._wanted:
            self._saved[key] = SavedOptState(step_ended.step, move_to_disk(executor.state.read_opt_state()))

    def find_adopted(self, adoption: Record) -> SavedOptState | None:
        """Return the opt_state that a record adopts; None if its step has not been computed."""
        return self._saved.get((adoption.process, adoption.version))
