"""Copies of params in host memory, for which a script waits between two steps."""

from __future__ import annotations

from collections.abc import Sequence
from concurrent.futures import ThreadPoolExecutor

import numpy as np

THREADED_FROM_BYTES = 8 << 20
"""Size from which a copy gets a second thread, whose start would be a noticeable part of a small one."""


def copy_arrays(targets: Sequence[np.ndarray], sources: Sequence[np.ndarray]) -> None:
    """Copy each source to the target of its shape.

    One core cannot use all of the memory's bandwidth, so a second thread copies half of the rows of large arrays.
    """
    if sum(source.nbytes for source in sources) < THREADED_FROM_BYTES:
        _copy_each(targets, sources)
        return

    first_targets, last_targets = zip(*map(_halve, targets))
    first_sources, last_sources = zip(*map(_halve, sources))
    # The thread ends with the copy, so that the script can still fork.
    with ThreadPoolExecutor(max_workers=1) as pool:
        last_copy = pool.submit(_copy_each, last_targets, last_sources)
        _copy_each(first_targets, first_sources)
        last_copy.result()


def _copy_each(targets: Sequence[np.ndarray], sources: Sequence[np.ndarray]) -> None:
    for target, source in zip(targets, sources):
        np.copyto(target, source)


def _halve(array: np.ndarray) -> tuple[np.ndarray, np.ndarray]:
    """Return views of the first and the last half of the rows. A scalar is one row."""
    rows = np.atleast_1d(array)
    middle = len(rows) // 2
    return rows[:middle], rows[middle:]
