"""Rows of /processes and /incarnations: who took part in a run, and from when to when."""

import numpy as np

from workbench.protocol.records import FIRST_LEARNER, UNSET, Kind, Record, label_of, learner_of
from workbench.tape.store.arrays import TableBuffer
from workbench.tape.store.batches import RecordBatch
from workbench.tape.store.row_builders import convert_to_int, encode_json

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
    """Builder of /processes and /incarnations, which continues from the rows that they have.

    The supervisor counts the starts of a process (``start_number``), and the syncer its incarnations (``number``). A
    start makes a row without an incarnation number, and the join adds it. A learner that rejoins without a restart gets
    a new row with the same start number. Either number is stored as `UNSET` while it is unknown.
    """

    def __init__(self, processes: TableBuffer, incarnations: TableBuffer) -> None:
        self.processes = processes
        self.incarnations = incarnations
        self._numbered_rows: dict[tuple[int, int], int] = {}  # by process and incarnation number
        self._unnumbered_rows: dict[int, list[int]] = {}  # by process

        for row, (process, number) in enumerate(self.list_incarnations()):
            if number < 0:
                self._unnumbered_rows.setdefault(process, []).append(row)
            else:
                self._numbered_rows[process, number] = row

    def list_incarnations(self) -> list[tuple[int, int]]:
        """Return the process and the incarnation number of each row."""
        processes = self.incarnations.view_unsettled("process").tolist()
        numbers = self.incarnations.view_unsettled("number").tolist()
        return list(zip(processes, numbers, strict=True))

    def add_processes(self, batch: RecordBatch) -> int:
        """Extend /processes up to the highest process that a batch mentions, and return the table's length."""
        highest_process = max(
            int(batch.columns["process"].max()),
            int(batch.columns["peer"].max()),
            batch.columns["clock"].shape[1] - 1,  # a vector clock has an entry for each process
        )
        for process in range(self.processes.rows, highest_process + 1):
            label = label_of(process)
            if process >= FIRST_LEARNER:
                self.processes.append_row(label=label, kind="learner", learner=learner_of(process))
            else:
                self.processes.append_row(label=label, kind=label, learner=UNSET)
        return self.processes.rows

    def add_incarnations(self, batch: RecordBatch) -> None:
        """Apply a batch's lifecycle records. An incarnation that none announces begins with its own first record.

        An incarnation is one life of a process. A new one begins at each start, and when a lost learner rejoins.
        """
        first_indices = _find_first_records(batch)
        is_lifecycle = np.isin(batch.columns["kind"], np.array(LIFECYCLE_KINDS, np.int16))
        lifecycle_indices = set(np.flatnonzero(is_lifecycle).tolist())

        for index in sorted(first_indices | lifecycle_indices):
            record = batch.records[index]
            event = batch.first_event + index
            if index in lifecycle_indices:
                self._apply_lifecycle_record(record, event)
            if index in first_indices:
                self._find_or_add_row(record.process, record.incarnation, record, event)

    def _apply_lifecycle_record(self, record: Record, event: int) -> None:
        """Begin, describe or end the incarnation that a record is about.

        In a record about a ``peer``, ``value`` is the peer's start number, and ``version`` its incarnation number.
        """
        if record.kind == Kind.SYNCER_STARTED:
            row = self._find_or_add_row(record.process, record.incarnation, record, event)
            self._store_identity(row, record)

        elif record.kind == Kind.PROCESS_STARTED:
            row = self._append_row(record.peer, UNSET, record, event)
            self.incarnations.put(row, "start_number", convert_to_int(record.value))
            self._unnumbered_rows.setdefault(record.peer, []).append(row)
            self._store_identity(row, record)

        elif record.kind == Kind.LEARNER_JOINED:
            start_number = convert_to_int(record.value)
            row = self._find_or_add_row(record.peer, record.version, record, event, start_number)
            self.incarnations.put(row, "first_step", record.step)
            self._store_identity(row, record)

        elif record.kind == Kind.STATE_ADOPTED:
            row = self._find_or_add_row(record.process, record.incarnation, record, event)
            if self.incarnations.is_unset(row, "state_from"):
                self.incarnations.put(row, "state_from", record.reason)  # where its first state came from
            self._store_identity(row, record)

        elif record.kind == Kind.LEARNER_LOST:
            lost_row = self._numbered_rows.get((record.peer, record.version))
            if lost_row is not None:
                self._end_incarnation(lost_row, record, event)

        elif record.kind == Kind.PROCESS_ENDED:
            for row in self._find_rows(record.peer, start_number=convert_to_int(record.value)):
                self._end_incarnation(row, record, event)

    def _find_or_add_row(self, process: int, number: int, record: Record, event: int, start_number: int = UNSET) -> int:
        """Return the row of a process's incarnation ``number``. Each start or rejoin begins an incarnation.

        A new one takes the row of a process start that has no incarnation number yet, or else begins with this record.
        ``start_number`` counts only the starts, and ``event`` is the record's row in /events.
        """
        row = self._numbered_rows.get((process, number))
        if row is not None:
            return row

        row = self._pop_unnumbered_row(process, start_number)
        if row is not None:
            self.incarnations.put(row, "number", number)
        else:
            row = self._append_row(process, number, record, event)
            if start_number >= 0:
                self.incarnations.put(row, "start_number", start_number)
                self._inherit_identity(row, process, start_number)

        self._numbered_rows[process, number] = row
        return row

    def _pop_unnumbered_row(self, process: int, start_number: int) -> int | None:
        """Claim the newest row of this start, or with `UNSET` of any start, that still lacks an incarnation number."""
        rows = self._unnumbered_rows.get(process, [])
        for row in reversed(rows):
            if start_number == UNSET or self.incarnations.get(row, "start_number") == start_number:
                rows.remove(row)
                return row
        return None

    def _append_row(self, process: int, number: int, record: Record, event: int) -> int:
        """Append an incarnation that begins with this record, and return its row."""
        return self.incarnations.append_row(
            process=process, number=number, start_ns=record.time_ns, start_event=event, start_number=UNSET
        )

    def _find_rows(self, process: int, start_number: int) -> list[int]:
        """Return the rows of all incarnations that belong to one start of a process: each rejoin adds one."""
        is_process = self.incarnations.view_unsettled("process") == process  # in this table, the whole column
        is_start = self.incarnations.view_unsettled("start_number") == start_number
        return np.flatnonzero(is_process & is_start).tolist()

    def _inherit_identity(self, row: int, process: int, start_number: int) -> None:
        """Copy host, pid and fingerprint from the previous incarnation of the same start, if there is one.

        A start is one launch of a process. Rejoining without a restart adds an incarnation, here ``row``.
        """
        earlier_rows = [other for other in self._find_rows(process, start_number) if other != row]
        if not earlier_rows:
            return
        for name in ("host", "pid", "fingerprint"):
            value = self.incarnations.get(earlier_rows[-1], name)
            self.incarnations.put(row, name, value)

    def _store_identity(self, row: int, record: Record) -> None:
        """Store the host, pid and fingerprint of a record's detail, as far as it has valid ones."""
        host = record.detail.get("host")
        if isinstance(host, str):
            self.incarnations.put(row, "host", host)

        pid = record.detail.get("pid")
        if isinstance(pid, int) and 0 <= pid < 2**63:
            self.incarnations.put(row, "pid", pid)

        fingerprint = record.detail.get("fingerprint")  # software versions and device
        if fingerprint:
            self.incarnations.put(row, "fingerprint", encode_json(fingerprint))

    def _end_incarnation(self, row: int, record: Record, event: int) -> None:
        """Store when and why an incarnation ended, unless an earlier record has ended it."""
        if self.incarnations.is_unset(row, "end_event"):
            self.incarnations.put(row, "end_ns", record.time_ns)
            self.incarnations.put(row, "end_event", event)
            self.incarnations.put(row, "why_ended", record.reason)


def _find_first_records(batch: RecordBatch) -> set[int]:
    """Return the index of the first record that each incarnation of each process has in a batch."""
    # Both columns are int32, so one int64 identifies the pair.
    high_bits = batch.columns["process"].astype(np.int64) << 32
    low_bits = batch.columns["incarnation"].astype(np.int64) & 0xFFFFFFFF
    _pairs, first_indices = np.unique(high_bits | low_bits, return_index=True)
    return set(first_indices.tolist())
