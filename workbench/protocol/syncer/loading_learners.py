"""Learners that are known to be on their way, for which the first round waits beyond ``start_limit_s``."""

import msgspec

from workbench.protocol.events import LearnerLoading
from workbench.protocol.syncer.state import LoadingLearner, SyncerCore, SyncerState

START_LIMITS_MAX = 10
"""Longest wait for a learner from its first sign, in units of ``start_limit_s``: its loading may hang."""


def is_awaitable(state: SyncerState, learner: int) -> bool:
    """Return whether the news that a learner is loading can still delay the first round."""
    if state.began or state.ending:
        return False
    return learner not in state.members and learner not in state.removed


def on_loading(core: SyncerCore, event: LearnerLoading) -> None:
    """Wait one more ``start_limit_s`` for a learner. So one that dies while it loads costs no more than that."""
    state = core.state
    if not is_awaitable(state, event.learner):
        return
    if state.loading is msgspec.UNSET:
        state.loading = {}
    first_sign = LoadingLearner(first_sign_at=core.now, last_sign_at=core.now)
    state.loading.setdefault(event.learner, first_sign).last_sign_at = core.now


def find_deadlines(state: SyncerState) -> dict[int, int]:
    """Return until when each learner is waited for that has given a sign, and has not joined yet [ns]."""
    if state.loading is msgspec.UNSET:
        return {}
    limit_ns = state.fixed.start_limit_ns
    return {
        learner: min(signs.last_sign_at + limit_ns, signs.first_sign_at + START_LIMITS_MAX * limit_ns)
        for learner, signs in state.loading.items()
        if is_awaitable(state, learner)
    }


def find_start_deadline(state: SyncerState) -> int:
    """Return the time from which rounds begin with the learners that have joined [ns]."""
    return max([state.start_until, *find_deadlines(state).values()])
