"""Messages from learners: records first, then progress, fragments and refusals."""

from __future__ import annotations

from workbench.protocol import messages as msg
from workbench.protocol.actions import Release
from workbench.protocol.details import Detail
from workbench.protocol.events import Received
from workbench.protocol.records import CODEC, RENEWED, SYNCER, UNSET, Kind, Record, entry, process_of
from workbench.protocol.syncer import (
    admission,
    any_step_pace,
    budget,
    checkpoints,
    guards,
    late_contributions,
    link_flow,
    loop_end,
    membership,
    rounds,
    state_transfers,
    trigger,
    unrecorded_steps,
    work,
)
from workbench.protocol.syncer.state import (
    Contribution,
    Member,
    PullState,
    Reservation,
    Round,
    RoundState,
    SyncerCore,
    SyncerState,
    counted,
)

ASK_AGAIN_NS = 500_000_000
"""Least time between two requests for a learner's lost records: every message behind the gap would cause one."""


def on_message(core: SyncerCore, event: Received) -> None:
    """Handle a learner's message: refuse it whole if it is of another incarnation, else journal and act."""
    message = event.message
    if guards.refuse_misfit(core, event.connection, message):
        return
    if isinstance(message, msg.Join):
        _join(core, event.connection, message)
        return
    if not isinstance(message, msg.LearnerMessage):
        return
    member = core.state.members.get(message.learner)
    if not _is_present(member, event.connection, message):
        _refuse(core, event.connection, message)
        return
    assert member is not None
    member.last_heard = core.now
    take_records(core, member, message.records)
    # Log before effect: the sender's own clock entry counts its records, and the journal must have all of them.
    if entry(message.clock, process_of(member.learner)) > member.known_seq:
        _incomplete(core, member, message)
        return
    core.merge_clock(message.clock)
    if core.state.snapshot is not None and isinstance(message, msg.Metadata | msg.Fragment):
        checkpoints.note_in_flight(core, member, message)
    if isinstance(message, msg.Metadata):
        membership.on_metadata(core, member, message)
        if message.leaving:
            membership.left(core, member, message.why)
    elif isinstance(message, msg.Fragment):
        _fragment(core, member, message, event)
    elif isinstance(message, msg.Refused):
        _refusal(core, member, message)
    elif isinstance(message, msg.StateCopy) and message.snapshot:
        checkpoints.part_came(core, member, message)
    elif isinstance(message, msg.StateCopy):
        state_transfers.copy_came(core, member, message)
    elif isinstance(message, msg.Receiving):
        link_flow.on_download(core, member, message)
    elif isinstance(message, msg.Heartbeat) and message.is_busy:
        link_flow.on_busy(core, member)
    elif isinstance(message, msg.Mark):
        checkpoints.mark_came(core, member, message)
    elif isinstance(message, msg.StateUnusable) and message.snapshot:
        state_transfers.part_unusable(core, member, message)
    elif isinstance(message, msg.StateUnusable):
        state_transfers.unusable(core, member, message)


def _join(core: SyncerCore, connection: int, message: msg.Join) -> None:
    """Handle a JOIN. A superseded process is only sent away: neither its records nor its clock count."""
    member = core.state.members.get(message.learner)
    if member is None or not member.supersedes(message.process_number):
        # A process that connects again brings its unacknowledged records. They come first, so WELCOME covers them.
        if member is not None and member.process_number == message.process_number:
            take_records(core, member, message.records)
        core.merge_clock(message.clock)
    membership.on_join(core, connection, message)


def _is_present(member: Member | None, connection: int, message: msg.LearnerMessage) -> bool:
    return (
        member is not None
        and member.connected
        and member.connection == connection
        and not isinstance(message, msg.Join)
        and member.incarnation == message.incarnation
    )


def _refuse(core: SyncerCore, connection: int, message: msg.LearnerMessage) -> None:
    """Refuse a message of another incarnation or connection, its records included."""
    if isinstance(message, msg.Fragment):
        member = core.state.members.get(message.learner)
        gone = member is not None and member.connection == connection and member.incarnation == message.incarnation
        _drop(core, message, "gone" if gone else "incarnation", refused=True)
    elif isinstance(message, msg.StateCopy):
        core.out.append(Release(message.handle))
    membership.refused_message(core, connection, message.learner)


def _incomplete(core: SyncerCore, member: Member, message: msg.LearnerMessage) -> None:
    """Request the lost records before this message, which may have no effect yet; at most once in half a second."""
    if isinstance(message, msg.Fragment):
        _drop(core, message, "records")
        if late_contributions.awaiting(member, message):
            late_contributions.cancel(core, member, message.fragment, "records")
            member.asked_early.pop(message.fragment, None)
        guards.after_drop(core, member, _round_of(core, message), message.fragment, "records")
    elif isinstance(message, msg.StateCopy):
        core.out.append(Release(message.handle))
    if core.now - member.asked_again_at >= ASK_AGAIN_NS:
        member.asked_again_at = core.now
        core.send(member, msg.Beat, send_again=True)


def _following(records: list[Record], known: int) -> list[Record]:
    """Return the records after the last known one, without gaps; duplicates are recognised by their seq."""
    new: list[Record] = []
    for record in records:
        if record.seq == known + len(new) + 1:
            new.append(record)
    return new


def take_records(core: SyncerCore, member: Member, records: list[Record]) -> None:
    """Journal a learner's new records, and note what they say."""
    new = _following(records, member.known_seq)
    if not new:
        return
    member.known_seq = new[-1].seq
    core.append(new)
    budget.count(core.state, new)
    for record in new:
        if record.kind == Kind.STEP_ENDED:
            note_step(core.state, member, record)
        elif record.kind == Kind.UPDATE_FOLDED:
            folded_anew(member, record)
        elif record.kind == Kind.STATE_ADOPTED and record.reason == RENEWED:
            guards.note_renewal(member)
            state_transfers.on_state_renewed(core, member)
        elif record.kind == Kind.STATE_ADOPTED and record.reason != "initial":
            state_transfers.on_state_adopted(core, member)
        elif record.kind == Kind.STATE_COPIED:
            state_transfers.on_state_copied(core, member, int(record.value))
        elif record.kind == Kind.STATE_LEFT and record.peer != SYNCER:
            state_transfers.on_state_left(core, int(record.value))


def note_step(state: SyncerState, member: Member, record: Record) -> None:
    """Keep what the record of a step says about its learner."""
    member.last_step = max(member.last_step, record.step)
    unrecorded_steps.count_step(member, record)
    loop_end.note_step(state, record)
    any_step_pace.note_step(state, record)
    trigger.note_step(member, record)
    work.note_step(state, member, record)


def folded_anew(member: Member, record: Record) -> None:
    """Clear the request for a new fold, if this fold answers it or a later one."""
    if record.detail.get("anew", 0) >= member.anew[record.fragment]:
        member.anew[record.fragment] = 0


def take_foreign_records(core: SyncerCore, process: int, records: list[Record]) -> list[Record]:
    """Journal new records of supervisor or evaluator, also after the end of the run."""
    new = _following(records, core.state.known_seq.get(process, 0))
    for record in new:
        core.merge_clock(record.clock)
    if new:
        core.state.known_seq[process] = new[-1].seq
        core.append(new)
        budget.count(core.state, new)
    return new


def foreign_records(core: SyncerCore, process: int, records: list[Record]) -> None:
    """Journal records of supervisor or evaluator; a recorded exit is a loss."""
    for record in take_foreign_records(core, process, records):
        if record.kind == Kind.PROCESS_ENDED and record.peer != SYNCER:
            membership.process_ended(core, record.peer - process_of(0), int(record.value))


def _why_unusable(core: SyncerCore, member: Member, round_: Round | None, event: Received) -> str:
    """Return why a fragment cannot enter a merge, "" if it can."""
    message = event.message
    assert isinstance(message, msg.Fragment)
    if message.early:
        age = core.state.versions[message.fragment] - message.base_version
        if age > late_contributions.max_age(core.state):
            return "stale"
    if round_ is None or round_.p != message.fragment:
        return "late"
    pull = round_.pulls.get(member.learner)
    if member.learner in round_.here or member.learner in round_.guarded:
        return "duplicate"
    if round_.state >= RoundState.MERGING:
        return "pull_limit" if pull is not None and pull.state == PullState.LIMIT else "late"
    if event.trouble and message.codec == round_.settings.codec:
        return CODEC
    if not event.fits or message.codec != round_.settings.codec:
        return "shape"
    if member.quarantined:
        return "quarantined"
    if not admission.base_fits(core.state, member, message.fragment, message.base_version):
        return "stale"
    if core.state.book.policy.guard_nonfinite and not event.finite:
        return "nonfinite"
    return ""


def _round_of(core: SyncerCore, answer: msg.Fragment | msg.Refused) -> Round | None:
    """Return the open round whose own PULL is answered."""
    return None if answer.early else core.state.rounds.get(answer.round)


def _fragment(core: SyncerCore, member: Member, message: msg.Fragment, event: Received) -> None:
    round_ = _round_of(core, message)
    _sample_pull(core, member, message)
    if reservation := late_contributions.awaiting(member, message):
        _buffer(core, member, reservation, message, event)
        return
    reason = _why_unusable(core, member, round_, event)
    if reason:
        _drop(core, message, reason, line=event.trouble if reason == CODEC else "")
        guards.after_drop(core, member, round_, message.fragment, reason)
        return
    assert round_ is not None
    _note_arrival(core, message, Kind.FRAGMENT_ARRIVED, message.codec)
    rounds.keep(core, round_, member.learner, _contribution(message, event))


def _contribution(message: msg.Fragment, event: Received) -> Contribution:
    return Contribution(**counted(message), handle=message.handle, norm=event.norm, nbytes=message.nbytes)


def _buffer(core: SyncerCore, member: Member, reservation: Reservation, message: msg.Fragment, event: Received) -> None:
    """Keep the answer to a reservation for the next merge, unless its payload is unusable."""
    reason = ""
    if message.codec != reservation.codec:
        reason = "late"  # it answers a PULL that this one has replaced
    elif not event.fits:
        reason = CODEC if event.trouble else "shape"
    elif core.state.book.policy.guard_nonfinite and not event.finite:
        reason = "nonfinite"
    if reason:
        late_contributions.cancel(core, member, message.fragment, reason)
        _drop(core, message, reason, line=event.trouble if reason == CODEC else "")
        guards.after_drop(core, member, None, message.fragment, reason)
        return
    _note_arrival(core, message, Kind.FRAGMENT_BUFFERED, message.codec)
    reservation.contribution = _contribution(message, event)
    reservation.arrived_seq = core.state.seq
    reservation.cause = (process_of(member.learner), message.origin)
    reservation.detail = _arrival_detail(message) | {"buffered_ns": core.now}


def _refusal(core: SyncerCore, member: Member, message: msg.Refused) -> None:
    round_ = _round_of(core, message)
    _sample_pull(core, member, message)
    if late_contributions.awaiting(member, message):
        late_contributions.cancel(core, member, message.fragment, message.reason)
    core.record(
        Kind.REFUSAL_ARRIVED,
        cause=(process_of(member.learner), message.origin),
        peer=process_of(member.learner),
        round=message.round,
        fragment=message.fragment,
        reason=message.reason,
    )
    member.blocked[message.fragment] = message.reason
    pull = round_.pulls.get(member.learner) if round_ is not None else None
    if round_ is not None and pull is not None and pull.state == PullState.OUTSTANDING:
        pull.state = PullState.REFUSED
        round_.left_out[member.learner] = message.reason
        if message.reason == CODEC:
            round_.guarded.append(member.learner)  # it would fail again: the round goes on without it


def _sample_pull(core: SyncerCore, member: Member, answer: msg.Fragment | msg.Refused) -> None:
    """Sample the time of an answer, also for a closed round: otherwise a learner that is always late would stay so."""
    sent_at = UNSET
    if not answer.early:
        sent_at = member.asked.pop(answer.round, UNSET)
    elif answer.fragment in member.asked_early and member.asked_early[answer.fragment][0] == answer.round:
        _, sent_at = member.asked_early.pop(answer.fragment)
    if sent_at != UNSET:
        round_trip_ns = core.now - sent_at
        if answer.early:  # the time for which the PULL waited at the learner says nothing about the link
            round_trip_ns = max(round_trip_ns - answer.deferred_ns, 0)
        member.sample_pull(round_trip_ns)


def _arrival_detail(message: msg.Fragment) -> Detail:
    return {
        "bytes": message.nbytes,
        "captured_ns": message.captured_ns,
        "codec": message.codec,
        "incarnation": message.incarnation,
    }


def _drop(core: SyncerCore, message: msg.Fragment, reason: str, refused: bool = False, line: str = "") -> None:
    _note_arrival(core, message, Kind.FRAGMENT_DROPPED, reason, refused, line)
    if message.handle >= 0:
        core.out.append(Release(message.handle))


def _note_arrival(
    core: SyncerCore, message: msg.Fragment, kind: Kind, reason: str, refused: bool = False, line: str = ""
) -> None:
    """Record a fragment; one of another incarnation names no cause, whose number may belong to another record."""
    member = core.state.members.get(message.learner)
    process = process_of(message.learner)
    in_journal = not refused and member is not None and message.origin <= member.known_seq
    detail = _arrival_detail(message)
    if kind == Kind.FRAGMENT_DROPPED and reason in ("late", "stale") and core.state.flags.records_age_of_drops:
        detail["age"] = core.state.versions[message.fragment] - message.base_version
    if line:
        detail["line"] = line
    core.record(
        kind,
        cause=(process, message.origin) if in_journal else None,
        peer=process,
        round=message.round,
        fragment=message.fragment,
        reason=reason,
        detail=detail,
        **counted(message),
    )
