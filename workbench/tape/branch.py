"""The past that a branch shares with its parent: a copy of the journal's bytes, and hard links to tape and checkpoint.

Icechunk never changes a file, so the two runs cannot affect each other, and either can be deleted.
"""

import shutil
from collections.abc import Mapping
from pathlib import Path
from typing import Any

import numpy as np
import xarray as xr

from workbench.datasets.stdlib import link_or_copy
from workbench.tape.checkpoints.machine_states import MachineStates
from workbench.tape.commit_builder import PLACE
from workbench.tape.errors import TapeError, reading
from workbench.tape.journal.file import JournalWriter, find_header_end, read_header
from workbench.tape.run_folder import RunFolder
from workbench.tape.schema import GROUPS, OPEN
from workbench.tape.store import repository
from workbench.tape.store.arrays import TableBuffer, encode_group_metadata
from workbench.tape.store.columns import (
    StoredColumn,
    build_root_attributes,
    encode_header_attributes,
    open_columns,
    read_root_group,
)
from workbench.tape.store.ranges import count_rows_below
from workbench.tape.store.tables import RecorderPlace, TapeTables
from workbench.training.checkpoints.checkpoint_files import HISTORY

COPY_BYTES = 256 << 10
"""Size of one read of the parent's journal. A block that stays in the processor's cache is copied much faster."""
OF_MILESTONES = {
    "processes": (),
    "incarnations": ("start_event", "end_event"),
    "settings": ("event",),
    "snapshots": ("event",),
}
"""Small tables that the milestones alone determine, with their columns that name events."""
DECIDED_LATER = ("fate_event", "reason", "merge", "weight", "rule_weight", "norm", "cosine", "decoded_digest")
"""Columns of a contribution that are filled with its fate."""


def share_past(tape: xr.DataTree, parent: RunFolder, branch: RunFolder, header: Any, states: MachineStates) -> int:
    """Give a new run folder its parent's journal and tape up to ``states``; return the journal's length [bytes].

    ``tape`` is the parent's, ``header`` the branch's. If the tape cannot be shared, the recorder builds it anew.
    """
    JournalWriter(branch.journal, header).close()
    with parent.journal.open("rb") as source, branch.journal.open("ab") as target:
        for start in range(source.seek(find_header_end(parent.journal)), states.place.offset, COPY_BYTES):
            target.write(source.read(min(COPY_BYTES, states.place.offset - start)))
    try:
        link_tape(parent.tape, branch.tape)
        _cut_tape(tape, branch, states)
    except OSError, TapeError:
        shutil.rmtree(branch.tape, ignore_errors=True)
    return branch.journal.stat().st_size


def share_checkpoint(parent: RunFolder, branch: RunFolder, number: int) -> None:
    """Link a checkpoint, unless a live parent has just removed it. Its history names a place in the other journal."""
    source = parent.checkpoints / str(number)
    target = branch.checkpoints / str(number)
    try:
        shutil.copytree(source, target, copy_function=link_or_copy, ignore=shutil.ignore_patterns(HISTORY))
    except OSError:
        shutil.rmtree(target, ignore_errors=True)


def link_tape(source: Path, target: Path) -> None:
    """Link the files of a tape's newest commit; `TapeError` if a recorder may have compacted it meanwhile."""
    store = repository.open_repository(source)
    with reading(source):
        commit = store.lookup_branch(repository.BRANCH)
        shutil.copytree(source, target, copy_function=link_or_copy)
        if store.lookup_branch(repository.BRANCH) != commit:
            raise TapeError(f"{source} changed while it was linked")


def _cut_tape(tape: xr.DataTree, branch: RunFolder, states: MachineStates) -> None:
    """Commit the linked tape as it was at ``states``, under the branch's header."""
    store = repository.open_repository(branch.tape, as_writer=True)
    with reading(branch.tape):
        commit = repository.read_store(store)
        attrs = read_root_group(commit)
        columns = open_columns(commit, attrs["rows"], branch.tape)
        tables = _milestone_tables(states)
        if attrs["journal_offset"] < states.place.offset or attrs["rows"]["processes"] != tables["processes"].rows:
            raise TapeError("the stored tape lacks events before the branch, or has columns for later learners")
        rows = _rows_at(tape, columns, states)
        settled = _settled_rows(columns, rows, states.place.events)
        for name, count in rows.items():
            group = GROUPS[name]
            tables[name] = TableBuffer(group)
            arrays = {variable.name: columns[f"{group.where}/{variable.name}"] for variable in group.variables}
            tables[name].load(arrays, settled.get(name, 0), count)
            tables[name].mark_metadata_dirty()
    _undo_later_records(tables["contributions"], tables["merges"], states)
    root = build_root_attributes(
        encode_header_attributes(read_header(branch.journal)),
        words=attrs["words"],
        journal_offset=branch.journal.stat().st_size,
        rows={name: table.rows for name, table in tables.items()},
        closed=False,
    )
    root[PLACE] = RecorderPlace(settled, states.last_seqs)
    metadata = [item for table in tables.values() for item in table.encode_metadata(attrs["words"])]
    chunks = [item for table in tables.values() for item in table.encode_chunks()]
    repository.commit(store, [("zarr.json", encode_group_metadata(root)), *metadata], chunks, "branch")


def _milestone_tables(states: MachineStates) -> dict[str, TableBuffer]:
    """Return the small tables, built anew: later records change their rows in many ways."""
    rebuilt = TapeTables()
    rebuilt.add_records(list(states.milestones.values()))
    events = np.array([*states.milestones, -1])
    for name, event_columns in OF_MILESTONES.items():
        for column in event_columns:
            values = rebuilt.tables[name].view_unsettled(column)
            values[:] = events[values]
    return {name: rebuilt.tables[name] for name in OF_MILESTONES}


def _rows_at(tape: xr.DataTree, columns: Mapping[str, StoredColumn], states: MachineStates) -> dict[str, int]:
    """Return the length of each large table at ``states``."""
    rows = {"events": states.place.events, "inputs": states.place.inputs}
    for name in ("steps", "folds", "contributions", "merges", "evals", "details"):
        rows[name] = count_rows_below(tape[name].dataset["event"], states.place.events)
    for name, flat in (("details", "detail_bytes"), ("inputs", "input_bytes")):
        rows[flat] = int(columns[f"{name}/offset"][rows[name] - 1] + columns[f"{name}/bytes"][rows[name] - 1])
    return rows


def _settled_rows(columns: Mapping[str, StoredColumn], rows: Mapping[str, int], events: int) -> dict[str, int]:
    """Return the first row that a later record may change, as `RoundRows.settle` does."""
    decided_at = columns["contributions/fate_event"][: rows["contributions"]]
    still_open = np.flatnonzero((decided_at < 0) | (decided_at >= events))
    _, from_the_end = np.unique(columns["merges/fragment"][: rows["merges"]][::-1], return_index=True)
    return {
        "contributions": int(still_open.min(initial=rows["contributions"])),
        "merges": rows["merges"] - 1 - int(from_the_end.max()),
    }


def _undo_later_records(contributions: TableBuffer, merges: TableBuffer, states: MachineStates) -> None:
    """Empty the cells of earlier rows that records after ``states`` have filled."""
    for row in (
        contributions.settled + np.flatnonzero(contributions.view_unsettled("fate_event") >= states.place.events)
    ).tolist():
        contributions.put(row, "fate", OPEN)
        for name in DECIDED_LATER:
            contributions.put(row, name, contributions.group.variable(name).fill)
    for name in ("commit_ns", "send_ns"):
        for row in (merges.settled + np.flatnonzero(merges.view_unsettled(name) > states.place.time_ns)).tolist():
            merges.put(row, name, merges.group.variable(name).fill)
