"""Values of ``wb.log`` in the syncer's machine: those that its own parts log, and the latest ones for a policy."""

from collections.abc import Iterable, Iterator
from contextlib import contextmanager
from typing import TYPE_CHECKING

import msgspec

from workbench.algorithms.context import LatestValues
from workbench.algorithms.logged.collector import LogCollector
from workbench.algorithms.logged.entries import (
    NAMES_MAX,
    NUMBERS_MAX,
    LogEntry,
    describe_form,
    encode_numbers,
    get_entries,
    read_value,
    with_entries,
)
from workbench.config.combinations import FIXED
from workbench.protocol.records import Record

if TYPE_CHECKING:
    from workbench.protocol.syncer.state import Round, SyncerCore, SyncerState


def latest(state: SyncerState) -> LatestValues:
    """Return the newest value of each name in the journal, of any process; a dict has the newest of each key."""
    return LatestValues({name: read_value(entry) for name, entry in (state.logged or {}).items()})


def note(state: SyncerState, records: Iterable[Record]) -> None:
    """Keep the values in new records, if the run has a policy or a trigger that could read them."""
    if state.fixed.work == FIXED and state.policy_view is msgspec.UNSET:
        return
    for record in records:
        for entry in get_entries(record.detail):
            if "refused" not in entry:
                _keep(state, entry)


def _keep(state: SyncerState, entry: LogEntry) -> None:
    if state.logged is msgspec.UNSET:
        state.logged = {}
    earlier = state.logged.get(entry["name"])
    is_refused = describe_form(earlier) != describe_form(entry) if earlier else len(state.logged) >= NAMES_MAX
    if is_refused:
        return
    if earlier and "labels" in entry and len(earlier["labels"]) <= NUMBERS_MAX:  # a merge has only some tensors
        values = read_value(earlier) | read_value(entry)
        entry = {**entry, "labels": list(values), "numbers": encode_numbers(list(values.values()))}
    state.logged[entry["name"]] = entry


@contextmanager
def recording(core: SyncerCore) -> Iterator[None]:
    """Add what is logged in this context to the syncer's last record, which must be one of the present input.

    A record of their own would renumber all later ones, and a probe would no longer keep the schedule of a what-if.
    """
    with LogCollector() as collector:
        try:
            yield
        finally:
            if collector.entries:
                amend_last_record(core, collector.entries)


@contextmanager
def collect_in_round(round_: Round) -> Iterator[None]:
    """Keep what is logged in this context in a round, for `attach_to_last_record`."""
    with LogCollector() as collector:
        try:
            yield
        finally:
            if collector.entries:
                # A guard may have a merge repeated, and only the last calls count.
                repeated = {entry["source"] for entry in collector.entries}
                earlier = [entry for entry in round_.logged or () if entry["source"] not in repeated]
                round_.logged = earlier + collector.entries


def attach_to_last_record(core: SyncerCore, round_: Round) -> None:
    """Add the values from `collect_in_round` to the record that was just made of the round."""
    if isinstance(round_.logged, list):
        amend_last_record(core, round_.logged)
        round_.logged = msgspec.UNSET


def amend_last_record(core: SyncerCore, entries: list[LogEntry]) -> None:
    """Add entries of the machine's own parts to the syncer's last record."""
    marked: list[LogEntry] = [{**entry, "machine": True} for entry in entries]
    note(core.state, [core.amend(lambda detail: with_entries(detail, marked))])
