"""The checkpoint at which a recomputation began. The dashboard imports this, so it loads neither numba nor JAX."""

from typing import Any, NamedTuple


class PassedOver(NamedTuple):
    """A checkpoint at which a recomputation could not begin.

    Attributes
    ----------
    checkpoint : int
        Its number.
    code : str
        ``damaged``, ``mismatch`` or ``insufficient``; see `workbench.replay.stored_checkpoints`.
    reason : str
        The cause in words.
    """

    checkpoint: int
    code: str
    reason: str

    def text(self) -> str:
        """Return the line of the warning."""
        return f"checkpoint {self.checkpoint} is not used: {self.reason}"


class StartingPoint(NamedTuple):
    """The checkpoint, or the initial weights, at which a recomputation began.

    Attributes
    ----------
    checkpoint : int
        Its number; 0 for the initial weights.
    merges : int
        Merges before it. They and the inner steps before it were not recomputed, and so not checked.
    passed_over : tuple of PassedOver
        Nearer checkpoints that could not be used, newest first.
    """

    checkpoint: int = 0
    merges: int = 0
    passed_over: tuple[PassedOver, ...] = ()

    def text(self) -> str:
        """Return the words that follow "from" in a report."""
        if not self.checkpoint:
            return "the initial weights"
        return (
            f"checkpoint {self.checkpoint}, which has the recorded hashes; the {self.merges:,} merges before it "
            "were not recomputed"
        )

    def to_json(self) -> dict[str, Any]:
        """Return the entry ``start`` of a command's ``--json``."""
        passed_over = [checkpoint._asdict() for checkpoint in self.passed_over]
        return {"checkpoint": self.checkpoint, "merges_skipped": self.merges, "passed_over": passed_over}


FROM_THE_START = StartingPoint()
"""The starting point of a recomputation from the initial weights."""
