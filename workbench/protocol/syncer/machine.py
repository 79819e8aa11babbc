"""Syncer machine: from an input and the time to actions, without sockets, threads, clocks or arrays.

It consists of membership, arrivals, one round machine for each round in flight, updates and settings. Drivers
call `SyncerMachine.handle` with each event and execute the returned actions in order. They call it with `Woken` at
`SyncerMachine.wake_at`.

Each event goes to its entry in `_HANDLERS`, and then `SyncerMachine._settle` advances the rounds. Both only change the
state and queue actions in ``core.out``: even a record reaches the journal only through the driver.
"""

from collections.abc import Callable, Sequence
from typing import Any

from workbench.algorithms.fragments import FragmentLayout
from workbench.config.combinations import FIXED
from workbench.protocol import events as ev
from workbench.protocol.actions import Action, Commit
from workbench.protocol.details import CheckpointCut, Detail
from workbench.protocol.messages import Beat, FromMember
from workbench.protocol.records import NEVER, UNSET, Kind, process_of
from workbench.protocol.rules import NEWEST
from workbench.protocol.settings import SECOND, FixedSettings, VersionedSettings
from workbench.protocol.syncer import (
    admission,
    arrival_pace,
    arrivals,
    budget,
    checkpoints,
    dealing,
    early_pulls,
    ending,
    groups,
    guards,
    last_rounds,
    late_contributions,
    link_flow,
    live_settings,
    loading_learners,
    membership,
    merging,
    new_sizes,
    returning_learners,
    rounds,
    shards,
    state_transfers,
    updates,
    work,
)
from workbench.protocol.syncer.state import (
    LATE_WAKE_NS,
    Member,
    PullState,
    Round,
    RoundState,
    SyncerCore,
    SyncerState,
    shift,
)


def new_state(fixed: FixedSettings, book: VersionedSettings) -> SyncerState:
    """Return the state of a new syncer, in which version 0 of every fragment is the initial weights.

    Parameters
    ----------
    fixed : FixedSettings
        The settings that cannot change during the run.
    book : VersionedSettings
        The settings that can.
    """
    num_fragments = fixed.fragments
    state = SyncerState(
        fixed=fixed,
        book=book,
        members={},
        versions=[0] * num_fragments,
        version_rounds=[0] * num_fragments,
        merged_at=[NEVER] * num_fragments,
        sync_since=[UNSET] * num_fragments,
        outer_revision=[0] * num_fragments,
        rules=NEWEST,
    )
    state.next_t, state.next_p = fixed.round_after(0)  # the first round and its fragment
    state.closed_below = state.next_t
    return state


class SyncerMachine:
    """State machine of the syncer; its state is from `new_state`, or from `restart.restore` after a crash.

    It only passes the ``layouts`` of the fragments on to custom parts.
    """

    def __init__(self, state: SyncerState, layouts: Sequence[FragmentLayout] = ()) -> None:
        self.core = SyncerCore(state, layouts)

    @property
    def state(self) -> SyncerState:
        """Everything that the machine knows."""
        return self.core.state

    @property
    def wake_at(self) -> int:
        """Latest time at which the machine wants `Woken` [ns]; `UNSET` if it wants none."""
        return self.core.state.wake_at

    @property
    def num_params(self) -> int:
        """Number of parameters in all fragments; 0 in a simulation without a model."""
        return sum(layout.size for layout in self.core.layouts)

    def start(
        self,
        now: int,
        reason: str = "new",
        uncommitted: Sequence[tuple[int, int, int]] = (),
        cut: CheckpointCut | None = None,
        aborted: Sequence[tuple[int, int]] = (),
        staleness_ceiling: int | None = None,
        num_shards: int = 0,
    ) -> list[Action]:
        """Return the first actions of a process.

        Parameters
        ----------
        now : int
            Time since the run began [ns].
        reason : str
            ``new``, ``restart`` (during the run) or ``resume`` (after its end or loss).
        uncommitted : sequence of (int, int, int)
            Round, fragment and version of the merges that are in the journal without their commit.
        cut : CheckpointCut, optional
            The checkpoint to which a resume returned.
        aborted : sequence of (int, int)
            Round and fragment of the open rounds that the return to ``cut`` gives up.
        staleness_ceiling : int, optional
            The largest ``max_staleness`` that the host's memory allows.
        num_shards : int
            Processes that hold and merge the fragments; 0 if the syncer does. A resume may change their number.
        """
        core = self._begin_input(now)
        state = core.state
        core.roster.forget()
        state.incarnation += 1
        shards.begin(state, num_shards)
        _record_start(core, reason, cut, staleness_ceiling)

        if reason == "resume":
            state.finished = False  # it may have been shut down gracefully
            if cut is None:
                state.resumed_from = -1  # no checkpoint
        state.checkpoint_at = now  # the interval to the next checkpoint starts again
        dealing.begin(state)

        if cut is not None:
            _record_rollback(core, cut, aborted)
            live_settings.fit_quorum(core)
        if reason != "new":
            returning_learners.note_start(state, now, is_resume=reason == "resume")
            _recover_rounds(core, uncommitted)
            guards.check_quorum(core)

        if state.start_until == UNSET:
            state.start_until = now + state.fixed.start_limit_ns
        state.next_beat = now + state.fixed.heartbeat_ns
        return self._settle()

    def handle(self, now: int, event: ev.SyncerInput) -> list[Action]:
        """Handle one event at time ``now`` [ns]; return the actions that the driver must carry out, in order."""
        core = self._begin_input(now)
        state = core.state
        if state.finished:
            if isinstance(event, ev.RecordsReceived):  # of a process other than a learner
                arrivals.journal_auxiliary_records(core, event.process, event.records)
            return core.out

        if state.wake_at != UNSET and now > state.wake_at + LATE_WAKE_NS:
            # This process was suspended. Without the shift it would declare every learner lost for its own sleep.
            gap = now - state.wake_at
            # Move all timers, and leave each learner at least LATE_WAKE_NS to be heard again.
            shift(state, gap, now - state.fixed.heartbeat_limit_ns + LATE_WAKE_NS)
            returning_learners.note_suspension(state, now, gap)
            core.roster.forget()
            core.record(Kind.SELF_STOPPED, value=gap / SECOND)

        handler = _HANDLERS.get(type(event))
        if handler is not None:  # `Woken` has none
            _dispatch(core, handler, event)
        if isinstance(event, ev.ShardLost):  # this process ends, and must not begin anything more
            return core.out
        return self._settle()

    def _begin_input(self, now: int) -> SyncerCore:
        """Return the core with its time set to ``now`` [ns] and an empty list of actions."""
        core = self.core
        core.now = now
        core.out = []
        return core

    def _settle(self) -> list[Action]:
        """Make every transition that is possible by now, set the next wake-up, and return all queued actions."""
        core = self.core
        state = core.state
        _handle_timeouts(core)
        _send_heartbeats(core)
        budget.advance(core)

        advance_round: Callable[[SyncerCore, Round], bool] = rounds.advance
        open_rounds = rounds.open_rounds
        if state.closing:
            advance_round = last_rounds.advance
            open_rounds = last_rounds.open_rounds
        elif state.fixed.pace == "arrivals":
            advance_round = arrival_pace.advance
        elif groups.releases_rows(state.fixed):
            advance_round = groups.advance

        # One transition can enable another: a closed round lets the next one open, which may be ready at once.
        progressed = True
        while progressed:
            progressed = False
            _update_reservations(core)
            for round_ in list(state.rounds.values()):  # a copy, since a round is removed when it closes
                while round_.t in state.rounds and advance_round(core, round_):
                    progressed = True
                    # The roster caches facts about learners. Before its merge, a round outdates only its own.
                    is_collecting = round_.state <= RoundState.PULLING and round_.t in state.rounds
                    if is_collecting:
                        core.roster.forget_round(round_)
                    else:
                        core.roster.forget()
            if open_rounds(core):
                progressed = True

        checkpoints.start_when_due(core)
        ending.advance(core)
        state.wake_at = _find_next_wake_ns(core)
        return core.out


def _record_start(core: SyncerCore, reason: str, cut: CheckpointCut | None, staleness_ceiling: int | None) -> None:
    """Record the start of this process, and adopt the ceiling on ``max_staleness`` if a policy steers the run."""
    state = core.state
    state.rules = NEWEST  # the run may have begun under earlier ones
    detail: Detail = {"rules": NEWEST}
    if cut is not None:
        detail["cut"] = cut
    if state.shards:
        detail["shards"] = state.shards.count
    if staleness_ceiling is not None and state.fixed.work != FIXED:
        # It depends on the host's memory. With the record, a replay elsewhere refuses the same values of a policy.
        detail["staleness_ceiling"] = staleness_ceiling
        state.staleness_ceiling = staleness_ceiling
    core.record(Kind.SYNCER_STARTED, reason=reason, detail=detail)


def _record_rollback(core: SyncerCore, cut: CheckpointCut, aborted: Sequence[tuple[int, int]]) -> None:
    """Record that the run has returned to the checkpoint ``cut``, and which open rounds it gave up."""
    core.record(Kind.RESTORED, value=float(cut["snapshot"]), digest=cut["digest"])
    for round_number, fragment in aborted:
        core.record(Kind.ROUND_ABORTED, round=round_number, fragment=fragment, reason="rolled_back")


def _recover_rounds(core: SyncerCore, uncommitted: Sequence[tuple[int, int, int]]) -> None:
    """Take over the rounds that the previous syncer process left unfinished."""
    # A merge counts once it is in the journal, even if the old process died before its commit.
    for round_number, fragment, version in uncommitted:
        core.record(Kind.MERGE_COMMITTED, round=round_number, fragment=fragment, version=version, reason="recovered")

    for round_ in core.state.rounds.values():
        round_.opened_at = core.now
        detail: Detail = {"released": sorted(round_.released)} if round_.released else {}
        core.record(Kind.ROUND_RESTARTED, round=round_.t, fragment=round_.p, setting=round_.revision, detail=detail)

    for member in core.state.members.values():
        late_contributions.cancel_all(core, member, "restart")  # their payloads died with the old process


def _dispatch(core: SyncerCore, handler: Callable[[SyncerCore, Any], None], event: ev.SyncerInput) -> None:
    """Call an event's handler, and invalidate what the roster has cached: for one learner (``touch``) or for all.

    Only the events that come once for each learner in a round keep the cache. So a new kind of event is safe.
    """
    state = core.state
    previous_loop_end = state.loop_end  # the step at which a script ended its training loop concerns every learner
    handler(core, event)

    if isinstance(event, ev.UpdateHandedOff):  # it outdates nothing in the cache
        return
    if isinstance(event, ev.Received):
        message = event.message
        if isinstance(message, FromMember) and message.learner in state.members and state.loop_end == previous_loop_end:
            core.roster.touch(state.members[message.learner])
            return
    elif isinstance(event, ev.BytesArrived) and event.learner in state.members:
        core.roster.touch(state.members[event.learner])
        return
    core.roster.forget()


def _has_reservations(state: SyncerState, member: Member) -> bool:
    """Return whether a learner has early or late PULLs, or is so far away or slow that it is pulled early."""
    return bool(member.reserved or member.lagging)


def _update_reservations(core: SyncerCore) -> None:
    """End the reservations (PULLs ahead of or behind their round) that cannot be merged, and send new ones."""
    if core.state.fixed.pace == "arrivals":
        late_contributions.expire(core)
        arrival_pace.send_pulls(core)
        return

    learners_with_reservations = core.roster.groups(_has_reservations)[True]
    if learners_with_reservations:
        late_contributions.expire(core)
        if not core.state.closing:  # the last rounds pull every learner themselves
            early_pulls.free_for_quorum(core)
            early_pulls.send_due(core)


DOUBLINGS_MAX = 10
"""Connections closed in a row after which the limit of `stuck_limit_ns` no longer doubles."""


def _timeout_at(state: SyncerState, member: Member) -> int | None:
    """Return when a connected learner counts as lost or stalled, unless it sends something [ns]."""
    if not member.connected:
        return None

    lost_ns = member.last_heard + state.fixed.heartbeat_limit_ns
    if member.stalled or not member.healed:  # healed: it has a sound, complete model and has made a step on it
        return lost_ns

    # + 1: a learner stalls only after its last METADATA has this age, not at it.
    stalled_ns = new_sizes.get_last_progress_ns(member) + admission.stall_limit_ns(state, member) + 1
    return min(lost_ns, stalled_ns)


def _handle_timeouts(core: SyncerCore) -> None:
    """Handle the expired timeouts of heartbeats, stalls, PULLs, state transfers, checkpoints and the run's start."""
    state = core.state
    now_ns = core.now
    for member in core.roster.due(_timeout_at, now_ns):
        silence_ns = now_ns - member.last_heard
        if silence_ns >= state.fixed.heartbeat_limit_ns:
            membership.lose(core, member, "heartbeat")
        else:  # it is alive, but reports no steps
            member.stalled = True
            core.roster.touch(member)  # its METADATA is too old now, which outdates its cached eligibility
            metadata_age_s = (now_ns - member.metadata_at) / SECOND
            core.record(Kind.LEARNER_STALLED, peer=process_of(member.learner), value=metadata_age_s)

    for round_ in list(state.rounds.values()):
        has_lost_quorum = round_.state == RoundState.READY and round_.stuck_since != UNSET
        if has_lost_quorum:
            _drop_unanswering_learners(core, round_)

    state_transfers.expire(core)
    checkpoints.expire(core)

    is_starting = not state.began and state.start_until != UNSET
    is_start_overdue = is_starting and now_ns >= loading_learners.find_start_deadline(state)
    if is_start_overdue and state.members:  # rounds begin with the learners that have joined
        membership.begin(core, "start_limit")
    guards.check_quorum_before_start(core)


def stuck_limit_ns(state: SyncerState, member: Member) -> int:
    """Return the time limit of a pull in a round without a quorum, after which the connection counts as broken.

    The limit doubles each time it expires, until an answer arrives. A link on which a fragment takes longer is slow,
    not broken, and after reconnecting the learner would only send the fragment again.
    """
    mean_round_trip_ns = member.pull_ema
    first_limit_ns = max(2 * state.fixed.heartbeat_limit_ns, int(8 * mean_round_trip_ns))
    doublings = min(member.unanswered, DOUBLINGS_MAX)
    return first_limit_ns << doublings


def _drop_unanswering_learners(core: SyncerCore, round_: Round) -> None:
    """Declare the learners lost whose answer is overdue in a round that has lost its quorum.

    A living connection may have lost the PULL or its answer, and the PULL can only be repeated on a new one.
    """
    for learner, pull in round_.pulls.items():
        member = core.state.members[learner]
        is_same_connection = member.connected and pull.incarnation == member.incarnation
        if not is_same_connection or pull.state != PullState.OUTSTANDING:
            continue

        waiting_since_ns = max(round_.stuck_since, member.uploaded_at)  # arriving bytes restart the wait
        if core.now - waiting_since_ns >= stuck_limit_ns(core.state, member):
            member.unanswered += 1
            membership.lose(core, member, "unanswered")


def _send_heartbeats(core: SyncerCore) -> None:
    """Queue a heartbeat for every connected learner, if it is time. It also acknowledges the learner's records."""
    state = core.state
    if core.now < state.next_beat:
        return

    state.next_beat = core.now + state.fixed.heartbeat_ns
    for member in state.members.values():
        if member.connected:
            core.send(member, Beat)


def _find_next_wake_ns(core: SyncerCore) -> int:
    """Return the earliest time at which a timer may expire [ns]; `UNSET` once the run has finished."""
    state = core.state
    if state.finished:
        return UNSET

    wake_ns = min(state.next_beat, checkpoints.wake_at(core), state_transfers.wake_at(core))
    if state.ending:
        wake_ns = min(wake_ns, ending.wake_at(state), *ending.list_merge_deadlines(state).values())
    else:
        budget_spent_ns = budget.wake_at(state)
        if budget_spent_ns is not None:
            wake_ns = min(wake_ns, budget_spent_ns)

    if not state.began:  # the first round still waits for learners to join
        start_deadline_ns = loading_learners.find_start_deadline(state)
        if start_deadline_ns > core.now:
            wake_ns = min(wake_ns, start_deadline_ns)
        is_short_of_quorum = state.short_since != UNSET
        if is_short_of_quorum and not state.quorum_lost and not state.ending:
            wake_ns = min(wake_ns, state.short_since + guards.QUORUM_REPORT_DELAY_NS)

    if (returned_by_ns := returning_learners.find_deadline(state, core.now)) is not None:
        wake_ns = min(wake_ns, returned_by_ns)

    timeouts = core.roster.ranking(_timeout_at)
    if timeouts:
        first_timeout_ns, _learner = timeouts[0]
        wake_ns = min(wake_ns, first_timeout_ns)

    for round_ in state.rounds.values():
        if round_.state == RoundState.GRACE:
            wake_ns = min(wake_ns, round_.quorum_at + round_.window_ns)
        elif round_.state == RoundState.PULLING:
            wake_ns = min(wake_ns, round_.pull_until)

    return max(wake_ns, core.now + 1)  # a wake-up at the present time could keep virtual time from advancing


def _on_merge_done(core: SyncerCore, result: ev.MergeDone) -> None:
    """Queue the records of a computed merge and of the settings that change with it, and then its commit."""
    round_ = merging.on_merge_done(core, result)
    if round_ is None:  # the result was not accepted, so there is no version to commit
        return

    work.on_merge(core, round_, result)
    core.out.append(Commit(round_.t, round_.p, core.state.versions[round_.p] + 1))


_HANDLERS: dict[type, Any] = {
    ev.Received: arrivals.on_message,
    ev.BytesArrived: link_flow.on_upload,
    ev.Disconnected: lambda core, event: membership.on_disconnect(core, event.connection),
    ev.RecordsReceived: lambda core, event: arrivals.on_auxiliary_records(core, event.process, event.records),
    ev.MergeDone: _on_merge_done,
    ev.RowsMerged: groups.on_rows_merged,
    ev.CommitDone: merging.on_commit_done,
    ev.UpdateHandedOff: lambda core, event: updates.on_handed_off(
        core, event.connection, event.fragment, event.version
    ),
    ev.SettingsRequested: live_settings.on_request,
    ev.QuarantineRequested: guards.on_quarantine_requested,
    ev.AddRequested: membership.add_asked,
    ev.RemoveRequested: membership.remove_asked,
    ev.CheckpointRequested: checkpoints.on_request,
    ev.AutosaveOffered: state_transfers.on_autosave_offered,
    ev.LearnerLoading: loading_learners.on_loading,
    ev.CheckpointPartProgressed: checkpoints.on_progress,
    ev.CheckpointWritten: checkpoints.on_written,
    ev.ShardJoined: shards.on_joined,
    ev.ShardLost: shards.on_lost,
    ev.FragmentsCollected: shards.on_collected,
    ev.StopRequested: ending.on_stop,
}
