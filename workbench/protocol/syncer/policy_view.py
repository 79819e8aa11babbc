"""A custom work policy's view of a run's past. It follows from the journal alone, so a restart has the same."""

import math
from collections.abc import Sequence

import msgspec

from workbench.config.keys import slot_of
from workbench.config.stored_keys import documented_key
from workbench.protocol.records import STEERED, Kind, Record, learner_of


class PolicyView(msgspec.Struct):
    """The latest losses, and who sets which key."""

    # A checkpoint's history holds this state, so these two have stored keys.
    stored_steered: list[str] = msgspec.field(default_factory=list, name="steered")
    stored_taken: list[str] = msgspec.field(default_factory=list, name="taken")
    losses: dict[int, float] = {}  # of each learner's last step
    validation_loss: float | None = None

    @property
    def steered(self) -> list[str]:
        """Keys that the policy has returned."""
        return list(map(documented_key, self.stored_steered))

    @property
    def taken(self) -> list[str]:
        """Keys that somebody else has set during the run."""
        return list(map(documented_key, self.stored_taken))

    def note(self, record: Record) -> None:
        """Take the journal's next record."""
        if record.kind == Kind.STEP_ENDED and math.isfinite(record.value):
            self.losses[learner_of(record.process)] = record.value
        elif record.kind == Kind.EVALUATED:
            self.validation_loss = record.value
        elif record.kind == Kind.SETTING_CHANGED and record.reason == STEERED:
            self.stored_steered += record.detail.get("steers", [])
        elif record.kind == Kind.SETTING_CHANGED and record.peer < 0:
            self.stored_taken = sorted({*self.stored_taken, *record.detail["values"]})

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
