"""Learners that train on with a fresh opt_state, because neither a peer nor a checkpoint gave them one."""

import msgspec

from workbench.protocol.records import RENEWED, Kind, Record, learner_of
from workbench.protocol.settings import FixedSettings


class FreshOptStates(msgspec.Struct):
    """Learners that lost their opt_state after the first merge, from the journal's records."""

    awaited: list[int] = []  # those that have neither got another nor made a step
    since_s: dict[int, float] = {}  # the others without one, with the time of their first step

    def note(self, record: Record) -> bool:
        """Take a record after the first merge; return whether it is a learner's first step on a fresh opt_state."""
        learner = learner_of(record.peer if record.kind == Kind.LEARNER_JOINED else record.process)
        if loses_opt_state(record):
            self.awaited = sorted({*self.awaited, learner})
            self.since_s.pop(learner, None)
        elif learner in self.awaited and record.kind == Kind.STEP_ENDED:
            self.awaited.remove(learner)
            self.since_s[learner] = record.time_ns / 1e9
            return True
        elif _gets_opt_state(record):
            self.awaited = [other for other in self.awaited if other != learner]
            self.since_s.pop(learner, None)
        return False


def loses_opt_state(record: Record) -> bool:
    """Return whether a new process joins, or a learner replaces a corrupt state."""
    if record.kind == Kind.LEARNER_JOINED:
        return record.reason == "process"
    return record.kind == Kind.STATE_ADOPTED and record.reason == RENEWED


def _gets_opt_state(record: Record) -> bool:
    if record.kind == Kind.LEARNER_JOINED:
        return record.reason == "restored"
    return record.kind == Kind.STATE_ADOPTED and record.reason in ("peer", "snapshot")


def expects_opt_state(fixed: FixedSettings) -> bool:
    """Return whether a joiner should get an opt_state; with gradient payloads the only one is the syncer's."""
    return fixed.recovery != "fresh" and not fixed.sends_gradients


def fresh_opt_state_line(learner: int) -> str:
    """Return the warning for a learner.

    >>> fresh_opt_state_line(2)
    'L2 got no optimiser state from a peer or a checkpoint, and trains with a fresh one'
    """
    return f"L{learner} got no optimiser state from a peer or a checkpoint, and trains with a fresh one"
