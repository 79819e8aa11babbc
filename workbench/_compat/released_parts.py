"""Functions on custom parts, with the results that they had in earlier releases."""

from typing import Any

from workbench.algorithms.logged.collector import locate_function
from workbench.algorithms.packed_states import read_state_owner


def owner_of(memory: bytes) -> str:
    """Return the name of the part that a packed state belongs to; empty if there is no state."""
    return read_state_owner(memory) or ""


def source_of(function: Any) -> str:
    """Return the part and the first line of a function; empty if it is not in a part's stored code."""
    return locate_function(function) or ""
