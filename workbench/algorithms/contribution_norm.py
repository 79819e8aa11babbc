"""Distance of a contribution to its base, and its digest, in one pass over the memory."""

import numpy as np
import xxhash

from workbench.algorithms.jit import addresses, flush_to_zero, kernel
from workbench.algorithms.kernels import vector

LANES = 512
"""Partial sums: element i is added to sum i mod `LANES`. A change of it changes the bits."""
PIECE = 256 * LANES
"""Elements that are hashed at a time, while they are still in the cache; no bit depends on it."""


@kernel
def _add_squares(anchor_address, values_address, low, high, lanes):  # type: ignore[no-untyped-def]
    """Add (anchor - values)^2 over the elements [low, high) to the partial sums ``lanes``, in float64 throughout."""
    for start in range(low, high, LANES):
        count = min(LANES, high - start)
        anchor = vector(anchor_address, start, count)
        values = vector(values_address, start, count)
        for lane in range(count):
            difference = np.float64(anchor[lane]) - np.float64(values[lane])
            lanes[lane] += difference * difference


@kernel
def _sum_in_order(lanes):  # type: ignore[no-untyped-def]
    """Add the partial sums from first to last. numpy's pairwise sum would give other bits."""
    total = 0.0
    for partial_sum in lanes:
        total += partial_sum
    return total


def square_and_digest(anchor: np.ndarray, values: np.ndarray) -> tuple[float, int]:
    """Return ||anchor - values||^2 and the `digest` of ``values``, for contiguous float32 vectors (size,).

    >>> square_and_digest(np.zeros(2, np.float32), np.array([3, 4], np.float32))[0]
    25.0
    """
    anchor_address, values_address = addresses([anchor, values]).tolist()
    lanes = np.zeros(LANES)
    hasher = xxhash.xxh3_64()
    data = values.data
    with flush_to_zero():
        for low in range(0, values.size, PIECE):
            high = min(low + PIECE, values.size)
            _add_squares(anchor_address, values_address, low, high, lanes)
            hasher.update(data[low:high])
        return _sum_in_order(lanes), hasher.intdigest()
