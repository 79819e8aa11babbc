"""A learner's state for a peer or for a checkpoint: copied at a boundary, sent when that boundary is journalled.

The copy waits for its records; the learner does not.
"""

from typing import Any

import msgspec

from workbench.protocol.actions import CancelState, CopyState, Release
from workbench.protocol.events import StateCopied
from workbench.protocol.learner.state import (
    CapturedCopy,
    CopyRequest,
    DueCopy,
    LearnerCheckpoint,
    LearnerCore,
    LearnerState,
    PendingStateCopy,
    PublishedCounters,
)
from workbench.protocol.messages import BULK, CONTROL, CopyAsked, CopyCancelled, Mark, Marker, StateCopy, StateUnusable
from workbench.protocol.records import RENEWED, SYNCER, UNSET, Kind, process_of

RESTORED_FIELDS = ("n", "g", "c_steps", "c_tokens", "base", "anew_seen", "total_tokens", "healed", "step_ns")
"""Counters of a learner that a checkpoint stores unchanged."""


def copy_asked(core: LearnerCore, message: CopyAsked) -> None:
    """Note a request for a peer's state; for each joiner the newest counts."""
    core.state.wanted[message.joiner] = CopyRequest(
        number=message.number,
        stamp=message.stamp,
        cause=(SYNCER, message.origin),
        allows_direct=message.allows_direct or msgspec.UNSET,
    )


def copy_cancelled(core: LearnerCore, message: CopyCancelled) -> None:
    """Drop a request for a peer's state, whether it waits for a boundary, is being copied, or is being sent."""
    state = core.state
    state.wanted = {joiner: request for joiner, request in state.wanted.items() if request.number != message.number}
    copy = state.copies.pop(message.number, None)
    if copy is not None and copy.handle >= 0:
        core.out.append(Release(copy.handle))
    core.out.append(CancelState(state.connection, message.number))


def marker_came(core: LearnerCore, message: Marker) -> None:
    """Note a checkpoint's marker on one channel; the checkpoint is taken at the next boundary."""
    state = core.state
    cut = state.cut
    if cut is None or cut.number != message.checkpoint:
        if cut is not None and cut.number > message.checkpoint:  # of an abandoned checkpoint, on the slower channel
            return
        _give_up(core)
        cut = state.cut = LearnerCheckpoint(message.checkpoint, (SYNCER, message.origin), [False, False])
    cut.marked[message.channel] = True
    state.stopping = state.stopping or message.last
    send_what_is_acknowledged(core)


def is_behind(state: LearnerState, channel: int) -> bool:
    """Return whether messages of a channel must wait until the checkpoint is taken."""
    return state.cut is not None and state.cut.marked[channel] and not state.cut.taken


def note_in_flight(state: LearnerState, fragment: int, version: int, round_: int) -> None:
    """Note an update that was in flight when the checkpoint was taken, for inspection."""
    cut = state.cut
    if cut is not None and cut.taken and not cut.marked[BULK]:
        cut.in_flight.append([fragment, version, round_])


def serve(core: LearnerCore) -> None:
    """Make the copies for peers, and the state for a checkpoint, at a boundary after the folds."""
    state = core.state
    if not state.welcomed:
        return
    _serve_peers(core, state.base)
    if state.cut is not None and not state.cut.taken and any(state.cut.marked):
        _take(core, state.cut)


def serve_while_waiting(core: LearnerCore) -> None:
    """Make the copies for peers that lack only folds which are not due yet, when the next step has to wait.

    Otherwise the wait could be circular: the fold needs a step, the step a round, and the round the joiner.
    The older params do no harm, because the joiner makes no step before it has the syncer's fragments.
    """
    state = core.state
    if not (state.welcomed and state.inbox):
        return
    received_versions = list(state.base)
    for fragment, update in state.inbox.items():
        received_versions[fragment] = update.version
    _serve_peers(core, received_versions)


def _serve_peers(core: LearnerCore, versions: list[int]) -> None:
    """Make a copy for each request whose stamp is met by ``versions``, one for each fragment."""
    state = core.state
    for joiner in sorted(state.wanted):
        request = state.wanted[joiner]
        meets_stamp = all(version >= least for version, least in zip(versions, request.stamp, strict=True))
        if state.healed and meets_stamp:
            del state.wanted[joiner]
            _copy_for_peer(core, joiner, request)


def _copy_for_peer(core: LearnerCore, joiner: int, request: CopyRequest) -> None:
    """Record the boundary and have the state copied; the record leaves at once, while the copy is made."""
    state = core.state
    seq = core.record(
        Kind.STATE_COPIED,
        cause=request.cause,
        peer=process_of(joiner),
        value=float(request.number),
        step=state.n,
        global_step=state.g,
        detail={"base": list(state.base), "has_params": False},
    )
    state.copies[request.number] = PendingStateCopy(joiner, seq, state.n, list(state.base))
    allows_direct = request.allows_direct is True
    core.out.append(CopyState(request.number, is_checkpoint=False, allows_direct=allows_direct))
    core.send_heartbeat()


def _take(core: LearnerCore, cut: LearnerCheckpoint) -> None:
    """Record the state, and send the learner's own MARKER after everything sent before."""
    state = core.state
    cut.taken = True
    seq = core.record(
        Kind.CHECKPOINT_RECORDED,
        cause=cut.cause,
        value=float(cut.number),
        step=state.n,
        global_step=state.g,
        detail={"base": list(state.base)},
    )
    state.copies[-cut.number] = PendingStateCopy(UNSET, seq, state.n, list(state.base), facts_of(state))
    # A contribution in flight may yet be merged, and the fold after that needs its copy as the reference.
    captured = sorted({(p, c.step) for p, held in state.captures.items() for c in held if c.sent})
    core.out.append(CopyState(-cut.number, True, captured))
    for channel in (CONTROL, BULK):
        core.send(Mark, bulk=channel == BULK, checkpoint=cut.number, channel=channel, origin=seq)


def facts_of(state: LearnerState) -> dict[str, Any]:
    """Return the data that a checkpoint stores of a learner besides its arrays."""
    sent = {str(p): [c for c in copies if c.sent] for p, copies in sorted(state.captures.items())}
    facts = {name: getattr(state, name) for name in RESTORED_FIELDS}
    if state.due:
        facts["due"] = {str(p): copy for p, copy in sorted(state.due.items())}
    plain: dict[str, Any] = msgspec.to_builtins({**facts, "captures": sent, "process_number": state.process_number})
    return plain


def due_copies_in(facts: dict[str, Any]) -> dict[int, DueCopy]:
    """Return the copies that waited for their PULL in a result of `facts_of`, by fragment."""
    return msgspec.convert(facts.get("due", {}), dict[int, DueCopy], str_keys=True)


def restore(state: LearnerState, facts: dict[str, Any], checkpoint: int) -> None:
    """Give a new process its learner's counters from a checkpoint."""
    for name in RESTORED_FIELDS:
        value = facts[name]
        setattr(state, name, list(value) if isinstance(value, list) else value)
    state.g_seen = state.g
    captures = msgspec.convert(facts["captures"], dict[str, list[CapturedCopy]])
    state.captures = {int(p): copies for p, copies in captures.items()}
    state.due = due_copies_in(facts)
    state.restored = checkpoint


def release_what_is_behind(core: LearnerCore, given_up: bool = False) -> bool:
    """Handle the messages that waited behind the MARKER, once the state is taken; return whether there were any."""
    state = core.state
    cut = state.cut
    if cut is None or not (cut.taken or given_up):
        return False
    behind = [update for update in state.inbox.values() if update.behind]
    for update in behind:
        update.behind = False
    state.g_seen = max(state.g_seen, cut.g_behind)
    cut.g_behind = 0
    if state.asked_behind is not None:
        state.asked, state.asked_revision = state.asked_behind
        state.asked_behind = None
        return True
    return bool(behind)


def state_copied(core: LearnerCore, event: StateCopied) -> None:
    """Record the digest of a finished copy; it leaves when its boundary is in the journal."""
    state = core.state
    copy = state.copies.get(event.number)
    note_unsound(core, event.sound)
    if copy is None or not state.welcomed:
        core.out.append(Release(event.handle))
        state.copies.pop(event.number, None)
        return
    is_for_peer = event.number >= 0
    if not event.sound and is_for_peer:
        del state.copies[event.number]
        core.out.append(Release(event.handle))
        core.send(StateUnusable, number=event.number)
        return
    copy.digest = event.digest
    copy.nbytes = event.nbytes
    copy.handle = event.handle
    copy.is_direct = event.is_direct
    copy.origin = core.record(
        Kind.STATE_LEFT,
        peer=process_of(copy.joiner) if copy.joiner >= 0 else SYNCER,
        value=float(abs(event.number)),
        version=copy.seq,
        digest=event.digest,
        step=copy.step,
        detail={"bytes": event.nbytes},
    )
    send_what_is_acknowledged(core)


def send_what_is_acknowledged(core: LearnerCore) -> None:
    """Send copies whose boundary is in the journal, those of checkpoints once both MARKERs have come."""
    state = core.state
    for number, copy in list(state.copies.items()):
        # Log before effect: if this process died now, the tape could not reproduce a state that another one has used.
        if copy.handle == UNSET or state.outbox.acked < copy.seq:
            continue
        if number < 0 and (state.cut is None or not all(state.cut.marked)):
            continue
        del state.copies[number]
        _send(core, number, copy)
    cut = state.cut
    if cut is not None and cut.taken and all(cut.marked) and -cut.number not in state.copies:
        state.cut = None


def _send(core: LearnerCore, number: int, copy: PendingStateCopy) -> None:
    state = core.state
    if number < 0 and state.cut is not None:
        copy.facts["in_flight"] = state.cut.in_flight
    fields = {name: getattr(copy, name) for name in ("step", "base", "digest", "nbytes", "origin", "facts", "handle")}
    fields["is_direct"] = copy.is_direct is True
    core.send(StateCopy, bulk=True, number=abs(number), is_checkpoint=number < 0, copied=copy.seq, **fields)


def forget_all(core: LearnerCore) -> None:
    """Forget all requests after a new incarnation: they will be repeated."""
    state = core.state
    for copy in state.copies.values():
        if copy.handle >= 0:
            core.out.append(Release(copy.handle))
    state.copies = {}
    state.wanted = {}
    if state.has_state:  # the syncer would refuse them at their end
        core.out.append(CancelState(state.connection))
    _give_up(core)


def _give_up(core: LearnerCore) -> None:
    """Drop the checkpoint that had reached this learner."""
    cut = core.state.cut
    if cut is None:
        return
    copy = core.state.copies.pop(-cut.number, None)
    if copy is not None and copy.handle >= 0:
        core.out.append(Release(copy.handle))
    release_what_is_behind(core, given_up=True)
    core.state.cut = None


def note_unsound(core: LearnerCore, sound: bool) -> None:
    """Mark an unsound state (NaN or infinity), which the learner replaces at its next boundary."""
    state = core.state
    if not sound and state.has_state:
        state.is_corrupt = True


def on_renewed(core: LearnerCore, digest: int) -> None:
    """Record the renewal. Steps since the last folds are lost; a peer's opt_state may follow."""
    state = core.state
    count = state.fixed.fragments
    core.record(
        Kind.STATE_ADOPTED,
        reason=RENEWED,
        step=state.n,
        digest=digest,
        tokens=sum(state.c_tokens),
        detail={"fragments": list(range(count))},
    )
    state.is_corrupt = False
    state.c_steps = [0] * count
    state.c_tokens = [0] * count
    state.published = PublishedCounters(state.n, [0] * count, [0] * count, state.total_tokens)
    for copies in state.captures.values():
        for copy in copies:
            copy.before_renewal = True
    state.due = {}
    state.wanted = {}
    state.awaiting = state.fixed.recovery != "fresh"
    core.send_metadata()
