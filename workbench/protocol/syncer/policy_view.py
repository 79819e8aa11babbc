"""A custom work policy's view of a run's past. It follows from the journal alone, so a restart has the same."""

import math
from collections.abc import Sequence

import msgspec

from workbench.config.keys import slot_of
from workbench.protocol.records import STEERED, Kind, Record, learner_of


class PolicyView(msgspec.Struct):
    """The latest losses, and who sets which key."""

    steered: list[str] = []  # keys that the policy has returned
    taken: list[str] = []  # keys that somebody else has set during the run
    losses: dict[int, float] = {}  # of each learner's last step
    validation_loss: float | None = None

    def note(self, record: Record) -> None:
        """Take the journal's next record."""
        if record.kind == Kind.STEP_ENDED and math.isfinite(record.value):
            self.losses[learner_of(record.process)] = record.value
        elif record.kind == Kind.EVALUATED:
            self.validation_loss = record.value
        elif record.kind == Kind.SETTING_CHANGED and record.reason == STEERED:
            self.steered += record.detail.get("steers", [])
        elif record.kind == Kind.SETTING_CHANGED and record.peer < 0:
            self.taken = sorted({*self.taken, *record.detail["values"]})

    def loss(self, learners: Sequence[int]) -> float:
        """Return the mean loss of the last steps of some learners; NaN before their first."""
        losses = [self.losses[learner] for learner in learners if learner in self.losses]
        return sum(losses) / len(losses) if losses else math.nan


def overlaps(key: str, keys: Sequence[str]) -> bool:
    """Return whether setting ``key`` can undo one of ``keys``, or be undone by it, as a part and its option can.

    >>> overlaps("merge.trim", ["merge"]), overlaps("codec.share", ["codec.block"])
    (True, False)
    """
    return key in keys or slot_of(key) in keys or key in map(slot_of, keys)
