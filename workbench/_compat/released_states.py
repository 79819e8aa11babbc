"""Functions on packed states, with the results that they had in earlier releases."""

from __future__ import annotations

from workbench.algorithms.packed_states import read_state_owner


def owner_of(memory: bytes) -> str:
    """Return the name of the part that a packed state belongs to; empty if there is no state."""
    return read_state_owner(memory) or ""
