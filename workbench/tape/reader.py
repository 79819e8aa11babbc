"""Opening of a tape: checked before anything large is read, lazy, with every failure a `TapeError`."""

import os
from pathlib import Path
from typing import Any, NamedTuple, cast

import msgspec
import numpy as np
import xarray as xr
from xarray.backends import BackendArray
from xarray.core import indexing

from workbench.config import registry
from workbench.tape.accessor import Tape
from workbench.tape.commit_builder import PLACE, add_uncommitted, build_in_memory
from workbench.tape.coordinates import with_coordinates
from workbench.tape.errors import StorageFull, TapeError, damaged, reading
from workbench.tape.journal.file import read_header
from workbench.tape.labelled import as_tape
from workbench.tape.mirror.bucket import is_mirror
from workbench.tape.mirror.copies import open_mirror, temporary_copy
from workbench.tape.newer_release import find_newer_release, warn_of_newer_release
from workbench.tape.opened_commit import OpenedCommit
from workbench.tape.recorder import Recorder
from workbench.tape.run_files import read_evaluations, with_place_of
from workbench.tape.run_folder import (
    RunFolder,
    awaits_first_commit,
    has_begun,
    held,
    is_written,
    never_began,
    nothing_recorded,
)
from workbench.tape.schema import GROUPS
from workbench.tape.slices.stored_extents import ATTRIBUTE as EXTENTS
from workbench.tape.store import repository as store
from workbench.tape.store.columns import (
    StoredColumn,
    check_root,
    open_columns,
    read_columns,
    read_group_attributes,
    read_root_group,
)
from workbench.utils.paths import PathArgument

EAGER_BYTES = 64 << 20
"""Largest growing tape that is read at once, so that it needs no file afterwards [bytes]."""
SMALL_BYTES = 1 << 20
"""Largest table whose columns are read together [bytes]."""
SUMMARY_JOURNAL_BYTES = 64 << 20
"""Largest journal that is read for the summary of a run without a tape [bytes]."""
_TRIES = 3


def open_tape(path: PathArgument) -> Tape:
    """Open the tape of a run, which may still be training.

    A crashed run is completed first from its journal. That is done in memory if the folder cannot be written, the disk
    is full, another reader is completing it, or the run is of a newer release.
    The tape of a run that is training has all events so far, and stays as it was when it was opened.

    Parameters
    ----------
    path : path or str
        A run folder, a tape's own folder, or the URL of a mirror, which is downloaded without its weights.

    Returns
    -------
    xarray.DataTree
        Tables of the tape (docs/reference/tape.md); ``tree.wb`` navigates, and ``tree.sel(learner=1)`` selects in every
        table that has the coordinate.  ``attrs["torn_bytes"]`` counts the bytes of a torn record that were cut from the
        end of the journal.

    Raises
    ------
    TapeError
        For a folder without a tape, a run that is still starting, a store of something else, a newer schema or a
        damaged tape.

    Notes
    -----
    These rules apply when you select rows of a tape or a metric:

    - A slice includes both ends, and leaves out rows whose coordinate has no value (-1).
    - Merges, events and contributions are numbered by their row. Every selection keeps these numbers as labels.
    - Rows of ``steps`` are aligned by position, and get a default index in pandas. After ``sel`` they are aligned by
      local step, which is then also their index in pandas. So use ``sel`` whenever the labels matter.
    - Because ``isel`` slices of ``steps`` are aligned by position, ``xr.align(join="exact")`` accepts any two of the
      same length. ``xr.concat`` along a new dimension fails for them, or with ``coords="minimal"`` labels both with the
      steps of the first.
    - ``xr.merge``, ``xr.map_over_datasets``, ``rolling`` and opening a NetCDF export return plain xarray objects. A
      plain ``DataTree`` selects only in tables where the name is a dimension, and a plain column ignores ``hue`` when
      you plot it. `workbench.restore_selection` turns them into ours again.
    - ``xr.open_dataset(run, group="steps")`` opens a single table. Keywords such as ``decode_times`` are accepted, but
      have no effect.

    Examples
    --------
    >>> from importlib.resources import files
    >>> import workbench as wb
    >>> tape = wb.open_tape(files("workbench") / "examples/demo-tape")
    >>> tape.wb.learners, tape.wb.summary()["merges"]
    ([0, 1, 2, 3], 86)
    >>> tape["merges"].sel(time_s=slice(25, 27))["merge"].values.tolist()
    [55, 56, 57, 58]
    """
    path = temporary_copy(open_mirror(path)) if is_mirror(path) else Path(path)
    folder = RunFolder(path)
    if folder.config.exists() and not has_begun(folder):
        raise nothing_recorded(folder)
    if folder.journal.exists() and not store.is_repository(path):
        tree = _open_run(folder)
        if tree.attrs.get("config"):
            tree.attrs["config"] = with_place_of(folder, tree.attrs["config"])
    else:
        inner = folder.tape if folder.tape.is_dir() else path
        tree = _tree(_read_newest(store.open_repository(inner), inner), inner)
        _add_evaluations(tree, path)
    source = path.resolve()
    is_inside_run = source.name == folder.tape.name and store.is_repository(path)
    tree.encoding["source"] = str(source.parent if is_inside_run else source)
    warn_of_newer_release(tree.attrs, tree.encoding["source"])
    return cast(Tape, tree)


def open_journal(path: Path) -> Tape:
    """Return the closed tape of a run that has ended, built in memory from its journal. No tape is stored."""
    folder = RunFolder(path)
    return cast(Tape, _with_torn_bytes(_tree(build_in_memory(folder, is_complete=True), path), folder))


def _open_run(folder: RunFolder) -> xr.DataTree:
    """Open the tape of a run folder, completed from its journal unless a process writes it."""
    for attempt in range(_TRIES):
        recording = held(folder.tape_lock)
        try:
            return _opened(folder)
        except TapeError as error:
            # the recorder may have compacted, begun or ended between two of our reads
            if attempt == _TRIES - 1 or not (recording or held(folder.tape_lock)):
                if is_written(folder) and not folder.tape.exists():
                    raise nothing_recorded(folder) from error
                raise
    raise AssertionError("the last try returns or raises")


def _opened(folder: RunFolder) -> xr.DataTree:
    # The tape's lock alone does not mean that the run goes on: another reader may be completing it after a crash.
    is_tape_locked = held(folder.tape_lock)
    is_running = held(folder.journal_lock) or (is_tape_locked and held(folder.supervisor_lock))
    if awaits_first_commit(folder):
        return _in_memory(folder, written=is_running)

    written = is_running or is_tape_locked
    repository = store.open_repository(folder.tape) if written or folder.tape.exists() else None
    if not is_running and (repository is None or _behind(folder, repository)):
        existing = [path for path in (folder.path, folder.tape, folder.tape_lock) if path.exists()]
        is_newer = find_newer_release(read_header(folder.journal)) is not None  # we would leave its new columns short
        if is_tape_locked or is_newer or not all(os.access(path, os.W_OK) for path in existing):
            return _in_memory(folder)
        try:
            _complete(folder)
        except StorageFull:
            return _in_memory(folder)
        repository = store.open_repository(folder.tape)
    zarr_store = _read_newest(repository, folder.tape, folder if is_running else None)
    return _with_torn_bytes(_tree(zarr_store, folder.tape, written), folder, is_running)


def _with_torn_bytes(tree: xr.DataTree, folder: RunFolder, written: bool = False) -> xr.DataTree:
    """Name the tree after its run, and add the number of torn bytes in the journal.

    A crash in mid-write leaves those bytes. A writer that continued has moved them to files of their own.
    """
    tree.name = folder.path.resolve().name
    aside = sum(path.stat().st_size for path in folder.path.glob(f"{folder.journal.name}.cut-*"))
    behind = 0 if written else folder.journal.stat().st_size - int(tree.attrs["journal_offset"])
    tree.attrs["torn_bytes"] = aside + max(0, behind)
    _add_evaluations(tree, folder.path)
    if sources := registry.stored(folder.path):
        tree.attrs["parts"] = sources  # as text: opening a tape executes nothing
    return tree


def _add_evaluations(tree: xr.DataTree, path: Path) -> None:
    """Add the evaluations that were made after the run, also to a tape without its journal."""
    rows, _ = read_evaluations(path, str(tree.attrs["run_id"]))
    if rows:
        tree.attrs["evaluations"] = [msgspec.structs.asdict(row) for row in rows]


def _behind(folder: RunFolder, repository: Any) -> bool:
    """Return whether the journal has bytes that the tape lacks."""
    attrs = store.read_root_attributes(repository, folder.tape)
    offset = int(check_root(attrs, folder.tape)["journal_offset"])
    if offset == folder.journal.stat().st_size:
        _check_config(attrs, folder)
    return offset < folder.journal.stat().st_size


def _check_config(attrs: dict[str, Any], folder: RunFolder) -> None:
    """Refuse a tape whose configuration differs from that of its journal: the store has no checksum for metadata."""
    try:
        header = read_header(folder.journal)
    except TapeError:
        return  # a whole tape is read without its journal
    if header.get("run_id") == attrs["run_id"] and header.get("config") != attrs.get("config"):
        raise damaged(folder.tape, "its configuration is not that of the journal beside it")


def _complete(folder: RunFolder) -> None:
    """Complete the tape from the journal of a crashed run, without marking it closed."""
    recorder = Recorder(folder)
    try:
        recorder.drain()
    finally:
        recorder.release()


def _in_memory(folder: RunFolder, written: bool = False) -> xr.DataTree:
    """Open a tape that is built in memory, if its folder cannot be written, or belongs to a recorder."""
    return _with_torn_bytes(_tree(build_in_memory(folder), folder.path), folder, written)


def _read_newest(repository: Any, path: Path, running: RunFolder | None = None) -> Any:
    """Return the store of the newest commit, with the later records of a run that is ``running``."""
    with reading(path):
        zarr_store = store.read_store(repository)
        return zarr_store if running is None else add_uncommitted(zarr_store, running)


def _tree(zarr_store: Any, path: Path, written: bool = False) -> xr.DataTree:
    with reading(path):
        tables = list(dict.fromkeys(group.where for group in GROUPS.values()))
        attrs, *titles = read_group_attributes(zarr_store, ["", *tables])
        place = attrs.pop(PLACE, {})  # it says nothing about the run
        encoding = {EXTENTS: attrs.pop(EXTENTS)} if EXTENTS in attrs else {}
        columns = open_columns(zarr_store, check_root(attrs, path)["rows"], path)
        may_change = written or not attrs["closed"]  # the recorder compacts a tape after it has marked it closed
        eager = may_change and sum(column.nbytes for column in columns.values()) <= EAGER_BYTES
        data = dict(zip(columns, read_columns(list(columns.values())), strict=True)) if eager else {}
        commit = OpenedCommit(path, attrs, columns, place.get("settled", {}))
        if may_change and not eager:
            commit.keep_unsettled(columns)
        variables = {where: _variables(where, columns, data, commit) for where in tables}
        datasets = with_coordinates(variables, dict(zip(tables, titles, strict=True)))
        tree = _build_tree(attrs, datasets, name=path.name)
        tree.encoding = encoding
        return as_tape(tree)


def _build_tree(attrs: dict[str, Any], tables: dict[str, xr.Dataset], name: str) -> xr.DataTree:
    """Return a tree with these attributes at its root, and a child for each table."""
    # The children are attached empty. `DataTree.from_dict` copies every variable twice and aligns it.
    tree = xr.DataTree(xr.Dataset(attrs=attrs), children=dict.fromkeys(tables, xr.DataTree()), name=name)
    for table_name, table in tables.items():
        tree.children[table_name]._set_node_data(table)
    return tree


def _variables(
    where: str, columns: dict[str, StoredColumn], data: dict[str, np.ndarray[Any, Any]], commit: OpenedCommit
) -> dict[str, xr.Variable]:
    """Return the variables of a table by name: ``data``, or else columns that are read when they are looked at."""
    group_columns = {name: column for name, column in columns.items() if name.rpartition("/")[0] == where}
    is_small = sum(column.nbytes for column in group_columns.values()) <= SMALL_BYTES
    small = _SmallTable(list(group_columns), commit) if is_small else None
    variables = {}
    for name, column in group_columns.items():
        lazy = indexing.MemoryCachedArray(indexing.LazilyIndexedArray(_TapeArray(column, small, commit)))
        encoding = {"preferred_chunks": dict(zip(column.dims, column.chunks, strict=True))}
        variables[name.rpartition("/")[2]] = xr.Variable(column.dims, data.get(name, lazy), column.attrs, encoding)
    return variables


class _SmallTable:
    """Columns of a small table, all read at the first access to any of them."""

    def __init__(self, names: list[str], commit: OpenedCommit) -> None:
        self._names = names
        self._commit = commit
        self._read = dict[str, np.ndarray[Any, Any]]()

    def __getitem__(self, path: str) -> np.ndarray[Any, Any]:
        if not self._read:
            self._read = dict(zip(self._names, self._commit.read(self._names), strict=True))
        return self._read[path]


class _TapeArray(BackendArray):
    """Lazy column whose errors name the tape; ``table`` is None unless the column's table is small."""

    def __init__(self, column: StoredColumn, table: _SmallTable | None, commit: OpenedCommit) -> None:
        self._name = column.path
        self._table = table
        self._commit = commit
        self.shape = column.shape
        self.dtype = column.dtype

    def __getitem__(self, key: indexing.ExplicitIndexer) -> Any:
        return indexing.explicit_indexing_adapter(key, self.shape, indexing.IndexingSupport.OUTER, self._read)

    def _read(self, key: tuple[Any, ...]) -> Any:
        if self._table is None:
            return self._commit.read([self._name], key)[0]
        store.check_fork()
        rows, *across = key
        values = self._table[self._name][rows]
        return values[..., across[0]] if across else values


class TapeSummary(NamedTuple):
    """State of a tape; the journal of a lost run may hold more.

    ``losses`` are those of all evaluations [nat per byte], ``val_loss`` is the last one, and ``tokens`` were merged by
    then. ``changed``: it is a what-if, or a setting changed while it ran. ``has_weightless_work``: some contributions
    have weight 0, and ``tokens`` includes them.
    """

    merges: int
    val_loss: float | None
    closed: bool
    imported: bool
    losses: tuple[float, ...] = ()
    tokens: float | None = None
    changed: bool = False
    has_weightless_work: bool = False


def read_summary(path: Path) -> TapeSummary:
    """Return the state of a tape, given its run folder or its own folder."""
    folder = RunFolder(path)
    inner = folder.tape if folder.tape.is_dir() else path
    if _is_summarised_from_journal(folder):
        zarr_store = build_in_memory(folder)
    else:
        zarr_store = _read_newest(store.open_repository(inner), inner, folder if held(folder.journal_lock) else None)
    with reading(inner):
        attrs = check_root(read_root_group(zarr_store), inner)
        paths = ("evals/loss", "evals/tokens", "contributions/weight")
        columns = open_columns(zarr_store, attrs["rows"], inner, ["evals", "contributions"], only=paths)
        losses, tokens, weights = read_columns([columns[path] for path in paths])
        return TapeSummary(
            merges=int(attrs["rows"]["merges"]),
            val_loss=float(losses[-1]) if len(losses) else None,
            closed=bool(attrs["closed"]),
            imported=bool(attrs.get("imported")),
            losses=tuple(losses.tolist()),
            tokens=int(tokens[-1]) if len(tokens) else None,
            changed=bool(attrs["rows"]["settings"] or attrs.get("parent")),
            has_weightless_work=bool((weights == 0).any()),
        )


def _is_summarised_from_journal(folder: RunFolder) -> bool:
    """Return whether a run has no tape but a short journal, as one in virtual time has before its first commit."""
    if folder.tape.exists() or not folder.journal.is_file():
        return False
    if folder.journal.stat().st_size > SUMMARY_JOURNAL_BYTES:  # a list of runs must not wait for minutes
        return False
    if is_written(folder):
        return awaits_first_commit(folder)
    return not never_began(folder)
