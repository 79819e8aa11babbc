"""Sets of times as sorted, disjoint half-open spans: arrays (span, 2) of int64 ns."""

from collections.abc import Callable, Sequence

import numpy as np

from workbench.utils.array_type import Array

EMPTY: Array = np.empty((0, 2), np.int64)
NEVER = -(2**63)


def union(spans: Array | Sequence[tuple[int, int]]) -> Array:
    """Merge spans that overlap or touch; empty ones are dropped."""
    given = np.asarray(spans, np.int64).reshape(-1, 2)
    given = given[given[:, 1] > given[:, 0]]
    if not len(given):
        return EMPTY
    given = given[np.argsort(given[:, 0], kind="stable")]
    reach = np.maximum.accumulate(given[:, 1])
    has_gap = given[1:, 0] > reach[:-1]
    first = np.concatenate([[True], has_gap])
    last = np.concatenate([has_gap, [True]])
    return np.stack([given[first, 0], reach[last]], 1)


def _end_of_last(spans: Array, times: Array | int) -> Array:
    """Return the end of the last span that begins up to each time; `NEVER` for none."""
    ends = np.concatenate([[NEVER], spans[:, 1]])
    return ends[spans[:, 0].searchsorted(times, "right")]


def inside(spans: Array, times: Array | int) -> Array:
    return np.asarray(_end_of_last(spans, times) > times)


def contains(spans: Array, start: Array, end: Array) -> Array:
    return np.asarray(_end_of_last(spans, start) >= end)


def touches(spans: Array, start: Array, end: Array) -> Array:
    """Return whether any span, ends included, meets [start, end]."""
    return np.asarray(_end_of_last(spans, end) >= start)


def covered(spans: Array, start: Array | int, end: Array | int) -> Array:
    """Return how much of each [start, end) the spans cover."""
    return _covered_until(spans, np.maximum(start, end)) - _covered_until(spans, start)


def _covered_until(spans: Array, times: Array | int) -> Array:
    before = np.concatenate([[0], np.cumsum(spans[:, 1] - spans[:, 0])])
    at = np.searchsorted(spans[:, 0], times, "right")
    over = np.maximum(np.concatenate([[0], spans[:, 1]])[at] - np.asarray(times), 0)
    return before[at] - np.where(at > 0, over, 0)


def length(spans: Array) -> int:
    """Return the covered time [ns]."""
    return int((spans[:, 1] - spans[:, 0]).sum())


def intersect(a: Array, b: Array) -> Array:
    return _where([a, b], lambda held: held[0] & held[1])


def subtract(a: Array, b: Array) -> Array:
    """Return the times in ``a`` that are not in ``b``."""
    return _where([a, b], lambda held: held[0] & ~held[1])


def at_least(sets: Sequence[Array], count: int) -> Array:
    """Return the times that at least ``count`` of the sets hold."""
    starts, ends = np.sort(np.concatenate([EMPTY, *sets]), axis=0).T
    edges = np.unique(np.concatenate([starts, ends]))
    # No two spans of a set overlap, so each span that has begun and not ended stands for one set.
    holders = starts.searchsorted(edges, "right") - ends.searchsorted(edges, "right")
    kept = np.flatnonzero(holders[:-1] >= count)
    return union(np.stack([edges[kept], edges[kept + 1]], 1))


def clip(spans: Array, start: int, end: int) -> Array:
    """Return the times within [start, end)."""
    if start >= end:
        return EMPTY
    near = slice(spans[:, 1].searchsorted(start, "right"), spans[:, 0].searchsorted(end))
    return np.asarray(np.minimum(np.maximum(spans[near], start), end))


def _where(sets: Sequence[Array], keep: Callable[[Array], Array]) -> Array:
    """Return the times at which ``keep`` is true of which sets hold them, (set, time)."""
    edges = np.sort(np.concatenate([EMPTY.ravel(), *(spans.ravel() for spans in sets)]), kind="stable")
    kept = np.flatnonzero(keep(np.array([inside(spans, edges) for spans in sets])))
    return union(np.stack([edges[kept], edges[kept + 1]], 1))  # none of the sets holds the last edge
