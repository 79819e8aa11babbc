"""Rows that come from a single record: processes, incarnations, steps, folds, evaluations, settings, checkpoints."""

from __future__ import annotations

import json
from collections.abc import Collection, Mapping
from itertools import chain
from operator import itemgetter
from typing import Any

import numpy as np

from workbench.protocol.records import FIRST_LEARNER, SYNCER, Kind, Record, label_of, learner_of
from workbench.tape.schema import VariableSpec
from workbench.tape.store.arrays import TableBuffer
from workbench.tape.store.batches import ColumnarRecords, RecordBatch

LIFECYCLE_KINDS = (
    Kind.SYNCER_STARTED,
    Kind.LEARNER_JOINED,
    Kind.LEARNER_LOST,
    Kind.STATE_ADOPTED,
    Kind.PROCESS_STARTED,
    Kind.PROCESS_ENDED,
)
"""Kinds of record that start, describe or end an incarnation."""


class IncarnationRows:
    """Rows of /processes and /incarnations.

    A supervisor's start of a process makes a row without an incarnation number; the syncer's WELCOME adds the number. A
    re-join makes a new row of the same process start.
    """

    def __init__(self, processes: TableBuffer, incarnations: TableBuffer) -> None:
        self.processes = processes
        self.incarnations = incarnations
        self._row: dict[tuple[int, int], int] = {}
        self._unnumbered: dict[int, list[int]] = {}
        pairs = zip(incarnations.values("process").tolist(), incarnations.values("number").tolist(), strict=True)
        for row, (process, number) in enumerate(pairs):
            if number < 0:
                self._unnumbered.setdefault(process, []).append(row)
            else:
                self._row[process, number] = row

    def count(self, batch: RecordBatch) -> int:
        """Add the processes in a batch; return their total number."""
        peers = batch.columns["peer"]
        highest = max(int(batch.columns["process"].max()), int(peers.max()), batch.columns["clock"].shape[1] - 1)
        for process in range(self.processes.rows, highest + 1):
            learner = process >= FIRST_LEARNER
            label = label_of(process)
            self.processes.append_row(
                label=label, kind="learner" if learner else label, learner=learner_of(process) if learner else -1
            )
        return self.processes.rows

    def add(self, batch: RecordBatch) -> None:
        """Add a batch's records about incarnations, and incarnations that no record announced."""
        incarnation = batch.columns["process"].astype(np.int64) << 32 | (
            batch.columns["incarnation"].astype(np.int64) & 0xFFFFFFFF
        )
        firsts = set(np.unique(incarnation, return_index=True)[1].tolist())
        is_lifecycle = np.isin(batch.columns["kind"], np.array(LIFECYCLE_KINDS, np.int16))
        for index in sorted(firsts | set(np.flatnonzero(is_lifecycle).tolist())):
            record = batch.records[index]
            if record.kind in LIFECYCLE_KINDS:
                self._add_lifecycle_record(record, batch.first + index)
            if index in firsts and (record.process, record.incarnation) not in self._row:
                self._begin(record.process, record.incarnation, record, batch.first + index)

    def _add_lifecycle_record(self, record: Record, event: int) -> None:
        kind = record.kind
        peer = record.peer
        if kind == Kind.SYNCER_STARTED:
            self._describe(self._begin(record.process, record.incarnation, record, event), record)
        elif kind == Kind.PROCESS_STARTED:
            row = self._new(peer, -1, record, event)
            self.incarnations.put(row, "start_number", _whole(record.value))
            self._unnumbered.setdefault(peer, []).append(row)
            self._describe(row, record)
        elif kind == Kind.LEARNER_JOINED:
            row = self._begin(peer, record.version, record, event, _whole(record.value))
            self.incarnations.put(row, "first_step", record.step)
            self._describe(row, record)
        elif kind == Kind.STATE_ADOPTED:
            row = self._begin(record.process, record.incarnation, record, event)
            if not self.incarnations.get(row, "state_from"):
                self.incarnations.put(row, "state_from", record.reason)
            self._describe(row, record)
        elif kind == Kind.LEARNER_LOST:
            self._end(self._row.get((peer, record.version), -1), record, event)
        elif kind == Kind.PROCESS_ENDED:
            for row in self._of_start(peer, _whole(record.value)):
                self._end(row, record, event)

    def _begin(self, process: int, number: int, record: Record, event: int, start: int = -1) -> int:
        """Return the row of (process, number): a known one, a start without a number yet, or a new one."""
        row = self._row.get((process, number), -1)
        if row >= 0:
            return row
        waiting = self._unnumbered.get(process, [])
        match = [r for r in waiting if start in (-1, int(self.incarnations.get(r, "start_number")))]
        if match:
            row = match[-1]
            waiting.remove(row)
            self.incarnations.put(row, "number", number)
        else:
            row = self._new(process, number, record, event)
            self._inherit(row, process, start)
        self._row[process, number] = row
        return row

    def _new(self, process: int, number: int, record: Record, event: int) -> int:
        return self.incarnations.append_row(
            process=process, number=number, start_ns=record.time_ns, start_event=event, start_number=-1
        )

    def _inherit(self, row: int, process: int, start: int) -> None:
        if start < 0:
            return
        self.incarnations.put(row, "start_number", start)
        for older in [r for r in self._of_start(process, start) if r != row][-1:]:
            for name in ("host", "pid", "fingerprint"):
                self.incarnations.put(row, name, self.incarnations.get(older, name))

    def _of_start(self, process: int, start: int) -> list[int]:
        processes = self.incarnations.values("process")
        starts = self.incarnations.values("start_number")
        return [int(row) for row in np.flatnonzero((processes == process) & (starts == start))]

    def _describe(self, row: int, record: Record) -> None:
        detail = record.detail
        if isinstance(detail.get("host"), str):
            self.incarnations.put(row, "host", detail["host"])
        if isinstance(detail.get("pid"), int) and 0 <= detail["pid"] < 2**63:
            self.incarnations.put(row, "pid", detail["pid"])
        if detail.get("fingerprint"):
            self.incarnations.put(row, "fingerprint", encode_json(detail["fingerprint"]))

    def _end(self, row: int, record: Record, event: int) -> None:
        if row >= 0 and self.incarnations.unset(row, "end_event"):
            self.incarnations.put(row, "end_ns", record.time_ns)
            self.incarnations.put(row, "end_event", event)
            self.incarnations.put(row, "why_ended", record.reason)


def encode_json(value: Any) -> str:
    """Return a value as JSON text; bytes as hex."""
    return json.dumps(value, sort_keys=True, default=lambda v: v.hex() if isinstance(v, bytes) else str(v))


def _whole(value: float) -> int:
    """Return a whole number from a float column, -1 if it holds none."""
    return int(value) if value == value and abs(value) < 2**53 else -1


STEP_COLUMNS = ("batch", "accumulation", "start_ns", "end_ns", "injected_ns", "waited_ns")
FOLD_COLUMNS = ("reference", "included", "anew")
EVAL_COLUMNS = ("seconds",)
"""Columns that hold the values of a detail with the same keys."""
STEP_METRICS = ("learning_rate", "grad_norm")
"""Columns of /steps that hold the values of a step's ``measures`` with the same keys."""
FRAGMENTS_MAX = 65536

Leftover = dict[int, dict[str, Any]]
"""Remaining detail, by index in the batch."""


def add_steps(table: TableBuffer, batch: RecordBatch) -> Leftover:
    """Append the STEP_ENDED records of a batch to /steps."""
    where = np.flatnonzero(batch.columns["kind"] == Kind.STEP_ENDED)
    if not len(where):
        return {}
    take = {name: batch.columns[name][where] for name in ("process", "incarnation", "tokens", "epoch")}
    if isinstance(batch.records, ColumnarRecords):
        ends = batch.columns["time_ns"][where]
        columns: dict[str, Any] = {"start_ns": batch.records.step_column("start_ns"), "end_ns": ends}
        columns |= {"injected_ns": 0, "waited_ns": 0}
        rest = Leftover()
    else:
        metrics, details = _step_metrics([batch.records[i].detail for i in where.tolist()])
        columns, rest = _step_details(table, details)
        columns |= metrics
    table.append(
        {
            **take,
            **columns,
            "event": batch.first + where,
            "learner": take["process"] - FIRST_LEARNER,
            "n": batch.columns["step"][where],
            "g": batch.columns["global_step"][where],
            "loss": batch.columns["value"][where],
        },
        len(where),
    )
    return {int(where[i]): left for i, left in rest.items()}


def _step_metrics(details: list[Mapping[str, Any]]) -> tuple[dict[str, Any], list[Mapping[str, Any]]]:
    """Return the columns of `STEP_METRICS`, and the details without those ``measures`` that the columns hold whole."""
    columns = {name: np.full(len(details), np.nan) for name in STEP_METRICS}
    rest = list(details)
    for row, detail in enumerate(details):
        metrics = detail.get("measures")
        if not metrics or not isinstance(metrics, dict):
            continue
        names = [name for name in STEP_METRICS if isinstance(value := metrics.get(name), float) and value == value]
        for name in names:
            columns[name][row] = metrics[name]
        if len(names) == len(metrics):
            rest[row] = {key: value for key, value in detail.items() if key != "measures"}
    return columns, rest


def _step_details(table: TableBuffer, details: list[Mapping[str, Any]]) -> tuple[dict[str, Any], Leftover]:
    """Return the columns of all details, at once if all have the same keys and these are known, else one by one."""
    keys = [key for key in STEP_COLUMNS if key in details[0]]
    try:
        values = list(map(itemgetter(*keys), details)) if len(keys) > 1 else []
    except KeyError:
        values = []
    if values and set(map(len, details)) == {len(keys)} and set(map(type, chain.from_iterable(values))) == {int}:
        try:
            matrix = np.array(values, np.int64)
        except OverflowError:
            matrix = np.full((1, 1), -1)
        if matrix.min() >= 0:
            return dict(zip(keys, matrix.T, strict=True)), {}
    columns = {name: np.full(len(details), -1, np.int64) for name in STEP_COLUMNS}
    rest: Leftover = {}
    for i, detail in enumerate(details):
        fields, left = split_detail(table, detail, STEP_COLUMNS)
        for name, value in fields.items():
            columns[name][i] = value
        if left:
            rest[i] = left
    return columns, rest


ExtraDetails = tuple[Mapping[str, Any], list[str]]
"""Remaining detail, and keys that the tables hold but the detail does not."""


def add_fold(table: TableBuffer, record: Record, event: int, reason: int) -> ExtraDetails:
    columns, rest = split_detail(table, record.detail, FOLD_COLUMNS)
    table.append_row(event=event, **columns)
    return rest, []


def add_eval(table: TableBuffer, record: Record, event: int, reason: int) -> ExtraDetails:
    columns, rest = split_detail(table, record.detail, EVAL_COLUMNS)
    row = table.append_row(
        event=event, time_ns=record.time_ns, merges=record.steps, tokens=record.tokens, loss=record.value, **columns
    )
    if _put_versions(table, row, record.detail.get("versions")):
        del rest["versions"]
    return rest, []


def _put_versions(table: TableBuffer, row: int, versions: Any) -> bool:
    """Put the version of each fragment into a row; return whether its cells return them."""
    variable = table.group.variable("versions")
    if not isinstance(versions, list | tuple) or not 0 < len(versions) <= FRAGMENTS_MAX:
        return False
    if not all(can_hold(variable, version) for version in versions):
        return False
    table.widen(len(versions))
    table.get(row, "versions")[: len(versions)] = versions
    return True


SETTING_KINDS = (Kind.SETTING_CHANGED, Kind.SETTING_APPLIED)


def add_setting(table: TableBuffer, record: Record, event: int, reason: int) -> None:
    """Append a row for each key of an accepted change, or note from where a change acted."""
    if record.kind == Kind.SETTING_APPLIED:
        _applied(table, record)
        return
    values = record.detail.get("values")
    for key, value in (values if isinstance(values, dict) else {}).items():
        table.append_row(
            revision=record.setting,
            key=str(key),
            value=encode_json(value),
            who=str(record.detail.get("who", "")),
            event=event,
            time_ns=record.time_ns,
            epoch=record.epoch,
        )


def _applied(table: TableBuffer, record: Record) -> None:
    if record.process >= FIRST_LEARNER:
        name = "first_step"
        value = record.step
    else:
        name = "first_round"
        value = record.round
    for row in np.flatnonzero(table.values("revision") == record.setting).tolist():
        if table.unset(row, name) and value >= 0:
            table.put(row, name, value)


_LIMITS = {"int8": (-128, 127), "int16": (-(2**15), 2**15 - 1), "int32": (-(2**31), 2**31 - 1)}
_INT64 = (-(2**63), 2**63 - 1)
_UINT64 = (0, 2**64 - 1)


def can_hold(variable: VariableSpec, value: Any) -> bool:
    """Return whether the column returns ``value`` as an equal value that is not its fill."""
    if variable.dtype == "float64":
        return (isinstance(value, float) and value == value) or (isinstance(value, int) and abs(value) <= 2**53)
    if not isinstance(value, int):
        return False
    low, high = _UINT64 if variable.dtype == "uint64" else _LIMITS.get(variable.dtype, _INT64)
    return low <= value <= high and value != variable.fill


def split_detail(
    table: TableBuffer, detail: Mapping[str, Any], names: Collection[str]
) -> tuple[dict[str, Any], dict[str, Any]]:
    """Split a detail into the values of the columns with these names, and the rest."""
    columns = {k: v for k, v in detail.items() if k in names and can_hold(table.columns[k].variable, v)}
    return columns, {key: value for key, value in detail.items() if key not in columns}


CHECKPOINT_KINDS = frozenset(
    (Kind.SNAPSHOT_RECORDED, Kind.STATE_LEFT, Kind.SNAPSHOT_COMPLETED, Kind.SNAPSHOT_ABANDONED)
)
"""Kinds that start, complete or end the rows of a checkpoint."""

TAKEN, COMPLETE, ABANDONED = range(3)


def add_checkpoint(table: TableBuffer, record: Record, event: int, reason: int) -> None:
    """Start the row of a process in a checkpoint, or set the checkpoint's fate."""
    number = _whole(record.value)
    if record.kind == Kind.SNAPSHOT_RECORDED:
        _recorded(table, record, event, number)
    elif record.kind == Kind.STATE_LEFT:
        if record.peer == SYNCER:
            for row in _rows(table, number, record.process):
                table.put(row, "digest", record.digest)
                size = record.detail.get("bytes")
                table.put(row, "bytes", size if isinstance(size, int) and 0 <= size < 2**62 else -1)
    else:
        parts = record.detail.get("parts")
        for row in _rows(table, number, None):
            process = int(table.get(row, "process"))
            is_complete = record.kind == Kind.SNAPSHOT_COMPLETED and (
                process == SYNCER or (isinstance(parts, dict) and str(learner_of(process)) in parts)
            )
            table.put(row, "fate", COMPLETE if is_complete else ABANDONED)
            table.put(row, "reason", record.reason)
            if process == SYNCER:
                table.put(row, "digest", record.digest)


def _recorded(table: TableBuffer, record: Record, event: int, number: int) -> None:
    learner = learner_of(record.process) if record.process >= FIRST_LEARNER else -1
    row = table.append_row(
        event=event,
        snapshot=number,
        process=record.process,
        learner=learner,
        step=record.step,
        seq=record.seq,
        time_ns=record.time_ns,
        epoch=record.epoch,
        fate=TAKEN,
    )
    _put_versions(table, row, record.detail.get("versions" if record.process == SYNCER else "base"))


def _rows(table: TableBuffer, number: int, process: int | None) -> list[int]:
    mask = table.values("snapshot") == number
    if process is not None:
        mask &= table.values("process") == process
    return [int(row) for row in np.flatnonzero(mask)]
