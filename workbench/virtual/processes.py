"""Processes of a virtual run: a machine with its state in the operating system, and the evaluator."""

from __future__ import annotations

from collections import deque
from collections.abc import Sequence
from typing import TYPE_CHECKING, Any, cast

from workbench.algorithms.fragments import FragmentLayout
from workbench.faults.active import Corruptions
from workbench.protocol.actions import StartStep
from workbench.protocol.details import Detail
from workbench.protocol.learner import input_log
from workbench.protocol.learner import machine as learner_module
from workbench.protocol.learner import state as learner_state
from workbench.protocol.records import EVALUATOR, SYNCER, AuxiliaryProcess, Kind, Record, process_of
from workbench.protocol.settings import FixedSettings, LearnerSettings
from workbench.protocol.syncer import machine as syncer_module
from workbench.protocol.syncer.budget import is_evaluation_due, spacing
from workbench.protocol.syncer.restart import MergedFragment
from workbench.protocol.syncer.state import SyncerState

if TYPE_CHECKING:
    from workbench.virtual.world import World


class VirtualProcess:
    """Common state of learners and the syncer: alive, suspended, and inputs that wait meanwhile."""

    alive = True
    started = False
    stops = 0
    scheduled_wake = -1

    def __init__(self, machine: Any, process: int) -> None:
        self.machine = machine
        self.process = process
        self.queue: deque[Any] = deque()


class VirtualLearner(VirtualProcess):
    """A learner process with its present step."""

    step: StartStep | None = None
    step_start = step_end = step_left = injected_ns = token = 0
    progress = time_factor = 1.0
    compute_ns = 0  # length of the step without faults
    has_stepped = False
    is_hung = False  # a fault blocks its step, or the next one that it begins
    blocked_ns = 0  # time for which the step was blocked before ``blocked_since_ns``
    blocked_since_ns: int | None = None
    hung_at_ns: int | None = None  # when the blocked step reaches its limit

    def __init__(
        self, learner: int, number: int, fixed: FixedSettings, settings: LearnerSettings, journalled: bool = False
    ) -> None:
        machine_type = input_log.JournalledLearner if journalled else learner_module.LearnerMachine
        super().__init__(machine_type(learner_state.new_state(learner, number, fixed, settings)), process_of(learner))
        self.learner = learner
        self.number = number
        self.poisons = Corruptions()


class VirtualSyncer(VirtualProcess):
    """The syncer process; ``incarnation`` tells its operations from an earlier one's, ``sent`` counts messages."""

    sent = 0

    def __init__(self, state: SyncerState, incarnation: int, layouts: Sequence[FragmentLayout] = ()) -> None:
        super().__init__(syncer_module.SyncerMachine(state, layouts), SYNCER)
        self.incarnation = incarnation

    def next_serial(self) -> int:
        self.sent += 1
        return input_log.first_number(self.machine.state.incarnation) + self.sent


class EvaluationHistory:
    """Past evaluations, and the tokens merged until then; ``sizes`` of the fragments weigh their tokens."""

    def __init__(self, world: World, sizes: Sequence[int]) -> None:
        self._world = world
        self._sizes = list(sizes)
        self.process = AuxiliaryProcess(EVALUATOR)
        self.evaluated_at = -1  # merges at the last evaluation, -1 for none
        self._evaluated_round = -1  # with the declined rounds
        self.last_loss: float | None = None
        self.merged_tokens = [0] * len(self._sizes)

    def begin_again(self, fragments: Sequence[MergedFragment]) -> None:
        """Continue after a resume or a return to a checkpoint."""
        self.evaluated_at = self._evaluated_round = -1
        self.merged_tokens = [fragment.tokens for fragment in fragments]

    def note(self, record: Record) -> None:
        """Note a merge in the journal."""
        self.merged_tokens[record.fragment] += record.tokens

    def when_due(self, last: bool = False) -> None:
        """Evaluate at the start, at intervals of `spacing`, and at the end (``last``)."""
        world = self._world
        state = world.syncer.machine.state
        every = world.config.eval_every
        merges = state.merges
        due = last or not merges % max(spacing(merges, every), 1) or merges == world.config.rounds
        if state.declined:
            due = last or is_evaluation_due(state.rounds_done, self._evaluated_round, every)
        if not every or merges == self.evaluated_at or not due:
            return
        scores = world.arithmetic.evaluate()
        if scores is None:
            return
        self.evaluated_at = merges
        self._evaluated_round = state.rounds_done
        self.last_loss = scores.loss
        tokens = sum(size * merged for size, merged in zip(self._sizes, self.merged_tokens, strict=True))
        detail: Detail = {"versions": list(state.versions), "seconds": 0.0}
        detail |= cast("Detail", scores.detail)
        self.process.record(
            world.now,
            Kind.EVALUATED,
            value=scores.loss,
            steps=merges,
            tokens=tokens // sum(self._sizes),
            detail=detail,
        )
        world.report(self.process)
