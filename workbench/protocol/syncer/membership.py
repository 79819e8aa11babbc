"""Membership: joins, re-joins, losses and progress of learners (docs/design/protocol.md, "Membership")."""

import msgspec

from workbench.protocol.actions import Fail
from workbench.protocol.events import AddRequested, RemoveRequested
from workbench.protocol.messages import Join, Metadata, Welcome
from workbench.protocol.records import UNSET, Kind, label_of, process_of
from workbench.protocol.syncer import (
    any_step_pace,
    checkpoints,
    dealing,
    guards,
    late_contributions,
    link_flow,
    new_sizes,
    returning_learners,
    rounds,
    spending,
    state_transfers,
    unrecorded_steps,
    updates,
    work,
)
from workbench.protocol.syncer.learner_settings import send_settings, values_for
from workbench.protocol.syncer.shares import share_again, share_with, share_without
from workbench.protocol.syncer.state import Member, SyncerCore, SyncerState


def on_join(core: SyncerCore, connection: int, message: Join) -> None:
    """Handle a JOIN; a process older than the present one is sent away."""
    state = core.state
    member = state.members.get(message.learner)
    if member is not None and member.supersedes(message.process_number):
        core.dismiss(connection, "superseded")
        return
    if _foreign(core, message):
        return
    if state.ending or message.learner in state.removed:
        core.dismiss(connection, state.ending or REMOVED)
        return
    member = state.member(message.learner)
    healed_before = member.healed
    if member.connected and member.connection == connection and member.process_number == message.process_number:
        # A learner repeats its JOIN until it is welcomed. The WELCOME was lost or is on its way: same incarnation.
        member.last_heard = core.now
        _welcome(core, member, rejoin=message.has_state, origin=member.joined_seq)
    else:
        _take_in(core, connection, member, message)
    _progress(core, member, message)
    if member.source == "own" and member.healed and not healed_before:
        core.record(Kind.LEARNER_HEALED, peer=process_of(member.learner), step=message.n)
    updates.on_bases_reported(core, member, message.held)
    start_rounds(core)
    dealing.top_up(core, member)


def _take_in(core: SyncerCore, connection: int, member: Member, message: Join) -> None:
    """Admit a JOIN on another connection, or of another process, which ends the previous one."""
    known = message.process_number == member.process_number
    if member.connected:
        lose(core, member, "socket" if known else "superseded")
    missing = (0, 0)
    if not known:
        _fresh_process(core, member)
        missing = unrecorded_steps.take_report(member, message.process_number, message.identity)
    if message.identity.get("carries"):
        core.state.saves_at_end = True
    member.process_number = message.process_number
    member.connection = connection
    _admit(core, member, known or message.has_state, message, missing)


def _foreign(core: SyncerCore, message: Join | Metadata) -> bool:
    """Stop for a learner with versions that this run has not made: its state belongs to another run."""
    versions = core.state.versions_for(message.learner)
    for p, base in enumerate(message.base):
        if base > versions[p]:
            core.out.append(
                Fail(
                    f"{label_of(process_of(message.learner))} holds version {base} of fragment {p}, the syncer "
                    f"{core.state.versions[p]}: a foreign or damaged state; start a new run or resume from a checkpoint"
                )
            )
            return True
    return False


def _fresh_process(core: SyncerCore, member: Member) -> None:
    """Reset everything that a learner's former process held or was sent."""
    fragments = core.state.fixed.fragments
    member.healed = False
    member.stalled = False
    member.base = [-1] * fragments
    member.c_steps = [0] * fragments
    member.anew = [0] * fragments
    guards.note_renewal(member)
    member.pull_ema = member.send_ema = -1.0
    member.recent_pulls = []
    member.unusable_parts = []
    member.forget_steps()


def _admit(
    core: SyncerCore, member: Member, rejoin: bool, join: Join | None = None, missing: tuple[int, int] = (0, 0)
) -> None:
    """Record and assign the next incarnation; it is not clean for any fragment until its METADATA, or JOIN, arrives.

    ``missing`` are the steps and tokens of its earlier incarnations that the journal lacks.
    """
    member.incarnation += 1
    returning_learners.note_return(core.state, member, core.now)
    member.connected = True
    member.has_stopped = msgspec.UNSET
    member.reached = msgspec.UNSET
    member.direct_rows = msgspec.UNSET
    member.last_heard = member.metadata_at = core.now
    member.blocked = ["rejoined"] * core.state.fixed.fragments
    member.asked = {}
    member.asked_early = {}
    member.offered = {}
    member.pending = {}
    member.sent = {}
    member.sending = {}
    state_transfers.choose_source(core, member, join)
    if member.source == "own":
        reason = "restored"
    elif rejoin:
        reason = "rejoin"
    else:
        reason = "process"
    missing_steps, missing_tokens = missing
    # Recorded before the WELCOME leaves, so that a restarted syncer never hands out this incarnation again.
    member.joined_seq = core.record(
        Kind.LEARNER_JOINED,
        peer=process_of(member.learner),
        value=float(member.process_number),
        version=member.incarnation,
        step=member.last_step + 1,
        steps=missing_steps,
        tokens=missing_tokens,
        reason=reason,
        detail={} if join is None else join.identity.copy(),
    )
    # Share and assignment come before the WELCOME, which carries them.
    share_with(core, member)
    work.on_join(core, member)
    if join is not None and join.has_state:
        member.base = join.base  # so that the WELCOME counts no round as closed whose UPDATE the learner still lacks
    _welcome(core, member, rejoin, member.joined_seq)
    guards.check_quorum(core)
    state_transfers.begin(core, member)


def _welcome(core: SyncerCore, member: Member, rejoin: bool, origin: int) -> None:
    state = core.state
    settings = values_for(state, member)
    new_sizes.note_settings(core, member, settings)
    core.send(
        member,
        Welcome,
        epoch=state.epoch,
        versions=list(state.versions),
        t=state.closed_below,
        revision=state.book.revision,
        settings=settings,
        first_step=member.last_step + 1,
        first_seq=member.known_seq + 1,
        rejoin=rejoin,
        origin=origin,
        source=member.source,
        checkpoint=state.resumed_from if member.source == "own" else state_transfers.checkpoint_for(state, member),
        rules=state.rules,
        version_rounds=tuple(state.version_rounds),
    )


def start_rounds(core: SyncerCore) -> None:
    """Start rounds when all learners have joined; the syncer machine has the time limit."""
    state = core.state
    if not state.began and state.members and all(m in state.members for m in guards.expected_learners(state)):
        begin(core, "all")


def begin(core: SyncerCore, reason: str) -> None:
    """Allow rounds to open from now on."""
    core.state.began = True
    core.state.began_at = core.now
    core.state.short_since = UNSET
    core.state.loading = msgspec.UNSET
    core.record(Kind.ROUNDS_BEGAN, value=float(len(core.state.members)), reason=reason)
    share_again(core)
    guards.check_quorum(core)


def on_metadata(core: SyncerCore, member: Member, message: Metadata) -> None:
    """Handle METADATA of the present incarnation: progress, health, and missing updates."""
    if _foreign(core, message):
        return
    healed_before = member.healed
    new_sizes.note_steps(member, message.records)
    if message.n > member.n and message.step_ns > 0:  # a waiting learner repeats its METADATA without a new step
        member.sample_step(message.step_ns)
    if message.n > member.n:
        any_step_pace.note_new_step(core.state, member)
        spending.correct_count(core, member)
    _progress(core, member, message)
    member.has_stopped = message.has_stopped or msgspec.UNSET
    link_flow.note_reached_peers(member, message.reached)
    if healed_before and not member.healed:
        state_transfers.gives_none(core, member.learner)
    if member.healed and not healed_before:
        core.record(
            Kind.LEARNER_HEALED,
            cause=(process_of(member.learner), message.origin),
            peer=process_of(member.learner),
            step=message.n,
        )
    updates.on_bases_reported(core, member, message.held)
    guards.release_if_recovered(core, member)
    if not message.leaving:
        dealing.top_up(core, member)
    if message.awaiting:
        state_transfers.still_waits(core, member)
    if message.revision < core.state.book.revision:  # the CHANGE may be lost; a learner ignores a second one
        send_settings(core, member)


def _progress(core: SyncerCore, member: Member, message: Join | Metadata) -> None:
    """Handle the fields that METADATA and JOIN share."""
    member.metadata_at = core.now
    member.stalled = False
    member.n = message.n
    member.g = message.g
    member.c_steps = message.c_steps
    member.base = message.base
    member.healed = message.healed
    member.blocked = [""] * len(member.base)


def lose(core: SyncerCore, member: Member, reason: str, who: str = "") -> None:
    """Declare a learner lost; ``who`` requested that."""
    core.record(
        Kind.LEARNER_LOST,
        peer=process_of(member.learner),
        version=member.incarnation,
        step=member.n,
        reason=reason,
        detail={"who": who} if who else {},
    )
    member.connected = False
    member.pending = {}
    member.sent = {}
    member.sending = {}
    member.lagging = ""
    late_contributions.cancel_all(core, member, "gone")
    rounds.on_learner_lost(core, member.learner)
    state_transfers.on_learner_lost(core, member.learner)
    checkpoints.on_learner_lost(core, member.learner)
    share_without(core, member.learner)
    work.on_learner_lost(core)
    guards.check_quorum(core)
    core.roster.touch(member)


def on_leaving(core: SyncerCore, member: Member, why: str) -> None:
    """Handle a learner's farewell: this process does not come back."""
    if core.state.ending:
        lose(core, member, "ended")
    else:
        member.ended = max(member.ended, member.process_number)
        lose(core, member, "left", why)


def on_disconnect(core: SyncerCore, connection: int) -> None:
    for member in core.state.members.values():
        if member.connection == connection:
            if member.connected:
                lose(core, member, "socket")
                returning_learners.note_closed_connection(core.state, member, core.now)
            member.connection = UNSET


def on_process_ended(core: SyncerCore, learner: int, process_number: int) -> None:
    """Handle the end of a process as seen by the supervisor; its remaining messages are refused."""
    member = core.state.members.get(learner)
    if member is None:
        return
    member.ended = max(member.ended, process_number)
    if member.process_number == process_number:
        if member.connected:
            lose(core, member, "exit")
        else:
            share_without(core, learner)


def on_refused_message(core: SyncerCore, connection: int, learner: int) -> None:
    """Handle a message of another incarnation: a declared-lost process that still lives re-joins."""
    member = core.state.members.get(learner)
    if member is None or member.connection != connection or member.connected or core.state.ending:
        return
    if member.process_number > member.ended:
        _admit(core, member, rejoin=True)


REMOVED = "removed"
"""Reason for the loss of a removed learner."""


def next_learner(state: SyncerState) -> int:
    """Return the id of the next learner: all lower ids are taken."""
    return max(state.fixed.learners, *(m + 1 for m in (*state.added, *state.members)), 0)


def add_asked(core: SyncerCore, event: AddRequested) -> None:
    """Expect one more learner; its process starts when this is in the journal."""
    state = core.state
    if state.ending:
        _refused(core, "add", event.who, "the run is ending: no learner is added any more")
        return
    learner = next_learner(state)
    state.added.append(learner)
    core.record(Kind.LEARNER_ADDED, peer=process_of(learner), detail={"who": event.who})
    guards.check_quorum(core)


def remove_asked(core: SyncerCore, event: RemoveRequested) -> None:
    """Remove a learner for good: its unmerged work is lost, and its further messages are refused."""
    state = core.state
    learner = event.learner
    why_not = why_not_remove(state, learner)
    if why_not:
        _refused(core, "remove", event.who, why_not)
        return
    state.removed.append(learner)
    member = state.members.get(learner)
    if member is None:
        core.record(Kind.LEARNER_LOST, peer=process_of(learner), reason=REMOVED, detail={"who": event.who})
    else:
        if member.connected:
            core.dismiss(member.connection, REMOVED, member.known_seq)
        member.ended = max(member.ended, member.process_number)
        lose(core, member, REMOVED, event.who)
    guards.check_quorum(core)
    start_rounds(core)


def why_not_remove(state: SyncerState, learner: int) -> str:
    """Return why a learner cannot be removed, "" if it can."""
    label = label_of(process_of(learner))
    expected = guards.expected_learners(state)
    if learner in state.removed:
        return f"{label} was removed already"
    if learner not in expected:
        labels = ", ".join(label_of(process_of(m)) for m in expected)
        return f"there is no {label}; there are {labels}"
    remaining = len(expected) - 1
    quorum = state.book.policy.quorum
    if remaining < quorum:
        advice = f"set quorum={remaining} first, or add one" if remaining else "add one first"
        return f"without {label} {remaining} learners are left for quorum = {quorum}; {advice}"
    return ""


def _refused(core: SyncerCore, what: str, who: str, why: str) -> None:
    core.record(Kind.SETTING_REFUSED, reason=why, detail={"values": {what: True}, "who": who})
