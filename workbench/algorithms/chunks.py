"""Top-k within chunks of each tensor, with decayed error feedback: the common part of DeMo and SparseLoCo."""

from __future__ import annotations

import math
from collections.abc import Callable
from typing import Any, NamedTuple

import numpy as np

from workbench.algorithms.context import TensorContext
from workbench.algorithms.custom_codecs import bytes_max

Shape = tuple[int, ...]
BINS = 4
"""Levels of a 2-bit value."""
BIN_WIDTH = 1.5
"""Width of a level [standard deviations]."""
BinEdges = Callable[[np.ndarray], np.ndarray]
"""Function from the values (n,) that a tensor sends, float64 and at least one, to the edges (3,) between their bins."""


class Chunking(NamedTuple):
    """A tensor as a matrix whose columns are its last axis, cut into ``grid`` chunks of ``chunk`` (rows, columns)."""

    grid: tuple[int, int]
    chunk: tuple[int, int]

    @classmethod
    def of(cls, shape: Shape, side: int) -> Chunking:
        """Cut each axis by its largest divisor up to ``side``.

        >>> Chunking.of((256, 96), 64), Chunking.of((128,), 64).chunk
        (Chunking(grid=(4, 2), chunk=(64, 48)), (1, 64))
        """
        rows = math.prod(shape[:-1])
        columns = math.prod(shape[-1:])
        height, width = (max(n for n in range(1, side + 1) if length % n == 0) for length in (rows, columns))
        return cls((rows // height, columns // width), (height, width))

    def cut(self, tensor: np.ndarray) -> np.ndarray:
        """Return the chunks (chunk, row, column) of a tensor."""
        blocks = tensor.reshape(self.grid[0], self.chunk[0], self.grid[1], self.chunk[1])
        return blocks.swapaxes(1, 2).reshape(-1, *self.chunk)

    def join(self, chunks: np.ndarray) -> np.ndarray:
        """Return the flat tensor of chunks; the inverse of `cut`."""
        return chunks.reshape(*self.grid, *self.chunk).swapaxes(1, 2).reshape(-1)


class Basis(NamedTuple):
    """An orthonormal transform of chunks (..., row, column), and its inverse."""

    forward: Callable[[np.ndarray], np.ndarray]
    inverse: Callable[[np.ndarray], np.ndarray]


IDENTITY = Basis(np.asarray, np.asarray)


def symmetric_edges(values: np.ndarray) -> np.ndarray:
    """Return the `BinEdges` with two bins on each side of the mean."""
    return values.mean() + BIN_WIDTH * values.std() * np.array([-1, 0, 1])


def chunked_topk(
    k: int,
    side: int,
    decay: float,
    bits: int,
    basis: Basis,
    *,
    scales_k: bool = False,
    bin_edges: BinEdges = symmetric_edges,
) -> Any:
    """Return the functions of a codec: e = decay e + v; send q, the k largest coefficients of each chunk; e = e - q.

    With ``scales_k`` a chunk with fewer than side x side elements sends its share of k, rounded, and at least one.
    """
    if k < 1 or not 1 <= side <= 256 or not 0 <= decay <= 1 or bits not in (2, 32):
        raise ValueError("allowed: k from 1, chunk from 1 to 256, decay from 0 to 1, bits 2 or 32")

    def num_sent(length: int) -> int:
        return min(max(1, round(k * length / side**2)) if scales_k else k, length)

    def encode(v: np.ndarray, residual: np.ndarray | None, ctx: TensorContext) -> tuple[bytes, np.ndarray]:
        wanted = v if residual is None else np.float32(decay) * residual + v
        pieces = []
        for tensor in ctx.unflatten(wanted).values():
            chunks = basis.forward(Chunking.of(tensor.shape, side).cut(tensor))
            coefficients = chunks.reshape(len(chunks), math.prod(chunks.shape[1:]))
            length = coefficients.shape[1]
            # a stable sort, since argpartition breaks ties by the processor's vector instructions
            indices = np.argsort(-np.abs(coefficients), axis=1, kind="stable")[:, : num_sent(length)]
            values = np.take_along_axis(coefficients, indices, axis=1).astype(np.float32).reshape(-1)
            pieces.append(_pack(indices, _index_bits(length)))
            pieces.append(_quantize(values, bin_edges) if bits == 2 else values.tobytes())
        data = b"".join(pieces)
        return data, wanted - decode(np.frombuffer(data, np.uint8), v.size, ctx)

    def decode(data: np.ndarray, size: int, ctx: TensorContext) -> np.ndarray:
        reader = _PayloadReader(data)
        tensors = []
        for shape in ctx.shapes:
            chunking = Chunking.of(shape, side)
            coefficients = np.zeros((math.prod(chunking.grid), math.prod(chunking.chunk)), np.float32)
            chunks, length = coefficients.shape
            sent = (chunks, num_sent(length))
            indices = reader.integers(math.prod(sent), _index_bits(length))
            values = reader.floats(BINS)[reader.integers(indices.size, 2)] if bits == 2 else reader.floats(indices.size)
            np.put_along_axis(coefficients, indices.reshape(sent), values.reshape(sent), axis=1)
            tensors.append(chunking.join(basis.inverse(coefficients.reshape(chunks, *chunking.chunk))))
        return np.concatenate(tensors).astype(np.float32)

    return encode, decode, bytes_max


def _index_bits(length: int) -> int:
    return (length - 1).bit_length()


def _pack(integers: np.ndarray, bits: int) -> bytes:
    return np.packbits((integers.reshape(-1, 1).astype(np.uint16) >> np.arange(bits, dtype=np.uint16)) & 1).tobytes()


def _quantize(values: np.ndarray, bin_edges: BinEdges) -> bytes:
    """Return the means of the four bins of ``values`` (n,), then each value's bin."""
    exact = values.astype(np.float64)
    edges = bin_edges(exact) if values.size else np.zeros(BINS - 1)
    bins = np.searchsorted(edges, exact, side="right")
    means = np.bincount(bins, exact, BINS) / np.maximum(np.bincount(bins, minlength=BINS), 1)
    return means.astype(np.float32).tobytes() + _pack(bins, 2)


class _PayloadReader:
    """Takes consecutive fields from a payload (bytes,)."""

    def __init__(self, data: np.ndarray) -> None:
        self._rest = data

    def _take(self, nbytes: int) -> np.ndarray:
        if nbytes > self._rest.size:
            raise ValueError("the payload is too short for the fragment's tensors")
        field = self._rest[:nbytes]
        self._rest = self._rest[nbytes:]
        return field

    def floats(self, count: int) -> np.ndarray:
        return np.frombuffer(self._take(4 * count).tobytes(), np.float32)

    def integers(self, count: int, bits: int) -> np.ndarray:
        digits = np.unpackbits(self._take(-(-count * bits // 8)), count=count * bits).reshape(count, bits)
        return digits @ (1 << np.arange(bits))
