"""Checks of a stored run before it is read: that it has recorded something, and that its journal matches its tape."""

from pathlib import Path
from typing import TYPE_CHECKING

from workbench.errors import ConfigError
from workbench.tape.run_folder import RunFolder, nothing_recorded

if TYPE_CHECKING:
    from xarray import DataTree

    from workbench.tape.journal.hash_chain import ChainReport


def open_recorded_tape(run: Path) -> DataTree:
    """Open a run's tape. If it is still open and has no event, raise a `TapeError` that gives the reason."""
    from workbench.tape import open_tape

    tape = open_tape(run)
    if "events" in tape.children and not tape["events"].sizes["event"] and not tape.attrs["closed"]:
        raise nothing_recorded(RunFolder(run))
    return tape


def verify_journal(tape: DataTree, expected_head: str | None) -> ChainReport | None:
    """Verify the hash chain of the journal beside a tape; return None if there is no journal.

    The chain is compared with the head that the tape stores, and with ``expected_head`` [hex] if that is given.
    """
    from workbench.tape.journal.hash_chain import verify_chain
    from workbench.tape.run_files import folder_of

    folder = folder_of(tape)
    if folder is None or not RunFolder(folder).journal.is_file():
        if expected_head is not None:
            raise ConfigError("--head checks the journal, but this tape has none beside it; give the run's folder")
        return None

    if expected_head is not None:
        expected_head = expected_head.lower()
    end_offset = int(tape.attrs["journal_offset"])
    return verify_chain(RunFolder(folder).journal, end_offset, tape.attrs.get("journal_head"), expected_head)
