"""All tables of a tape in memory, filled from slices of the journal."""

from __future__ import annotations

from collections.abc import Callable, Iterator, Mapping
from functools import partial
from typing import Any

import msgspec
import numpy as np

from workbench.protocol.records import FIRST_LEARNER, Kind, Record, learner_of
from workbench.tape.journal.file import PROCESSES_MAX, JournalContents
from workbench.tape.schema import ABORTED, DROPPED, FORGOTTEN, GROUPS, MERGED, OPEN, SKIPPED
from workbench.tape.store.arrays import StoreItem, TableBuffer
from workbench.tape.store.batches import RecordBatch, StringTable, build_record_batch
from workbench.tape.store.row_builders import (
    CHECKPOINT_KINDS,
    SETTING_KINDS,
    ExtraDetails,
    IncarnationRows,
    add_checkpoint,
    add_eval,
    add_fold,
    add_setting,
    add_steps,
    can_hold,
    split_detail,
)
from workbench.tape.store.seq_index import SeqIndex, StoredSeqs

ARRIVAL_COLUMNS = ("bytes", "captured_ns")
MERGE_COLUMNS = ("norm", "outer_digest", "first_ready_ns", "quorum_ns", "grace_ns", "pull_ns", "merge_ns")
LIST_COLUMNS = {
    "steps_captured": "step",
    "c_steps": "c_steps",
    "c_tokens": "c_tokens",
    "weights": "weight",
    "base_versions": "base_version",
    "norms": "norm",
    "cosines": "cosine",
    "digests": "decoded_digest",
}
"""Keys of a merge's detail whose lists have an entry for each contribution, and the columns that hold them."""

_ENDED = {Kind.ROUND_SKIPPED: SKIPPED, Kind.ROUND_ABORTED: ABORTED, Kind.ROUND_RESTARTED: FORGOTTEN}


class RoundRows:
    """Rows of /contributions and /merges; those of earlier commits are taken up from the tables.

    A contribution's row is written whole when its FRAGMENT arrives (fate ``open``). Its fate is filled in with the
    event that decides it, in the same transaction. A row stays ``open`` if no record decides.
    """

    def __init__(self, contributions: TableBuffer, merges: TableBuffer) -> None:
        self.contributions = contributions
        self.merges = merges
        self._open: dict[tuple[int, int], dict[int, int]] = {}
        self._newest: dict[int, int] = {}
        self.incarnations: dict[int, int] = {}
        c = contributions
        fates = c.values("fate")
        for row in (c.settled + np.flatnonzero(fates == OPEN)).tolist():
            self._opened(row, int(c.get(row, "round")), int(c.get(row, "fragment")), int(c.get(row, "learner")))
        for row, fragment in enumerate(merges.values("fragment").tolist(), merges.settled):
            self._newest[fragment] = row

    def settle(self) -> None:
        """Mark the rows that no later record can change."""
        self._open = {key: rows for key, rows in self._open.items() if rows}
        open_rows = (row for rows in self._open.values() for row in rows.values())
        self.contributions.settled = min(open_rows, default=self.contributions.rows)
        self.merges.settled = min(self._newest.values(), default=0)

    def joined(self, record: Record, event: int, reason: int) -> None:
        self.incarnations[learner_of(record.peer)] = record.version

    def _opened(self, row: int, round_: int, fragment: int, learner: int) -> None:
        self._open.setdefault((round_, fragment), {})[learner] = row

    def _row_of(self, record: Record, event: int) -> tuple[int, dict[str, Any]]:
        columns, rest = split_detail(self.contributions, record.detail, ARRIVAL_COLUMNS)
        learner = learner_of(record.peer)
        arrival_ns = record.detail.get("buffered_ns", record.time_ns)
        row = self.contributions.append_row(
            event=event,
            round=record.round,
            fragment=record.fragment,
            learner=learner,
            incarnation=self.incarnations.get(learner, -1),
            base_version=record.base_version,
            step=record.step,
            c_steps=record.steps,
            c_tokens=record.tokens,
            arrival_ns=arrival_ns,
            digest=record.digest,
            fate=OPEN,
            epoch=record.epoch,
            **columns,
        )
        return row, rest

    def arrived(self, record: Record, event: int, codec: int) -> ExtraDetails:
        row, rest = self._row_of(record, event)
        self.contributions.put(row, "codec", codec)
        self._opened(row, record.round, record.fragment, learner_of(record.peer))
        return rest, []

    def dropped(self, record: Record, event: int, reason: int) -> ExtraDetails:
        c = self.contributions
        learner = learner_of(record.peer)
        rows = self._open.get((record.round, record.fragment), {})
        row = rows.get(learner, -1)
        same = row >= 0 and c.get(row, "step") == record.step and c.get(row, "digest") == record.digest
        if not same or record.reason == "duplicate":
            row, rest = self._row_of(record, event)
            absent: list[str] = []
        else:
            del rows[learner]
            known = [key for key in ARRIVAL_COLUMNS if not c.unset(row, key)]
            rest = {k: v for k, v in record.detail.items() if k not in known or c.get(row, k).item() != v}
            absent = [key for key in known if key not in record.detail]
        self._settle(row, DROPPED, event, reason)
        return rest, absent

    def _settle(self, row: int, fate: int, event: int, reason: int) -> None:
        self.contributions.put(row, "fate", fate)
        self.contributions.put(row, "fate_event", event)
        self.contributions.put(row, "reason", reason)

    def merged(self, record: Record, event: int, reason: int) -> ExtraDetails:
        columns, rest = split_detail(self.merges, record.detail, MERGE_COLUMNS)
        merge = self.merges.append_row(
            event=event,
            round=record.round,
            fragment=record.fragment,
            version=record.version,
            base_version=record.base_version,
            setting=record.setting,
            tokens=record.tokens,
            digest=record.digest,
            epoch=record.epoch,
            **columns,
        )
        self._newest[record.fragment] = merge
        learners = _learner_list(record.detail.get("learners"))
        if not learners:
            return rest, []
        rows = [self._contribution_of(record, event, merge, learner) for learner in learners]
        exact = learners == sorted(learners)
        if exact:
            del rest["learners"]
        absent = [key for key in LIST_COLUMNS if key not in record.detail]
        for key, name in LIST_COLUMNS.items():
            if self._fill_list(rows, name, record.detail.get(key)) and exact:
                del rest[key]
        return rest, absent if exact else []

    def _contribution_of(self, record: Record, event: int, merge: int, learner: int) -> int:
        row = self._open.get((record.round, record.fragment), {}).pop(learner, -1)
        if row < 0:
            row = self.contributions.append_row(
                event=event,
                round=record.round,
                fragment=record.fragment,
                learner=learner,
                epoch=record.epoch,
                incarnation=self.incarnations.get(learner, -1),
            )
        self._settle(row, MERGED, event, 0)
        self.contributions.put(row, "merge", merge)
        self.merges.widen(learner + 1)
        self.merges.get(merge, "included")[learner] = 1
        return row

    def _fill_list(self, rows: list[int], name: str, values: Any) -> bool:
        """Put a list into the free cells of ``rows``; return whether the cells now return it."""
        if not isinstance(values, list | tuple) or len(values) != len(rows):
            return False
        column = self.contributions.columns[name]
        cells = column.rows(column.base, self.contributions.rows)
        variable = column.variable
        exact = True
        for row, value in zip(rows, values, strict=True):
            stored = cells[row - column.base].item()
            if not can_hold(variable, value):
                exact = False
            elif stored == variable.fill or stored != stored:
                self.contributions.put(row, name, value)
            elif stored != value:
                exact = False
        return exact

    def ended(self, record: Record, event: int, reason: int) -> None:
        for row in self._open.pop((record.round, record.fragment), {}).values():
            self._settle(row, _ENDED[Kind(record.kind)], event, reason)

    def stamp(self, record: Record, event: int, reason: int) -> None:
        """Note when a merge was committed, or first sent."""
        name = "commit_ns" if record.kind == Kind.MERGE_COMMITTED else "send_ns"
        row = self._newest.get(record.fragment, -1)
        if row >= 0 and self.merges.get(row, "version") == record.version and self.merges.unset(row, name):
            self.merges.put(row, name, record.time_ns)


def _learner_list(value: Any) -> list[int]:
    """Return the learners of a merge; empty if they are missing or not distinct ids."""
    if not isinstance(value, list | tuple) or len(set(map(str, value))) != len(value):
        return []
    return list(value) if all(isinstance(m, int) and 0 <= m < PROCESSES_MAX for m in value) else []


ExtraDetailsByEvent = dict[int, ExtraDetails]
"""Remaining detail and absent keys, by index in the batch."""


class RecorderPlace(msgspec.Struct):
    """Facts with which a recorder continues a tape without reading its old rows."""

    settled: dict[str, int]  # `TableBuffer.settled` by table
    highest_seqs: dict[int, int]  # by process


class TapeTables:
    """The tables of one tape: empty, or from its stored arrays by path (``events/kind``) and its vocabulary.

    With ``stored_seqs`` old events leave the memory. Without the ``place`` of the arrays, whole columns are read.
    """

    def __init__(
        self,
        words: list[str] | None = None,
        arrays: Mapping[str, Any] | None = None,
        stored_seqs: StoredSeqs | None = None,
        place: RecorderPlace | None = None,
    ) -> None:
        self.words = StringTable(words or ())
        self._seqs = SeqIndex(stored_seqs)
        self.tables = {name: TableBuffer(group) for name, group in GROUPS.items()}
        if arrays is not None:
            self._load(arrays, place)
        rounds = self._rounds = RoundRows(self.tables["contributions"], self.tables["merges"])
        incarnations = self.tables["incarnations"]
        self._incarnations = IncarnationRows(self.tables["processes"], incarnations)
        for process, number in zip(
            incarnations.values("process").tolist(), incarnations.values("number").tolist(), strict=True
        ):
            if number >= 0:
                rounds.incarnations[learner_of(process)] = number
        self._adders: dict[int, Callable[[Record, int, int], ExtraDetails | None]] = {
            Kind.FRAGMENT_ARRIVED: rounds.arrived,
            Kind.FRAGMENT_DROPPED: rounds.dropped,
            Kind.MERGED: rounds.merged,
            Kind.MERGE_COMMITTED: rounds.stamp,
            Kind.UPDATE_SENT: rounds.stamp,
            Kind.LEARNER_JOINED: rounds.joined,
            Kind.UPDATE_FOLDED: partial(add_fold, self.tables["folds"]),
            Kind.EVALUATED: partial(add_eval, self.tables["evals"]),
            **dict.fromkeys(_ENDED, rounds.ended),
            **dict.fromkeys(CHECKPOINT_KINDS, partial(add_checkpoint, self.tables["snapshots"])),
            **dict.fromkeys(SETTING_KINDS, partial(add_setting, self.tables["settings"])),
        }
        """Functions of a record, its event and the code of its reason, by kind; None: its whole detail remains."""

    def _load(self, arrays: Mapping[str, Any], place: RecorderPlace | None) -> None:
        for name, table in self.tables.items():
            columns = {v.name: arrays[f"{table.group.where}/{v.name}"] for v in table.group.variables}
            table.load(columns, place.settled.get(name, 0) if place else 0)
        self._seqs.load(self.events, place.highest_seqs if place else None)

    @property
    def events(self) -> int:
        return self.tables["events"].rows

    @property
    def rows(self) -> dict[str, int]:
        return {name: table.rows for name, table in self.tables.items()}

    def metadata(self) -> Iterator[StoreItem]:
        for table in self.tables.values():
            yield from table.metadata(self.words.words)

    def chunks(self) -> Iterator[StoreItem]:
        for table in self.tables.values():
            yield from table.chunks()

    def committed(self) -> None:
        """Note that everything is stored."""
        for table in self.tables.values():
            table.committed()
        self._seqs.forget_old(self.events)

    def place(self) -> RecorderPlace:
        """Settle the rows that are final, and return what is to be stored with the next commit."""
        self._rounds.settle()
        settled = {name: self.tables[name].settled for name in ("contributions", "merges")}
        return RecorderPlace(settled, dict(sorted(self._seqs.highest.items())))

    def enter(self, contents: JournalContents) -> None:
        first = self.events
        if contents.records:
            self._enter_records(contents)
        self._enter_inputs(contents, first)

    def _enter_records(self, contents: JournalContents) -> None:
        events = self.tables["events"]
        batch = build_record_batch(contents.records, events.rows, events.width, self.words, self._seqs)
        processes = self._incarnations.count(batch)
        self.tables["merges"].widen(max(0, processes - FIRST_LEARNER))
        events.widen(processes)
        events.append(batch.columns, len(batch.records))
        self._incarnations.add(batch)
        self._enter_details(batch, self._enter_kinds(batch))

    def _enter_kinds(self, batch: RecordBatch) -> ExtraDetailsByEvent:
        """Add each record to its kind's table; return the remaining details."""
        left: ExtraDetailsByEvent = {i: (rest, []) for i, rest in add_steps(self.tables["steps"], batch).items()}
        reasons = batch.columns["reason"]
        for index in np.flatnonzero(batch.columns["kind"] != Kind.STEP_ENDED).tolist():
            record = batch.records[index]
            add = self._adders.get(record.kind)
            leftover = add(record, batch.first + index, int(reasons[index])) if add else None
            rest, absent = leftover or (record.detail, [])
            if rest or absent:
                left[index] = (rest, absent)
        return left

    def _enter_details(self, batch: RecordBatch, left: ExtraDetailsByEvent) -> None:
        where = sorted(left.keys() | set(batch.has_leftover()))
        slices = [msgspec.msgpack.encode([*left.get(index, ({}, [])), *batch.leftover(index)]) for index in where]
        self._append_slices("details", {"event": batch.first + np.array(where, np.int64)}, slices)

    def _enter_inputs(self, contents: JournalContents, first: int) -> None:
        inputs = contents.inputs
        columns = {
            "process": [i.process for i in inputs],
            "incarnation": [i.incarnation for i in inputs],
            "time_ns": [i.time_ns for i in inputs],
            "event": [first + position for position in contents.positions],
        }
        self._append_slices("inputs", columns, [i.data for i in inputs])

    def _append_slices(self, name: str, columns: dict[str, Any], slices: list[bytes]) -> None:
        """Append rows, each with a slice of the flat bytes."""
        if not slices:
            return
        flat = self.tables[f"{name[:-1]}_bytes"]
        lengths = np.array([len(s) for s in slices], np.int64)
        offsets = flat.rows + np.cumsum(lengths) - lengths
        self.tables[name].append({**columns, "offset": offsets, "bytes": lengths}, len(slices))
        data = np.frombuffer(b"".join(slices), np.uint8)
        flat.append({"data": data}, len(data))
