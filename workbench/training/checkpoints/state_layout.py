"""Layout of the bytes of a learner's state.

The bytes begin with the length of a header (8 bytes, little-endian) and the header in msgpack, which lists the rest:
parameters by fragment, opt_state, and for a checkpoint the bases of folds and codecs and the captured copies.
"""

import math
from collections.abc import Mapping
from typing import NamedTuple

import ml_dtypes  # noqa: F401 - registers bfloat16 with numpy
import msgspec
import numpy as np

LENGTH_BYTES = 8
HEADER_BYTES_MAX = 16 << 20
DTYPES = ("float32", "int32", "uint32", "bfloat16", "float16", "int64", "bool", "uint8")


class ArraySpec(NamedTuple):
    """Shape and type of a stored array."""

    shape: tuple[int, ...]
    dtype: str

    @property
    def nbytes(self) -> int:
        """Its size; `ValueError` if no state has such an array."""
        if self.dtype not in DTYPES or min(self.shape, default=0) < 0:
            raise ValueError(f"an array of shape {self.shape} and type {self.dtype!r} is none of a learner's state")
        return math.prod(self.shape) * np.dtype(self.dtype).itemsize


class StateHeader(msgspec.Struct, frozen=True):
    """Content of the bytes, in this order.

    ``sizes`` are the parameters of each fragment, ``opt_state`` shapes and types, ``bases`` the fragments whose base is
    there, ``captured`` fragment and own step of the captured copies. All but ``opt_state`` are float32.
    ``coded`` are memories of codecs by fragment and own step [bytes]. A state without them has the bytes, and so the
    digest, that it had before there were any.
    """

    sizes: list[int]
    opt_state: list[tuple[list[int], str]] = msgspec.field(name="moments")
    bases: list[int] = []
    captured: list[tuple[int, int]] = []
    coded: list[tuple[int, int, int]] | msgspec.UnsetType = msgspec.UNSET

    @property
    def shapes(self) -> dict[str, tuple[tuple[int, ...], str]]:
        """Shape and type of every following array, by its name in a checkpoint."""
        shapes: dict[str, tuple[tuple[int, ...], str]]
        shapes = {f"parameters/{p}": ((size,), "float32") for p, size in enumerate(self.sizes)}
        shapes |= {f"moments/{index}": (tuple(shape), dtype) for index, (shape, dtype) in enumerate(self.opt_state)}
        shapes |= {f"bases/{p}": ((self.sizes[p],), "float32") for p in self.bases}
        shapes |= {f"captured/{p}/{n}": ((self.sizes[p],), "float32") for p, n in self.captured}
        return shapes | {f"coded/{p}/{n}": ((nbytes,), "uint8") for p, n, nbytes in self.coded or ()}


def header_end(data: np.ndarray) -> int:
    """Return where the header ends whose length stands at the start of these bytes, uint8 (nbytes,)."""
    return LENGTH_BYTES + int.from_bytes(data[:LENGTH_BYTES].tobytes(), "little")


def layout_of(head: np.ndarray, nbytes: int) -> dict[str, ArraySpec]:
    """Return the arrays of a state of ``nbytes`` by name, from its first bytes; `ValueError` if it is no state."""
    end = header_end(head)
    if end > min(LENGTH_BYTES + HEADER_BYTES_MAX, head.nbytes):
        raise ValueError(f"{nbytes} bytes are no state of a learner: a header of {end} bytes does not fit")
    try:
        shapes = msgspec.msgpack.decode(head[LENGTH_BYTES:end].tobytes(), type=StateHeader).shapes
    except (msgspec.MsgspecError, IndexError, TypeError) as error:
        raise ValueError(f"{nbytes} bytes are no state of a learner: {error}") from error
    layout = {name: ArraySpec(*spec) for name, spec in shapes.items()}
    _check_size(layout, nbytes - end)
    return layout


def _check_size(layout: Mapping[str, ArraySpec], nbytes: int) -> None:
    expected = sum(spec.nbytes for spec in layout.values())
    if nbytes != expected:
        raise ValueError(f"the arrays of a state have {nbytes} bytes; its header lists {expected}")


def views_of(data: np.ndarray, layout: Mapping[str, ArraySpec]) -> dict[str, np.ndarray]:
    """Return views of the arrays that lie end to end in uint8 (nbytes,); `ValueError` unless they fill it."""
    _check_size(layout, data.nbytes)
    arrays = {}
    offset = 0
    for name, spec in layout.items():
        arrays[name] = data[offset : offset + spec.nbytes].view(spec.dtype).reshape(spec.shape)
        offset += spec.nbytes
    return arrays
