"""The processes of a parent's learners: when each started and ended, and the resumes that ended all of them."""

from collections import defaultdict
from collections.abc import Sequence
from dataclasses import dataclass
from itertools import islice
from typing import NamedTuple

from workbench.protocol.details import CheckpointCut
from workbench.protocol.records import Kind, Record, learner_of
from workbench.replay.what_if.records import select_records

JOINING_NS = 5_000_000
"""Assumed time from the start of a standalone learner to its join. No supervisor recorded that start."""


class RecordedResume(NamedTuple):
    """The resume of a run that had ended, or had lost all its processes."""

    event: int  # of the new syncer's start
    lost_ns: int  # time of the last record before the resume
    resumed_ns: int
    cut: CheckpointCut | None  # of the checkpoint to which the run returned; None if it went on from the last merge
    failover_ns: int | None = None  # if a standby took over: further time, for which the run's clock stood still
    num_shards: int | None = None  # from then on; None if the resume kept their number
    start_lags_ns: tuple[tuple[int, int], ...] = ()  # see `measure_start_lags`


def measure_start_lags(records: Sequence[Record], event: int) -> tuple[tuple[int, int], ...]:
    """Return each learner that the resume at ``event`` started, and how long after the syncer it did so [ns].

    Real processes are started one after the other, and some before the syncer is up, which gives a negative lag.
    """
    lags_ns: dict[int, int] = {}
    for record in islice(records, event + 1, None):
        if record.kind in (Kind.LEARNER_JOINED, Kind.SYNCER_STARTED):
            break
        if record.kind == Kind.PROCESS_STARTED and learner_of(record.peer) >= 0:
            lags_ns.setdefault(learner_of(record.peer), record.time_ns - records[event].time_ns)
    return tuple(lags_ns.items())


@dataclass
class RecordedIncarnation:
    """One process of a learner. Times are on the run's clock."""

    learner: int
    number: int  # of the process
    started_ns: int
    ended_ns: int | None = None  # a killed process ended at its kill, whenever that was noticed
    noticed_ns: int | None = None  # when its end was noticed
    checkpoint: int | None = None  # from which it was restored at a resume

    def has_ended(self, time_ns: int) -> bool:
        return self.ended_ns is not None and self.ended_ns <= time_ns

    def note_end(self, noticed_ns: int) -> None:
        """Note when the end was noticed, which is also when it came unless a kill is known."""
        self.noticed_ns = noticed_ns
        if self.ended_ns is None:
            self.ended_ns = noticed_ns


type IncarnationsByLearner = defaultdict[int, list[RecordedIncarnation]]


def read_incarnations(records: Sequence[Record], resumes: Sequence[RecordedResume]) -> IncarnationsByLearner:
    """Return all processes of each learner, in order.

    A resume ends all earlier processes. If it returns to a checkpoint, each learner's next process starts from there.
    """
    first_stop, *stops = *(resume.event for resume in resumes), len(records)
    by_learner = _read_between_resumes(records[:first_stop])
    for resume, stop in zip(resumes, stops, strict=True):
        for incarnations in by_learner.values():
            for incarnation in incarnations:
                if incarnation.noticed_ns is None:
                    incarnation.note_end(resume.lost_ns)

        for learner, incarnations in _read_between_resumes(records[resume.event : stop]).items():
            if resume.cut is not None and learner in map(int, resume.cut["parts"]):
                incarnations[0].checkpoint = resume.cut["snapshot"]
            by_learner[learner] += incarnations
    return by_learner


def _read_between_resumes(records: Sequence[Record]) -> IncarnationsByLearner:
    """Return the processes that started within some records, which have no resume after their first."""
    by_learner: IncarnationsByLearner = defaultdict(list)
    # In the record of a process's start or end, ``peer`` is the learner and ``value`` the number of the process.
    for record in sorted(records, key=lambda record: record.time_ns):
        learner = learner_of(record.peer)
        if record.kind == Kind.PROCESS_STARTED and learner >= 0:
            by_learner[learner].append(RecordedIncarnation(learner, int(record.value), started_ns=record.time_ns))
        elif record.kind == Kind.PROCESS_ENDED:
            for incarnation in by_learner.get(learner, ()):
                if incarnation.number == record.value:
                    incarnation.note_end(record.time_ns)
        elif _is_kill(record) and learner in by_learner:
            latest = by_learner[learner][-1]
            if latest.ended_ns is None:
                latest.ended_ns = record.time_ns

    for incarnation in find_standalone_processes(records):
        by_learner[incarnation.learner].append(incarnation)
    return by_learner


def _is_kill(record: Record) -> bool:
    """Return whether a record is of a fault that ended a learner's process at once, and found one to end."""
    return (
        record.kind == Kind.FAULT_INJECTED and record.reason in ("kill", "exit") and bool(record.detail.get("effect"))
    )


def find_standalone_processes(records: Sequence[Record]) -> list[RecordedIncarnation]:
    """Return the processes that joined although no supervisor had started them, in order.

    Only the syncer saw them. Each is taken to start `JOINING_NS` before its first join, and to end at its last loss.
    A loss with the reason ``ended`` does not count, since that learner left because the run was over.
    """
    supervised = {(start.peer, start.value) for start in select_records(records, Kind.PROCESS_STARTED)}
    incarnations: dict[tuple[int, float], RecordedIncarnation] = {}  # by peer and process number
    latest: dict[int, RecordedIncarnation] = {}  # by peer
    for record in records:
        peer_and_number = record.peer, record.value  # in a join, the value is the number of the process
        if record.kind == Kind.LEARNER_JOINED and peer_and_number not in supervised:
            started_ns = max(0, record.time_ns - JOINING_NS)
            joiner = incarnations.setdefault(
                peer_and_number, RecordedIncarnation(learner_of(record.peer), int(record.value), started_ns)
            )
            joiner.ended_ns = joiner.noticed_ns = None  # if it was lost before, it had only been out of reach
            latest[record.peer] = joiner
        elif record.kind == Kind.LEARNER_LOST and record.peer in latest and record.reason != "ended":
            lost = latest[record.peer]
            lost.ended_ns = lost.noticed_ns = record.time_ns
    return list(incarnations.values())
