"""Rows of a tape's tables that belong to a range of events, found without holding a whole column."""

from bisect import bisect_left
from collections.abc import Callable
from typing import TYPE_CHECKING, Any

import numpy as np

from workbench.utils.array_type import Array

if TYPE_CHECKING:
    import xarray as xr

SCAN_ROWS = 1 << 18
"""Rows of a column that are in memory at a time."""
SEARCH_ROWS = 1 << 13
"""Rows that a search reads at once, about one chunk of the store."""


def count_rows_below(column: xr.DataArray, value: int) -> int:
    """Return how many rows of an ascending column (row,) are below a value."""
    stored = column.variable

    def read_row(row: int) -> Any:
        return stored[row].values.item()

    # Bisect the first rows of all blocks, then search the last block that begins below the value.
    block_starts = range(0, len(stored), SEARCH_ROWS)
    blocks_below = bisect_left(block_starts, value, key=read_row)
    if blocks_below == 0:
        return 0
    start = block_starts[blocks_below - 1]
    block = stored[start : start + SEARCH_ROWS].values
    return start + int(np.searchsorted(block, value))


def find_rows_between(column: xr.DataArray, first: int, stop: int) -> slice:
    """Return the rows whose values lie in a range.

    Parameters
    ----------
    column
        An ascending column (row,).
    first, stop
        The range of values; ``stop`` is excluded.
    """
    return slice(count_rows_below(column, first), count_rows_below(column, stop))


def find_rows_where(column: xr.DataArray, condition: Callable[[Array], Array]) -> Array:
    """Return the rows of a column (row,) whose values meet an elementwise condition, ascending."""
    stored = column.variable
    matches: list[Array] = [np.zeros(0, np.int64)]  # so that an empty column has a result too
    for start in range(0, len(stored), SCAN_ROWS):
        is_match = condition(stored[start : start + SCAN_ROWS].values)
        matches.append(start + np.flatnonzero(is_match))
    return np.concatenate(matches)
