"""The fuzzer's invariants, on a run that trains a model."""

from copy import replace
from typing import Any

from workbench.config import RunConfig
from workbench.protocol import actions as act
from workbench.protocol.records import Record
from workbench.virtual.backend import SymbolicBackend, digest_merge
from workbench.virtual.fuzz.invariants import InvariantChecker
from workbench.virtual.fuzz.journal_checks import JournalChecks
from workbench.virtual.world import World


class _TrainingJournalChecks(JournalChecks):
    """The checks of the journal, without those that expect the fuzzer's stand-ins for digests and losses."""

    def on_merged(self, world: World, record: Record) -> None:
        stand_in = digest_merge(record.fragment, record.version, record.detail["learners"])
        super().on_merged(world, replace(record, digest=stand_in))

    def on_step_ended(self, world: World, record: Record) -> None:
        self.corrupted_processes.add(record.process)  # a real loss can become NaN without any fault
        super().on_step_ended(world, record)


class TrainingInvariantChecker(InvariantChecker):
    """Observer of a world with real arrays, which raises `InvariantBroken` as the fuzzer's does.

    The fuzzer's payloads are lists of the steps in them. Arrays do not tell that, so the checks of a payload's content
    are left out.
    """

    def __init__(self, config: RunConfig) -> None:
        super().__init__(config.learners, SymbolicBackend(config.fragments))
        self.journal = _TrainingJournalChecks(config.learners, config.fragments)
        for action in (act.TakeCheckpoint, act.KeepCheckpointPart, act.Capture, act.CopyState, act.Fold):
            del self._checks[action]

    def _check_contribution(self, world: World, order: act.Merge, learner: int, handle: int, weight: float) -> None:
        pass

    def _check_learner_message(self, world: World, process: int, message: Any) -> None:
        pass

    def _check_received_weights(self, world: World, learner: int, order: act.StartStep) -> None:
        pass
