"""Failover in virtual time: the lease machines of several hosts on a modelled store, each with a world once it holds.

The store is the mirror's log of lease entries. A host that takes over builds its world from the mirrored journal, while
the former holder's world goes on with the learners that have not moved yet. So two syncers are alive. Each world has
all invariants of the fuzzer. Those of the mirror are checked here, at every write (docs/deploy/mirror.md, "A standby
syncer").

The simulation's own clock counts seconds, and those of the worlds ns.
"""

import random
from collections.abc import Callable
from copy import replace
from heapq import heappop, heappush
from typing import Any, NamedTuple

from workbench.config import RunConfig, VirtualConfig
from workbench.faults.kinds import NO_FAULTS, Fault, FaultPlan
from workbench.protocol.records import Kind, Record, learner_of
from workbench.protocol.settings import SECOND, settings_book_of
from workbench.protocol.syncer import restart, unrecorded_steps
from workbench.supervisor.lease import CHECKPOINT, SETUP, CreateEntry, Lease, LeaseEntry, MirrorContents, ReadEntry
from workbench.virtual import lifecycle
from workbench.virtual.backend import SymbolicBackend
from workbench.virtual.durations import ConfiguredDurations
from workbench.virtual.fuzz.invariants import InvariantChecker
from workbench.virtual.fuzz.journal_checks import raise_broken
from workbench.virtual.processes import VirtualLearner
from workbench.virtual.world import World

LEASE_S = 0.4
"""Duration of the lease."""
TURN_S = LEASE_S / 10
"""Interval at which an idle lease machine is asked for its next request."""
LATENCY_MAX_S = LEASE_S / 40
"""Longest way of a request to the store, and of its reply."""
LIMIT_S = 60.0
"""Virtual time after which a schedule counts as stuck."""
MOVE_S = 0.001
"""Time from the end of a learner's incarnation to the start of its next one."""


class FailoverOutcome(NamedTuple):
    """The result of one schedule, with counts that show which cases it has covered.

    Attributes
    ----------
    seed
        The schedule's seed.
    failure
        A line on what went wrong; empty if every invariant held.
    takeovers
        Successful claims of the lease.
    fenced
        Hosts that have found out that they have lost the lease.
    lost_claims
        Claims of standbys that another host was ahead of.
    unanswered_writes
        Entries that were written although their host saw an error.
    overlap_merges
        Merges of a former holder after its successor's claim.
    rolled_back_tokens
        Tokens that the returns to checkpoints have undone.
    unrecorded_tokens
        Of these, the tokens of steps that the mirror lacks.
    lost_reports
        Joins in which learners told of such steps, and whose records a further failover has lost.
    """

    seed: int
    failure: str
    takeovers: int
    fenced: int
    lost_claims: int
    unanswered_writes: int
    overlap_merges: int
    rolled_back_tokens: float
    unrecorded_tokens: int
    lost_reports: int


class HostFault(NamedTuple):
    """A fault of the host that holds the lease, or of the store.

    Attributes
    ----------
    kind
        ``kill``, ``suspend``, ``cut_off`` from the store, or ``outage`` of the store for all hosts.
    at_s
        Its start, from when the mirror can first be resumed.
    for_s
        Its duration. A kill is for good.
    """

    kind: str
    at_s: float
    for_s: float


class StoredEntry(NamedTuple):
    """An entry of the log, with the host that wrote it. Here a journal's length counts records, not bytes."""

    entry: LeaseEntry
    host: SimulatedHost


class SuccessorDurations(ConfiguredDurations):
    """Durations in a successor's world. A learner finds the new address after its ``delays_s``, and then starts."""

    def __init__(self, config: VirtualConfig, seed: int, delays_s: list[float]) -> None:
        super().__init__(config, seed)
        self.delays_s = delays_s

    def start_ns(self, learner: int, number: int) -> int:
        return int((self.delays_s[learner] + MOVE_S) * SECOND)


class SimulatedHost:
    """A supervisor with its lease machine. Once it holds the lease, it has a ``world`` and that world's ``checker``."""

    def __init__(self, name: str, lease: Lease) -> None:
        self.name = name
        self.lease = lease
        self.world: World | None = None
        self.checker: InvariantChecker
        self.term = 1  # in which it holds the lease, once it has a world
        self.is_dead = False
        self.suspended_until_s = 0.0
        self.cut_off_until_s = 0.0
        self.records_scanned = 0  # for complete checkpoints
        self.upload_ends_s: dict[int, float] = {}  # by checkpoint

    def stop_syncer(self) -> World | None:
        """Suspend the host's syncer, and return its world; None if it has no run in progress."""
        if self.world is None or self.world.finished:
            return None
        lifecycle.suspend_process(self.world, self.world.syncer)
        return self.world

    def kill(self) -> None:
        """End the host. Its syncer falls silent for good, and its learners train on."""
        if not self.is_dead:
            self.stop_syncer()
        self.is_dead = True


class FailoverSimulation:
    """One schedule: a run of two or three learners, a holder, two standbys, and faults for whichever host holds.

    Parameters
    ----------
    seed
        The seed of all draws.
    lease_of
        The constructor of each host's lease machine.
    """

    def __init__(self, seed: int, lease_of: Callable[..., Lease] = Lease) -> None:
        self.seed = seed
        self.rng = random.Random(f"failover {seed}")
        self.config = self._draw_config()
        self._build_lease = lease_of
        self.now_s = 0.0
        self._heap: list[tuple[float, int, Callable[..., None], tuple[Any, ...]]] = []
        self._order = 0

        # The store
        self.log: list[StoredEntry] = []
        self.journal: list[Record] = []  # as far as it is mirrored
        self.outage_until_s = 0.0
        self.claim_times_s: list[float] = []
        self.lost_claims = 0
        self.unanswered_writes = 0

        # The learners
        self.host_by_learner: dict[int, SimulatedHost] = {}  # to which it has moved last
        # By incarnation: the steps of its process's earlier incarnations.
        self.earlier_steps: dict[VirtualLearner, list[Record]] = {}

        first = SimulatedHost("first", lease_of("first", LEASE_S, number=-1, last=None))  # the log is empty
        self.hosts = [first]
        self._start_run(first)
        self._schedule(0.0, self._take_turn, first)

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

    def _draw_faults(self) -> list[HostFault]:
        """Draw a fault that outlasts the lease and leaves the holder alive, and up to two more, at most one fatal."""
        rng = self.rng
        first_kind = rng.choice(("suspend", "cut_off"))
        more_kinds = rng.sample(("kill", "suspend", "cut_off", "outage"), rng.randint(0, 2))
        lengths = [rng.uniform(1.5, 3.0), *(rng.uniform(0.1, 3.0) for _ in more_kinds)]  # in leases
        starts_s = [rng.uniform(0.0, 0.3), *(rng.uniform(0.0, 1.5) for _ in more_kinds)]
        return [
            HostFault(kind=kind, at_s=at_s, for_s=length * LEASE_S)
            for kind, at_s, length in zip([first_kind, *more_kinds], starts_s, lengths, strict=True)
        ]

    # Time

    def _schedule(self, time_s: float, callback: Callable[..., None], *arguments: Any) -> None:
        """Schedule a call; those with equal times keep this order."""
        self._order += 1
        heappush(self._heap, (time_s, self._order, callback, arguments))

    def run(self) -> None:
        """Run until every living host has seen the run's end, and check that the mirror holds that end."""
        while self._heap:
            self.now_s, _order, callback, arguments = heappop(self._heap)
            if self.now_s > LIMIT_S:
                raise_broken("the run does not end", [(host.name, host.lease.role) for host in self.hosts])
            for host in self.hosts:
                if host.world is not None:
                    host.world.run(until_ns=int(self.now_s * SECOND))
                    if host.world.failed:
                        raise_broken("a syncer stopped", host.world.failed)
            callback(*arguments)

        last = self.log[-1]
        has_end_record = any(record.kind == Kind.RUN_ENDED for record in self.journal)
        if last.entry.contents.state != "ended" or not has_end_record:
            raise_broken("the mirror lacks the run's end", last.entry)
        self._check_ledger(last.host)

    # Hosts

    def _start_run(self, host: SimulatedHost) -> None:
        """Give the first host its world, in which a learner may be killed once."""
        backend = SymbolicBackend(self.config.fragments)
        host.checker = InvariantChecker(self.config.learners, backend)
        kill = Fault(
            kind="kill",
            at_ns=int(self.rng.uniform(0.2, 1.5) * SECOND),
            learner=self.rng.randrange(self.config.learners),
            for_ns=SECOND // 10,
        )
        plan = FaultPlan((kill,)) if self.rng.random() < 0.3 else NO_FAULTS
        host.world = World(self.config, backend, plan, observer=host.checker)

    def _add_standby(self) -> None:
        """Add a host that has read the log's last entry, and waits for the lease."""
        name = f"standby {len(self.hosts)}"
        standby = SimulatedHost(
            name, self._build_lease(name, LEASE_S, number=len(self.log) - 1, last=self.log[-1].entry, standby=True)
        )
        self.hosts.append(standby)
        # Half of them poll in step, so that their claims race.
        offset_s = self.rng.choice((0.0, self.rng.uniform(0, TURN_S)))
        self._schedule(self.now_s + offset_s, self._take_turn, standby)

    def _inject(self, fault: HostFault) -> None:
        """Inject a fault into the store, or into the host that has written last."""
        until_s = self.now_s + fault.for_s
        if fault.kind == "outage":
            self.outage_until_s = max(self.outage_until_s, until_s)
            return

        self._add_standby()  # as an operator would; so one is always left
        holder = self.log[-1].host
        if fault.kind == "kill":
            holder.kill()
        elif fault.kind == "cut_off":
            holder.cut_off_until_s = max(holder.cut_off_until_s, until_s)
        else:
            holder.suspended_until_s = max(holder.suspended_until_s, until_s)
            world = holder.stop_syncer()
            if world is not None:
                world.at(int(until_s * SECOND), lifecycle.continue_process, (world, world.syncer))

    def _take_turn(self, host: SimulatedHost) -> None:
        """Let a host's lease machine make one request, as the mirror process does."""
        lease = host.lease
        if lease.role in ("fenced", "done"):  # it has lost the lease, or has nothing left to do
            host.kill()
        if host.is_dead:
            return
        if self.now_s < host.suspended_until_s:
            self._schedule(host.suspended_until_s, self._take_turn, host)
            return

        if lease.role == "holding" and host.world is None:  # a standby has just won the lease
            self._take_over(host)
        request = lease.request(self.now_s, self._collect_contents(host), alive=True)
        if request is None:
            self._schedule(self.now_s + TURN_S, self._take_turn, host)
        else:
            self._schedule(self.now_s + self.rng.uniform(0, LATENCY_MAX_S), self._serve_request, host, request)

    def _collect_contents(self, host: SimulatedHost) -> MirrorContents:
        """Return what a host wants mirrored: for a holder, its journal and its last two uploaded checkpoints.

        Any other host wants no change. The upload of a new checkpoint begins here, and takes a random time.
        """
        committed = host.lease.contents
        if host.world is None or host.lease.role != "holding":
            return committed

        records = host.world.records
        for record in records[host.records_scanned :]:
            if record.kind == Kind.CHECKPOINT_COMPLETED:  # its value is the checkpoint's number
                host.upload_ends_s[int(record.value)] = self.now_s + self.rng.uniform(0.0, 0.3)
        host.records_scanned = len(records)

        uploaded = {number for number, end_s in host.upload_ends_s.items() if end_s <= self.now_s}
        checkpoints = sorted(uploaded.union(committed.checkpoints))
        # A mirror can be resumed once it has the run's setup and a checkpoint. Only the bundles' names matter here.
        bundles = {SETUP: SETUP} | {f"{CHECKPOINT}{number}": "" for number in checkpoints[-2:]}
        return MirrorContents(
            journal_bytes=len(records), bundles=bundles, state="ended" if host.world.finished else "held"
        )

    def _take_over(self, host: SimulatedHost) -> None:
        """Resume the run from the mirror alone. Each learner leaves the former world when it finds the new one."""
        config = self.config
        former = next(stored.host for stored in reversed(self.log) if stored.host.world is not None)
        assert former.world is not None
        contents = host.lease.contents
        history = self.journal[: contents.journal_bytes]  # here that length counts records
        checkpoint = contents.checkpoints[-1]
        if restart.cut_of(history, checkpoint) is None:
            raise_broken("a committed checkpoint is not in the mirrored journal", checkpoint)

        backend = SymbolicBackend(config.fragments)
        backend.copy_checkpoints(former.checker.backend, contents.checkpoints)
        state = restart.restore(former.world.fixed, settings_book_of(config), history).state
        host.checker = former.checker.build_successor(backend, history, state)

        delays_s = [self.rng.uniform(0.0, 0.5) for _ in range(config.learners)]
        durations = SuccessorDurations(config.virtual, self.rng.getrandbits(32), delays_s)
        host.world = World(config, backend, observer=host.checker, durations=durations, history=history)
        host.world.now = int(self.now_s * SECOND)
        host.records_scanned = len(history)
        host.term = former.term + 1
        lifecycle.resume_run(host.world, checkpoint)
        for learner, delay_s in enumerate(delays_s):
            self._schedule(self.now_s + delay_s, self._move_learner, learner, host)

    def _move_learner(self, learner: int, host: SimulatedHost) -> None:
        """End a learner's incarnation with its former syncer. A process that is alive begins the next on ``host``."""
        former = self.host_by_learner.get(learner, self.hosts[0])
        assert former.world is not None and host.world is not None
        if former.term > host.term:  # it has found a later successor first
            _disconnect_learner(host.world, learner)
            return

        self.host_by_learner[learner] = host
        old = former.world.learners.get(learner)
        new = host.world.learners[learner]
        if old is not None and (old.alive or old.machine.state.left):
            unrecorded_steps.carry_over(old.machine.state, new.machine.state)
            self.earlier_steps[new] = self.earlier_steps.get(old, []) + _list_steps(former.world, old)
        for other in self.hosts:
            if other.world is not None and other.term < host.term:
                _disconnect_learner(other.world, learner)

    def _check_ledger(self, host: SimulatedHost) -> None:
        """Check that the token accounting has each step of the processes that reached the last syncer exactly once."""
        if host.world is None:
            return
        journalled = [record for record in host.world.records if record.kind == Kind.STEP_ENDED]
        for learner, incarnation in host.world.learners.items():
            has_joined = incarnation.machine.state.incarnation  # 0 before its first WELCOME
            if not has_joined:
                continue
            # The worlds share their records, so a step in both lists is the same object.
            steps = {id(step): step for step in journalled + self.earlier_steps.get(incarnation, [])}
            tokens = sum(step.tokens for step in steps.values() if learner_of(step.process) == learner)
            booked_tokens = host.checker.journal.ledger.processed(learner)
            if booked_tokens != tokens:
                raise_broken("the ledger lacks steps, or has some twice", (learner, booked_tokens, tokens))

    # The store

    def _serve_request(self, host: SimulatedHost, request: ReadEntry | CreateEntry) -> None:
        """Carry out a request and schedule its reply. A write that fails for its host may still happen, even later."""
        lease = host.lease
        rng = self.rng
        reply_s = max(self.now_s + rng.uniform(0, LATENCY_MAX_S), host.suspended_until_s)
        is_unreachable = self.now_s < max(self.outage_until_s, host.cut_off_until_s)
        if is_unreachable:
            if isinstance(request, CreateEntry) and rng.random() < 0.2:
                self._schedule(self.now_s + rng.uniform(0, 2 * LEASE_S), self._write_unanswered, host, request)
            self._schedule(reply_s, lease.failed, reply_s)
        elif isinstance(request, ReadEntry):
            if request.number < len(self.log):
                self._schedule(reply_s, lease.entry_read, reply_s, self.log[request.number].entry)
            else:
                self._schedule(reply_s, lease.absent, reply_s)
        elif self._write_if_absent(host, request):
            self._schedule(reply_s, lease.created, reply_s, request.entry)
        else:
            if lease.role == "standby":
                self.lost_claims += 1
            self._schedule(reply_s, lease.conflict)
        self._schedule(reply_s, self._take_turn, host)

    def _write_unanswered(self, host: SimulatedHost, request: CreateEntry) -> None:
        """Let a write reach the store after its host has seen it fail."""
        if self._write_if_absent(host, request, is_late=True):
            self.unanswered_writes += 1

    def _write_if_absent(self, host: SimulatedHost, request: CreateEntry, is_late: bool = False) -> bool:
        """Append an entry to the log, which must have no gaps; return False if its number is taken.

        The first entry from which the run can be resumed brings on the standbys and the faults.
        """
        if request.number < len(self.log):
            return False
        if request.number > len(self.log):
            raise_broken("a gap in the log", (request.number, len(self.log)))
        entry = request.entry
        if self.log:
            self._check_succession(entry, is_late)
        self._mirror_journal(host, entry)
        self.log.append(StoredEntry(entry, host))

        if entry.contents.resumable and len(self.hosts) == 1:
            self._add_standby()
            self._add_standby()
            for fault in self._draw_faults():
                self._schedule(self.now_s + fault.at_s, self._inject, fault)
        return True

    def _mirror_journal(self, host: SimulatedHost, entry: LeaseEntry) -> None:
        """Append the records that an entry commits, and check that they continue the mirrored journal."""
        if host.world is not None:
            records = host.world.records
            length = len(self.journal)
            if length and records[length - 1 : length] != self.journal[-1:]:
                raise_broken("a segment does not continue the mirrored journal", (host.name, length))
            self.journal += records[length : entry.contents.journal_bytes]
        if len(self.journal) != entry.contents.journal_bytes:
            raise_broken("the mirrored journal has another length than its entry says", (len(self.journal), entry))

    def _check_succession(self, entry: LeaseEntry, is_late: bool) -> None:
        """Check that the lease passes only from a troubled holder to a new one, in the next term, with equal contents.

        A write that ``is_late`` may arrive when the holder has long recovered.
        """
        last, former = self.log[-1]
        if entry.holder == last.holder:
            if entry.term != last.term:
                raise_broken("a holder changes its term", (last, entry))
            return

        has_held_before = any(stored.entry.holder == entry.holder for stored in self.log)
        if entry.term != last.term + 1 or has_held_before:
            raise_broken("a fenced holder commits, or a term has two holders", (last, entry))
        if replace(entry.contents, state="held") != last.contents or not last.contents.resumable:
            raise_broken("a claim changes the contents, or has nothing to resume from", (last, entry))
        recovered_s = max(former.suspended_until_s, former.cut_off_until_s)
        if not former.is_dead and self.now_s > recovered_s + LEASE_S and not is_late:
            raise_broken("the lease is taken from a healthy holder", (self.now_s, last))
        self.claim_times_s.append(self.now_s)

    def build_outcome(self, failure: str) -> FailoverOutcome:
        """Return the outcome of the schedule as far as it has run. ``failure`` is empty if every invariant held."""
        holders = list(dict.fromkeys(stored.host for stored in self.log))
        overlap_merges = 0
        for holder, replaced_s in zip(holders, self.claim_times_s, strict=False):
            if holder.world is not None:
                merges = (record for record in holder.world.records if record.kind == Kind.MERGED)
                overlap_merges += sum(merge.time_ns > replaced_s * SECOND for merge in merges)

        last = next(holder for holder in reversed(holders) if holder.world is not None)
        joins = _list_joins_with_unrecorded_steps(last)
        return FailoverOutcome(
            seed=self.seed,
            failure=failure,
            takeovers=len(self.claim_times_s),
            fenced=sum(host.lease.role == "fenced" for host in self.hosts),
            lost_claims=self.lost_claims,
            unanswered_writes=self.unanswered_writes,
            overlap_merges=overlap_merges,
            rolled_back_tokens=last.checker.journal.ledger.totals()["tokens_rolled_back"],
            unrecorded_tokens=sum(join.tokens for join in joins),
            lost_reports=sum(
                join not in joins for holder in holders for join in _list_joins_with_unrecorded_steps(holder)
            ),
        )


def _list_steps(world: World, incarnation: VirtualLearner) -> list[Record]:
    """Return all step records of an incarnation, from its syncer's journal and its outbox.

    They are found without the machine's counters of steps and tokens, which are under test.
    """
    records = []
    has_joined = False
    for record in world.records:
        if incarnation.process not in (record.process, record.peer):
            continue
        # The value of a join is the number of the process.
        if record.kind == Kind.LEARNER_JOINED and record.value == incarnation.number:
            has_joined = True
        if has_joined:
            records.append(record)
    records += incarnation.machine.state.outbox.unacked
    return [record for record in records if record.kind == Kind.STEP_ENDED]


def _list_joins_with_unrecorded_steps(host: SimulatedHost) -> list[Record]:
    """Return the joins in a host's journal with which learners have reported steps that the journal lacks."""
    if host.world is None:
        return []
    return [record for record in host.world.records if record.kind == Kind.LEARNER_JOINED and record.tokens]


def _disconnect_learner(world: World, learner: int) -> None:
    """Let a learner turn to a successor: to its former syncer the connection closes."""
    process = world.learners.get(learner)
    if process is not None and process.alive:
        lifecycle.kill_learner(world, learner, how="exit 0")


def run_failover(seed: int, lease_of: Callable[..., Lease] = Lease) -> FailoverOutcome:
    """Run the schedule of a seed, and return its outcome.

    ``lease_of`` builds each host's lease machine. Tests pass a faulty one, to see it caught.
    """
    simulation = FailoverSimulation(seed, lease_of)
    try:
        simulation.run()
    except Exception as error:  # an exception in a machine is a failure too
        return simulation.build_outcome(failure=f"{type(error).__name__}: {error}")
    return simulation.build_outcome(failure="")
