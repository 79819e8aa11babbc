"""A learner's start, boundary between two steps, and end (docs/design/protocol.md, "The learner's boundary")."""

from __future__ import annotations

import math

from workbench.algorithms.batch_shares import share_at
from workbench.protocol.actions import Adopt, Leave, Publish, Release, StartStep
from workbench.protocol.details import Detail
from workbench.protocol.events import Adopted, StepEnded
from workbench.protocol.learner import due_copies, folding, host_copies, state_copy
from workbench.protocol.learner.state import LearnerCore, LearnerState, PendingLeave, PublishedCounters
from workbench.protocol.messages import Begin, PeerState, StateUnusable, Welcome
from workbench.protocol.records import LOOP_END, RENEWED, SYNCER, UNSET, Kind


def step_ended(core: LearnerCore, event: StepEnded) -> None:
    """Handle a step's end: counters, host copy, METADATA, settings, acknowledgements, folds, lead, in this order."""
    state = core.state
    _count(core, event)
    due_copies.step_ended(state)
    state.waited_ns = 0
    state.published = PublishedCounters(state.n, list(state.c_steps), list(state.c_tokens), state.total_tokens)
    core.out.append(Publish(-1))  # before METADATA: a PULL that it causes is answered from this host copy
    state.ending = state.ending or _parts_now(core)
    core.send_metadata(leaving=bool(state.ending))
    finish(core)


def _count(core: LearnerCore, event: StepEnded) -> None:
    """Count the step, and record it with the global step of its learning rate."""
    state = core.state
    schedule_step = state.g
    state.stepping = False
    state.n += 1
    state.g += 1
    state.step_ns = core.now - event.start_ns
    state.c_steps = [c + 1 for c in state.c_steps]
    state.c_tokens = [c + event.tokens for c in state.c_tokens]
    state.total_tokens += event.tokens
    state.steps_made += 1
    state.tokens_made += event.tokens
    if not state.healed and min(state.base) >= 0:
        state.healed = True
    if state.fixed.scripted and state.flags.ends_with_loop and LOOP_END in event.measures:
        state.has_ended_loop = True
    is_empty = state.has_ended_loop is True and not event.tokens
    state_copy.note_unsound(core, is_empty or math.isfinite(event.loss))
    if state.spoilt:  # then it gets no PULLs
        state.healed = False
    detail: Detail = {
        "batch": event.batch,
        "accumulation": event.accumulation,
        "start_ns": event.start_ns,
        "end_ns": core.now,
        "injected_ns": event.injected_ns,
        "waited_ns": state.waited_ns,
    }
    # Absent at their defaults, as on older tapes, whose records a second run of this machine must equal.
    if event.measures:
        detail["measures"] = event.measures
    if event.progress < 1.0:
        detail["progress"] = event.progress
    if event.time_factor != 1.0:
        detail["time_factor"] = event.time_factor
    if state.settings.steps_ahead:
        detail["schedule_offset"] = state.settings.steps_ahead
    core.record(
        Kind.STEP_ENDED,
        step=state.n,
        global_step=schedule_step,
        steps=1,
        tokens=event.tokens,
        value=event.loss,
        detail=detail,
    )


def finish(core: LearnerCore) -> None:
    """Handle the rest of a boundary after METADATA; repeated for a waiting learner whenever a message comes."""
    state = core.state
    if state.ending:
        leave(core, state.ending)
        return
    if reason := _parts_now(core):  # it waits for its lead
        end(core, reason)
        return
    if state.adopting is not None:  # `on_adopted` takes the boundary up again
        return
    if state.spoilt:
        _adopt(core, Adopt(RENEWED), None)
        return
    unfolded = len(state.inbox)
    _apply_settings(core)
    folding.acknowledge_contributions(core)
    folding.fold_due(core)
    state_copy.serve(core)
    # Messages behind a MARKER belong after the checkpoint that `serve` has just taken, so they get a second pass.
    if state_copy.release_what_is_behind(core):
        _apply_settings(core)
        folding.acknowledge_contributions(core)
        folding.fold_due(core)
    if state.awaiting:
        return
    folding.answer_deferred(core)
    if state.has_ended_loop is True and len(state.inbox) < unfolded:  # no further step will report these folds
        core.send_metadata()
    if must_wait(state):
        if state.waiting_since == UNSET:
            state.waiting_since = core.now
        return
    _start_step(core)


def _apply_settings(core: LearnerCore) -> None:
    state = core.state
    if state.asked is None:
        return
    state.settings = state.asked
    state.revision = state.asked_revision
    state.asked = None
    core.record(
        Kind.SETTING_APPLIED,
        setting=state.revision,
        step=state.n,
        detail={"values": state.settings.as_values()},
    )


def _start_step(core: LearnerCore) -> None:
    state = core.state
    if state.waiting_since != UNSET:
        state.waited_ns += core.now - state.waiting_since
        state.waiting_since = UNSET
    due_copies.step_starts(state)
    host_copies.copy_before_step(core)
    state.stepping = True
    settings = state.settings
    step = StartStep(
        state.n + 1,
        state.g,
        settings.batch,
        _micro_batches(state),
        settings.rate_scale,
        settings.deadline_ns,
        settings.slowdown,
        settings.steps_ahead,
        state.flags.keeps_trigger_variables,
        time_s=core.time_s(),
    )
    core.out.append(step)


def _micro_batches(state: LearnerState) -> int:
    """Return the micro-batches of the next step.

    Learners in lock step take turns by the global step, so that each step has the whole batch. Others do by their local
    step, which never jumps.
    """
    settings = state.settings
    if settings.turns is None:
        return settings.accumulation
    return share_at(*settings.turns, state.g if settings.lead == 0 else state.n)


def part(core: LearnerCore, reason: str, for_ns: int) -> None:
    """Leave once everything that was trained by now is merged, at the latest after ``for_ns``."""
    state = core.state
    if state.parting is not None:
        return
    left = [p for p, steps in enumerate(state.c_steps) if steps and state.base[p] >= 0]
    state.parting = PendingLeave(reason, state.n, left, core.now + for_ns)
    if not left:
        end(core, reason)


def _parts_now(core: LearnerCore) -> str:
    """Return why a learner leaves that has nothing more to hand in, or no time for another step; "" if it stays."""
    pending_leave = core.state.parting
    if pending_leave is None:
        return ""
    has_time_for_step = core.now + core.state.step_ns < pending_leave.until_ns
    return "" if pending_leave.left and has_time_for_step else pending_leave.reason


def end(core: LearnerCore, reason: str) -> None:
    """Leave at once if no step is in progress, else at its end."""
    core.state.ending = reason
    if not core.state.stepping:
        core.send_metadata(leaving=True)
        leave(core, reason)


def leave(core: LearnerCore, reason: str) -> None:
    core.state.left = True
    core.out.append(Leave(reason))


def must_wait(state: LearnerState) -> bool:
    """Return whether the next step has to wait: for the run's weights, for the end of the run, or for a lead."""
    if state.stopping or state.has_ended_loop is True or (state.needs_fragments and min(state.base) < 0):
        return True
    if state.settings.lead is None:
        return False
    if min(state.base) < 0:
        return True
    last = state.g - state.settings.lead
    waiting = False
    t, p = state.fixed.round_after(state.closed_below - 1)
    while t <= last:
        if t not in state.closed:
            if _is_what_it_lacks(state, p):  # round and learner would wait for each other
                return False
            waiting = True
        t, p = state.fixed.round_after(t)
    return waiting


def _is_what_it_lacks(state: LearnerState, p: int) -> bool:
    """Return whether the awaited round lacks this learner's own work: it has the fragment but no step on it."""
    return state.base[p] >= 0 and state.c_steps[p] == 0


def begin_incarnation(core: LearnerCore, message: Welcome) -> None:
    """Set the numbers of local steps and records from the journal's end, then start with a state."""
    state = core.state
    own = message.source == "own" and state.restored == message.snapshot
    if not own:
        _forget_counters(state)
        state.n = message.first_step - 1
    # An earlier process may have made more steps and records, but those reached no journal and so had no effect.
    state.seq = message.first_seq - 1
    state.outbox.acked = state.seq
    state.outbox.rewind()
    state.has_state = True
    # Before the first merge the initial weights are the run's weights; `recovery = fresh` asks for them in any case.
    is_outdated = any(message.versions) and state.fixed.recovery != "fresh"
    state.needs_fragments = is_outdated and state.flags.steps_on_received_weights
    state.needs_fragments |= state.fixed.scripted  # on another machine its script has made initial weights of its own
    state.published = PublishedCounters(state.n, list(state.c_steps), list(state.c_tokens), state.total_tokens)
    state.awaiting = message.source in ("peer", "snapshot")
    source = "own" if own else "initial"
    if message.source == "snapshot":
        state.offered = _as_begin(message)
    _adopt(core, Adopt(source, snapshot=state.restored if own else UNSET), (SYNCER, message.origin))


def _forget_counters(state: LearnerState) -> None:
    """Reset all counters and bases: a new process has nothing to merge."""
    count = state.fixed.fragments
    state.restored = UNSET
    state.g = state.total_tokens = 0
    newest_round = max((update.round for update in state.inbox.values()), default=0)  # those overtook the WELCOME
    if state.fixed.pace != "any_step" or not state.inbox:  # else their rounds do not tell their global step
        state.g_seen = state.fixed.global_step(newest_round)
    state.base = [-1] * count
    state.c_steps = [0] * count
    state.c_tokens = [0] * count
    state.anew_seen = [0] * count
    state.captures = {}
    state.due = {}
    state.healed = False


def _as_begin(message: Welcome) -> Begin:
    return Begin(**{name: getattr(message, name) for name in Begin.__struct_fields__})


def welcomed_again(core: LearnerCore, message: Welcome) -> None:
    """Update a waiting learner's expected state after another WELCOME."""
    if core.state.awaiting:
        _forget_offer(core)
        if message.source != "peer":
            begin(core, _as_begin(message))


def begin(core: LearnerCore, message: Begin) -> None:
    """Start with a checkpoint's opt_state or a fresh one, because no peer is left to ask."""
    state = core.state
    if not state.awaiting:
        return
    if state.adopting is not None:
        _offer(core, message)
    elif message.source == "snapshot":
        _adopt(core, Adopt("snapshot", snapshot=message.snapshot), (SYNCER, message.origin))
    else:
        state.awaiting = False
        finish(core)


def peer_state_came(core: LearnerCore, message: PeerState) -> None:
    """Take a peer's opt_state, and the fragments that the syncer has not sent yet."""
    state = core.state
    if not state.awaiting:
        core.out.append(Release(message.handle))
        return
    if state.adopting is not None:
        _offer(core, message)
        return
    # A fragment from the syncer stays: it is a base, while the peer's holds that peer's unmerged work.
    fragments = [p for p, base in enumerate(state.base) if base < 0]
    state.adopting_from = (message.donor, message.copied)
    _adopt(core, Adopt("peer", message.handle, fragments, message.number, message.digest), (SYNCER, message.origin))


def _offer(core: LearnerCore, message: PeerState | Begin) -> None:
    """Keep a state until the adoption in progress is over; the newest counts."""
    _forget_offer(core)
    core.state.offered = message


def _forget_offer(core: LearnerCore) -> None:
    offered = core.state.offered
    core.state.offered = None
    if isinstance(offered, PeerState):
        core.out.append(Release(offered.handle))


def _take_offer(core: LearnerCore) -> None:
    offered = core.state.offered
    core.state.offered = None
    if isinstance(offered, PeerState):
        peer_state_came(core, offered)
    elif offered is not None:
        begin(core, offered)


def _adopt(core: LearnerCore, order: Adopt, cause: tuple[int, int] | None) -> None:
    core.state.adopting = order
    core.state.adopting_cause = cause
    core.out.append(order)


def on_adopted(core: LearnerCore, event: Adopted) -> None:
    """Record an adopted state; then handle the first boundary of this process, or check again."""
    state = core.state
    order = state.adopting
    cause = state.adopting_cause
    if order is None:
        return
    state.adopting = state.adopting_cause = None
    if order.handle >= 0:
        core.out.append(Release(order.handle))
    if event.whole:
        core.out.append(Publish(-1))
        _note_adopted(core, order, cause, event)
    elif order.source == "peer":
        core.send(StateUnusable, number=order.snapshot)
    elif order.source == "snapshot" and state.flags.tries_older_checkpoints:
        core.send(StateUnusable, number=order.snapshot, snapshot=True, absent=event.absent)
    # After a damaged state the syncer names the next peer or checkpoint, or a fresh opt_state.
    is_last_resort = order.source == "snapshot" and not state.flags.tries_older_checkpoints
    if is_last_resort or (order.source in ("peer", "snapshot") and event.whole):
        state.awaiting = False
    _take_offer(core)
    if not state.stepping:
        finish(core)


def _note_adopted(core: LearnerCore, order: Adopt, cause: tuple[int, int] | None, event: Adopted) -> None:
    """Record an adopted state by its source; fragments of a peer hold nothing of the learner's own."""
    state = core.state
    digest = event.digest
    if order.source == RENEWED:
        state_copy.on_renewed(core, digest)
    elif order.source == "own":
        state.restored = UNSET
        core.record(Kind.RESTORED, cause, value=float(order.snapshot), step=state.n, digest=digest)
        core.send_metadata()
    elif order.source == "initial":
        core.record(Kind.STATE_ADOPTED, cause, reason="initial", step=state.n, digest=digest)
    elif order.source == "snapshot":
        core.record(
            Kind.STATE_ADOPTED,
            cause,
            reason="snapshot",
            value=float(order.snapshot),
            version=event.saved_step or UNSET,
            detail={"fragments": []},
            step=state.n,
            digest=digest,
        )
    else:
        donor, copied = state.adopting_from
        tokens = sum(state.c_tokens[p] for p in order.fragments)
        core.record(
            Kind.STATE_ADOPTED,
            cause,
            reason="peer",
            peer=donor,
            version=copied,
            tokens=tokens,
            detail={"fragments": list(order.fragments)},
            step=state.n,
            digest=digest,
        )
        for p in order.fragments:
            state.c_steps[p] = state.c_tokens[p] = 0
            state.due.pop(p, None)
        state.published = PublishedCounters(state.n, list(state.c_steps), list(state.c_tokens), state.total_tokens)
