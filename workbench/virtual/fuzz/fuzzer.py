"""Fuzzer (``workbench fuzz``): many random schedules under all invariants, and the trace of one that fails.

A failing schedule is shrunk, and the report holds one command that runs the small one again.
"""

from __future__ import annotations

import shlex
from collections.abc import Callable, Sequence
from dataclasses import replace
from typing import NamedTuple

import msgspec

from workbench.faults.kinds import FAULT_KINDS, HANG, LOSING_KINDS, FaultPlan
from workbench.host.worker_pool import parallel_map
from workbench.protocol.events import CheckpointRequested, QuarantineRequested, SettingsRequested, StopRequested
from workbench.protocol.records import FOREVER, UNSET, Kind, Record, label_of
from workbench.protocol.syncer.machine import stuck_limit_ns
from workbench.protocol.syncer.pull_deadlines import is_outstanding
from workbench.protocol.syncer.restart import cut_of
from workbench.protocol.syncer.state import RoundState
from workbench.supervisor.machine import AGAINST
from workbench.utils.limits import SCHEDULES_MAX, check_count
from workbench.virtual import lifecycle
from workbench.virtual.backend import SymbolicBackend
from workbench.virtual.fuzz.invariants import InvariantChecker
from workbench.virtual.fuzz.random_schedules import Schedule, ScheduledOutage, draw_in_regime
from workbench.virtual.lifecycle import lose_everything, resume_run
from workbench.virtual.network import SECOND
from workbench.virtual.world import Journal, World


class ScheduleOutcome(msgspec.Struct):
    """Result of a schedule."""

    seed: int
    failure: str
    events: int
    merges: int
    rounds: int
    records: int
    time_s: float
    injected: list[tuple[str, tuple[int, ...]]]
    gap: float
    has_budget: bool = False  # which may end it before its rounds


LIMIT_S = 90.0
"""Virtual seconds after its last fault at which a schedule counts as stuck."""


def build(schedule: Schedule, journal: Journal | None = None) -> tuple[World, InvariantChecker]:
    config = schedule.run_config()
    ledger = SymbolicBackend(config.fragments)
    watch = InvariantChecker(config.learners, ledger, bound=claims_bound(schedule))
    world = World(config, ledger, FaultPlan(schedule.faults), journal=journal, observer=watch)
    for change in schedule.changes:
        world.at(change.at_ns, world.ask, (SettingsRequested(dict(change.values), "explorer"),))
    stops = OrderedStops(world, schedule.losses, _go_on)
    world.outlasting = (lose_everything, _go_on, release_again, stops.ask, _crash)
    for crash in schedule.crashes:
        world.at(crash.at_ns, _crash, (world, crash.learner))
    if schedule.release_every_ns:
        world.at(schedule.release_every_ns, release_again, (world, schedule.release_every_ns))
    for loss in schedule.losses:
        if not loss.ordered:
            world.at(loss.at_ns, lose_everything, (world,))
            world.at(loss.at_ns + loss.down_ns, _go_on, (world, loss.back))
    for at_ns in schedule.wanted_ns:
        world.at(at_ns, world.ask, (CheckpointRequested("explorer"),))
    return world, watch


def _go_on(world: World, back: bool) -> None:
    """Resume the run, unless that was done already; return to a checkpoint if there is one."""
    if world.lost:
        resume_run(world, -1 if back and cut_of(world.records) is not None else None)


def release_again(world: World, every_ns: int) -> None:
    """Release quarantined learners again and again."""
    world.at(world.now + every_ns, release_again, (world, every_ns))
    for member in list(world.syncer.machine.state.members.values()):
        if member.quarantined:
            world.give(world.syncer, QuarantineRequested(member.learner, False, "explorer"))


def _crash(world: World, learner: int) -> None:
    """End a learner's process by itself; the supervisor starts another one after its back-off."""
    if learner in world.learners and world.learners[learner].alive:
        lifecycle.kill_learner(world, learner, "exit 3")


def claims_bound(schedule: Schedule) -> bool:
    """Return whether the bound B holds for a schedule: no lost messages, shared link, lead or rule that excludes."""
    if schedule.config.get("pace", "steps") != "steps" or schedule.run_config().virtual.syncer_bandwidth:
        return False
    return not any(f.kind in LOSING_KINDS for f in schedule.faults) and schedule.config["lead"] is None


def run(schedule: Schedule) -> ScheduleOutcome:
    """Run a schedule to its end under all invariants."""
    world, watch = build(schedule)
    failure = play(world, schedule)
    return ScheduleOutcome(
        schedule.seed,
        failure,
        world.events,
        watch.liveness.merges,
        world.syncer.machine.state.opened_t,
        len(world.records),
        world.now / SECOND,
        world.injected,
        watch.liveness.longest,
        has_budget=bool(schedule.until),
    )


def play(world: World, schedule: Schedule) -> str:
    """Run the world of a schedule until its last process has ended; return the failure, empty without one."""
    try:
        world.run(until_ns=last_ns(schedule) + int(LIMIT_S * SECOND))
        if not (world.failed or world.finished) and (slowdown := _slowdown(world)) > 1.0:
            world.run(until_ns=last_ns(schedule) + int(slowdown * LIMIT_S * SECOND))
        for _ in range(sum(fault.kind == HANG for fault in schedule.faults)):
            if (hung_at_ns := max(world.hangs.deadlines_ns(), default=None)) is not None:
                world.run(until_ns=hung_at_ns + int(LIMIT_S * SECOND))
        if not (world.failed or world.finished):
            world.run(until_ns=world.now + _pending_pull_limit_ns(world))
        if world.failed:
            return f"the syncer stopped: {world.failed}"
        if not world.finished:
            return stuck(world)
        world.wind_down()
    except Exception as error:  # an exception in a machine is a failure too
        return f"{type(error).__name__}: {error}"
    code, line = world.supervisor.ending.outcome()
    return f"the supervisor ended with code {code}: {line}" if code and not _never_trained(world, code) else ""


def _slowdown(world: World) -> float:
    """Return the largest factor by which the work policy has lengthened a step; `LIMIT_S` is for steps without one."""
    steps = (record for record in world.records if record.kind == Kind.STEP_ENDED)
    return max((record.detail.get("time_factor", 1.0) for record in steps), default=1.0)


def _pending_pull_limit_ns(world: World) -> int:
    """Return the longest time limit of an unanswered PULL that a quorum needs, 0 without one.

    It is a multiple of the measured round trip, so after a narrow link it can outlast `LIMIT_S`.
    """
    state = world.syncer.machine.state
    limits_ns = [0]
    for round_ in state.rounds.values():
        if round_.stuck_since != UNSET:
            awaited = (member for member in state.members.values() if is_outstanding(round_, member))
            limits_ns += [stuck_limit_ns(state, member) for member in awaited]
    return max(limits_ns)


def _never_trained(world: World, code: int) -> bool:
    """Return whether the exit code is right: a learner crashed, and the journal has no step of it."""
    trained = {record.process for record in world.records if record.kind == Kind.STEP_ENDED}
    crashed = {learner.process for learner in world.supervisor.learners if learner.failed_starts}
    return code == AGAINST and bool(crashed - trained)


def last_ns(schedule: Schedule) -> int:
    """Return the end of the last fault and the last loss [ns]."""
    faults = max((f.at_ns + f.for_ns for f in schedule.faults), default=0)
    crashes = (crash.at_ns for crash in schedule.crashes)
    return max([faults, *crashes, *(loss.at_ns + loss.down_ns for loss in schedule.losses)])


def stuck(world: World) -> str:
    """Return the state of a run that does not end."""
    state = world.syncer.machine.state
    rounds = [
        (r.t, r.p, RoundState(r.state).name, sorted(r.contributions), sorted(r.pulls)) for r in state.rounds.values()
    ]
    members = [
        (m.learner, "connected" if m.connected else "lost", f"g={m.g}", f"base={m.base}", f"c={m.c_steps}")
        for m in state.members.values()
    ]
    return f"stuck at {world.now / SECOND:.1f} s after {state.merges} merges: rounds {rounds}, members {members}"


def shrink(schedule: Schedule, tries: int = 200) -> Schedule:
    """Return a smaller schedule that fails alike: fewer faults and changes, simpler rules."""

    def kind_of(failure: str) -> str:
        return failure.split(":")[1] if failure.startswith("InvariantBroken") else failure.split(" ")[0]

    wanted = kind_of(run(schedule).failure)

    def fails(candidate: Schedule) -> bool:
        nonlocal tries
        tries -= 1
        try:
            outcome = run(candidate)
        except ValueError:
            return False
        return bool(outcome.failure) and kind_of(outcome.failure) == wanted

    progressed = True
    while progressed and tries > 0:
        progressed = False
        for candidate in _smaller(schedule):
            if tries > 0 and fails(candidate):
                schedule = candidate
                progressed = True
                break
    return schedule


def _smaller(schedule: Schedule) -> list[Schedule]:
    plainer = {
        "eligibility": "fresh",
        "grace": "adaptive",
        "anchor": "current",
        "fold": "overwrite",
        "fold_at": "receipt",
        "lead": None,
        "recovery": "fresh",
        "snapshot_every": 0,
        "snapshot_every_s": 0.0,
        "guard_norm": 0.0,
        "guard_cosine": False,
        "quarantine_after": 0,
    }
    out = []
    for name in ("faults", "changes", "losses", "wanted_ns", "crashes"):
        every = getattr(schedule, name)
        out += [msgspec.structs.replace(schedule, **{name: every[:i] + every[i + 1 :]}) for i in range(len(every))]
    for key, value in plainer.items():
        if schedule.config.get(key, value) != value:
            out.append(msgspec.structs.replace(schedule, config={**schedule.config, key: value}))
    if schedule.virtual["step_model"] != "fixed":
        out.append(msgspec.structs.replace(schedule, virtual={**schedule.virtual, "step_model": "fixed"}))
    out += [
        msgspec.structs.replace(
            schedule, faults=(*schedule.faults[:i], replace(f, round_state=-1), *schedule.faults[i + 1 :])
        )
        for i, f in enumerate(schedule.faults)
        if f.round_state >= 0
    ]
    return out


STOPPED = "stopped"
"""Reason of a stopped run."""

AGAIN_NS = SECOND // 20
"""Interval at which the order to end the run is repeated until the syncer has it [ns]."""


class OrderedStops:
    """Stops of a world by the ordered ``losses``, and resumes after its end by ``go_on``, which takes (world, back)."""

    def __init__(self, world: World, losses: Sequence[ScheduledOutage], go_on: Callable[[World, bool], None]) -> None:
        self._go_on = go_on
        self._to_come = sorted((loss for loss in losses if loss.ordered), key=lambda loss: loss.at_ns)
        if self._to_come:
            world.after_end = self.ended
            world.at(self._to_come[0].at_ns, self.ask, (world,))

    def ask(self, world: World) -> None:
        """Ask the syncer to end the run, repeatedly, because it may be down or be killed before it does."""
        syncer = world.syncer
        if syncer.alive and syncer.started and not syncer.stops and not syncer.machine.state.ending:
            world.give(syncer, StopRequested(STOPPED, save_within_ns=FOREVER))
        if not world.finished:
            world.at(world.now + AGAIN_NS, self.ask, (world,))

    def ended(self, world: World) -> None:
        """Clean up after the end of the run, and resume it."""
        if world.finished != STOPPED:
            return
        loss = self._to_come.pop(0)
        world.report(world.supervisor_records)
        world.heap = [event for event in world.heap if event[2] != self.ask]
        lose_everything(world)
        world.finished = ""
        world.at(world.now + loss.down_ns, self._go_on, (world, loss.back))
        if self._to_come:
            world.at(max(self._to_come[0].at_ns, world.now), self.ask, (world,))


CHUNK = 16
STORY_RECORDS = 60


class ScheduleFailure(NamedTuple):
    """A schedule that broke an invariant."""

    seed: int
    message: str  # invariant and values
    command: str  # runs the shrunk schedule again and prints its trace


class ExploreReport(NamedTuple):
    """Results of an exploration, counted over all schedules."""

    schedules: int
    events: int
    merges: int
    rounds_min: int  # fewest merges of a schedule without a budget
    faults_min: int  # fewest faults injected in a schedule
    failures: list[ScheduleFailure]  # empty if every invariant held at every event
    coverage: dict[str, dict[str, int]]  # how often a kind of fault was injected while some round was in a state
    gap: float  # longest gap between merges as a share of the bound B


def run_seed(seed: int) -> ScheduleOutcome:
    return run(draw_in_regime(seed))


def explore(
    seeds: int, first_seed: int = 0, processes: int = 1, progress: Callable[[int, int], None] | None = None
) -> ExploreReport:
    """Run the schedules of ``seeds`` seeds from ``first_seed`` on; ``progress`` is called with (done, all)."""
    check_count("seeds", seeds, SCHEDULES_MAX)
    coverage = {kind: {state.name: 0 for state in RoundState} for kind in FAULT_KINDS}
    failures: list[ScheduleFailure] = []
    events = merges = count = 0
    rounds_min = faults_min = 2**31
    gap = 0.0
    for outcome in parallel_map(run_seed, range(first_seed, first_seed + seeds), processes, CHUNK):
        count += 1
        events += outcome.events
        merges += outcome.merges
        if not outcome.has_budget:
            rounds_min = min(rounds_min, outcome.merges)
        faults_min = min(faults_min, len(outcome.injected))
        gap = max(gap, outcome.gap)
        for kind, states in outcome.injected:
            for state in set(states):
                coverage[kind][RoundState(state).name] += 1
        if outcome.failure:
            small = shrink(draw_in_regime(outcome.seed))
            command = f"workbench explore --schedule {shlex.quote(small.text())}"
            failures.append(ScheduleFailure(outcome.seed, outcome.failure, command))
        if progress is not None:
            progress(count, seeds)
    return ExploreReport(count, events, merges, rounds_min, faults_min, failures, coverage, gap)


class ScheduleTrace(NamedTuple):
    """Printed account of one schedule."""

    text: str  # sizes, faults, records, and the end
    failure: str  # the rule that broke, empty if none


def trace_schedule(schedule: Schedule) -> ScheduleTrace:
    """Run one schedule and return its trace: membership, faults, and the last records before the end."""
    world, watch = build(schedule)
    failure = play(world, schedule)
    lines = [schedule.text(), ""]
    tail = len(world.records) - STORY_RECORDS
    for index, record in enumerate(world.records):
        if index >= tail or 20 <= record.kind < 40 or record.kind >= 60:
            lines.append(line_of(record))
    lines += ["", failure or f"all invariants held: {watch.liveness.merges} merges in {world.now / SECOND:.2f} s"]
    return ScheduleTrace("\n".join(lines), failure)


def run_one(seed: int) -> ScheduleTrace:
    return trace_schedule(draw_in_regime(seed))


def line_of(record: Record) -> str:
    """Return one record as a line: time, process, kind and its other columns."""
    columns = [
        f"{name}={value}"
        for name, value in (
            ("peer", label_of(record.peer) if record.peer >= 0 else -1),
            ("t", record.round),
            ("p", record.fragment),
            ("v", record.version),
            ("base", record.base_version),
            ("n", record.step),
        )
        if value != -1
    ]
    words = [record.reason] if record.reason else []
    return (
        f"{record.time_ns / SECOND:9.4f} s  {label_of(record.process):<10} {Kind(record.kind).name.lower():<28} "
        + " ".join([*columns, *words])
    )
