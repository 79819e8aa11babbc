"""Rows of a tape's tables that belong to a range of events, found without holding a whole column."""

from __future__ import annotations

from bisect import bisect_left
from collections.abc import Callable
from typing import Any

import numpy as np
import xarray as xr

SCAN_ROWS = 1 << 18
"""Rows of a column that are in memory at a time."""
SEARCH_ROWS = 1 << 13
"""Rows that a search reads at once, about one chunk of the store."""

Array = np.ndarray[Any, Any]


def count_rows_below(column: xr.DataArray, value: int) -> int:
    """Return how many rows of an ascending column (row,) are below a value."""
    stored = column.variable
    blocks = range(0, len(stored), SEARCH_ROWS)
    block = bisect_left(blocks, value, key=lambda row: stored[row].values.item())
    if not block:
        return 0
    start = blocks[block - 1]
    return start + int(np.searchsorted(stored[start : start + SEARCH_ROWS].values, value))


def find_rows_between(column: xr.DataArray, first: int, stop: int) -> slice:
    """Return the rows of an ascending column (row,) whose values are from ``first`` up to ``stop``, exclusive."""
    return slice(count_rows_below(column, first), count_rows_below(column, stop))


def find_rows_where(column: xr.DataArray, condition: Callable[[Array], Array]) -> Array:
    """Return the rows of a column (row,) whose values meet an elementwise condition, ascending."""
    stored = column.variable
    starts = range(0, len(stored), SCAN_ROWS)
    rows = [start + np.flatnonzero(condition(stored[start : start + SCAN_ROWS].values)) for start in starts]
    return np.concatenate([np.zeros(0, np.int64), *rows])
