"""Durations on a tape by kind and key, and draws from a learner's own where a key is missing.

The keys: step time by (learner, local step), pull by (learner, round), merge by (fragment, round), start-up by
(learner, process number). Missing durations are drawn from the same learner's values, by (seed, learner, key).
"""

from __future__ import annotations

from collections import Counter, defaultdict
from collections.abc import Hashable, Mapping, Sequence
from statistics import median
from typing import Any, NamedTuple

from workbench.algorithms import rng
from workbench.config.combinations import FIXED
from workbench.faults.active import TO_SYNCER
from workbench.faults.kinds import ENDING_KINDS
from workbench.protocol import messages as msg
from workbench.protocol.actions import Send
from workbench.protocol.events import Received, UpdateHandedOff
from workbench.protocol.records import SYNCER, Kind, Record, learner_of, process_of
from workbench.protocol.settings import SECOND
from workbench.replay.machines import Rerun
from workbench.replay.what_if.parent import JOINING_NS, ParentRun, standalone_processes
from workbench.virtual.network import Durations


class PostedMessage(NamedTuple):
    """A message to a learner, when it was sent [ns], and in which epoch."""

    time_ns: int
    epoch: int
    learner: int
    message: Any


class _MessageLoggingRerun(Rerun):
    def __init__(self, parent: ParentRun) -> None:
        super().__init__(parent.config, parent.records, bool(parent.header["closed"]))
        self.posted: list[PostedMessage] = []

    def _send(self, action: Send) -> None:
        super()._send(action)
        core = self.machine.core
        learner = next((m.learner for m in core.state.members.values() if m.connection == action.connection), -1)
        self.posted.append(PostedMessage(core.now, core.state.epoch, learner, action.message))


def posted(parent: ParentRun) -> list[PostedMessage]:
    """Return all messages of the syncer in order, with their numbers."""
    posting = _MessageLoggingRerun(parent)
    posting.run(parent.inputs)
    return posting.posted


class MessageTimes:
    """Times at which the syncer received or sent messages without a record of their own [ns]."""

    def __init__(self, parent: ParentRun) -> None:
        self.metadata: dict[tuple[int, int], int] = {}  # by learner and local step
        self.joins: dict[tuple[int, int], int] = {}  # by learner and process number
        self.handed: dict[tuple[int, int, int], list[int]] = defaultdict(list)  # by learner, fragment and version
        self.parts: dict[int, int] = {}  # the last part of each checkpoint
        owners: dict[int, int] = {}
        for number, item in enumerate(parent.inputs):
            event = parent.decoded(number)
            if isinstance(event, UpdateHandedOff) and event.connection in owners:
                self.handed[owners[event.connection], event.fragment, event.version].append(item.time_ns)
            if not isinstance(event, Received):
                continue
            message: Any = event.message
            if isinstance(message, msg.Metadata):
                self.metadata.setdefault((message.learner, message.n), item.time_ns)
            elif isinstance(message, msg.Join):
                self.joins.setdefault((message.learner, message.process_number), item.time_ns)
                owners[event.connection] = message.learner
            elif isinstance(message, msg.Mark) or (isinstance(message, msg.StateCopy) and message.snapshot):
                self.parts[message.snapshot if isinstance(message, msg.Mark) else message.number] = item.time_ns


SpansByLearner = dict[int, list[tuple[int, int]]]
"""Start and end of spans by learner [ns]."""


def spans_of(records: list[Record], kinds: tuple[str, ...]) -> SpansByLearner:
    """Return the spans of these kinds of faults by learner, the syncer's under -1."""
    spans: SpansByLearner = defaultdict(list)
    ended = {r.detail["fault"]: r.time_ns for r in reversed(records) if r.kind == Kind.FAULT_ENDED}
    for r in records:
        if r.kind == Kind.FAULT_INJECTED and r.reason in kinds and r.detail.get("effect"):
            until = max(r.detail.get("until_ns", r.time_ns), r.time_ns + round(r.value * SECOND))
            learner = max(-1, learner_of(r.peer))
            spans[learner].append((r.time_ns, ended.get(r.detail.get("fault", -1), until)))
    return spans


def overlap(spans: list[tuple[int, int]], start: int, stop: int) -> int:
    """Return how much of the time from ``start`` to ``stop`` lies in spans, which may overlap."""
    total = 0
    for a, b in sorted(spans):
        a, b = max(a, start), min(b, stop)
        if b > a:
            total, start = total + b - a, b
    return total


DISTURBING = ("stall", "stall_syncer", "kill_syncer", "delay", "bandwidth", "cut", "cut_up", "cut_down")
"""Faults that delay messages for as long as they last; such delays are not measured."""


class MeasuredDurations:
    """Durations of a parent, or of one epoch of it, by kind and (learner, key) [ns on one clock].

    The keys of the kinds are these:

    - local step: ``step``, the ``pause`` before it, ``meta`` (METADATA on its way);
    - round: ``up`` and ``down`` (a contribution and its PULL on their way), ``notice``;
    - (fragment, version, number of the sending): ``update`` and ``handed``;
    - process number: ``start``, ``adopt`` (its first state), ``passed`` and ``taken`` (a peer's state on its way from
      the syncer, and until it is adopted), ``ended`` and ``gone`` (until supervisor and syncer see that it was killed);
    - incarnation: ``welcome``;
    - (0 for a peer, 1 for a checkpoint, number): ``copy`` and ``state`` (a donor's state copied, and on its way to the
      syncer);
    - under learner -1: ``merge`` and ``commit`` by (fragment, round), ``late`` by round (how late the syncer woke at
      the end of a grace window), ``write`` by checkpoint.

    ``mail`` are the syncer's messages, ``arrival_times_ns`` their arrivals by number; empty if the tape lacks them.
    """

    def __init__(self, parent: ParentRun, mail: Sequence[PostedMessage], arrival_times_ns: Mapping[int, int]) -> None:
        self.tables: dict[str, dict[tuple[int, Hashable], int]] = defaultdict(dict)
        self.begins: dict[int, int] = {}  # first start of the syncer and of each learner, by process
        self.standalone: dict[int, list[int]] = defaultdict(list)  # processes that no supervisor started, by learner
        self.offsets: dict[int, int] = defaultdict(int)  # from a learner's clock to the syncer's; 0 on one machine
        self.stalls = spans_of(parent.records, ("stall",))
        self._disturbed = spans_of(parent.records, DISTURBING)
        self.sendings: dict[int, tuple[int, int, int]] = {}  # keys of UPDATEs by the seq of the record of their sending
        self.least: dict[tuple[str, int, Hashable], int] = {}  # lower bounds from what a kill cut short
        # steps that a kill interrupted, by process number: the tape has the duration in the learner's next process
        self.cut_off: set[tuple[int, Hashable, int]] = set()
        inner = parent.config.inner
        self._sequences = 0 if parent.config.work == FIXED else inner.batch * inner.accumulation
        self._first: set[tuple[int, int]] = set()
        self._states_came: dict[int, int] = {}
        self._pools: dict[tuple[str, int], list[int]] = {}
        self._records, self._event_of = parent.records, parent.event_of
        self._watched = {r.peer for r in parent.records if r.kind == Kind.PROCESS_STARTED}
        arrived = MessageTimes(parent)
        self._metadata(arrived.metadata)
        self._steps()
        self._unended()
        self._pulls()
        self._mail(mail, arrival_times_ns, arrived.handed)
        self._merges()
        self._ends()
        self._starts(arrived.joins)
        self._states(arrived.parts)
        self.late_ns = int(median(self.tables["late"].values() or [0]))

    def has(self, kind: str, learner: int, key: Hashable) -> bool:
        """Return whether the tape has a duration."""
        return (learner, key) in self.tables[kind]

    def number(self, learner: int, number: int) -> int:
        """Map a process number of the counterfactual to the parent's.

        Standalone learners have arbitrary numbers. A simulated world counts from 1, or from the process
        at its branch.
        """
        own = self.standalone.get(learner, [])
        if not own or number in own:
            return number
        before = [known for known in own if known < number]
        at = len(before) - 1 + number - (before[-1] if before else 0)
        return own[at] if at < len(own) else number

    def pool(self, kind: str, learner: int) -> list[int]:
        """Return a learner's own values to draw from, or those of all learners if it has none."""
        if (kind, learner) not in self._pools:
            table = self.tables[kind]
            first = self._first if kind == "step" else ()  # a first step is not like the others
            own = [v for (m, key), v in table.items() if m == learner and (m, key) not in first]
            own = own or [v for (m, _), v in table.items() if m == learner]
            self._pools[kind, learner] = own or list(table.values())
        return self._pools[kind, learner]

    def _keep(self, kind: str, learner: int, key: Hashable, start: int, stop: int) -> None:
        """Keep a duration unless a fault caused it."""
        for spans in (self._disturbed[learner], self._disturbed[-1]):
            if any(a <= stop and start <= b for a, b in spans):
                return
        self.tables[kind].setdefault((learner, key), max(0, stop - start))

    def _cause(self, record: Record) -> Record | None:
        event = self._event_of.get(record.cause) if record.cause is not None else None
        return self._records[event] if event is not None else None

    # by kind

    def _steps(self) -> None:
        before: dict[int, tuple[int, bool]] = {}
        for r in self._records:
            learner = learner_of(r.process)
            if r.kind in (Kind.STATE_ADOPTED, Kind.RESTORED):
                before[learner] = r.time_ns, True
            elif r.kind == Kind.STATE_UNAVAILABLE and learner_of(r.peer) in before:
                before[learner_of(r.peer)] = r.time_ns + self.delay_ns - self.offsets[learner_of(r.peer)], True
            elif r.kind == Kind.STEP_ENDED and learner in before:
                start, first = before[learner]
                lost = r.detail["waited_ns"] + r.detail["injected_ns"] + overlap(self.stalls[learner], start, r.time_ns)
                self.tables["step"][learner, r.step] = step_ns = max(1, int((r.time_ns - start - lost) / self._work(r)))
                pause = r.detail["start_ns"] - start - r.detail["waited_ns"]
                self.tables["pause"][learner, r.step] = min(max(0, pause), step_ns - 1)
                if first:
                    self._first.add((learner, r.step))
                before[learner] = r.time_ns, False

    def _work(self, step: Record) -> float:
        """Return the factor of a work policy on the time of a step, which the simulator applies anew."""
        if not self._sequences:
            return 1.0
        detail = step.detail
        sequences = detail["batch"] * detail["accumulation"] / self._sequences
        return float(sequences * detail.get("time_factor", 1.0))

    def _unended(self) -> None:
        """Keep the least duration of operations that a kill interrupted: steps, answers to PULLs."""
        at: dict[int, tuple[int, int]] = {}
        number: dict[int, int] = {}
        asked: dict[int, dict[int, int]] = defaultdict(dict)
        for r in sorted(self._records, key=lambda r: r.time_ns):
            learner, peer = learner_of(r.process), learner_of(r.peer)
            if r.kind in (Kind.STATE_ADOPTED, Kind.RESTORED, Kind.STEP_ENDED):
                at[learner] = r.step + 1, r.time_ns
            elif r.kind in (Kind.PROCESS_STARTED, Kind.LEARNER_JOINED):
                number[peer] = int(r.value)
            elif r.kind == Kind.PULL_SENT:
                asked[peer][r.round] = r.time_ns
            elif peer in at and self._ends_it(r):
                step, since = at.pop(peer)
                self.least["step", peer, step] = r.time_ns - since
                self.cut_off.add((peer, step, number.get(peer, 1)))
                self.least.update({("down", peer, t): r.time_ns - sent for t, sent in asked.pop(peer, {}).items()})

    def _ends_it(self, r: Record) -> bool:
        """Return whether this is the end of a process in the middle of its work."""
        if r.kind == Kind.FAULT_INJECTED:
            return r.reason in ENDING_KINDS
        is_standalone = r.kind == Kind.LEARNER_LOST and r.peer not in self._watched
        return r.reason not in ("ended", "exit 0") and (is_standalone or r.kind == Kind.PROCESS_ENDED)

    def _metadata(self, arrivals: dict[tuple[int, int], int]) -> None:
        sent: dict[int, dict[int, tuple[int, int]]] = defaultdict(dict)
        for r in self._records:
            if r.kind == Kind.STEP_ENDED:
                arrival_ns = arrivals.get((learner_of(r.process), r.step))
                if arrival_ns is not None:
                    sent[learner_of(r.process)][r.step] = r.time_ns, arrival_ns
        for learner, own in sent.items():
            least = min(arrival_ns - at for at, arrival_ns in own.values())
            if not 0 <= least <= SECOND:  # another machine's clock: its fastest message stands for no time at all
                self.offsets[learner] = least
            for n, (at, arrival_ns) in own.items():
                self._keep("meta", learner, n, at + self.offsets[learner], arrival_ns)
        # a message after METADATA on the same channel does not wait for it: its 5th percentile is the usual delay
        every = sorted(self.tables["meta"].values())
        self.delay_ns = every[len(every) // 20] if every else 1_000_000

    def _pulls(self) -> None:
        for r in self._records:
            answer, learner = None, learner_of(r.peer)
            answers = (Kind.FRAGMENT_ARRIVED, Kind.FRAGMENT_BUFFERED, Kind.FRAGMENT_DROPPED, Kind.REFUSAL_ARRIVED)
            if r.kind in answers and "buffered_ns" not in r.detail:
                answer = self._cause(r)
            if answer is None:
                continue
            at = answer.time_ns + self.offsets[learner]
            asked = self._cause(answer)
            self._keep("up", learner, r.round, at, r.time_ns)
            if asked is not None:
                self._keep("down", learner, r.round, asked.time_ns, at - answer.detail.get("deferred_ns", 0))

    def _mail(
        self,
        mail: Sequence[PostedMessage],
        arrival_times_ns: Mapping[int, int],
        handed: dict[tuple[int, int, int], list[int]],
    ) -> None:
        """Keep how long messages of the syncer took; a version may be sent several times, which the key counts."""
        counts: Counter[tuple[int, int, int]] = Counter()
        for sent in mail:
            message, learner = sent.message, sent.learner
            usual = (
                None if arrival_times_ns else sent.time_ns + self.delay_ns - self.offsets[learner]
            )  # the time is unknown
            arrival_ns = arrival_times_ns.get(message.serial, usual)
            key: Hashable = None
            if isinstance(message, msg.Update):
                name = (learner, message.fragment, message.version)
                counts[name] += 1
                nth, taken = counts[name], handed.get(name, [])
                kind, key = "update", (message.fragment, message.version, nth)
                self.sendings[message.origin] = (message.fragment, message.version, nth)
                if len(taken) >= nth and taken[nth - 1] >= sent.time_ns:
                    self._keep("handed", learner, key, sent.time_ns, taken[nth - 1])
            elif isinstance(message, msg.Notice):
                kind, key = "notice", message.round
            elif isinstance(message, msg.Welcome):
                kind, key = "welcome", message.incarnation
            elif isinstance(message, msg.PeerState) and arrival_ns is not None:
                self._states_came[message.origin] = arrival_ns + self.offsets[learner]
            if key is not None and arrival_ns is not None:
                self._keep(kind, learner, key, sent.time_ns, arrival_ns + self.offsets[learner])

    def _merges(self) -> None:
        merged: dict[int, Record] = {}
        windows: dict[int, float] = {}
        for r in self._records:
            if r.kind == Kind.QUORUM_REACHED:
                windows[r.round] = r.value
            elif r.kind == Kind.GRACE_ENDED and r.reason == "over" and windows.get(r.round, -1.0) > 0.0:
                late = round((r.value - windows[r.round]) * SECOND)
                self._keep("late", -1, r.round, r.time_ns - late, r.time_ns)
            elif r.kind == Kind.MERGED:
                merged[r.round] = r
                self._keep("merge", -1, (r.fragment, r.round), r.detail["pull_ns"], r.detail["merge_ns"])
            elif r.kind == Kind.MERGE_COMMITTED and not r.reason and r.round in merged:
                self._keep("commit", -1, (r.fragment, r.round), merged[r.round].time_ns, r.time_ns)

    def _ends(self) -> None:
        """Keep the times from a kill to its end at the supervisor, and to the loss at the syncer."""
        injected: dict[int, int] = {}
        number: dict[int, int] = {}
        for r in sorted(self._records, key=lambda r: r.time_ns):
            learner = learner_of(r.peer)
            if r.kind == Kind.PROCESS_STARTED:
                number[learner] = int(r.value)
                injected.pop(learner, None)
            elif r.kind == Kind.FAULT_INJECTED and r.reason in ENDING_KINDS:
                injected.setdefault(learner, r.time_ns)
            elif r.kind in (Kind.PROCESS_ENDED, Kind.LEARNER_LOST) and learner in injected:
                kind = "ended" if r.kind == Kind.PROCESS_ENDED else "gone"
                self.tables[kind].setdefault((learner, number.get(learner, 1)), r.time_ns - injected[learner])

    def _starts(self, joins: dict[tuple[int, int], int]) -> None:
        """Keep start-up times, from a process's start to its JOIN, and from there to its first state."""
        for p in standalone_processes(self._records):
            self.standalone[p.learner].append(p.number)
            self.begins.setdefault(process_of(p.learner), p.began_ns)
            self.tables["start"][p.learner, p.number] = max(0, JOINING_NS - 3 * self.delay_ns)
        joined: dict[int, Record] = {}
        for r in self._records:
            learner = learner_of(r.peer)
            if r.kind == Kind.PROCESS_STARTED and learner >= 0:
                self.begins.setdefault(r.peer, r.time_ns)
                arrival_ns = joins.get((learner, int(r.value)))
                if arrival_ns is not None:
                    self.tables["start"][learner, int(r.value)] = max(0, arrival_ns - r.time_ns - 3 * self.delay_ns)
            elif r.kind == Kind.SYNCER_STARTED:
                self.begins.setdefault(SYNCER, r.time_ns)
            elif r.kind == Kind.LEARNER_JOINED:
                joined[learner] = r
            elif _begins(r) and learner_of(r.process) in joined:
                mine = learner_of(r.process)
                span = max(0, r.time_ns + self.offsets[mine] - joined[mine].time_ns)
                welcome = min(span, self.tables["welcome"].get((mine, joined[mine].version), self.delay_ns))
                self.tables["welcome"].setdefault((mine, joined[mine].version), welcome)
                self.tables["adopt"].setdefault((mine, int(joined[mine].value)), span - welcome)

    def _states(self, parts: dict[int, int]) -> None:
        """Keep the times of state transfers: copying, transport through the syncer, writing."""
        number: dict[int, int] = {}
        for r in self._records:
            learner, peer = learner_of(r.process), learner_of(r.peer)
            cause = self._cause(r)
            if r.kind == Kind.LEARNER_JOINED:
                number[peer] = int(r.value)
            elif r.kind == Kind.STATE_LEFT and (r.process, r.version) in self._event_of:
                copied = self._records[self._event_of[r.process, r.version]]
                key = (int(copied.kind == Kind.SNAPSHOT_RECORDED), int(r.value))
                self._keep("copy", learner, key, copied.time_ns, r.time_ns)
            elif r.kind == Kind.STATE_SENT and cause is not None:
                giver = learner_of(cause.process)
                self._keep("state", giver, (0, int(r.value)), self._leaves(cause, r), r.time_ns)
            elif r.kind == Kind.STATE_ADOPTED and r.reason == "peer" and cause is not None and learner in number:
                taken = r.time_ns + self.offsets[learner]
                arrival_ns = min(self._states_came.get(cause.seq, cause.time_ns + self.delay_ns), taken)
                self._keep("passed", learner, number[learner], cause.time_ns, arrival_ns)
                self._keep("taken", learner, number[learner], arrival_ns, taken)
            elif r.kind == Kind.SNAPSHOT_COMPLETED and int(r.value) in parts:
                self._keep("write", -1, int(r.value), parts[int(r.value)], r.time_ns)
        last = max((r.time_ns for r in self._records), default=0)
        for snapshot, arrival_ns in parts.items():
            if not self.has("write", -1, snapshot):
                self.least["write", -1, snapshot] = last - arrival_ns

    def _leaves(self, left: Record, sent: Record) -> int:
        """Return when a copy leaves: encoded, and with its boundary acknowledged by the journal."""
        giver = learner_of(left.process)
        copied = self._records[self._event_of[left.process, left.version]].time_ns + self.offsets[giver]
        return min(max(left.time_ns + self.offsets[giver], copied + 2 * self.delay_ns), sent.time_ns)


def _begins(r: Record) -> bool:
    return r.kind == Kind.RESTORED or (r.kind == Kind.STATE_ADOPTED and r.reason == "initial")


_KINDS = (
    "step",
    "meta",
    "up",
    "down",
    "update",
    "handed",
    "merge",
    "commit",
    "start",
    "adopt",
    "welcome",
    "copy",
    "state",
    "passed",
    "taken",
    "write",
    "notice",
)


class RecordedDurations(Durations):
    """Durations of a counterfactual's virtual time [ns]: those on the tape, by epoch, and draws with a seed.

    ``bytes_ratio`` is the new size of a contribution over the recorded one: the time of a transfer, less that of a
    message, scales with it. So does that of an UPDATE with ``update_shares``, the recorded and the new size of one
    version's update over that of its fragment. Durations of the tape's same ``epoch`` come first.
    """

    def __init__(
        self,
        by_epoch: Sequence[MeasuredDurations],
        seed: int,
        bytes_ratio: float = 1.0,
        epoch: int = 0,
        update_shares: tuple[float, float] = (1.0, 1.0),
    ) -> None:
        self._update_shares = update_shares
        self._update_ratio = 1.0  # size of the last UPDATE over a recorded one
        self.by_epoch, self.seed, self.bytes_ratio, self.epoch = by_epoch, seed, bytes_ratio, epoch
        self.sent: Counter[tuple[int, int, int]] = Counter()  # UPDATEs so far, by learner, fragment and version
        self.numbers: dict[int, int] = {}  # of each learner's present process
        self.asked: Counter[str] = Counter()  # durations needed, by kind
        self.drawn: Counter[str] = Counter()  # those of them that the tape lacks

    @property
    def measured(self) -> MeasuredDurations:
        """Durations of the present epoch, or of the tape's last."""
        return self.by_epoch[min(self.epoch, len(self.by_epoch) - 1)]

    def _known(self, kind: str, learner: int, key: Hashable) -> int | None:
        """Return a duration of this epoch, or else the latest one with this key."""
        for measured in (self.measured, *reversed(self.by_epoch)):
            duration = measured.tables[kind].get((learner, key))
            if duration is not None:
                return duration
        return None

    def begin_ns(self, process: int) -> int:
        return self.measured.begins.get(process, 0)

    def step_ns(self, learner: int, n: int, work: float = 1.0) -> int:
        """Return the time from the boundary before local step ``n`` to its end; a measured time holds its ``work``."""
        return self._of("step", learner, n)

    def pause_ns(self, learner: int, n: int) -> int:
        """Return the time before local step ``n`` begins; the learner's smallest if it is missing."""
        known = self._known("pause", learner, n)
        return known if known is not None else min(self.measured.pool("pause", learner), default=0)

    def delay_ns(self, count: int) -> int:
        return self.measured.delay_ns

    def start_ns(self, learner: int, number: int) -> int:
        self.numbers[learner] = number
        return self._of("start", learner, self.measured.number(learner, number))

    def adopt_ns(self, learner: int, number: int, source: str) -> int:
        kind = "adopt" if source in ("initial", "own") else "taken"
        return self._of(kind, learner, self.measured.number(learner, number))

    def copy_ns(self, learner: int, number: int, snapshot: bool) -> int:
        return self._of("copy", learner, (int(snapshot), number))

    def write_ns(self, snapshot: int) -> int:
        return self._of("write", -1, snapshot)

    def merge_ns(self, fragment: int, round_: int) -> int:
        return self._of("merge", -1, (fragment, round_))

    def commit_ns(self, fragment: int, round_: int) -> int:
        return self._of("commit", -1, (fragment, round_))

    def handed_ns(self, learner: int, fragment: int, version: int) -> int:
        """Return the time until the transport has taken an UPDATE; called once for every sending, after its delay."""
        self.sent[learner, fragment, version] += 1
        key = (fragment, version, self.sent[learner, fragment, version])
        return self._scaled(self._of("handed", learner, key), self._update_ratio)

    def handed_before(self, learner: int, origin: int) -> int:
        """Return the time until the transport had taken the UPDATE that the tape's syncer sent with a record."""
        return self._of("handed", learner, self.measured.sendings[origin])

    def gone_ns(self, learner: int, number: int, count: int) -> int:
        known = self._known("gone", learner, number)
        return self.measured.delay_ns if known is None else known

    def ended_ns(self, learner: int, number: int) -> int:
        return self._known("ended", learner, number) or 0

    def late_ns(self, rounds: Sequence[int]) -> int:
        """Return how late the syncer wakes at the end of a grace window; the median if the tape's round has none."""
        table, usual = self.measured.tables["late"], self.measured.late_ns
        return max((table.get((-1, t), usual) for t in rounds), default=0)

    def message_ns(self, learner: int, direction: int, message: Any, count: int) -> int:
        if direction == TO_SYNCER:
            return self._up(learner, message)
        if isinstance(message, msg.Pull):
            return self._of("down", learner, message.round)
        if isinstance(message, msg.Update):
            nth = self.sent[learner, message.fragment, message.version] + 1
            self._update_ratio = self._ratio_of(message)
            return self._scaled(
                self._of("update", learner, (message.fragment, message.version, nth)), self._update_ratio
            )
        if isinstance(message, msg.PeerState):
            return self._of("passed", learner, self.measured.number(learner, self.numbers.get(learner, 1)))
        if isinstance(message, msg.Notice) and self.measured.has("notice", learner, message.round):
            return self._of("notice", learner, message.round)
        if isinstance(message, msg.Welcome) and self.measured.has("welcome", learner, message.incarnation):
            return self._of("welcome", learner, message.incarnation)
        return self.measured.delay_ns

    def _ratio_of(self, update: msg.Update) -> float:
        """Return the size of an UPDATE over that of a usual one on the tape; version 0 is whole under every codec."""
        recorded_share, share = self._update_shares
        if share == recorded_share or not update.version:
            return 1.0
        return (share * (update.version - update.base_version) if update.nbytes else 1.0) / recorded_share

    def _scaled(self, recorded_ns: int, ratio: float) -> int:
        """Return the time of a transfer with ``ratio`` times the recorded bytes."""
        delay_ns = min(self.measured.delay_ns, recorded_ns)
        return recorded_ns if ratio == 1.0 else delay_ns + int((recorded_ns - delay_ns) * ratio)

    def _up(self, learner: int, message: Any) -> int:
        if isinstance(message, msg.Metadata) and not (message.waiting or message.awaiting):
            return self._of("meta", learner, message.n)
        if isinstance(message, msg.Fragment):
            upload_ns, base = self._of("up", learner, message.round), self.measured.delay_ns
            return upload_ns if self.bytes_ratio == 1.0 else base + int(max(0, upload_ns - base) * self.bytes_ratio)
        if isinstance(message, msg.Refused):
            return self._of("up", learner, message.round)
        if isinstance(message, msg.StateCopy) and not message.snapshot:
            return self._of("state", learner, (0, message.number))
        return self.measured.delay_ns

    def _of(self, kind: str, learner: int, key: Hashable) -> int:
        self.asked[kind] += 1
        is_cut_off = kind == "step" and (learner, key, self.numbers.get(learner, 1)) in self.measured.cut_off
        known = None if is_cut_off else self._known(kind, learner, key)
        if known is not None:
            return known
        self.drawn[kind] += 1
        pools = (measured.pool(kind, learner) for measured in (self.measured, *reversed(self.by_epoch)))
        pool = next(filter(None, pools), None)
        least = self.measured.least.get((kind, learner, key), 0)
        if not pool:
            return max(self.measured.delay_ns, least)
        parts = key if isinstance(key, tuple) else (key,)
        u = rng.uniform(self.seed, _KINDS.index(kind), learner + 1, *(int(part) for part in parts))
        return max(pool[int(u * len(pool))], least)
