"""Tables of a closed tape, read straight from its store.

A record needs a third of a tape's columns. Opening all of them as an `xarray.DataTree` costs more than computing it.
"""

from collections.abc import Iterator, Mapping, Sequence
from pathlib import Path
from typing import Any

import numpy as np
import xarray as xr

from workbench.analysis.tables import GROUPS, Tables, config_of
from workbench.tape import run_files, schema
from workbench.tape.errors import TapeError, reading
from workbench.tape.journal.file import read_header
from workbench.tape.ledger.vectorized import fragment_sizes
from workbench.tape.run_folder import RunFolder
from workbench.tape.store import repository
from workbench.tape.store.columns import check_root, open_columns, read_columns, read_root_group
from workbench.tape.store.to_records import LazyDetails
from workbench.utils.array_type import Array

USUAL = {
    "events": (
        "kind process fragment version time_ns reason peer value epoch round step tokens base_version steps setting"
    ),
    "steps": (
        "learner start_ns event end_ns injected_ns waited_ns n batch epoch loss tokens g learning_rate data_wait_ns "
        "straggler_wait_ns incarnation accumulation"
    ),
    "folds": "reference event",
    "contributions": (
        "fate fate_event base_version merge fragment event c_steps learner bytes c_tokens step weight rule_weight"
    ),
    "merges": "version event round included epoch commit_ns tokens",
    "evals": "merges loss event tokens",
    "details": "data event offset bytes",
}
"""Columns that are fetched together at once; any other is read when it is asked for."""


class _ColumnReader:
    """Columns of one tape by path, each read once."""

    def __init__(self, store: Any, attrs: Mapping[str, Any], path: Path) -> None:
        self._store = store
        self._rows = attrs["rows"]
        self._path = path
        self._words = np.array([*attrs["words"], ""], object)
        self.arrays: dict[str, Array] = {}

    def fetch(self, paths: Sequence[str]) -> None:
        with reading(self._path):
            columns = open_columns(self._store, self._rows, self._path, only=set(paths))
            for path, values in zip(columns, read_columns(list(columns.values())), strict=True):
                self.arrays[path] = self._words[values] if path.endswith("/reason") else values


class _StoredTable(Mapping[str, Array]):
    """Columns of one group, as `workbench.analysis.tables.tables_of` gives them."""

    def __init__(self, reader: _ColumnReader, name: str) -> None:
        self._reader = reader
        self._name = name
        specs = [group for group in schema.GROUPS.values() if group.where == name]
        self._stored = [variable.name for group in specs for variable in group.variables]
        self._names = ["event", "detail"] if name == "details" else self._stored

    def __getitem__(self, name: str) -> Array:
        path = f"{self._name}/{name}"
        arrays = self._reader.arrays
        if path == "details/detail" and path not in arrays:
            arrays[path] = LazyDetails(self, self["data"].tobytes())  # type: ignore[assignment]
        if path not in arrays and name in self._stored:
            self._reader.fetch([path])
        return arrays[path]

    def __iter__(self) -> Iterator[str]:
        return iter(self._names)

    def __len__(self) -> int:
        return len(self._names)


def quick_tables(path: Path) -> tuple[xr.DataTree, Tables] | None:
    """Return the root of a run's tape and its tables; None for a run that needs `workbench.open_tape`.

    That is one whose tape is not whole, an import, and a run with later evaluations or with live changes.
    """
    folder = RunFolder(path)
    if not repository.is_repository(folder.tape) or (path / run_files.FILE).exists():
        return None
    with reading(folder.tape):
        store = repository.read_store(repository.open_repository(folder.tape))
        attrs = check_root(read_root_group(store), folder.tape)
        if not attrs["closed"] or attrs.get("imported") or attrs["rows"]["settings"]:
            return None
    if folder.journal.exists() and not _is_of_journal(attrs, folder):
        return None
    root = xr.DataTree(xr.Dataset(attrs=attrs))
    reader = _ColumnReader(store, attrs, folder.tape)
    reader.fetch([f"{table}/{name}" for table, names in USUAL.items() for name in names.split()])
    return root, Tables({name: _StoredTable(reader, name) for name in GROUPS}, fragment_sizes(root), config_of(root))


def _is_of_journal(attrs: Mapping[str, Any], folder: RunFolder) -> bool:
    if attrs["journal_offset"] != folder.journal.stat().st_size:
        return False
    try:
        return bool(read_header(folder.journal).get("config") == attrs.get("config"))
    except TapeError:
        return False
