"""The check that this process reproduces a run, before an answer builds on its past.

A change that acts from the start shares no past with its parent. The parent is then replayed first, for at least four
steps per learner and until a fragment has been merged twice. The same is done for an early fork, and for at least one
merge if the fork closely follows its checkpoint. After an edit of its script, the whole run is replayed.

Rounding does not explain a first loss that is off by more than 0.1 %, although device and kernels are the run's, and
for a script also processor and jaxlib. That raises ``ReplayDiffers`` in any environment.
"""

import math
from collections.abc import Sequence
from contextlib import closing

import numpy as np

from workbench.config.capabilities import checkpoints_all_state, steps_in_process
from workbench.errors import ReplayDiffers
from workbench.protocol.events import MergeDone
from workbench.protocol.records import Kind, Record
from workbench.replay.approximation import ApproximationCheck
from workbench.replay.checkpoint_start import read_programs_from_checkpoint
from workbench.replay.differences import DifferenceLog
from workbench.replay.environment import may_round_coarsely
from workbench.replay.execution import Replay
from workbench.replay.extent import restrict_to_cut
from workbench.replay.learners import compare_step
from workbench.replay.program import Programs, ProgramStep, read_programs
from workbench.replay.stored_checkpoints import RecordedCheckpoint
from workbench.replay.syncer import compare_merge
from workbench.replay.what_if.parent import ParentRun
from workbench.training.learner_arithmetic import StepResult
from workbench.training.programs import open_program
from workbench.training.trainer import Program
from workbench.virtual.backend import StepOutput

STEPS_MIN = 4
"""Fewest steps for each learner that are compared. Another opt_state shows only in the losses after an update."""
ROUNDING_MAX = 1e-3
"""Largest relative difference with which a loss can leave the tape's through the rounding of float32."""


class PastCheck:
    """The comparison of recomputed steps and merges with the tape, as far as a question leaves them as they are.

    Its methods raise `ReplayDiffers` at the first difference that this machine's environment does not explain.

    Parameters
    ----------
    parent : ParentRun
    unchanged_events : int
        Number of the parent's first records that must come out as recorded.
    is_restored : bool
        Whether the learners begin with a stored state, which is then the likely cause of a difference.
    """

    def __init__(self, parent: ParentRun, unchanged_events: int, is_restored: bool = False) -> None:
        self._parent = parent
        self._unchanged_events = unchanged_events
        self._is_restored = is_restored
        self._environment = ApproximationCheck(parent.tape)
        # Metrics are not compared: a script may log its speed, which no answer rests on.
        self._differences = DifferenceLog(compares_measures=False)
        self._may_round_coarsely = may_round_coarsely(parent.tape)

    @property
    def approximation(self) -> str:
        """A clause that says how far another environment has moved the past from the tape's; empty if they agree."""
        return self._environment.describe(self._differences)

    @property
    def largest_gap(self) -> float:
        """Largest relative difference of a loss or a norm from the tape's."""
        return self._differences.largest

    def compare_step(self, step: ProgramStep, output: StepOutput) -> None:
        """Compare the result of a recomputed inner step with its record, unless the change may alter it."""
        if step.event < self._unchanged_events:
            compare_step(self._differences, self._locate_on_tape(step.event), StepResult(*output))
            self._raise_unless_explained()

    def compare_merge(self, events: range, done: MergeDone) -> None:
        """Compare a recomputed merge with its record, which is among the ``events`` of the parent's reaction to it."""
        for event in events:
            record = self._parent.records[event]
            if event < self._unchanged_events and record.kind == Kind.MERGED and record.round == done.round:
                compare_merge(self._differences, self._locate_on_tape(event), done)
                self._raise_unless_explained()

    def replay_beyond_fork(self, program: Program, checkpoint: RecordedCheckpoint | None) -> None:
        """Replay some of the unchanged parent, if the past that it shares is too short to show a difference.

        Parameters
        ----------
        program : Program
            The answer's model and data, which may have other settings than the parent.
        checkpoint : RecordedCheckpoint or None
            Where the replay begins; None for the start of the run.
        """
        parent = self._parent
        stop = self._count_events_needed(checkpoint)
        if stop <= self._unchanged_events:
            return
        program.close()  # a device may have no room for further copies of a script
        programs = self._read_programs(checkpoint, stop)
        if program.config != parent.config:
            program = open_program(parent.config, program.corpus, source=program.source)
        with closing(Replay(parent.config, program, programs, findings=self._differences)) as replay:
            replay.run(progress=lambda done, total: self._raise_unless_explained())
        self._raise_unless_explained()

    def _count_events_needed(self, checkpoint: RecordedCheckpoint | None) -> int:
        """Return up to which event the parent must be reproduced, so that a difference would show."""
        parent = self._parent
        if self._environment.edits:  # an edit of the script may act at any step
            return len(parent.records)
        steps = STEPS_MIN * parent.config.learners
        if checkpoint is not None:
            return find_end_of_work(parent.records, checkpoint.event - parent.omitted_events, steps, merges=1)
        # Only a fragment's second merge reads an outer state.
        return find_end_of_work(parent.records, first=0, steps=steps, merges=parent.config.fragments + 1)

    def _read_programs(self, checkpoint: RecordedCheckpoint | None, stop: int) -> Programs:
        """Return the parent's programs from a checkpoint, or from the start, up to the event ``stop``."""
        parent = self._parent
        if checkpoint is None:
            return read_programs(parent.records[:stop], parent.meshes)
        omitted = parent.omitted_events
        later_records = parent.records[checkpoint.event - omitted :]
        programs = read_programs_from_checkpoint(
            parent.tape, parent.config, parent.checkpoints, checkpoint, records=later_records
        )
        is_wanted = np.arange(omitted + len(parent.records)) < omitted + stop  # (event,)
        return restrict_to_cut(programs, is_wanted)

    def _locate_on_tape(self, event: int) -> ProgramStep:
        """Return a record with the tape's own number for its event, which an error message names."""
        return ProgramStep(self._parent.omitted_events + event, self._parent.records[event])

    def _raise_unless_explained(self) -> None:
        """Raise `ReplayDiffers` if a difference has been found, unless it can be another environment's rounding."""
        differences = self._differences
        if differences.first is None:
            return
        may_be_rounding = self._may_round_coarsely or differences.first_loss_gap <= ROUNDING_MAX
        if self._environment.differences and may_be_rounding and math.isfinite(differences.largest):
            return
        if self._is_restored and not checkpoints_all_state(self._parent.config):
            raise ReplayDiffers(
                f"a restored copy of the script does not reproduce the run: {differences.first.text()}; "
                "pass the state that it keeps between steps to join in carry="
            )
        raise ReplayDiffers(
            f"the run's past does not come out as recorded: {differences.first.text()}; {self._suggest_cause()}"
        )

    def _suggest_cause(self) -> str:
        if self._environment.edits:
            return f"{'; '.join(self._environment.edits)}; undo that edit, or train the run again"
        if not steps_in_process(self._parent.config):
            return "the script may load a checkpoint of its own, read data that has changed, or lack a seed"
        return (
            "custom code may lack a seed, keep values outside of its state, or use a file or an environment variable "
            "that has changed; workbench audit checks the hardware"
        )


def find_end_of_work(records: Sequence[Record], first: int, steps: int, merges: int) -> int:
    """Return the event after the merge by which some work is done; the end of the records if it never is.

    Parameters
    ----------
    records : sequence of Record
    first : int
        The event from which the work counts.
    steps, merges : int
        The work: at least so many inner steps of all learners together, and so many merges.
    """
    for event in range(first, len(records)):
        kind = records[event].kind
        if kind == Kind.STEP_ENDED:
            steps -= 1
        elif kind == Kind.MERGED:
            merges -= 1
            if steps <= 0 and merges <= 0:
                return event + 1
    return len(records)
