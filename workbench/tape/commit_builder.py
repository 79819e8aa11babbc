"""The next commit of a tape: tables that continue the last one, and the keys that the journal's new records change."""

from collections.abc import Callable, Iterator, Mapping
from contextlib import contextmanager
from itertools import chain
from typing import Any

import msgspec

from workbench.tape.errors import TapeError, first_line, reading
from workbench.tape.journal.file import JournalContents, read_header, read_journal
from workbench.tape.journal.hash_chain import ChainHead, extend_chain
from workbench.tape.run_folder import RunFolder
from workbench.tape.schema import GROUPS
from workbench.tape.store import repository
from workbench.tape.store.arrays import StoreItem, encode_group_metadata
from workbench.tape.store.columns import (
    build_root_attributes,
    check_root,
    encode_header_attributes,
    open_columns,
    read_columns,
    read_root_group,
)
from workbench.tape.store.fetching import OverlaidStore
from workbench.tape.store.tables import RecorderPlace, TapeTables

SLICE_BYTES = 8 << 20
"""Most bytes of the journal that are read at a time, which bounds the memory of a long drain."""
PLACE = "recorder_place"
"""Root attribute with the `RecorderPlace`."""


class CommitBuilder:
    """Builder of a tape's commits, which writes nothing. Call `start_empty` or `load` first.

    Parameters
    ----------
    folder
        The run's folder.
    header
        The header of its journal.
    read_store
        Returns the Zarr store of the last commit.
    """

    tables: TapeTables
    offset: int
    """Bytes of the journal that the tables hold."""
    closed: bool
    """Whether the tape is marked as complete."""

    def __init__(self, folder: RunFolder, header: Mapping[str, Any], read_store: Callable[[], Any]) -> None:
        self._folder = folder
        self._header = header
        self._header_attributes = encode_header_attributes(header)
        self._read_store = read_store
        self._unwritten_groups: list[StoreItem] = []

    def start_empty(self, expected_steps: int = 0) -> None:
        """Set the state to that before the first commit. A tape of ``expected_steps`` has its final chunks at once."""
        self.tables = TapeTables(stored_seqs=self._read_stored_seqs)
        self.offset = 0
        self.closed = False
        self._chain_head = ChainHead()

        # An imported log knows its size in advance, which saves rechunking at the end.
        replicas = self._header.get("imported", {}).get("replicas", ())  # the log's learners
        for name in ("events", "steps"):
            table = self.tables.tables[name]
            if expected_steps > table.chunk:
                table.chunk = repository.choose_final_chunk_rows(expected_steps, table.chunk, width=len(replicas))

        self._unwritten_groups = []
        group_paths = dict.fromkeys(group.where for group in GROUPS.values())  # some tables share a Zarr group
        for group_path in group_paths:
            metadata = encode_group_metadata({"long_name": GROUPS[group_path].title})
            self._unwritten_groups.append((f"{group_path}/zarr.json", metadata))

    def load(self) -> None:
        """Set the state to that of the last commit. Refuse the tape of another run."""
        tape_path = self._folder.tape
        self._unwritten_groups = []
        with reading(tape_path):
            store = self._read_store()
            attrs = check_root(read_root_group(store), tape_path)
            if attrs["run_id"] != self._header.get("run_id", ""):
                raise TapeError(
                    f"{tape_path} is the tape of run {attrs['run_id']!r}, but the journal beside it is of "
                    f"{self._header.get('run_id')!r}; move one of them away"
                )

            self.offset = int(attrs["journal_offset"])
            self.closed = bool(attrs["closed"])
            if "journal_head" in attrs:  # the hash of the journal up to the offset
                self._chain_head = ChainHead(head=attrs["journal_head"], offset=self.offset)
            else:  # the next commit hashes the journal from its start
                self._chain_head = ChainHead()

            columns = open_columns(store, attrs["rows"], tape_path)
            place = None  # says which old rows need not be read
            if PLACE in attrs:
                place = msgspec.convert(attrs[PLACE], RecorderPlace, str_keys=True)
            self.tables = TapeTables(
                words=attrs["words"], arrays=columns, stored_seqs=self._read_stored_seqs, place=place
            )

    def _read_stored_seqs(self, start: int, stop: int) -> list[Any]:
        """Return the columns ``process`` and ``seq`` of a range of events in the last commit."""
        with reading(self._folder.tape):
            store = self._read_store()
            attrs = read_root_group(store)
            columns = open_columns(store, attrs["rows"], self._folder.tape, tables=["events"])
            return read_columns([columns["events/process"], columns["events/seq"]], slice(start, stop))

    def read_new_slices(self, journal_bytes: int, slice_bytes: int = SLICE_BYTES) -> Iterator[JournalContents]:
        """Yield the journal's slices from ``offset`` up to ``journal_bytes``. The caller must `add` each."""
        while self.offset < journal_bytes:
            contents = read_journal(self._folder.journal, self.offset, slice_bytes)
            if contents.offset == self.offset:  # the next frame is only half written
                return
            yield contents

    def add(self, contents: JournalContents) -> None:
        """Add the journal's next slice to the tables."""
        self.tables.add_contents(contents)
        self.offset = contents.offset
        self.closed = False

    def describe_bad_value(self, error: BaseException) -> TapeError | None:
        """Return the error to raise in place of one that a record's value has caused; None for any other."""
        if isinstance(error, TapeError) or not isinstance(error, ArithmeticError | TypeError | ValueError):
            return None
        return TapeError(
            f"{self._folder.journal} holds a record near byte {self.offset} that the tape cannot hold: "
            f"{first_line(error)}"
        )

    def mark_closed(self) -> None:
        """Let the next commit mark the tape as complete."""
        self.closed = True
        # Columns of codes list the vocabulary in their metadata, and it may have grown since a table's last row.
        for table in self.tables.tables.values():
            table.mark_metadata_dirty()

    def encode(self) -> tuple[list[StoreItem], Iterator[StoreItem]]:
        """Return the metadata and the chunks that have changed, with the journal's offset and hash in the root's."""
        attrs = build_root_attributes(
            self._header_attributes,
            words=self.tables.words.words,  # the texts that columns store as codes
            journal_offset=self.offset,
            rows=self.tables.rows,
            closed=self.closed,
        )
        self._chain_head = extend_chain(self._folder.journal, self._chain_head, self.offset)
        attrs["journal_head"] = self._chain_head.head
        attrs[PLACE] = self.tables.settle_rows()  # what a later recorder needs to continue from here

        root_metadata = ("zarr.json", encode_group_metadata(attrs))
        metadata = [*self._unwritten_groups, root_metadata, *self.tables.encode_metadata()]
        return metadata, self.tables.encode_chunks()

    def mark_committed(self) -> None:
        """Note that the result of `encode` is stored."""
        self.tables.mark_committed()
        self._unwritten_groups = []


def add_uncommitted(store: Any, folder: RunFolder) -> Any:
    """Return a commit's store as it would be with all that the journal holds by now. The folder is only read."""
    with reading(folder.tape):
        committed_bytes = int(check_root(read_root_group(store), folder.tape)["journal_offset"])
    with reading(folder.journal):
        journal_bytes = folder.journal.stat().st_size
    if journal_bytes <= committed_bytes:
        return store

    builder = CommitBuilder(folder, read_header(folder.journal), lambda: store)
    builder.load()
    with _naming_bad_values(builder):
        for contents in builder.read_new_slices(journal_bytes):
            builder.add(contents)
        return OverlaidStore(store, dict(chain(*builder.encode())))


def build_in_memory(folder: RunFolder, is_complete: bool = False) -> OverlaidStore:
    """Return a store of all that the journal holds, marked as closed if it ``is_complete``. The folder is only read."""
    values: dict[str, bytes] = {}
    store = OverlaidStore(committed=None, values=values)
    builder = CommitBuilder(folder, read_header(folder.journal), lambda: store)
    builder.start_empty()
    with reading(folder.journal):
        journal_bytes = folder.journal.stat().st_size

    with _naming_bad_values(builder):
        for contents in builder.read_new_slices(journal_bytes):
            builder.add(contents)
            if builder.offset < journal_bytes:  # of a long journal, only one slice is uncompressed at a time
                values.update(chain(*builder.encode()))
                builder.mark_committed()
        if is_complete:
            builder.mark_closed()
        values.update(chain(*builder.encode()))
    return store


@contextmanager
def _naming_bad_values(builder: CommitBuilder) -> Iterator[None]:
    try:
        yield
    except Exception as error:
        if bad_value := builder.describe_bad_value(error):
            raise bad_value from error
        raise
