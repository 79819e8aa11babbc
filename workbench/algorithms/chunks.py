"""Top-k within chunks of each tensor, with decayed error feedback: the common part of DeMo and SparseLoCo."""

import math
from collections.abc import Callable
from typing import Any, NamedTuple

import numpy as np

from workbench.algorithms.context import TensorContext
from workbench.algorithms.custom_codecs import bytes_max

type Shape = tuple[int, ...]
BINS = 4
"""Levels of a 2-bit value."""
BIN_WIDTH = 1.5
"""Width of a level [standard deviations]."""
type BinEdges = Callable[[np.ndarray], np.ndarray]
"""Function from the values (n,) that a tensor sends, float64 and at least one, to the edges (3,) between their bins."""


class Chunking(NamedTuple):
    """Division of a tensor into equal chunks. The tensor counts as a matrix whose columns are its last axis."""

    grid: tuple[int, int]  # the number of chunks down and across
    chunk: tuple[int, int]  # height and width of a chunk [elements]

    @classmethod
    def of(cls, shape: Shape, side: int) -> Chunking:
        """Return the largest chunks of at most side x side elements that tile a tensor exactly.

        >>> Chunking.of((256, 96), 64), Chunking.of((128,), 64).chunk
        (Chunking(grid=(4, 2), chunk=(64, 48)), (1, 64))
        """
        rows = math.prod(shape[:-1])
        columns = math.prod(shape[-1:])  # 1 for a scalar
        height = _largest_divisor(rows, at_most=side)
        width = _largest_divisor(columns, at_most=side)
        return cls(grid=(rows // height, columns // width), chunk=(height, width))

    @property
    def num_chunks(self) -> int:
        return math.prod(self.grid)

    @property
    def chunk_size(self) -> int:
        return math.prod(self.chunk)

    def cut(self, tensor: np.ndarray) -> np.ndarray:
        """Return the chunks (chunk, row, column) of a tensor."""
        num_down, num_across = self.grid
        height, width = self.chunk
        tiles = tensor.reshape(num_down, height, num_across, width)
        return tiles.swapaxes(1, 2).reshape(-1, height, width)

    def join(self, chunks: np.ndarray) -> np.ndarray:
        """Return the flattened tensor that consists of these chunks (chunk, row, column); the inverse of `cut`."""
        tiles = chunks.reshape(*self.grid, *self.chunk)
        return tiles.swapaxes(1, 2).reshape(-1)


def _largest_divisor(number: int, at_most: int) -> int:
    return max(divisor for divisor in range(1, at_most + 1) if number % divisor == 0)


class Basis(NamedTuple):
    """An orthonormal transform of chunks (..., row, column), and its inverse."""

    forward: Callable[[np.ndarray], np.ndarray]
    inverse: Callable[[np.ndarray], np.ndarray]


IDENTITY = Basis(forward=np.asarray, inverse=np.asarray)


def symmetric_edges(values: np.ndarray) -> np.ndarray:
    """Return the edges (3,) between four bins for ``values`` (n,), with two bins on each side of their mean."""
    bin_width = BIN_WIDTH * values.std()
    return values.mean() + bin_width * np.array([-1, 0, 1])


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
    """Return ``encode``, ``decode`` and ``max_bytes`` of a codec that sends the largest coefficients of each chunk.

    For the differences v (n,) and the residual e (n,), which is the codec's state::

        e = decay e + v
        payload = top_k(basis.forward(e))
        e = e - decode(payload)

    For each tensor in turn, a payload has the bit-packed indices within the chunks, and then their values.

    Parameters
    ----------
    k : int
        Coefficients to send from each chunk.
    side : int
        The longest side of a chunk [elements].
    decay : float
        Factor on the residual, from 0 to 1.
    bits : int
        Bits of a sent value: 32 for float32, or 2 for one of four bins, which decodes to the bin's mean.
    basis : Basis
        The transform from a chunk to its coefficients.
    scales_k : bool
        Whether a chunk with fewer than side x side elements sends only its share of k, rounded, and at least one.
    bin_edges : callable
        Places the four bins, given all values that a tensor sends.
    """
    if k < 1 or not 1 <= side <= 256 or not 0 <= decay <= 1 or bits not in (2, 32):
        raise ValueError("allowed: k from 1, chunk from 1 to 256, decay from 0 to 1, bits 2 or 32")

    def count_sent(chunk_size: int) -> int:
        if not scales_k:
            return min(k, chunk_size)
        scaled_k = max(1, round(k * chunk_size / side**2))
        return min(scaled_k, chunk_size)

    def encode_tensor(tensor: np.ndarray) -> bytes:
        chunking = Chunking.of(tensor.shape, side)
        coefficients = basis.forward(chunking.cut(tensor))
        coefficients = coefficients.reshape(chunking.num_chunks, chunking.chunk_size)

        # A stable sort, since argpartition breaks ties by the processor's vector instructions.
        largest_first = np.argsort(-np.abs(coefficients), axis=1, kind="stable")
        indices = largest_first[:, : count_sent(chunking.chunk_size)]
        values = np.take_along_axis(coefficients, indices, axis=1)
        values = values.astype(np.float32).reshape(-1)

        packed_indices = _pack_integers(indices, _index_bits(chunking.chunk_size))
        if bits == 2:
            return packed_indices + _quantize_values(values, bin_edges)
        return packed_indices + values.tobytes()

    def decode_tensor(reader: _PayloadReader, shape: Shape) -> np.ndarray:
        chunking = Chunking.of(shape, side)
        sent_shape = (chunking.num_chunks, count_sent(chunking.chunk_size))
        num_sent = math.prod(sent_shape)

        indices = reader.read_integers(num_sent, _index_bits(chunking.chunk_size))
        if bits == 2:
            bin_means = reader.read_floats(BINS)
            values = bin_means[reader.read_integers(num_sent, bits=2)]
        else:
            values = reader.read_floats(num_sent)

        coefficients = np.zeros((chunking.num_chunks, chunking.chunk_size), np.float32)
        np.put_along_axis(coefficients, indices.reshape(sent_shape), values.reshape(sent_shape), axis=1)
        chunks = basis.inverse(coefficients.reshape(chunking.num_chunks, *chunking.chunk))
        return chunking.join(chunks)

    def encode(v: np.ndarray, residual: np.ndarray | None, ctx: TensorContext) -> tuple[bytes, np.ndarray]:
        if residual is not None:
            v = np.float32(decay) * residual + v
        data = b"".join(encode_tensor(tensor) for tensor in ctx.unflatten(v).values())
        new_residual = v - decode(np.frombuffer(data, np.uint8), v.size, ctx)
        return data, new_residual

    def decode(data: np.ndarray, size: int, ctx: TensorContext) -> np.ndarray:
        reader = _PayloadReader(data)
        tensors = [decode_tensor(reader, shape) for shape in ctx.shapes]
        return np.concatenate(tensors).astype(np.float32)

    return encode, decode, bytes_max


def _index_bits(chunk_size: int) -> int:
    """Return the number of bits that an index into a chunk needs."""
    return (chunk_size - 1).bit_length()


def _pack_integers(integers: np.ndarray, bits: int) -> bytes:
    """Return the lowest ``bits`` (at most 16) of each integer end to end, lowest first, padded to whole bytes."""
    column = integers.reshape(-1, 1).astype(np.uint16)
    shifts = np.arange(bits, dtype=np.uint16)
    binary_digits = (column >> shifts) & 1
    return np.packbits(binary_digits).tobytes()


def _quantize_values(values: np.ndarray, bin_edges: BinEdges) -> bytes:
    """Sort ``values`` (n,) into four bins; return the bins' means as float32, and then each value's bin in 2 bits."""
    values = values.astype(np.float64)
    edges = bin_edges(values) if values.size else np.zeros(BINS - 1)
    bins = np.searchsorted(edges, values, side="right")

    bin_sums = np.bincount(bins, weights=values, minlength=BINS)
    bin_counts = np.bincount(bins, minlength=BINS)
    bin_means = bin_sums / np.maximum(bin_counts, 1)
    return bin_means.astype(np.float32).tobytes() + _pack_integers(bins, bits=2)


class _PayloadReader:
    """Reader of consecutive fields from a payload, uint8 (bytes,)."""

    def __init__(self, data: np.ndarray) -> None:
        self._unread = data

    def _read_bytes(self, nbytes: int) -> np.ndarray:
        if nbytes > self._unread.size:
            raise ValueError("the payload is too short for the fragment's tensors")
        field = self._unread[:nbytes]
        self._unread = self._unread[nbytes:]
        return field

    def read_floats(self, count: int) -> np.ndarray:
        field = self._read_bytes(4 * count)
        return np.frombuffer(field.tobytes(), np.float32)

    def read_integers(self, count: int, bits: int) -> np.ndarray:
        """Read ``count`` integers of ``bits`` bits each, as `_pack_integers` wrote them."""
        total_bits = count * bits
        field = self._read_bytes((total_bits + 7) // 8)
        binary_digits = np.unpackbits(field, count=total_bits).reshape(count, bits)
        place_values = 1 << np.arange(bits)
        return binary_digits @ place_values
