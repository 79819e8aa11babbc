"""History of a run: all that a resume or a restarted syncer needs of the journal, folded into a small state."""

from collections.abc import Mapping, Sequence
from copy import deepcopy
from typing import Any

import msgspec

from workbench.config import RunConfig
from workbench.faults.plan import FaultHistory
from workbench.protocol.details import CheckpointCut
from workbench.protocol.records import SYNCER, Kind, Record
from workbench.protocol.settings import fixed_settings_of, settings_book_of
from workbench.protocol.syncer import restart
from workbench.protocol.syncer.budget import BUDGETS
from workbench.protocol.syncer.status import StatusTracker

_STARTS = frozenset((Kind.PROCESS_STARTED, Kind.PROCESS_ENDED, Kind.LEARNER_JOINED))


class VersionDigests(msgspec.Struct, frozen=True):
    """The xxh3-64 digests of one version of a fragment, 0 where the journal has none, and its setting ``outer``."""

    version: int
    theta: int
    outer_state: int = 0
    eval_params: int = 0
    outer: str = ""


class RunHistory(msgspec.Struct):
    """The first ``offset`` bytes of a journal, which hold the tape's first ``events`` events.

    Its size depends on learners, fragments and the plan of faults. Each checkpoint adds a few bytes.
    """

    syncer: restart.RecoveryState
    status: StatusTracker
    faults: FaultHistory = msgspec.field(default_factory=FaultHistory)
    offset: int = 0
    events: int = 0
    time_ns: int = 0  # latest of any record
    last_seqs: dict[int, int] = {}  # last record, by process
    starts: dict[int, int] = {}  # number of the last start, by process
    evaluated_at: int = -1  # most merges at an evaluation
    spent_budget: str = ""  # that ended the run
    unfinished: list[int] = []  # checkpoints that began, and were neither completed, abandoned nor rolled back
    changed_values: list[str] = []  # distinct values of live changes, except numbers: they may name custom parts
    # By fragment, even if rolled back; unset before the first merge.
    last_merges: dict[int, VersionDigests] | msgspec.UnsetType = msgspec.UNSET

    def advance(self, records: Sequence[Record]) -> None:
        """Take the journal's next records; may raise `workbench.protocol.syncer.restart.CheckpointForgotten`."""
        restart.advance(self.syncer, records)
        self.status.note(records)
        self.faults.note(records)
        self.events += len(records)
        for record in records:
            self._note(record)

    def _note(self, record: Record) -> None:
        self.time_ns = max(self.time_ns, record.time_ns)
        self.last_seqs[record.process] = record.seq
        if record.kind in _STARTS:
            self.starts[record.peer] = max(self.starts.get(record.peer, 0), int(record.value))
        elif record.kind == Kind.MERGED:
            self._note_merge(record)
        elif record.kind == Kind.EVALUATED:
            self.evaluated_at = max(self.evaluated_at, record.steps)
        elif record.kind == Kind.RUN_ENDED and record.reason in BUDGETS:
            self.spent_budget = record.reason
        elif record.kind == Kind.SETTING_CHANGED:
            self._note_values(record.detail["values"])
        elif record.kind == Kind.CHECKPOINT_RECORDED and record.process == SYNCER:
            self.unfinished.append(int(record.value))
        elif record.kind in (Kind.CHECKPOINT_COMPLETED, Kind.CHECKPOINT_ABANDONED):
            self.unfinished = [number for number in self.unfinished if number != int(record.value)]
        elif record.kind == Kind.SYNCER_STARTED:
            self.starts[SYNCER] = max(self.starts.get(SYNCER, 0), record.incarnation)
            if cut := record.detail.get("cut"):
                self.unfinished = [number for number in self.unfinished if number <= cut["snapshot"]]
                self.spent_budget = ""  # the return has taken the end back

    def _note_merge(self, record: Record) -> None:
        self.last_merges = self._known_merges
        self.last_merges[record.fragment] = VersionDigests(
            version=record.version,
            theta=record.digest,
            outer_state=record.detail.get("outer_digest", 0),
            eval_params=record.detail.get("eval_digest", 0),
            outer=record.detail.get("outer", ""),
        )

    def _note_values(self, values: Mapping[str, Any]) -> None:
        for value in values.values():
            if not isinstance(value, int | float) and str(value) not in self.changed_values:
                self.changed_values.append(str(value))

    @property
    def _known_merges(self) -> dict[int, VersionDigests]:
        return self.last_merges if isinstance(self.last_merges, dict) else {}

    def digests_at(self, checkpoint: int) -> list[VersionDigests]:
        """Return the digests of each fragment in a checkpoint: only Theta's, unless that version is its last merge."""
        state, fragments = self.syncer.at_checkpoint(checkpoint)
        return self._digests_of(state.versions, fragments)

    def current_digests(self) -> list[VersionDigests]:
        """Return the same as `digests_at` for the current versions."""
        return self._digests_of(self.syncer.state.versions, self.syncer.fragments)

    def _digests_of(self, versions: Sequence[int], fragments: Sequence[restart.MergedFragment]) -> list[VersionDigests]:
        digests = [VersionDigests(version, fragments[p].digest) for p, version in enumerate(versions)]
        for p, merged in self._known_merges.items():
            if merged.version == versions[p]:
                digests[p] = merged
        return digests

    def last_evaluation(self, merges: int) -> int:
        """Return the merges at the last evaluation, for a syncer that starts with so many; -1 if one is due at once.

        An evaluation ahead of that syncer is of weights that were rolled back.
        """
        return self.evaluated_at if self.evaluated_at <= merges else -1

    def recovered(self, cut: CheckpointCut | None = None) -> restart.RecoveredSyncer:
        """Return the syncer that starts after the last record, or from a ``cut``; the history stays as it is."""
        return restart.finish(deepcopy(self.syncer), cut)


def empty_history(config: RunConfig, sizes: Sequence[int]) -> RunHistory:
    """Return the history before the first record of a run whose fragments have so many parameters."""
    return RunHistory(restart.begin(fixed_settings_of(config), settings_book_of(config)), StatusTracker(list(sizes)))
