"""Syncer machine: from an input and the time to actions, without sockets, threads, clocks or arrays.

It consists of membership, arrivals, one round machine for each round in flight, updates and settings. Drivers
call `SyncerMachine.handle` with each event and execute the returned actions in order. They call it with `Woken` at
`SyncerMachine.wake_at`.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import Any

from workbench.algorithms.fragments import FragmentLayout
from workbench.config.combinations import FIXED
from workbench.protocol import events as ev
from workbench.protocol.actions import Action, Commit
from workbench.protocol.details import CheckpointCut
from workbench.protocol.messages import Beat, FromMember
from workbench.protocol.records import NEVER, UNSET, Kind, process_of
from workbench.protocol.rules import NEWEST, detail_of
from workbench.protocol.settings import SECOND, FixedSettings, VersionedSettings
from workbench.protocol.syncer import (
    admission,
    arrival_pace,
    arrivals,
    budget,
    checkpoints,
    early_pulls,
    ending,
    guards,
    late_contributions,
    link_flow,
    live_settings,
    membership,
    merging,
    rounds,
    state_transfers,
    token_schedule,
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


def new_state(fixed: FixedSettings, book: VersionedSettings, rules: int = NEWEST) -> SyncerState:
    """Return the state of a new syncer, in which version 0 of every fragment is the initial weights."""
    count = fixed.fragments
    state = SyncerState(
        fixed=fixed,
        book=book,
        members={},
        versions=[0] * count,
        version_rounds=[0] * count,
        merged_at=[NEVER] * count,
        sync_since=[UNSET] * count,
        outer_revision=[0] * count,
        rules=rules,
    )
    state.next_t, state.next_p = fixed.round_after(0)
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
        """Latest time at which the machine wants `Woken` [ns]."""
        return self.core.state.wake_at

    @property
    def num_params(self) -> int:
        """Parameters of all fragments; 0 in a simulation without a model."""
        return sum(layout.size for layout in self.core.layouts)

    def start(
        self,
        now: int,
        reason: str = "new",
        uncommitted: Sequence[tuple[int, int, int]] = (),
        cut: CheckpointCut | None = None,
        aborted: Sequence[tuple[int, int]] = (),
        staleness_ceiling: int | None = None,
    ) -> list[Action]:
        """Return the first actions of a process.

        ``reason`` is ``new``, ``restart`` (during the run) or ``resume`` (after its end or loss). ``uncommitted`` and
        ``aborted`` are as in `restart.RecoveredSyncer`, ``cut`` is the checkpoint to which a resume returned, from
        `restart.cut_of`. ``staleness_ceiling`` is the largest ``max_staleness`` that the host's memory allows. It is
        recorded, so that a replay on another host refuses the same values of a policy.
        """
        core = self._begin(now)
        state = core.state
        core.roster.forget()
        state.incarnation += 1
        detail = detail_of(state.rules)
        if cut is not None:
            detail["cut"] = cut
        if staleness_ceiling is not None and state.fixed.work != FIXED and state.flags.policies_steer:
            detail["staleness_ceiling"] = staleness_ceiling
            state.staleness_ceiling = staleness_ceiling
        core.record(Kind.SYNCER_STARTED, reason=reason, detail=detail)
        if reason == "resume":
            state.finished = False  # it may have been shut down gracefully
            if cut is None:
                state.resumed_from = -1
        state.snapshot_at = now
        if cut is not None:
            core.record(Kind.RESTORED, value=float(cut["snapshot"]), digest=cut["digest"])
            for t, p in aborted:
                core.record(Kind.ROUND_ABORTED, round=t, fragment=p, reason="rolled_back")
            live_settings.fit_quorum(core)
        if reason != "new":
            # A merge counts once it is in the journal, even if the old process died before its commit.
            for t, p, version in uncommitted:
                core.record(Kind.MERGE_COMMITTED, round=t, fragment=p, version=version, reason="recovered")
            for round_ in state.rounds.values():
                round_.opened_at = now
                core.record(Kind.ROUND_RESTARTED, round=round_.t, fragment=round_.p, setting=round_.revision)
            for member in state.members.values():
                late_contributions.cancel_all(core, member, "restart")  # their payloads died with the old process
            guards.check_quorum(core)
        if state.start_until == UNSET:
            state.start_until = now + state.fixed.start_limit_ns
        state.next_beat = now + state.fixed.heartbeat_ns
        return self._settle()

    def handle(self, now: int, event: ev.SyncerInput) -> list[Action]:
        core = self._begin(now)
        state = core.state
        if state.finished:
            if isinstance(event, ev.RecordsReceived):
                arrivals.journal_auxiliary_records(core, event.process, event.records)
            return core.out
        if state.wake_at != UNSET and now > state.wake_at + LATE_WAKE_NS:
            # This process was suspended. Without the shift it would declare every learner lost for its own sleep.
            gap = now - state.wake_at
            shift(state, gap, now - state.fixed.heartbeat_limit_ns + LATE_WAKE_NS)
            core.roster.forget()
            core.record(Kind.SELF_STOPPED, value=gap / SECOND)
        handler = _HANDLERS.get(type(event))
        if handler is not None:
            _dispatch(core, handler, event)
        return self._settle()

    def _begin(self, now: int) -> SyncerCore:
        core = self.core
        core.now = now
        core.out = []
        return core

    def _settle(self) -> list[Action]:
        """Handle everything that is due by now, then set the next wake-up."""
        core = self.core
        _expire(core)
        _beat(core)
        advance = arrival_pace.advance if core.state.fixed.pace == "arrivals" else rounds.advance
        # One transition can enable another: a closed round lets the next one open, which may be ready at once.
        progressed = True
        while progressed:
            progressed = False
            _update_reservations(core)
            for round_ in list(core.state.rounds.values()):
                while round_.t in core.state.rounds and advance(core, round_):
                    progressed = True
                    if round_.state <= RoundState.PULLING and round_.t in core.state.rounds:
                        core.roster.forget_round(round_)
                    else:
                        core.roster.forget()
            progressed = rounds.open_rounds(core) or progressed
        checkpoints.start_when_due(core)
        ending.advance(core)
        core.state.wake_at = _next_wake(core)
        return core.out


def _dispatch(core: SyncerCore, handler: Callable[[SyncerCore, Any], None], event: ev.SyncerInput) -> None:
    """Handle an event, and tell the roster what it may have changed.

    Only the events that come once for each learner in a round keep the indexes. So a new kind of event is safe.
    """
    state = core.state
    loop_end = core.state.loop_end
    handler(core, event)
    if isinstance(event, ev.UpdateHandedOff):  # it makes no rule due
        return
    message = event.message if isinstance(event, ev.Received) else None
    if isinstance(message, FromMember) and message.learner in state.members and state.loop_end == loop_end:
        core.roster.touch(state.members[message.learner])
    elif isinstance(event, ev.BytesArrived) and event.learner in state.members:
        core.roster.touch(state.members[event.learner])
    else:
        core.roster.forget()


def _has_reservations(state: SyncerState, member: Member) -> bool:
    return bool(member.reserved or member.lagging)


def _update_reservations(core: SyncerCore) -> None:
    """End the reservations that cannot be merged, and make those that are due."""
    if core.state.fixed.pace == "arrivals":
        late_contributions.expire(core)
        arrival_pace.send_pulls(core)
    elif core.roster.groups(_has_reservations)[True]:
        late_contributions.expire(core)
        early_pulls.free_for_quorum(core)
        early_pulls.send_due(core)


DOUBLINGS_MAX = 10
"""Losses in a row after which the limit of `_stuck_limit_ns` no longer doubles."""


def _timeout_at(state: SyncerState, member: Member) -> int | None:
    """Return when a connected learner counts as lost or stalled, unless it sends something [ns]."""
    if not member.connected:
        return None
    lost_at = member.last_heard + state.fixed.heartbeat_limit_ns
    if member.stalled or not member.healed:
        return lost_at
    # + 1: a learner stalls only after this age, not at it.
    return min(lost_at, member.metadata_at + admission.max_metadata_age_ns(member) + 1)


def _expire(core: SyncerCore) -> None:
    """Handle all expired timeouts: heartbeats, stalls, unanswered pulls, the start limit."""
    state = core.state
    now = core.now
    for member in core.roster.due(_timeout_at, now):
        if now - member.last_heard >= state.fixed.heartbeat_limit_ns:
            membership.lose(core, member, "heartbeat")
        else:
            member.stalled = True
            core.roster.touch(member)  # its METADATA is too old now, so it is not clean any more
            core.record(
                Kind.LEARNER_STALLED, peer=process_of(member.learner), value=(now - member.metadata_at) / SECOND
            )
    for round_ in list(state.rounds.values()):
        if round_.state == RoundState.READY and round_.stuck_since != UNSET:
            _break_silent(core, round_)
    state_transfers.expire(core)
    checkpoints.expire(core)
    if not state.began and state.start_until != UNSET and now >= state.start_until and state.members:
        membership.begin(core, "start_limit")
    guards.check_quorum_before_start(core)


def _stuck_limit_ns(core: SyncerCore, member: Member) -> int:
    """Return the time limit of a pull in a round without a quorum, after which the connection counts as broken.

    The limit doubles after every loss until an answer arrives. A link on which a fragment takes longer is slow, not
    broken, and another incarnation would only send the fragment again.
    """
    least = max(2 * core.state.fixed.heartbeat_limit_ns, int(8 * member.pull_ema))
    return least << min(member.unanswered, DOUBLINGS_MAX)


def _break_silent(core: SyncerCore, round_: Round) -> None:
    """Close a living connection that lost a PULL or its answer: the PULL can only be repeated on a new one."""
    for learner, pull in round_.pulls.items():
        member = core.state.members[learner]
        if (
            member.connected
            and pull.incarnation == member.incarnation
            and pull.state == PullState.OUTSTANDING
            and core.now - max(round_.stuck_since, member.uploaded_at) >= _stuck_limit_ns(core, member)
        ):
            member.unanswered += 1
            membership.lose(core, member, "unanswered")


def _beat(core: SyncerCore) -> None:
    """Send a heartbeat, which also acknowledges records."""
    state = core.state
    if core.now < state.next_beat:
        return
    state.next_beat = core.now + state.fixed.heartbeat_ns
    for member in state.members.values():
        if member.connected:
            core.send(member, Beat)


def _next_wake(core: SyncerCore) -> int:
    """Return the earliest time at which something may be due."""
    state = core.state
    if state.finished:
        return UNSET
    wake = min(state.next_beat, checkpoints.wake_at(core), state_transfers.wake_at(core))
    if state.ending:
        wake = min(wake, ending.wake_at(state))
    elif (spent_at := budget.wake_at(state)) is not None:
        wake = min(wake, spent_at)
    if not state.began and state.start_until > core.now:
        wake = min(wake, state.start_until)
    if state.short_since != UNSET and not (state.quorum_lost or state.began or state.ending):
        wake = min(wake, state.short_since + guards.QUORUM_REPORT_DELAY_NS)
    if timeouts := core.roster.ranking(_timeout_at):
        wake = min(wake, timeouts[0][0])
    for round_ in state.rounds.values():
        if round_.state == RoundState.GRACE:
            wake = min(wake, round_.quorum_at + round_.window_ns)
        elif round_.state == RoundState.PULLING:
            wake = min(wake, round_.pull_until)
    return max(wake, core.now + 1)  # a wake-up at the present time could keep virtual time from advancing


def _merge_done(core: SyncerCore, done: ev.MergeDone) -> None:
    """Journal a computed merge and the changes of settings that follow from it; then order its commit."""
    if (round_ := merging.on_merge_done(core, done)) is not None:
        work.on_merge(core, round_, done)
        token_schedule.follow_tokens(core, round_)
        core.out.append(Commit(round_.t, round_.p, core.state.versions[round_.p] + 1))


_HANDLERS: dict[type, Any] = {
    ev.Received: arrivals.on_message,
    ev.BytesArrived: link_flow.on_upload,
    ev.Disconnected: lambda core, event: membership.on_disconnect(core, event.connection),
    ev.RecordsReceived: lambda core, event: arrivals.on_auxiliary_records(core, event.process, event.records),
    ev.MergeDone: _merge_done,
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
    ev.CheckpointPartProgressed: checkpoints.on_progress,
    ev.CheckpointWritten: checkpoints.on_written,
    ev.StopRequested: ending.on_stop,
}
