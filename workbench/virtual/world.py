"""Driver of a run in virtual time: the state machines of all processes, a clock, and a heap of scheduled calls.

It has no protocol logic. It passes inputs to the machines, and carries out their actions in order.
"""

import math
from collections.abc import Callable, Sequence
from copy import deepcopy, replace
from functools import partial
from heapq import heappop, heappush
from typing import TYPE_CHECKING, Any, Protocol, Unpack

import msgspec

from workbench.algorithms.rng import sub_seed
from workbench.config import RunConfig, flatten
from workbench.config.exchanges import count_ring_learners
from workbench.config.idle_settings import syncer_bandwidth_in_force
from workbench.config.requirements import STAR
from workbench.config.sites import has_site_links
from workbench.config.sizes import PARAM_BYTES
from workbench.errors import CLOCK_STALLED, ConfigError
from workbench.faults.active import ActiveFaults, Corruptions, read_use
from workbench.faults.chaos import continue_chaos
from workbench.faults.joint_process import measure_member_start_ns
from workbench.faults.kinds import NO_FAULTS, TO_LEARNER, TO_SYNCER, FaultPlan
from workbench.protocol.actions import Action, Adopt
from workbench.protocol.details import Detail
from workbench.protocol.events import RecordsReceived, Woken
from workbench.protocol.learner import input_log
from workbench.protocol.learner.input_log import InputRow
from workbench.protocol.messages import Fragment, LoggedInput, PeerState, StateCopy, Update
from workbench.protocol.records import SUPERVISOR, SYNCER, AuxiliaryProcess, Kind, Record, RecordColumns, learner_of
from workbench.protocol.settings import SECOND, fixed_settings_of, settings_book_of
from workbench.protocol.syncer import restart
from workbench.protocol.syncer.machine import new_state
from workbench.protocol.syncer.state import RoundState, SyncerState
from workbench.supervisor.events import (
    FaultsPlanned,
    FaultUsed,
    FirstStartDue,
    PlanBegan,
    ProcessStarted,
    RosterChanged,
    SyncerFinished,
    SyncerProgressed,
)
from workbench.supervisor.machine import Supervisor
from workbench.tape.checkpoints.history import RunHistory
from workbench.virtual.actions import do_for_learner, do_for_syncer
from workbench.virtual.backend import Backend
from workbench.virtual.direct_states import DirectFetch
from workbench.virtual.durations import Durations, build_configured_durations
from workbench.virtual.exchanges import start_background_bytes
from workbench.virtual.hangs import HangWatch
from workbench.virtual.lifecycle import start_syncer
from workbench.virtual.messaging import deliver_to_learner, deliver_to_syncer
from workbench.virtual.network import Network
from workbench.virtual.opt_state_saver import OptStateSaver
from workbench.virtual.processes import EvaluationHistory, VirtualLearner, VirtualProcess, VirtualSyncer
from workbench.virtual.shards import VirtualShards
from workbench.virtual.site_exchanges import SitePace, pace_exchange, pace_groups
from workbench.virtual.supervisor_actions import do_for_supervisor, is_roster_change_refused
from workbench.virtual.syncer_link import SyncerLink

if TYPE_CHECKING:
    from workbench.tape.recorded_meshes import RecordedMeshes

REPORT_NS = 1_000_000
"""Time in which a record of the supervisor reaches the syncer [ns]."""
REMOVE_LIMIT_NS = 2_000_000_000
"""Time for a removed learner to leave by itself [ns]."""
EVENTS_AT_ONCE_MAX = 10_000
"""Most events for each process that may pass while the clock stands still."""

Journal = Callable[[list[InputRow], list[Record]], None]
"""Function that stores inputs of the machines, together with the records that follow from them."""


class Observer(Protocol):
    """Observer of a world, which changes nothing. Its ``process`` is the id that a process has in records."""

    def on_input(self, world: World, process: int, event: Any) -> None:
        """See an input of the syncer or a learner, before its machine handles it."""

    def on_action(self, world: World, process: int, action: Action) -> None:
        """See an action of the syncer or a learner, before it is carried out."""

    def after_event(self, world: World) -> None:
        """See the world after a scheduled call, with all of its immediate consequences."""


class World:
    """One run in virtual time. A new world has scheduled the start of its processes, and `run` or `step` advances it.

    Parameters
    ----------
    config : RunConfig
        Settings of the run.
    arithmetic : Backend
        Holds the arrays, and computes steps and merges.
    plan : FaultPlan
        Faults to inject.
    journal : callable, optional
        Stores inputs and records. Each input comes encoded, as (process, incarnation, time_ns, bytes).
    observer : Observer, optional
        Sees every input, action and event.
    sizes : sequence of int
        Number of params of each fragment. They weigh the tokens that an evaluation reports, equally by default.
        Their sum sets the size of the all-reduce of data parallel.
    identity : Detail, optional
        Host, pid and fingerprint, which are recorded with every start of a learner.
    durations : Durations, optional
        By default those of ``config.virtual``.
    history : sequence of Record
        Journal of a run that is resumed. Then nothing starts before `workbench.virtual.lifecycle.resume_run`.
    plan_from_rounds : bool
        Whether the times of faults count from the start of training. By default they count from the launch.
    earlier : RunHistory, optional
        Summary of the journal of a run that is resumed. It acts as ``history`` does, but leaves ``records`` empty.
    recorded_meshes : RecordedMeshes, optional
        Meshes of a what-if's parent, which take precedence over the configured ones.

    Attributes
    ----------
    now : int
        Virtual time since the launch [ns].
    heap : list of tuple
        Scheduled calls, each as (time_ns, order of scheduling, function, arguments).
    events : int
        Number of scheduled calls that have been made.
    syncer_inputs : int
        Number of inputs that the syncer's processes have taken.
    records : list of Record
        Journalled records.
    finished, failed : str
        Reason for which the syncer has ended the run, or cannot continue. Both are empty until then.
    lost : bool
        Whether all processes were killed, and the run has not been resumed yet.
    outlasting : tuple of callable
        Functions whose scheduled calls survive such a loss.
    after_end : callable or None
        Called with the world after each event that leaves the run finished.
    injected : list of tuple
        Kind of each fault that had an effect, with the states of the rounds that were in flight.
    syncer_links : dict of int to SyncerLink
        The links of the syncer and its shards by direction. It is empty unless they, or the sites' links, have a limit.
    shards : VirtualShards
        The processes that hold and merge the fragments, if the syncer does not.
    site_paces : dict
        By fragment, the version of its last exchange between peers, and the pace of each. Empty without sites.
    ring_learners : int
        Number of learners for which the one process of data parallel stands; 0 for other methods.
    fetches : list of DirectFetch
        States on their way from one learner to another.
    earlier_recovery : RecoveryState or None
        The result of reading the journal before ``records``, from which a restarted syncer continues.
    """

    resumed_config: RunConfig | None = None
    """The configuration with the meshes that a resume gives the learners."""

    def __init__(
        self,
        config: RunConfig,
        arithmetic: Backend,
        plan: FaultPlan = NO_FAULTS,
        journal: Journal | None = None,
        observer: Observer | None = None,
        sizes: Sequence[int] = (),
        identity: Detail | None = None,
        durations: Durations | None = None,
        history: Sequence[Record] = (),
        plan_from_rounds: bool = False,
        earlier: RunHistory | None = None,
        recorded_meshes: RecordedMeshes | None = None,
    ) -> None:
        self.config = config
        self.fixed = fixed_settings_of(config)
        self.arithmetic = arithmetic
        self.observer = observer
        self.identity = identity or {}
        self.recorded_meshes = recorded_meshes
        self._fresh_seed: int | None = None  # see `reseed`

        # Durations and network
        modelled = build_configured_durations(config)
        self.durations = durations or modelled
        self.network = Network(self.durations, links=modelled.config, seed=sub_seed(config.seed, "virtual", "network"))
        self.site_paces: dict[int, tuple[int, dict[int, SitePace]]] = {}
        self.fetches: list[DirectFetch] = []
        self.ring_learners = count_ring_learners(flatten(config))
        self.model_bytes = PARAM_BYTES * sum(sizes)

        # Clock and heap
        self.now = max((record.time_ns for record in history), default=earlier.time_ns if earlier else 0)
        self.heap: list[tuple[int, int, Callable[..., None], tuple[Any, ...]]] = []
        self.order = 0  # calls that were scheduled so far
        self.events = 0
        self.syncer_inputs = 0
        self._latest_ns = -1  # the latest time that the clock has shown
        self._events_at_latest = 0  # since it first showed that time

        # Journal
        self.journal = journal
        self.records = list(history)
        self.earlier_recovery = earlier.syncer if earlier else None
        self.unwritten_inputs: list[InputRow] = []  # of the syncer
        self._learner_inputs: list[LoggedInput] = []  # that came with the syncer's current input
        self._encode = msgspec.msgpack.Encoder().encode

        # Outcome
        self.finished = ""
        self.failed = ""
        self.lost = False
        self.outlasting: tuple[Callable[..., None], ...] = ()
        self.after_end: Callable[[World], None] | None = None
        self.injected: list[tuple[str, tuple[int, ...]]] = []

        # Processes
        self.syncer = VirtualSyncer(
            new_state(self.fixed, settings_book_of(config)), incarnation=1, layouts=arithmetic.layouts
        )
        self.learners: dict[int, VirtualLearner] = {}
        self.evaluations = EvaluationHistory(self, list(sizes) or [1] * config.fragments)
        self.opt_states = OptStateSaver(self)
        self.hangs = HangWatch(self)
        self.supervisor_records = AuxiliaryProcess(SUPERVISOR)
        self.supervisor = Supervisor(
            config.learners,
            config.seed,
            leave_ns=REMOVE_LIMIT_NS,
            refuses=partial(is_roster_change_refused, self),
            member_start_ns=measure_member_start_ns(config),
            num_shards=config.shards,
        )
        self.shards = VirtualShards(self)
        self.syncer_links = self.build_syncer_links()
        self.dispatch(ProcessStarted(self.supervisor.syncer, number=1, detail=None))

        plan_start_ns = _find_training_start_ns(history, earlier) if plan_from_rounds else 0
        self._plan_awaits_training = plan_start_ns is None
        if plan_start_ns is not None:
            self.dispatch(PlanBegan(plan_start_ns))
        self.dispatch(FaultsPlanned(plan.faults, continue_chaos(plan, config)))

        if not history and earlier is None:
            self._schedule_first_starts()

    @property
    def syncer_state(self) -> SyncerState:
        """The state of the latest syncer process, which may be dead."""
        state: SyncerState = self.syncer.machine.state
        return state

    def build_syncer_links(self) -> dict[int, SyncerLink]:
        """Return the syncer's link by direction, with nothing on it; empty if it has no limit."""
        bytes_per_s = syncer_bandwidth_in_force(flatten(self.config))
        if not bytes_per_s and not (self.config.topology == STAR and has_site_links(self.network.links)):
            return {}
        bytes_per_s = bytes_per_s or math.inf
        return {
            TO_SYNCER: SyncerLink(self, TO_SYNCER, bytes_per_s, deliver_to_syncer),
            TO_LEARNER: SyncerLink(self, TO_LEARNER, bytes_per_s, deliver_to_learner),
        }

    def _schedule_first_starts(self) -> None:
        """Schedule the first start of the syncer and of each learner of a new run; its shards are there already."""
        self.shards.start_all()
        # A new journal has no uncommitted merges, hence the empty tuple.
        self.at(self.durations.begin_ns(SYNCER), start_syncer, (self, "new", ()))
        for managed in self.supervisor.learners:
            start_ns = 0  # if the fault plan makes the learner late, the supervisor delays it
            if managed.learner not in self.supervisor.injector.late:
                start_ns = self.durations.begin_ns(managed.process)
            self.at(start_ns, self.dispatch, (FirstStartDue(managed),))

    def reseed(self, seed: int) -> None:
        """Let the syncer's custom parts, the faults and the packet loss draw with another seed from now on.

        No record tells of it, so a world with a journal could not be replayed.
        """
        assert self.journal is None
        self._fresh_seed = seed
        self.network.seed = sub_seed(seed, "virtual", "network")
        self.network.active_faults.fresh_seed = seed
        for process in (self.syncer, *self.learners.values()):
            self.pass_on_seed(process)

    def pass_on_seed(self, process: VirtualProcess) -> None:
        """Give the seed of `reseed`, if it was called, to a learner's faults or to the syncer's fixed settings."""
        if self._fresh_seed is None:
            return
        if isinstance(process, VirtualLearner):
            process.corruptions.fresh_seed = self._fresh_seed
        else:
            state = process.machine.state
            state.fixed = replace(state.fixed, seed=self._fresh_seed)

    # The clock and the heap

    def at(self, time_ns: int, what: Callable[..., None], arguments: tuple[Any, ...] = ()) -> None:
        """Schedule ``what(*arguments)`` for a time. Calls for the same time are made in the order of scheduling."""
        self.order += 1
        heappush(self.heap, (time_ns, self.order, what, arguments))

    def call_later(self, delay_ns: int, function: Callable[..., None], *arguments: Any) -> None:
        """Schedule ``function(*arguments)`` after a delay. With 0, it follows the calls that are already due."""
        self.order += 1
        heappush(self.heap, (self.now + delay_ns, self.order, function, arguments))

    def run(self, until_ns: int | None = None, until: Callable[[World], bool] | None = None) -> None:
        """Step until the run has finished or failed, no call is left, or the given time or condition is reached."""
        while self.heap and not self.finished and not self.failed:
            if until_ns is not None:
                next_call_ns = self.heap[0][0]
                if next_call_ns > until_ns:
                    self.now = until_ns
                    return
            self.step()
            if until is not None and until(self):
                return

    def wind_down(self) -> None:
        """Let the supervisor end all processes after the end of the run."""
        self.observer = None
        self.after_end = None
        self.dispatch(SyncerFinished(self.finished))
        while not self.supervisor.ending.over:
            self.step()

    def step(self) -> None:
        """Advance the clock to the next scheduled call, and make it. Raises `ConfigError` if the clock is stuck."""
        self.now, _order, function, arguments = heappop(self.heap)
        self.events += 1
        if self.now > self._latest_ns:
            self._latest_ns = self.now
            self._events_at_latest = 0
        else:
            self._count_simultaneous_event(function)
        function(*arguments)

        if self.supervisor.injector.waiting and self.syncer.alive:  # a fault waits for the syncer to get somewhere
            state = self.syncer_state
            round_states = frozenset(round_.state for round_ in state.rounds.values())
            self.dispatch(SyncerProgressed(state.merges, state.opened_t, round_states))
        self.report_fault_uses(self.network.active_faults)
        if self.opt_states.held:  # copied opt_states wait for their steps to reach the journal
            self.opt_states.save_journalled()
        if self.observer is not None:
            self.observer.after_event(self)
        if self.finished and self.after_end is not None:
            self.after_end(self)

    def _count_simultaneous_event(self, function: Callable[..., None]) -> None:
        """Count an event that has not advanced the clock, and raise `ConfigError` if there are too many."""
        self._events_at_latest += 1
        if self._events_at_latest > EVENTS_AT_ONCE_MAX * (len(self.learners) + 1):
            raise ConfigError(
                f"virtual time stands still at {self._latest_ns / SECOND:.3f} s: {self._events_at_latest:,} events "
                f"took no time, the last of them {getattr(function, '__name__', function)}",
                code=CLOCK_STALLED,
            )

    # Inputs and actions of the syncer and the learners

    def give(self, process: VirtualProcess, event: Any) -> None:
        """Pass an input to a process. A suspended one queues it, and one that is dead or still loading misses it."""
        if not process.alive or not process.started:
            return
        if process.stops:
            process.queue.append(event)
        else:
            self.handle_input(process, event)

    def ask(self, event: Any) -> None:
        """Send a request from outside the run to whichever syncer is there; a dead one does not receive it."""
        self.give(self.syncer, event)

    def handle_input(self, process: VirtualProcess, event: Any) -> None:
        """Pass an input to the machine of a running process, and carry out its actions."""
        if self.observer is not None:
            self.observer.on_input(self, process.process, event)
        if process.process == SYNCER:
            self.syncer_inputs += 1
        if process.process == SYNCER and self.journal is not None:
            # A message carries its sender's inputs along. They get rows of their own, so they leave the message.
            self._learner_inputs = input_log.taken_out(event)
            self.unwritten_inputs.append((SYNCER, process.machine.state.incarnation, self.now, self._encode(event)))
        self.do_actions(process, process.machine.handle(self.now, event))
        self.journal_inputs()
        self.schedule_wake(process)

    def do_actions(self, process: VirtualProcess, actions: list[Action]) -> None:
        """Carry out actions in order, but an adoption last: a real learner leaves that to its training thread."""
        do_action: Callable[..., None] = do_for_syncer
        if isinstance(process, VirtualLearner):
            do_action = do_for_learner
            state = process.machine.state
            if state.adopting is not None:
                # Else a heartbeat's METADATA with the old counters would follow the one with those of the new state.
                actions = sorted(actions, key=lambda action: type(action) is Adopt)

        for action in actions:
            if self.observer is not None:
                self.observer.on_action(self, process.process, action)
            do_action(self, process, action)

    def schedule_wake(self, process: VirtualProcess) -> None:
        """Schedule the wake-up that a machine asks for, unless one is scheduled by that time."""
        wake_ns = process.machine.wake_at
        if wake_ns < 0:  # it asks for none
            return
        if process.scheduled_wake_ns is not None and process.scheduled_wake_ns <= wake_ns:
            return

        process.scheduled_wake_ns = wake_ns
        late_ns = 0
        # A what-if repeats how late the recorded syncer woke at the end of a grace window.
        if process is self.syncer:
            late_ns = self.durations.late_ns(_list_rounds_with_grace_until(process.machine.state, wake_ns))
        self.at(wake_ns + late_ns, self._wake, (process, wake_ns))

    def _wake(self, process: VirtualProcess, wake_ns: int) -> None:
        """Wake a machine as it asked for ``wake_ns``, unless another wake-up has replaced this one."""
        if process.scheduled_wake_ns != wake_ns or not process.alive:
            return
        process.scheduled_wake_ns = None
        if process.stops:  # it gets an input when it continues
            return
        if self.now >= process.machine.wake_at:
            self.handle_input(process, Woken())
        else:  # the machine has postponed its wake-up meanwhile
            self.schedule_wake(process)

    def release_payload(self, message: Any) -> None:
        """Free the payload of a message that no machine will receive, if it has one."""
        if isinstance(message, Fragment | StateCopy | Update | PeerState):
            self.arithmetic.release(message.handle)

    # The journal

    def read_recovery_state(self) -> restart.RecoveryState:
        """Return the result of reading the journal so far, as a new syncer does."""
        if self.earlier_recovery is None:
            recovery = restart.begin(self.fixed, settings_book_of(self.config))
        else:
            recovery = deepcopy(self.earlier_recovery)
        restart.advance(recovery, self.records)
        return recovery

    def journal_records(self, records: list[Record]) -> None:
        """Write records after the inputs that they follow from, in one write, and act on some of them.

        The evaluator counts the tokens of a merge. The supervisor learns of an added or removed learner, and of the
        start of training if the times of faults count from there.
        """
        if self.journal is not None:
            inputs = self.unwritten_inputs + input_log.rows_with(records, self._learner_inputs)
            self.unwritten_inputs = []
            self.journal(inputs, records)
        self.records.extend(records)

        for record in records:
            if record.kind == Kind.MERGED:
                self.evaluations.count_merge(record)
                if "link_bytes" in record.detail and has_site_links(self.network.links):
                    paces = pace_exchange(self.network.links, self.fixed.topology, record.detail)
                    self.site_paces[record.fragment] = (record.version, paces)
                if "released" in record.detail:
                    start_background_bytes(self, record)
            elif record.kind == Kind.ROWS_RELEASED and has_site_links(self.network.links):
                paces = pace_groups(self.network.links, record.detail["groups"])
                self.site_paces[record.fragment] = (record.version, paces)
            elif record.kind == Kind.ROUNDS_BEGAN and self._plan_awaits_training:
                # 1 ns later: a what-if plans the same faults from launch, and would order ties differently.
                self.call_later(1, self.dispatch, PlanBegan())
            elif record.kind == Kind.FAULT_APPLIED and (use := read_use(record)) is not None:
                self.dispatch(FaultUsed(*use))
            elif record.kind == Kind.LEARNER_ADDED:
                self.call_later(0, self.dispatch, RosterChanged(added=(learner_of(record.peer),), removed=()))
            elif record.kind == Kind.LEARNER_LOST and record.reason == "removed":
                self.dispatch(RosterChanged(added=(), removed=(learner_of(record.peer),)))

    def journal_inputs(self) -> None:
        """Write the syncer's current input, if it was not written with a record."""
        if self.unwritten_inputs:
            self.journal_records([])

    # The supervisor

    def dispatch(self, event: Any) -> None:
        """Pass an event to the supervisor's machine, and carry out its actions."""
        for action in self.supervisor.handle(self.now, event):
            do_for_supervisor(self, action)

    def report_fault_uses(self, faults: ActiveFaults | Corruptions) -> None:
        """Tell the supervisor of the effects that counted faults have had since the last call."""
        while faults.uses:
            self.dispatch(FaultUsed(*faults.uses.popleft()))

    def record_supervisor_event(self, kind: Kind, **columns: Unpack[RecordColumns]) -> None:
        """Make a record of the supervisor, and send it to the syncer."""
        self.supervisor_records.record(self.now, kind, **columns)
        self.call_later(REPORT_NS, self.send_unsent_records, self.supervisor_records)

    def may_report_before(self, arrival_ns: int) -> bool:
        """Return whether a record that the supervisor makes now may reach the syncer ahead of a message under way."""
        unsent = self.supervisor_records.unsent
        is_report_due = bool(unsent) and unsent[-1].time_ns + REPORT_NS >= self.now  # it takes later records along
        return is_report_due or self.now + REPORT_NS < arrival_ns

    def send_unsent_records(self, auxiliary: AuxiliaryProcess) -> None:
        """Send the syncer all records of the supervisor or the evaluator that it does not know.

        Some may have been sent before, to a syncer that died before it had journalled them.
        """
        if not self.syncer.alive or not self.syncer.started:
            return
        known_seq = self.syncer_state.known_seq.get(auxiliary.process, 0)
        auxiliary.unsent = [record for record in auxiliary.unsent if record.seq > known_seq]
        if auxiliary.unsent:
            self.give(self.syncer, RecordsReceived(auxiliary.process, list(auxiliary.unsent)))


def _find_training_start_ns(history: Sequence[Record], earlier: RunHistory | None) -> int | None:
    """Return when the rounds of a resumed run began [ns]; None if they have not, as in a new run."""
    if earlier is not None and earlier.faults.began_ns >= 0:  # negative until the rounds begin
        return earlier.faults.began_ns
    return next((record.time_ns for record in history if record.kind == Kind.ROUNDS_BEGAN), None)


def _list_rounds_with_grace_until(state: SyncerState, time_ns: int) -> list[int]:
    """Return the numbers of the rounds whose grace window ends at a time."""
    return [
        number
        for number, round_ in state.rounds.items()
        if round_.state == RoundState.GRACE and round_.quorum_at + round_.window_ns == time_ns
    ]
