"""Interface between the client and a framework's params and opt_state, and what all its adapters share."""

from __future__ import annotations

import json
import re
from collections.abc import Sequence
from typing import TYPE_CHECKING, Any, NamedTuple, Protocol

import numpy as np

if TYPE_CHECKING:
    from workbench_loop.progress import LoopProgress

PARAM_DTYPES = ("float32", "bfloat16", "float16")
TRAVELLING_DTYPES = ("float32", "int32", "uint32", "float16", "int64", "bool", "uint8")
"""Types that a learner's state holds. Leaves of opt_state of any other type travel as bytes."""
ALL_ROWS = Ellipsis

_ROW_BLOCK = re.compile(r"(.+)\[(\d+):(\d+)\]")


class LoopRefusal(ValueError):
    """Something that would make a run silently wrong. The run prints its line, and the script ends with code 2.

    `workbench_loop.codes` declares each ``code``.
    """

    def __init__(self, code: str, message: str) -> None:
        super().__init__(message)
        self.code = code


class TensorListing(NamedTuple):
    """A script's tensors, under the names that it would save them with.

    ``shapes`` has those that the syncer merges, of which ``statistics`` have no gradient. ``tied`` maps further names
    of a tensor to its first. ``local`` has shape and type of frozen tensors and other buffers.
    """

    shapes: dict[str, list[int]]
    statistics: list[str]
    tied: dict[str, str]
    local: dict[str, tuple[list[int], str]]


class ScriptState(Protocol):
    """Params and opt_state of a script, between two of its steps.

    ``in_place`` is false if the script must take the results of `write` back from `current`. ``dtypes`` has the types
    of the merged tensors; they travel as float32.
    """

    framework: str
    in_place: bool
    listing: TensorListing
    dtypes: dict[str, str]

    def take(self, state: Any) -> None:
        """Note the end of a step, with the argument ``state`` of `Learner.step`."""

    def current(self) -> tuple[Any, Any]:
        """Return params and opt_state, or model and optimiser, as the script holds them."""

    def read(self, name: str, rows: Any) -> np.ndarray:
        """Return rows of a merged or local tensor on the host; the array may change with the next step."""

    def write(self, name: str, rows: Any, values: np.ndarray) -> None:
        """Copy ``values`` into rows of a merged tensor."""

    def opt_state(self) -> tuple[Any, list[np.ndarray]]:
        """Return a description that JSON can hold, with the names, and the leaves that it refers to."""

    def set_opt_state(self, description: Any, leaves: list[np.ndarray]) -> None:
        """Copy what `opt_state` returned in any copy of the script; without a description, start afresh."""

    def seed(self, seed: int) -> None:
        """Set the random state that the model or its device holds."""

    def move_schedules(self, progress: LoopProgress) -> None:
        """Set the learning rates for the step or the epoch that begins."""

    def observe_step(self, progress: LoopProgress) -> float | None:
        """Check the step that has ended; return its learning rate, if that can be seen."""

    def schedule_starts(self) -> list[int]:
        """Return the steps that each schedule had made at ``join``."""

    def cadences(self) -> list[int | None]:
        """Return how far each schedule moves in one update; None where the steps so far do not tell."""

    def device(self) -> tuple[str, bool]:
        """Return the kind of device of the params, and whether its kernels give the same bits each time."""

    def evaluate(self, function: Any, seed: int) -> Any:
        """Return what the script's ``evaluate`` returns for the present params."""


def split_rows(name: str) -> tuple[str, Any]:
    """Return the tensor and the index that a name stands for.

    >>> split_rows("embedding[0000:4096]"), split_rows("head")
    (('embedding', slice(0, 4096, None)), ('head', Ellipsis))
    """
    block = _ROW_BLOCK.fullmatch(name)
    return (block[1], slice(int(block[2]), int(block[3]))) if block else (name, ALL_ROWS)


def require_dtype(name: str, dtype: str, allowed: Sequence[str] = PARAM_DTYPES) -> None:
    if dtype not in allowed:
        raise LoopRefusal("not_float32", f"{name} is {dtype}; keep it in {' or '.join(allowed)}")


def is_train_state(value: Any) -> bool:
    return all(hasattr(value, name) for name in ("params", "opt_state", "step", "replace"))


def refuse_weight_copies(holder: str) -> LoopRefusal:
    message = f"{holder} keeps a second copy of the weights, which no merge reaches; use an optimiser such as AdamW"
    return LoopRefusal("weights_in_optimizer", message)


def refuse_opt_state(difference: str) -> LoopRefusal:
    return LoopRefusal(
        "other_optimizer", f"the opt_state of a peer or checkpoint does not fit this script: {difference}"
    )


def pack_opt_state(description: Any, leaves: Sequence[np.ndarray]) -> list[np.ndarray]:
    """Return the arrays that travel: first the description as JSON, since a new optimiser may not know its leaves."""
    types = [[leaf.dtype.name, leaf.shape] for leaf in leaves]
    text = json.dumps({"description": description, "types": types}, sort_keys=True).encode()
    arrays = [np.frombuffer(text, np.uint8)]
    for leaf in leaves:
        travels = leaf.dtype.name in TRAVELLING_DTYPES
        arrays.append(leaf if travels else np.frombuffer(leaf.tobytes(), np.uint8))
    return arrays


def unpack_opt_state(arrays: Sequence[np.ndarray]) -> tuple[Any, list[np.ndarray]]:
    """Return the arguments of `pack_opt_state`; no description for no arrays."""
    if not arrays:
        return None, []
    try:
        header = json.loads(arrays[0].tobytes())
        if len(header["types"]) != len(arrays) - 1:
            raise ValueError(f"{len(header['types'])} arrays are listed, and {len(arrays) - 1} came")
        leaves = [values.view(dtype).reshape(shape) for values, (dtype, shape) in zip(arrays[1:], header["types"])]
        return header["description"], leaves
    except (ValueError, KeyError, TypeError) as error:
        raise refuse_opt_state(f"it cannot be read ({error})") from error
