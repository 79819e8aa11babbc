"""The interface between the client and a framework's params and opt_state, and what all its adapters share.

Each framework has an adapter that implements `ScriptState`. An opt_state leaves its adapter as a `FlatState`, and
`pack_opt_state` turns that into the arrays that peers and checkpoints get.
"""

from __future__ import annotations

import json
import re
from collections.abc import Sequence
from typing import TYPE_CHECKING, Any, List, NamedTuple, Protocol, Tuple

import numpy as np

if TYPE_CHECKING:
    from workbench_loop.progress import LoopProgress

Leaves = List[np.ndarray]
"""The arrays of a state, on the host."""
FlatState = Tuple[Any, Leaves]
"""A description of a state that JSON can hold, and the leaves to which it refers by their index."""

PARAM_DTYPES = ("float32", "bfloat16", "float16")
TRAVELLING_DTYPES = ("float32", "int32", "uint32", "float16", "int64", "bool", "uint8")
"""Types that a learner's state holds. Leaves of opt_state of any other type travel as bytes."""
JSON_SCALARS = (bool, int, float, str, type(None))
ALL_ROWS = Ellipsis
"""The index of a whole tensor, where a slice would select a block of its rows."""

_ROW_BLOCK = re.compile(r"(.+)\[(\d+):(\d+)\]")


class LoopRefusal(ValueError):
    """Something that would make a run silently wrong. The run prints its message, and the script ends with code 2.

    `workbench_loop.codes` declares each ``code``.
    """

    def __init__(self, code: str, message: str) -> None:
        super().__init__(message)
        self.code = code


class TensorListing(NamedTuple):
    """A script's tensors, under the names that it would save them with.

    Attributes
    ----------
    shapes
        Shape of each tensor that the syncer merges.
    statistics
        Those of them that have no gradient, such as running means.
    tied
        The first name of a tensor, by each of its further names.
    local
        Shape and dtype of frozen tensors and other buffers, which are not merged.
    """

    shapes: dict[str, list[int]]
    statistics: list[str]
    tied: dict[str, str]
    local: dict[str, tuple[list[int], str]]


class ScriptState(Protocol):
    """Params and opt_state of a script, between two of its steps.

    An adapter without random state or schedules inherits the methods for them, which do nothing.

    Attributes
    ----------
    framework
        ``torch``, ``jax``, ``nnx`` or ``numpy``.
    in_place
        Whether `write_tensor` changes the script's own objects. If not, the script must go on with `get_state`.
    listing
        Names and shapes of the tensors.
    dtypes
        The dtype of each merged tensor. They all travel as float32.
    """

    framework: str
    in_place: bool
    listing: TensorListing
    dtypes: dict[str, str]

    def accept_state(self, state: Any) -> None:
        """Check and keep the state after a step; ``state`` is that argument of `Learner.step`."""

    def get_state(self) -> tuple[Any, Any]:
        """Return params and opt_state, or model and optimiser, as the script holds them."""

    def read_tensor(self, name: str, rows: Any = ALL_ROWS) -> np.ndarray:
        """Return rows of a merged or local tensor on the host. The array may change with the next step."""

    def write_tensor(self, name: str, rows: Any, values: np.ndarray) -> None:
        """Copy values into a tensor.

        Parameters
        ----------
        name
            Its name in the ``listing``.
        rows
            A slice of its first axis, or `ALL_ROWS`.
        values
            An array with the shape of those rows. It is converted to the tensor's dtype.
        """

    def get_opt_state(self) -> FlatState:
        """Return the opt_state on the host. Its leaves may change with the next step."""

    def set_opt_state(self, description: Any, leaves: Leaves) -> None:
        """Load what `get_opt_state` returned in any copy of the script; without a description, start afresh."""

    def describe_device(self) -> tuple[str, bool]:
        """Return the kind of device of the params, and whether its kernels give the same bits each time."""

    def evaluate(self, function: Any, seed: int) -> Any:
        """Return what the script's ``evaluate`` returns for the present params."""

    def set_seed(self, seed: int) -> None:
        """Set the random state that the model or its device holds."""
        return

    def move_schedules(self, progress: LoopProgress) -> None:
        """Set the learning rates for the step or the epoch that begins."""
        return

    def observe_step(self, progress: LoopProgress) -> float | None:
        """Check the step that has ended; return its learning rate, if that can be seen."""
        return None

    def get_schedule_starts(self) -> list[int]:
        """Return the steps that each schedule had made at ``join``."""
        return []

    def get_cadences(self) -> list[int | None]:
        """Return how far each schedule moves in one update; None where the steps so far do not tell."""
        return []


def split_rows(name: str) -> tuple[str, Any]:
    """Split the name of a tensor, or of a block of its rows, into the tensor's name and an index of those rows.

    >>> split_rows("embedding[0000:4096]"), split_rows("head")
    (('embedding', slice(0, 4096, None)), ('head', Ellipsis))
    """
    block = _ROW_BLOCK.fullmatch(name)
    if block is None:
        return name, ALL_ROWS
    tensor, start, stop = block.groups()
    return tensor, slice(int(start), int(stop))


def as_list(value: Any) -> list[Any]:
    """Return an argument that may be one object, or a list or tuple of them, as a list."""
    if isinstance(value, (list, tuple)):
        return list(value)
    return [value]


def require_dtype(name: str, dtype: str, allowed: Sequence[str] = PARAM_DTYPES) -> None:
    """Refuse the tensor ``name`` unless its ``dtype`` is one of the ``allowed``."""
    if dtype not in allowed:
        raise LoopRefusal("not_float32", f"{name} is {dtype}; keep it in {' or '.join(allowed)}")


def weight_copies_refusal(optimizer_name: str) -> LoopRefusal:
    return LoopRefusal(
        "weights_in_optimizer",
        f"{optimizer_name} keeps a second copy of the weights, which no merge reaches; use an optimiser such as AdamW",
    )


def opt_state_refusal(difference: str) -> LoopRefusal:
    return LoopRefusal(
        "other_optimizer", f"the opt_state of a peer or checkpoint does not fit this script: {difference}"
    )


def copy_flat_state(description: Any, leaves: Leaves) -> FlatState:
    """Return a state with copies of its leaves, which no step changes."""
    return description, [np.array(leaf) for leaf in leaves]


def pack_opt_state(description: Any, leaves: Leaves) -> Leaves:
    """Return the arrays that travel: first the description as JSON, since a new optimiser may not know its leaves."""
    types = [[leaf.dtype.name, leaf.shape] for leaf in leaves]
    header = json.dumps({"description": description, "types": types}, sort_keys=True)
    arrays = [np.frombuffer(header.encode(), np.uint8)]
    for leaf in leaves:
        if leaf.dtype.name in TRAVELLING_DTYPES:
            arrays.append(leaf)
        else:
            arrays.append(np.frombuffer(leaf.tobytes(), np.uint8))
    return arrays


def unpack_opt_state(arrays: Sequence[np.ndarray]) -> FlatState:
    """Return the arguments of `pack_opt_state`. No arrays stand for a fresh state, whose description is None."""
    if not arrays:
        return None, []
    header_bytes, *packed_leaves = arrays
    try:
        header = json.loads(header_bytes.tobytes())
        types = header["types"]
        if len(types) != len(packed_leaves):
            raise ValueError(f"{len(types)} arrays are listed, and {len(packed_leaves)} came")
        leaves = [values.view(dtype).reshape(shape) for values, (dtype, shape) in zip(packed_leaves, types)]
        return header["description"], leaves
    except (ValueError, KeyError, TypeError) as error:
        raise opt_state_refusal(f"it cannot be read ({error})") from error
