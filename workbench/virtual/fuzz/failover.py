"""Failover in virtual time: the lease machines of several hosts on a modelled store, each with a world once it holds.

A host that takes over builds its world from the mirrored journal, while the former holder's world goes on with the
learners that have not moved yet. So two syncers are alive. Each world has all invariants of the explorer; those of the
mirror are checked here, at every write (docs/deploy/mirror.md, "A standby syncer").

``python -m pytest -m slow -k 5000_schedules`` runs 5,000 such schedules.
"""

from __future__ import annotations

import random
from collections.abc import Callable
from heapq import heappop, heappush
from typing import Any, NamedTuple

import msgspec

from workbench.config import RunConfig, VirtualConfig
from workbench.faults.kinds import Fault, FaultPlan
from workbench.protocol.records import Kind, Record, learner_of
from workbench.protocol.settings import SECOND, settings_book_of
from workbench.protocol.syncer import restart, unrecorded_steps
from workbench.supervisor.lease import CHECKPOINT, SETUP, CreateEntry, Lease, LeaseEntry, MirrorContents, ReadEntry
from workbench.virtual import lifecycle
from workbench.virtual.backend import SymbolicBackend
from workbench.virtual.fuzz.invariants import InvariantChecker
from workbench.virtual.fuzz.journal_checks import broken
from workbench.virtual.network import ConfiguredDurations
from workbench.virtual.processes import VirtualLearner
from workbench.virtual.world import World

LEASE_S = 0.4
TURN_S = LEASE_S / 10
LATENCY_MAX_S = LEASE_S / 40
LIMIT_S = 60.0
"""Virtual time after which a schedule counts as stuck [s]."""
MOVE_S = 0.001
"""Time from the end of a learner's incarnation to the start of its next one [s]."""


class FailoverOutcome(NamedTuple):
    """Result of one schedule; ``failure`` is empty if every invariant held."""

    seed: int
    failure: str
    takeovers: int
    fenced: int  # former holders that found out
    lost_claims: int  # standbys that another was ahead of
    unanswered_writes: int  # entries that were written although their host saw an error
    overlap_merges: int  # merges of a former holder after its successor's claim
    rolled_back_tokens: float
    unrecorded_tokens: int  # of these, those of steps that the mirror lacks
    lost_reports: int  # joins with such steps that a further failover has lost


class HostFault(NamedTuple):
    """A host is killed, suspended or cut off from the store, or the store is down for all (``outage``)."""

    kind: str
    at_s: float
    for_s: float


class StoredEntry(NamedTuple):
    """An entry with the host that wrote it. Here a journal's length counts records, not bytes."""

    entry: LeaseEntry
    host: SimulatedHost


class SuccessorDurations(ConfiguredDurations):
    """Durations in a successor's world: a learner starts when it has found the new address."""

    def __init__(self, config: VirtualConfig, seed: int, delays_s: list[float]) -> None:
        super().__init__(config, seed)
        self.delays_s = delays_s

    def start_ns(self, learner: int, number: int) -> int:
        return int((self.delays_s[learner] + MOVE_S) * SECOND)


class SimulatedHost:
    """A supervisor with its lease machine."""

    def __init__(self, name: str, lease: Lease) -> None:
        self.name = name
        self.lease = lease
        self.world: World | None = None
        self.watch: InvariantChecker
        self.term = 1  # in which it holds the lease, once it has a world
        self.dead = False
        self.suspended_until = self.cut_off_until = 0.0
        self.scanned = 0
        self.uploaded_at: dict[int, float] = {}  # when the upload of a checkpoint is complete [s]


class FailoverSimulation:
    """One schedule: a run of two or three learners, a holder, two standbys, and troubles for whoever holds."""

    def __init__(self, seed: int, lease_of: Callable[..., Lease] = Lease) -> None:
        self.seed = seed
        self.rng = random.Random(f"failover {seed}")
        self.config = self._draw_config()
        self.now = self.outage_until = 0.0
        self.log: list[StoredEntry] = []
        self.journal: list[Record] = []
        self.lost_claims = self.unanswered_writes = 0
        self.claimed_at: list[float] = []
        self.serving: dict[int, SimulatedHost] = {}  # the host to which a learner has moved last
        self.earlier_steps: dict[
            VirtualLearner, list[Record]
        ] = {}  # by incarnation, those of its process's earlier incarnations
        self._heap: list[tuple[float, int, Callable[..., None], tuple[Any, ...]]] = []
        self._order = 0
        self._lease_of = lease_of
        self.hosts = [SimulatedHost("first", lease_of("first", LEASE_S, -1, None))]
        self._begin(self.hosts[0])
        self._at(0.0, self._turn, self.hosts[0])

    def _draw_config(self) -> RunConfig:
        rng = self.rng
        learners = rng.choice((2, 2, 3))
        virtual = VirtualConfig(step_s=0.15, jitter=0.2, delay_s=rng.choice((0.001, 0.02)), start_s=0.05)
        return RunConfig(
            seed=self.seed,
            learners=learners,
            rounds=10,
            sync_interval=2,
            fragments=2,
            overlap=rng.choice((0, 1)),
            quorum=rng.choice((1, learners)),
            fold=rng.choice(("overwrite", "blend", "delay_corrected")),
            recovery=rng.choice(("peer", "peer", "fresh")),
            max_staleness=rng.choice((0, 2)),
            checkpoint_every=rng.choice((2, 3)),
            eval_every=0,
            virtual=virtual,
        )

    def _draw_troubles(self) -> list[HostFault]:
        """Draw a trouble that outlasts the lease and leaves the holder alive, and up to two more, one of them fatal."""
        rng = self.rng
        kinds = [rng.choice(("suspend", "cut_off"))]
        kinds += rng.sample(("kill", "suspend", "cut_off", "outage"), rng.randint(0, 2))
        spans = [rng.uniform(1.5, 3.0), *(rng.uniform(0.1, 3.0) for _ in kinds[1:])]
        starts = [rng.uniform(0.0, 0.3), *(rng.uniform(0.0, 1.5) for _ in kinds[1:])]
        return [HostFault(kind, at_s, span * LEASE_S) for kind, at_s, span in zip(kinds, starts, spans, strict=True)]

    # time

    def _at(self, time_s: float, what: Callable[..., None], *arguments: Any) -> None:
        self._order += 1
        heappush(self._heap, (time_s, self._order, what, arguments))

    def run(self) -> None:
        """Run until the mirror says that the run has ended and every living host has noticed."""
        while self._heap:
            self.now, _, what, arguments = heappop(self._heap)
            if self.now > LIMIT_S:
                broken("the run does not end", [(host.name, host.lease.role) for host in self.hosts])
            for host in self.hosts:
                if host.world is not None:
                    host.world.run(until_ns=int(self.now * SECOND))
                    if host.world.failed:
                        broken("a syncer stopped", host.world.failed)
            what(*arguments)
        if self.log[-1].entry.contents.state != "ended" or Kind.RUN_ENDED not in {r.kind for r in self.journal}:
            broken("the mirror lacks the run's end", self.log[-1].entry)
        self._check_ledger(self.log[-1].host)

    # hosts

    def _begin(self, host: SimulatedHost) -> None:
        ledger = SymbolicBackend(self.config.fragments)
        host.watch = InvariantChecker(self.config.learners, ledger)
        at_ns = int(self.rng.uniform(0.2, 1.5) * SECOND)
        learner = self.rng.randrange(self.config.learners)
        kills = (Fault(kind="kill", at_ns=at_ns, learner=learner, for_ns=SECOND // 10),)
        host.world = World(self.config, ledger, FaultPlan(kills * (self.rng.random() < 0.3)), observer=host.watch)

    def _add_standby(self) -> None:
        name = f"standby {len(self.hosts)}"
        self.hosts.append(
            SimulatedHost(name, self._lease_of(name, LEASE_S, len(self.log) - 1, self.log[-1].entry, True))
        )
        # Half of them poll in step, so that their claims race.
        self._at(self.now + self.rng.choice((0.0, self.rng.uniform(0, TURN_S))), self._turn, self.hosts[-1])

    def _inject(self, fault: HostFault) -> None:
        host = self.log[-1].host
        until = self.now + fault.for_s
        if fault.kind == "outage":
            self.outage_until = max(self.outage_until, until)
            return
        self._add_standby()  # as an operator would; so one is always left
        if fault.kind == "kill":
            _lose(host)
        elif fault.kind == "cut_off":
            host.cut_off_until = max(host.cut_off_until, until)
        else:
            host.suspended_until = max(host.suspended_until, until)
            if host.world is not None and not host.world.finished:
                lifecycle.stop(host.world, host.world.syncer)
                host.world.at(int(until * SECOND), lifecycle.resume, (host.world, host.world.syncer))

    def _turn(self, host: SimulatedHost) -> None:
        """Let a host's lease machine make one request, as the mirror process does."""
        lease = host.lease
        if lease.role in ("fenced", "done"):
            _lose(host)
        if host.dead:
            return
        if self.now < host.suspended_until:
            self._at(host.suspended_until, self._turn, host)
            return
        if lease.role == "holding" and host.world is None:
            self._take_over(host)
        request = lease.request(self.now, self._wanted(host), alive=True)
        if request is None:
            self._at(self.now + TURN_S, self._turn, host)
        else:
            self._at(self.now + self.rng.uniform(0, LATENCY_MAX_S), self._arrive, host, request)

    def _wanted(self, host: SimulatedHost) -> MirrorContents:
        committed = host.lease.contents
        if host.world is None or host.lease.role != "holding":
            return committed
        records = host.world.records
        numbers = set(committed.checkpoints)
        for record in records[host.scanned :]:
            if record.kind == Kind.CHECKPOINT_COMPLETED:
                host.uploaded_at[int(record.value)] = self.now + self.rng.uniform(0.0, 0.3)
        host.scanned = len(records)
        numbers |= {number for number, at_s in host.uploaded_at.items() if at_s <= self.now}
        bundles = {SETUP: SETUP} | {f"{CHECKPOINT}{number}": "" for number in sorted(numbers)[-2:]}
        return MirrorContents(len(records), bundles, state="ended" if host.world.finished else "held")

    def _take_over(self, host: SimulatedHost) -> None:
        """Resume from the mirror alone; each learner leaves the former world when it finds the new one."""
        former = next(stored.host for stored in reversed(self.log) if stored.host.world is not None)
        assert former.world is not None
        contents = host.lease.contents
        fixed = former.world.fixed
        history = self.journal[: contents.journal_bytes]
        number = contents.checkpoints[-1]
        if restart.cut_of(history, number) is None:
            broken("a committed checkpoint is not in the mirrored journal", number)
        ledger = SymbolicBackend(self.config.fragments)
        ledger.copy_checkpoints(former.watch.ledger, contents.checkpoints)
        state = restart.restore(fixed, settings_book_of(self.config), history).state
        host.watch = former.watch.successor(ledger, history, state)
        delays_s = [self.rng.uniform(0.0, 0.5) for _ in range(self.config.learners)]
        times = SuccessorDurations(self.config.virtual, self.rng.getrandbits(32), delays_s)
        host.world = world = World(self.config, ledger, observer=host.watch, durations=times, history=history)
        world.now = int(self.now * SECOND)
        host.scanned = len(history)
        host.term = former.term + 1
        lifecycle.resume_run(world, number)
        for learner, delay_s in enumerate(delays_s):
            self._at(self.now + delay_s, self._move, learner, host)

    def _move(self, learner: int, host: SimulatedHost) -> None:
        """End a learner's incarnation with its former syncer; a process that is alive begins the next on ``host``."""
        former = self.serving.get(learner, self.hosts[0])
        assert former.world is not None and host.world is not None
        if former.term > host.term:  # it has found a later successor first
            _leave(host.world, learner)
            return
        self.serving[learner] = host
        ended = former.world.learners.get(learner)
        incarnation = host.world.learners[learner]
        if ended is not None and (ended.alive or ended.machine.state.left):
            unrecorded_steps.carry_over(ended.machine.state, incarnation.machine.state)
            self.earlier_steps[incarnation] = [*self.earlier_steps.get(ended, ()), *_steps_of(former.world, ended)]
        for other in self.hosts:
            if other.world is not None and other.term < host.term:
                _leave(other.world, learner)

    def _check_ledger(self, host: SimulatedHost) -> None:
        """Check that the ledger has every step of the processes that reached the last syncer, and none twice."""
        if host.world is None:
            return
        journalled = [record for record in host.world.records if record.kind == Kind.STEP_ENDED]
        for learner, incarnation in host.world.learners.items():
            if incarnation.machine.state.incarnation:
                steps = {id(step): step for step in (*journalled, *self.earlier_steps.get(incarnation, ()))}
                tokens = sum(step.tokens for step in steps.values() if learner_of(step.process) == learner)
                if (booked := host.watch.journal.ledger.processed(learner)) != tokens:
                    broken("the ledger lacks steps, or has some twice", (learner, booked, tokens))

    # the store

    def _arrive(self, host: SimulatedHost, request: ReadEntry | CreateEntry) -> None:
        """Carry out a request; one that fails for its host may still be written, even much later."""
        lease = host.lease
        rng = self.rng
        reply_at = max(self.now + rng.uniform(0, LATENCY_MAX_S), host.suspended_until)
        if self.now < max(self.outage_until, host.cut_off_until):
            if isinstance(request, CreateEntry) and rng.random() < 0.2:
                self._at(self.now + rng.uniform(0, 2 * LEASE_S), self._write_unanswered, host, request)
            self._at(reply_at, lease.failed, reply_at)
        elif isinstance(request, ReadEntry) and request.number < len(self.log):
            self._at(reply_at, lease.entry_read, reply_at, self.log[request.number].entry)
        elif isinstance(request, ReadEntry):
            self._at(reply_at, lease.absent, reply_at)
        elif self._write(host, request):
            self._at(reply_at, lease.created, reply_at, request.entry)
        else:
            self.lost_claims += lease.role == "standby"
            self._at(reply_at, lease.conflict)
        self._at(reply_at, self._turn, host)

    def _write_unanswered(self, host: SimulatedHost, request: CreateEntry) -> None:
        self.unanswered_writes += self._write(host, request, is_late=True)

    def _write(self, host: SimulatedHost, request: CreateEntry, is_late: bool = False) -> bool:
        """Put if absent, and check the mirror's invariants."""
        if request.number < len(self.log):
            return False
        if request.number > len(self.log):
            broken("a gap in the log", (request.number, len(self.log)))
        entry = request.entry
        last = self.log[-1].entry if self.log else None
        if last is not None:
            self._check_succession(last, entry, is_late)
        if host.world is not None:
            known = len(self.journal)
            if known and host.world.records[known - 1 : known] != self.journal[-1:]:
                broken("a segment does not continue the mirrored journal", (host.name, known))
            self.journal += host.world.records[known : entry.contents.journal_bytes]
        if len(self.journal) != entry.contents.journal_bytes:
            broken("the mirrored journal has another length than its entry says", (len(self.journal), entry))
        self.log.append(StoredEntry(entry, host))
        if entry.contents.resumable and len(self.hosts) == 1:
            self._add_standby()
            self._add_standby()
            for fault in self._draw_troubles():
                self._at(self.now + fault.at_s, self._inject, fault)
        return True

    def _check_succession(self, last: LeaseEntry, entry: LeaseEntry, is_late: bool) -> None:
        if entry.holder == last.holder:
            if entry.term != last.term:
                broken("a holder changes its term", (last, entry))
            return
        if entry.term != last.term + 1 or any(stored.entry.holder == entry.holder for stored in self.log):
            broken("a fenced holder commits, or a term has two holders", (last, entry))
        if msgspec.structs.replace(entry.contents, state="held") != last.contents or not last.contents.resumable:
            broken("a claim changes the contents, or has nothing to resume from", (last, entry))
        former = self.log[-1].host
        if not former.dead and self.now > max(former.suspended_until, former.cut_off_until) + LEASE_S and not is_late:
            broken("the lease is taken from a healthy holder", (self.now, last))
        self.claimed_at.append(self.now)

    def outcome(self, failure: str) -> FailoverOutcome:
        holders = list(dict.fromkeys(stored.host for stored in self.log))
        overlap = sum(
            record.kind == Kind.MERGED and record.time_ns > claimed_s * SECOND
            for host, claimed_s in zip(holders, self.claimed_at, strict=False)
            for record in (host.world.records if host.world is not None else ())
        )
        fenced = sum(host.lease.role == "fenced" for host in self.hosts)
        last = next(host for host in reversed(holders) if host.world is not None)
        rolled_back = last.watch.journal.ledger.totals()["tokens_rolled_back"]
        counts = (len(self.claimed_at), fenced, self.lost_claims, self.unanswered_writes, overlap)
        assert last.world is not None
        reports = _reports(last.world)
        lost = sum(r not in reports for host in holders if host.world is not None for r in _reports(host.world))
        return FailoverOutcome(self.seed, failure, *counts, rolled_back, sum(report.tokens for report in reports), lost)


def _lose(host: SimulatedHost) -> None:
    """End a host. Its syncer falls silent for good, and its learners train on."""
    if not host.dead and host.world is not None and not host.world.finished:
        lifecycle.stop(host.world, host.world.syncer)
    host.dead = True


def _steps_of(world: World, incarnation: VirtualLearner) -> list[Record]:
    """Return all step records of an incarnation, from its syncer's journal and its outbox, without its counters."""
    of_process = [record for record in world.records if incarnation.process in (record.process, record.peer)]
    joins = (i for i, r in enumerate(of_process) if r.kind == Kind.LEARNER_JOINED and r.value == incarnation.number)
    records = (*of_process[next(joins, len(of_process)) :], *incarnation.machine.state.outbox.unacked)
    return [record for record in records if record.kind == Kind.STEP_ENDED]


def _reports(world: World) -> list[Record]:
    return [record for record in world.records if record.kind == Kind.LEARNER_JOINED and record.tokens]


def _leave(world: World, learner: int) -> None:
    """Let a learner turn to a successor: to its former syncer the connection closes."""
    process = world.learners.get(learner)
    if process is not None and process.alive:
        lifecycle.kill_learner(world, learner, "exit 0")


def run_failover(seed: int, lease_of: Callable[..., Lease] = Lease) -> FailoverOutcome:
    """Run the schedule of a seed; tests pass a faulty ``lease_of`` to see that the invariants catch it."""
    schedule = FailoverSimulation(seed, lease_of)
    try:
        schedule.run()
    except Exception as error:  # an exception in a machine is a failure too
        return schedule.outcome(f"{type(error).__name__}: {error}")
    return schedule.outcome("")
