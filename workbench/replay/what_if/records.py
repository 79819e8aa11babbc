"""Selection of a tape's records, and their comparison with recomputed ones."""

from collections.abc import Iterable, Iterator
from operator import attrgetter
from typing import Any

from workbench.algorithms.logged.entries import without_entries
from workbench.protocol.records import Kind, Record, same

type RecordId = tuple[int, int]
"""The process that made a record, and its ``seq``."""

get_record_id = attrgetter("process", "seq")

VALUE_COLUMNS: dict[int, set[str]] = {
    Kind.STATE_ADOPTED: {"digest", "tokens"},
    Kind.RESTORED: {"digest"},
    Kind.STATE_LEFT: {"digest"},
    Kind.STATE_SENT: {"digest"},
    Kind.CHECKPOINT_COMPLETED: {"digest", "detail"},
    Kind.STEP_ENDED: {"value", "detail"},
    Kind.UPDATE_FOLDED: {"steps", "tokens", "value", "reason"},
    Kind.FRAGMENT_CAPTURED: {"steps", "tokens", "digest", "value"},  # the value is the codec's error
    Kind.SETTING_APPLIED: {"detail"},
    Kind.FRAGMENT_ARRIVED: {"steps", "tokens", "digest"},
    Kind.FRAGMENT_BUFFERED: {"steps", "tokens", "digest"},
    Kind.FRAGMENT_DROPPED: {"steps", "tokens", "digest", "detail"},
    Kind.MERGED: {"steps", "tokens", "digest", "reason", "detail"},
    Kind.EVALUATED: {"value", "tokens", "detail"},
}
"""Columns that a change of arithmetic may alter, by kind of record. All other columns belong to the schedule."""


def select_records(records: Iterable[Record], *kinds: Kind) -> Iterator[Record]:
    return (record for record in records if record.kind in kinds)


def begins_process(record: Record) -> bool:
    """Return whether a learner's record is that of its first state in a process: initial weights, or a checkpoint."""
    return record.kind == Kind.RESTORED or (record.kind == Kind.STATE_ADOPTED and record.reason == "initial")


def has_other_schedule(recorded: Record, recomputed: Record) -> bool:
    """Return whether two records differ in their schedule, that is, in more than computed values.

    It ignores the `VALUE_COLUMNS`, and in ``detail`` what custom parts logged and the time that they were told.
    """
    if recorded == recomputed:
        return False
    value_columns = VALUE_COLUMNS.get(recorded.kind, ())
    return not all(
        same(_read_schedule(recorded, column), _read_schedule(recomputed, column))
        for column in Record.__struct_fields__
        if column not in value_columns
    )


def _read_schedule(record: Record, column: str) -> Any:
    """Return the value of a record's column, as far as it belongs to the schedule.

    A ``detail`` comes without the values that custom parts have logged, and without the ``time_s`` that they were told.
    """
    if column != "detail":
        return getattr(record, column)
    return {key: value for key, value in without_entries(record.detail).items() if key != "time_s"}
