"""Checkpoints: a consistent cut of all processes by markers (docs/design/protocol.md, "Checkpoints and resume").

The syncer records its own state and sends a MARKER on every channel. Each learner takes its state at its first boundary
after the first MARKER, and sends its own MARKERs after its earlier messages (Chandy and Lamport, "Distributed
Snapshots", ACM TOCS 3(1), 1985). Channels lose messages only with their connection, and then their learner leaves the
checkpoint. If a fault loses messages of a living channel, or a link is too slow, its learner is late and
leaves the checkpoint too.
"""

from collections.abc import Iterable
from typing import Any, cast

from workbench.protocol.actions import DropCheckpoint, KeepCheckpointPart, Release, TakeCheckpoint, WriteCheckpoint
from workbench.protocol.details import AbandonedDetail, Detail
from workbench.protocol.events import CheckpointPartProgressed, CheckpointRequested, CheckpointWritten
from workbench.protocol.messages import BULK, CONTROL, Fragment, Mark, Marker, Metadata, StateCopy
from workbench.protocol.records import FOREVER, UNSET, Kind, label_of, process_of
from workbench.protocol.settings import SECOND
from workbench.protocol.syncer.state import (
    CheckpointInProgress,
    CheckpointParticipant,
    Member,
    RoundState,
    SyncerCore,
    SyncerState,
)

IN_FLIGHT_MAX = 4096
"""Most messages in flight that a manifest lists. They are for inspection: a resume delivers none of them."""
STORED_PARTS_MAX = 3
"""Checkpoints that a learner without a peer tries for its opt_state."""


def on_request(core: SyncerCore, event: CheckpointRequested) -> None:
    """Handle a request for a checkpoint, which starts when no other is in progress."""
    if not core.state.ending:
        core.state.checkpoint_wanted = event.who


def is_due(core: SyncerCore) -> bool:
    """Return whether a checkpoint is due, by request or by time."""
    state = core.state
    fixed = core.state.fixed
    if state.checkpoint_wanted:
        return True
    if not state.began or state.ending:
        return False
    since = state.rounds_done - state.checkpoint_merges
    if state.checkpoint_merges < fixed.checkpoint_every_merges:
        since = state.rounds_done  # an early one, as runs with shards or a mirror get, must not shift all others
    by_merges = 0 < fixed.checkpoint_every_merges <= since
    by_time = 0 < fixed.checkpoint_every_ns <= core.now - state.checkpoint_at
    if fixed.late_checkpoints:
        by_merges = any(state.checkpoint_merges < merges <= state.rounds_done for merges in fixed.late_checkpoints)
    return by_merges or by_time


def start_when_due(core: SyncerCore) -> None:
    """Start a due checkpoint, unless one is in progress, a merge is being committed, or rows are released."""
    state = core.state
    if not any(participants(state)):
        return
    # During a commit the journal has a version that `state.versions` lacks, so the manifest would contradict it.
    committing = any(r.state == RoundState.COMMITTING for r in state.rounds.values())
    # That of a stop holds the last merge.
    is_too_late = bool(state.ending) and (state.save_until == UNSET or bool(state.rounds))
    if state.checkpoint is None and not (is_too_late or committing) and is_due(core) and not state.has_released_rows:
        _start(core)


def participants(state: SyncerState) -> Iterable[Member]:
    """Return the learners that have a state to give: a joiner that waits for a peer's has none."""
    return (member for member in state.members.values() if member.connected and member.learner not in state.transfers)


def last_sound(state: SyncerState) -> int:
    """Return the checkpoint that must outlast a full disk: the newest that no learner found damaged; -1 for none."""
    damaged = {number for member in state.members.values() for number in member.unusable_parts}
    if state.checkpoint_done not in damaged:
        return state.checkpoint_done
    stored = {number for numbers in state.stored_parts.values() for number in numbers}
    return max(stored - damaged, default=state.checkpoint_done)


def next_to_complete(state: SyncerState) -> int:
    """Return the number of the checkpoint in progress, or else of the next one."""
    return state.checkpoint_serial + 1 if state.checkpoint is None else state.checkpoint.number


def _start(core: SyncerCore) -> None:
    state = core.state
    state.checkpoint_serial += 1
    number = state.checkpoint_serial
    state.checkpoint_wanted = ""
    state.checkpoint_at = core.now
    state.checkpoint_merges = state.rounds_done
    manifest = manifest_of(state)
    seq = core.record(Kind.CHECKPOINT_RECORDED, value=float(number), detail=manifest)
    parts = {m.learner: CheckpointParticipant(m.incarnation) for m in participants(state)}
    state.checkpoint = CheckpointInProgress(number, seq, core.now, manifest, parts)
    core.out.append(TakeCheckpoint(number, list(state.versions), last_sound(state)))
    last = bool(state.ending)
    for learner in parts:
        member = state.members[learner]
        for channel in (CONTROL, BULK):  # messages keep their order only within a channel
            core.send(member, Marker, bulk=channel == BULK, checkpoint=number, channel=channel, origin=seq, last=last)


def manifest_of(state: SyncerState) -> Detail:
    """Return the syncer's part of the manifest: versions, and the last recorded step of each learner."""
    return {
        "versions": list(state.versions),
        "merges": state.merges,
        "round": state.closed_below,
        "steps": {str(m.learner): m.last_step for m in state.members.values()},
        "contributed": {str(m.learner): list(m.last_merged_step) for m in state.members.values()},
    }


def _part_of(core: SyncerCore, member: Member, number: int) -> CheckpointParticipant | None:
    checkpoint = core.state.checkpoint
    if checkpoint is None or checkpoint.number != number or checkpoint.writing:
        return None
    part = checkpoint.parts.get(member.learner)
    return part if part is not None and part.incarnation == member.incarnation else None


def on_marker(core: SyncerCore, member: Member, message: Mark) -> None:
    """Handle a learner's MARKER: later messages on this channel were sent after its state was taken."""
    part = _part_of(core, member, message.checkpoint)
    if part is not None:
        part.marked[message.channel] = True
        _write_when_whole(core)


def on_part_arrived(core: SyncerCore, member: Member, message: StateCopy) -> None:
    """Handle a learner's state; one that did not arrive whole does not count."""
    part = _part_of(core, member, message.number)
    checkpoint = core.state.checkpoint
    if part is None or checkpoint is None or part.kept:
        core.out.append(Release(message.handle))
        return
    if message.handle < 0:
        _leave_out(core, checkpoint, {member.learner: "damaged"})
        return
    part.kept = True
    part.seq = message.copied
    part.step = message.step
    part.base = list(message.base)
    part.digest = message.digest
    part.nbytes = message.nbytes
    part.facts = message.facts
    checkpoint.handles.append(message.handle)
    core.out.append(KeepCheckpointPart(message.number, member.learner, message.handle))
    _write_when_whole(core)


def on_progress(core: SyncerCore, event: CheckpointPartProgressed) -> None:
    """Handle bytes of a learner's state: its time limit starts again."""
    for member in core.state.members.values():
        if member.connection == event.connection and (part := _part_of(core, member, event.checkpoint)):
            part.progress_at = core.now


def note_in_flight(core: SyncerCore, member: Member, message: Fragment | Metadata) -> None:
    """Note a message that was in flight when the syncer's state was taken."""
    checkpoint = core.state.checkpoint
    part = checkpoint.parts.get(member.learner) if checkpoint is not None else None
    channel = BULK if isinstance(message, Fragment) else CONTROL
    if checkpoint is None or part is None or part.marked[channel] or len(checkpoint.in_flight) >= IN_FLIGHT_MAX:
        return
    entry: dict[str, Any] = {"from": label_of(process_of(member.learner)), "kind": type(message).__name__.lower()}
    if isinstance(message, Fragment):
        entry |= {"round": message.round, "fragment": message.fragment, "step": message.step}
    else:
        entry |= {"step": message.n}
    checkpoint.in_flight.append(entry)


def on_learner_lost(core: SyncerCore, learner: int) -> None:
    """Handle a lost participant: a sent state stays, else the checkpoint is taken without it, if others are left."""
    checkpoint = core.state.checkpoint
    if checkpoint is None or learner not in checkpoint.parts or checkpoint.writing:
        return
    if not _is_whole(checkpoint.parts[learner]):
        del checkpoint.parts[learner]
    if not checkpoint.parts and not checkpoint.late:
        abandon(core, "every learner is gone")
        return
    _write_when_whole(core)


def _is_whole(part: CheckpointParticipant) -> bool:
    return part.kept and all(part.marked)


def _write_when_whole(core: SyncerCore) -> None:
    checkpoint = core.state.checkpoint
    if checkpoint is None or checkpoint.writing or not all(map(_is_whole, checkpoint.parts.values())):
        return
    fault = inconsistency(checkpoint)
    if fault:
        abandon(core, "inconsistent", {"fault": fault})
        return
    checkpoint.writing = True
    core.out.append(WriteCheckpoint(checkpoint.number, whole_manifest(core, checkpoint)))


def inconsistency(checkpoint: CheckpointInProgress) -> str:
    """Check the cut; return a line about an inconsistency, empty without one."""
    versions = checkpoint.manifest["versions"]
    # A cut is consistent if nothing in it was received that is not also sent in it: no UPDATE, and no contribution.
    for learner, part in checkpoint.parts.items():
        if any(base > version for base, version in zip(part.base, versions, strict=True)):
            return f"L{learner} holds versions {part.base}, the syncer {versions}"
        if max(checkpoint.manifest["contributed"].get(str(learner), [-1])) > part.step:
            return f"Theta holds work of L{learner} that was captured after its own step {part.step}"
    return ""


def whole_manifest(core: SyncerCore, checkpoint: CheckpointInProgress) -> dict[str, Any]:
    """Return the manifest: the syncer, every part, and the messages in flight."""
    steps = {**checkpoint.manifest["steps"], **{str(m): part.step for m, part in sorted(checkpoint.parts.items())}}
    parts = {
        str(m): {"bytes": part.nbytes} | {key: getattr(part, key) for key in ("seq", "step", "base", "digest", "facts")}
        for m, part in sorted(checkpoint.parts.items())
    }
    return {
        "snapshot": checkpoint.number,
        "epoch": core.state.epoch,
        "seq": checkpoint.seq,
        **checkpoint.manifest,
        "steps": steps,
        "learners": parts,
        "in_flight": checkpoint.in_flight,
    }


def on_written(core: SyncerCore, event: CheckpointWritten) -> None:
    state = core.state
    checkpoint = state.checkpoint
    if checkpoint is None or checkpoint.number != event.checkpoint:
        return
    if event.reason:
        abandon(core, event.reason)
        return
    manifest = whole_manifest(core, checkpoint)
    detail: Detail = {
        "versions": manifest["versions"],
        "steps": manifest["steps"],
        "parts": {m: part["step"] for m, part in manifest["learners"].items()},
        "open": {m: part["facts"]["c_tokens"] for m, part in manifest["learners"].items()},
    }
    if checkpoint.late:
        detail["late"] = {label_of(process_of(m)): cause for m, cause in sorted(checkpoint.late.items())}
        detail["limit_s"] = state.fixed.state_limit_ns / SECOND
    core.record(Kind.CHECKPOINT_COMPLETED, value=float(checkpoint.number), digest=event.digest, detail=detail)
    make_newest(state, checkpoint.number, detail["parts"])
    _over(core, checkpoint)


def make_newest(state: SyncerState, number: int, parts: dict[str, int]) -> None:
    """Note a completed checkpoint, or a return to one; ``parts`` has the local step of each learner in it."""
    state.checkpoint_done = number
    state.checkpoint_steps = {int(m): step for m, step in parts.items()}
    stored = {m: [older for older in numbers if older < number] for m, numbers in state.stored_parts.items()}
    for learner in state.checkpoint_steps:
        stored[learner] = [*stored.get(learner, ()), number][-STORED_PARTS_MAX:]
    state.stored_parts = stored


def abandon(core: SyncerCore, reason: str, detail: AbandonedDetail | None = None) -> None:
    """Abandon the checkpoint; the previous one stays the newest."""
    checkpoint = core.state.checkpoint
    if checkpoint is None:
        return
    core.record(
        Kind.CHECKPOINT_ABANDONED, value=float(checkpoint.number), reason=reason, detail=cast("Detail", detail or {})
    )
    core.out.append(DropCheckpoint(checkpoint.number))
    _over(core, checkpoint)


def _over(core: SyncerCore, checkpoint: CheckpointInProgress) -> None:
    for handle in checkpoint.handles:
        core.out.append(Release(handle))
    core.state.checkpoint = None


def expire(core: SyncerCore) -> None:
    """Go on without the learners whose time is over."""
    state = core.state
    checkpoint = core.state.checkpoint
    if checkpoint is None or checkpoint.writing:
        return
    late = {m: cause for m, (until, cause) in _deadlines(state, checkpoint).items() if core.now >= until}
    if late:
        _leave_out(core, checkpoint, late)


def _deadlines(state: SyncerState, checkpoint: CheckpointInProgress) -> dict[int, tuple[int, str]]:
    """Return for each missing part until when it is waited for [ns], and what its learner counts as from then on."""
    limit = state.fixed.state_limit_ns
    stop = (FOREVER if state.save_until == UNSET else state.save_until, "stop")
    return {
        learner: min(stop, (max(checkpoint.started_at, part.progress_at) + limit, "silent"))
        for learner, part in checkpoint.parts.items()
        if not _is_whole(part)
    }


def _leave_out(core: SyncerCore, checkpoint: CheckpointInProgress, causes: dict[int, str]) -> None:
    """Go on without these learners, even if none is left: the syncer's part alone protects every merge."""
    checkpoint.late |= causes
    for learner in causes:
        del checkpoint.parts[learner]
    _write_when_whole(core)


def cut_short(core: SyncerCore, keeps_parts: bool) -> None:
    """End the wait for parts because the run ends; with ``keeps_parts`` those that are there are written."""
    checkpoint = core.state.checkpoint
    if checkpoint is None or checkpoint.writing:
        return
    whole = {learner: part for learner, part in checkpoint.parts.items() if _is_whole(part)}
    if keeps_parts and whole:
        checkpoint.parts = whole
        _write_when_whole(core)
    else:
        abandon(core, "run_ended")


def wake_at(core: SyncerCore) -> int:
    """Return when the checkpoint times out, or when the next is due."""
    state = core.state
    if state.checkpoint is not None:
        unanswered = (state.checkpoint.started_at + state.fixed.state_limit_ns, "silent")
        return (
            FOREVER
            if state.checkpoint.writing
            else min(_deadlines(state, state.checkpoint).values(), default=unanswered)[0]
        )
    if not any(participants(state)) or state.has_released_rows:
        return FOREVER
    if state.began and state.fixed.checkpoint_every_ns and not state.ending:
        return state.checkpoint_at + state.fixed.checkpoint_every_ns
    return FOREVER
