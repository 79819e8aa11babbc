"""The state with which a learner starts (docs/design/protocol.md, "State of a joining learner").

To adopt a state is to load params, an opt_state, or both. A new process first adopts the run's initial weights, or its
own whole state from a checkpoint. After the initial weights it may be ``awaiting`` the opt_state of a peer or of a
checkpoint, which is a second adoption. The driver carries out one adoption at a time.
"""

from workbench.protocol.actions import Adopt, Publish, Release
from workbench.protocol.events import Adopted
from workbench.protocol.learner import boundary, state_copy
from workbench.protocol.learner.state import NO_BASE, LearnerCore, LearnerState, publish_counters
from workbench.protocol.messages import Begin, PeerState, StateUnusable, Welcome
from workbench.protocol.records import RENEWED, SYNCER, UNSET, Kind

_AWAITED_SOURCES = ("peer", "snapshot")
"""Sources of an opt_state for which a learner waits before its next step; ``snapshot`` is a checkpoint."""


def begin_incarnation(core: LearnerCore, message: Welcome) -> None:
    """Handle a process's first WELCOME: number steps and records from the journal's end, and load a first state."""
    state = core.state
    resumes_own_checkpoint = message.source == "own" and state.restored == message.checkpoint
    if resumes_own_checkpoint:
        order = Adopt(source="own", checkpoint=state.restored)
    else:
        order = Adopt(source="initial")
        _reset_counters(state)
        state.n = message.first_step - 1
    state.has_state = True
    publish_counters(state)

    # An earlier process may have made more steps and records, but those reached no journal and so had no effect.
    state.seq = message.first_seq - 1
    state.outbox.acked = state.seq
    state.outbox.rewind()  # sending resumes after that record

    state.needs_fragments = _needs_syncer_weights(state, message)
    state.awaiting = message.source in _AWAITED_SOURCES  # no step until a peer's or a checkpoint's opt_state comes
    if message.source == "snapshot":  # the checkpoint's opt_state is adopted next
        state.offered = _convert_to_begin(message)
    boundary.start_adoption(core, order, cause=(SYNCER, message.origin))


def _needs_syncer_weights(state: LearnerState, message: Welcome) -> bool:
    """Return whether a new process must have every fragment from the syncer before its first step."""
    if state.fixed.scripted:  # on another machine a script makes initial weights of its own
        return True
    if not any(message.versions):  # before the first merge, the initial weights are the run's weights
        return False
    return state.fixed.recovery != "fresh"  # that setting asks for a start from the initial weights


def _reset_counters(state: LearnerState) -> None:
    """Reset the counters and folded versions, including any from a checkpoint: a new process has nothing to merge."""
    state.restored = UNSET
    state.g = 0
    state.total_tokens = 0
    state.healed = False  # not fit to be merged before a step with all of the syncer's fragments

    # UPDATEs in the inbox have overtaken the WELCOME, and their global step counts as seen. Under ``pace = any_step``
    # their rounds do not tell that step, so the value that was noted at their arrival stays.
    if state.fixed.pace != "any_step" or not state.inbox:
        newest_round = max((update.round for update in state.inbox.values()), default=0)
        state.g_seen = state.fixed.global_step(newest_round)

    num_fragments = state.fixed.fragments
    state.base = [NO_BASE] * num_fragments
    state.c_steps = [0] * num_fragments
    state.c_tokens = [0] * num_fragments
    state.anew_seen = [0] * num_fragments
    state.captures = {}
    state.due = {}


def _convert_to_begin(message: Welcome) -> Begin:
    """Return the BEGIN, an order to start without a peer, that names the same source as a WELCOME."""
    fields = {name: getattr(message, name) for name in Begin.__struct_fields__}
    return Begin(**fields)


def on_welcome_again(core: LearnerCore, message: Welcome) -> None:
    """Handle a later WELCOME: a learner that still awaits a state now takes it from the source that this one names."""
    if not core.state.awaiting:
        return
    _drop_queued_offer(core)
    if message.source != "peer":  # a peer's state comes in a message of its own
        on_begin(core, _convert_to_begin(message))


def on_begin(core: LearnerCore, message: Begin) -> None:
    """Start with a checkpoint's opt_state or a fresh one, because the syncer has no peer's state to send."""
    state = core.state
    if not state.awaiting:  # it needs no opt_state any more
        return

    if state.adopting is not None:  # the driver is still loading another state
        _queue_offer(core, message)
    elif message.source == "snapshot":
        order = Adopt(source="snapshot", checkpoint=message.checkpoint)
        boundary.start_adoption(core, order, cause=(SYNCER, message.origin))
    else:  # the learner has a fresh opt_state already
        state.awaiting = False
        boundary.finish_boundary(core)


def on_peer_state(core: LearnerCore, message: PeerState) -> None:
    """Have a peer's opt_state loaded. All params come from the syncer."""
    state = core.state
    if not state.awaiting:  # it needs no opt_state any more
        core.out.append(Release(message.handle))
        return
    if state.adopting is not None:  # the driver is still loading another state
        _queue_offer(core, message)
        return

    order = Adopt(
        source="peer",
        handle=message.handle,
        checkpoint=message.number,  # for a peer, this field holds the number of the request
        digest=message.digest,
    )
    state.adopting_from = (message.donor, message.copied)  # the peer's process, and the seq of its record of the copy
    boundary.start_adoption(core, order, cause=(SYNCER, message.origin))


def _queue_offer(core: LearnerCore, message: PeerState | Begin) -> None:
    """Keep the offer of a state until the driver has finished loading another. It replaces an earlier offer."""
    _drop_queued_offer(core)
    core.state.offered = message


def _drop_queued_offer(core: LearnerCore) -> None:
    """Drop the state that was offered while another was being loaded, if any, and free its payload."""
    offer = core.state.offered
    core.state.offered = None
    if isinstance(offer, PeerState):
        core.out.append(Release(offer.handle))


def _handle_queued_offer(core: LearnerCore) -> None:
    """Handle the state that was offered while another was being loaded, if any, as if its message arrived now."""
    offer = core.state.offered
    core.state.offered = None
    if isinstance(offer, PeerState):
        on_peer_state(core, offer)
    elif offer is not None:
        on_begin(core, offer)


def on_adopted(core: LearnerCore, event: Adopted) -> None:
    """Handle the driver's answer to an order to load a state, successful or not, and go on toward the next step."""
    state = core.state
    order = state.adopting
    if order is None:
        return
    cause = state.adopting_cause
    state.adopting = None
    state.adopting_cause = None
    if order.handle >= 0:  # the payload of a peer's state
        core.out.append(Release(order.handle))

    if event.whole:  # the state was usable, and is loaded
        core.out.append(Publish(boundary.ALL_FRAGMENTS))
        _complete_adoption(core, order, cause, event)
        if order.source in _AWAITED_SOURCES:
            state.awaiting = False
    else:
        _handle_unusable_state(core, order, event)

    _handle_queued_offer(core)
    if not state.stepping:  # a queued BEGIN may have started the step already
        boundary.finish_boundary(core)


def _handle_unusable_state(core: LearnerCore, order: Adopt, event: Adopted) -> None:
    """Report a damaged or missing state, so that the syncer names the next peer or checkpoint, or a fresh opt_state."""
    if order.source == "peer":
        core.send(StateUnusable, number=order.checkpoint)  # the number of the request
    elif order.source == "snapshot":  # a checkpoint
        core.send(StateUnusable, number=order.checkpoint, is_checkpoint=True, absent=event.absent)


def _complete_adoption(core: LearnerCore, order: Adopt, cause: tuple[int, int] | None, event: Adopted) -> None:
    """Record a state that the driver has loaded, and update the machine's state as its source requires."""
    state = core.state
    if order.source == RENEWED:  # the replacement of a corrupt state
        state_copy.on_renewed(core, event.digest)
    elif order.source == "own":  # the learner's whole state in a checkpoint
        state.restored = UNSET
        core.record(Kind.RESTORED, cause, value=float(order.checkpoint), step=state.n, digest=event.digest)
        core.send_metadata()
    elif order.source == "initial":
        core.record(Kind.STATE_ADOPTED, cause, reason="initial", step=state.n, digest=event.digest)
    elif order.source == "snapshot":  # only the opt_state in a checkpoint
        core.record(
            Kind.STATE_ADOPTED,
            cause,
            reason="snapshot",
            value=float(order.checkpoint),
            version=event.saved_step or UNSET,  # only an autosave has a saved step
            detail={"fragments": []},
            step=state.n,
            digest=event.digest,
        )
    else:
        _complete_peer_adoption(core, cause, event)


def _complete_peer_adoption(core: LearnerCore, cause: tuple[int, int] | None, event: Adopted) -> None:
    """Record a peer's opt_state."""
    state = core.state
    donor_process, donor_seq = state.adopting_from
    core.record(
        Kind.STATE_ADOPTED,
        cause,
        reason="peer",
        peer=donor_process,
        version=donor_seq,
        tokens=0,
        detail={"fragments": []},
        step=state.n,
        digest=event.digest,
    )
    publish_counters(state)
