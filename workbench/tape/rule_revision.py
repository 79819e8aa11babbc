"""The revision of the protocol's rules that made a stored run. A resume under later rules does not change it."""

from pathlib import Path
from typing import TYPE_CHECKING

from workbench.protocol.records import Kind
from workbench.protocol.rules import recorded_rules, rules_of
from workbench.tape.journal.file import iter_record_frames

if TYPE_CHECKING:
    import xarray as xr


def list_tape_rules(tape: xr.DataTree) -> list[int]:
    """Return the revision at each start of a tape's syncer."""
    from workbench.tape.slices.tape import sliced  # loads xarray, which the syncer does without

    tables = sliced(tape)
    starts = tables.events.of(Kind.SYNCER_STARTED)
    details = tables.details.read(starts)
    return [rules_of(details.get(int(event), {})) for event in starts]


def read_tape_rules(tape: xr.DataTree) -> int | None:
    """Return the oldest revision on a tape; None if no syncer started."""
    return min(list_tape_rules(tape), default=None)


def read_journal_rules(journal: Path) -> int | None:
    """Return the revision of a journal's first syncer, which is its oldest; None if no syncer started."""
    for _end, records in iter_record_frames(journal):
        revision = recorded_rules(records)
        if revision is not None:
            return revision
    return None
