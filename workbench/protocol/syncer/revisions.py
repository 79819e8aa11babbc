"""The one way to the next revision of the settings, whoever asks for it."""

from typing import Any

from workbench.errors import ConfigError
from workbench.protocol.details import Detail, changed_values
from workbench.protocol.records import Kind
from workbench.protocol.settings import check_live_rate
from workbench.protocol.syncer import guards, spending
from workbench.protocol.syncer.learner_settings import send_settings
from workbench.protocol.syncer.state import Member, SyncerCore, SyncerState


def revise(core: SyncerCore, detail: Detail, reason: str = "") -> None:
    """Apply the ``values`` of a change, which `refusal_of` allows, and record it as the next revision.

    A change without values needs one too: learners ignore a CHANGE with a revision that they know.
    """
    state = core.state
    was_in_lock_step = state.is_in_lock_step
    state.book.apply_accepted(changed_values(detail))
    if state.is_in_lock_step and not was_in_lock_step:  # the header of the CHANGE already counts from the global step
        spending.update(state)
    state.changed_seq = core.record(
        Kind.SETTING_CHANGED, setting=state.book.revision, round=state.next_t, reason=reason, detail=detail
    )


def tell_learners(core: SyncerCore, but: Member | None = None) -> None:
    """Send the connected learners their settings; a joiner gets them in its WELCOME instead."""
    for member in core.state.members.values():
        if member.connected and member is not but:
            send_settings(core, member)


def refusal_of(state: SyncerState, values: dict[str, Any]) -> ConfigError | None:
    """Return the error with which a change of settings is refused, of which the tape has only the message."""
    try:
        check_live_rate(state.fixed, state.book.merge.outer, values)
        checked = state.book.check(values, state.fixed, len(guards.expected_learners(state)))
        if checked.get("global_batch") and state.assignments:
            line = "global_batch cannot be set, since the work policy has given the learners batches of their own"
            raise ConfigError(line, code="conflict", key="global_batch")
    except ConfigError as error:
        return error
    return None
