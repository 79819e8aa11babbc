"""Columns read without zarr's array objects are those that zarr reads."""

from typing import Any

import numpy as np
import pytest
import zarr
from zarr.core.sync import sync
from zarr.storage import MemoryStore

from workbench.tape.schema import GROUPS
from workbench.tape.store.arrays import TableBuffer
from workbench.tape.store.columns import StoredColumn, read_columns
from workbench.tape.store.repository import _write_items

ROWS = 2500
WIDTH = 11
KEYS: list[Any] = [
    slice(None),
    slice(5, 5),
    slice(1020, 1030),
    slice(3, 2400, 700),
    slice(None, None, -1),
    slice(2499, 9999),
    0,
    -1,
    1024,
    np.array([2100, 3, 1024, 3]),
    np.array([-1, 0]),
    np.array([], int),
]


@pytest.fixture(scope="module")
def stored() -> dict[str, tuple[StoredColumn, Any]]:
    """Each column of the merges beside zarr's own array; a chunk of one was never written."""
    group = GROUPS["merges"]
    rng = np.random.default_rng(0)
    store = MemoryStore()
    table = TableBuffer(group)
    table.chunk = 1024
    table.widen(WIDTH)
    values = {
        v.name: rng.integers(0, 2, (ROWS, WIDTH) if v.axis else ROWS).astype(v.numpy)
        for v in group.variables
        if v.dtype != "string"
    }
    table.append(values, ROWS)
    metadata = list(table.encode_metadata(["word"]))
    chunks = [item for item in table.encode_chunks() if item[0] != f"{group.where}/{group.variables[0].name}/c/1"]
    sync(_write_items(store, [*metadata, *chunks]))
    columns = {}
    for variable in group.variables:
        path = f"{group.where}/{variable.name}"
        array: Any = zarr.open_array(store, path=path, mode="r")
        columns[path] = StoredColumn(store, path, variable, array.metadata.to_dict()), array
    return columns


@pytest.mark.parametrize("key", KEYS, ids=str)
def test_rows_are_those_that_zarr_reads(stored: dict[str, tuple[StoredColumn, Any]], key: Any) -> None:
    columns = [column for column, _ in stored.values()]
    assert {len(column.shape) for column in columns} == {1, 2}
    for actual, (column, array) in zip(read_columns(columns, key), stored.values(), strict=True):
        expected = np.asarray(array[...])[key]
        assert actual.dtype == column.dtype and actual.shape == expected.shape
        np.testing.assert_array_equal(actual, expected)


def test_both_axes_are_indexed_each_by_itself(stored: dict[str, tuple[StoredColumn, Any]]) -> None:
    rows = np.array([2, 2400, 2])
    across = np.array([10, 0])
    column, array = next(pair for pair in stored.values() if len(pair[0].shape) == 2)
    np.testing.assert_array_equal(column[rows, across], np.asarray(array[...])[np.ix_(rows, across)])
    np.testing.assert_array_equal(column[7, slice(8, 99)], np.asarray(array[...])[7, 8:])


def test_a_row_out_of_range_is_refused(stored: dict[str, tuple[StoredColumn, Any]]) -> None:
    column, _ = next(iter(stored.values()))
    for key in (ROWS, np.array([0, ROWS])):
        with pytest.raises(IndexError):
            column[key]
