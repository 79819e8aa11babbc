"""The file ``history`` of a checkpoint, and the reading of a journal from there (docs/design/protocol.md).

The file is one frame, as the journal has them, with a `_StoredHistory`. It only saves time: without it the journal is
read from an earlier checkpoint, or from its beginning.
"""

import logging
import re
from contextlib import suppress
from pathlib import Path
from typing import NamedTuple

import msgspec

from workbench.config import from_toml
from workbench.errors import ConfigError
from workbench.protocol.rules import NEWEST
from workbench.protocol.syncer.restart import CheckpointForgotten
from workbench.tape.checkpoints.history import RunHistory, VersionDigests, empty_history
from workbench.tape.errors import JournalDamaged, TapeError
from workbench.tape.journal.file import find_header_end, iter_record_frames, read_header
from workbench.tape.journal.frames import HEADER, pack_frame, parse_frame
from workbench.tape.journal.tail import digest_journal_at
from workbench.tape.run_files import fragmentation_of_header, with_place_of
from workbench.tape.run_folder import RunFolder
from workbench.training.checkpoints.checkpoint_files import (
    HISTORY,
    MANIFEST_BYTES_MAX,
    CheckpointDamaged,
    list_checkpoints,
)
from workbench.utils.files import sync_to_disk

logger = logging.getLogger(__name__)

FORMAT = 1
"""Rises when the same records fold into other values. Added and removed fields are noticed without it."""

_PART_NAME = re.compile(rb"\w{0,200}@[0-9a-f]{16}")


class CheckpointMismatch(CheckpointDamaged):
    """A checkpoint that was taken of another journal, or of a part that this one has lost."""


class _Versioned(msgspec.Struct):
    format: int


class _StoredHistory(msgspec.Struct):
    format: int
    checkpoint: int
    offset: int  # end of the frame with the syncer's record of the cut [bytes]
    journal_digest: int  # `digest_journal_at` there
    history: bytes  # a `RunHistory`


class HistoryReading(NamedTuple):
    """Result of `read_history`."""

    history: RunHistory
    checkpoint: int  # at which the reading began, 0 for the journal's beginning
    notes: list[str]  # a line for each newer checkpoint whose history is damaged


def read_history(folder: RunFolder, back_to: int | None = None) -> HistoryReading:
    """Return the history up to the journal's last whole frame, from the newest checkpoint that matches the journal.

    With ``back_to`` the reading begins at that checkpoint or before it, so that the run can return there.
    """
    return _read(folder, back_to, None)


def history_to_store(folder: RunFolder, checkpoint: int) -> bytes:
    """Return the file for a checkpoint whose cut is in the journal; empty if the journal does not yield one.

    The journal is synced first: after a power cut, no checkpoint may be ahead of it. If that fails (`OSError`), or
    if the journal has lost a write (`CheckpointDamaged`), this checkpoint would only displace usable ones.
    """
    if not folder.journal.exists():
        return b""
    sync_to_disk(folder.journal)
    try:
        history = _read(folder, checkpoint - 1, checkpoint).history
        if history.syncer.state.checkpoint_serial != checkpoint:
            raise TapeError(f"{folder.journal} has no record of it")
        return encode_history(history, folder.journal)
    except JournalDamaged as error:
        raise CheckpointDamaged(str(error)) from error
    except (ConfigError, TapeError, OSError, msgspec.MsgspecError) as error:
        logger.warning("checkpoint %d is saved without its place in the journal: %s", checkpoint, error)
        return b""


def encode_history(history: RunHistory, journal: Path) -> bytes:
    """Return the file for a history that ends at the cut of a checkpoint; it forgets the earlier ones."""
    checkpoint = history.syncer.state.checkpoint_serial
    history.syncer.forget_before(checkpoint)
    # Decoding gives every number the type of its field, so that `_decoded` gets the same bytes again.
    typed = msgspec.msgpack.decode(msgspec.msgpack.encode(history), type=RunHistory)
    digest = digest_journal_at(journal, history.offset)
    stored = _StoredHistory(FORMAT, checkpoint, history.offset, digest, msgspec.msgpack.encode(typed))
    return pack_frame(HEADER, msgspec.msgpack.encode(stored))


def digests_in(content: bytes) -> list[VersionDigests]:
    """Return the digests of each fragment in the checkpoint for which `history_to_store` has just made this file."""
    parsed = parse_frame(memoryview(content), 0)
    assert parsed is not None
    stored = msgspec.msgpack.decode(parsed[1], type=_StoredHistory)
    return msgspec.msgpack.decode(stored.history, type=RunHistory).digests_at(stored.checkpoint)


def recorded_digests(folder: RunFolder, checkpoint: int) -> list[VersionDigests]:
    """Return the digests of each fragment in a checkpoint; none if the journal does not yield its cut."""
    with suppress(ConfigError, TapeError, OSError, CheckpointForgotten):
        return _read(folder, checkpoint, checkpoint).history.digests_at(checkpoint)
    return []


def _read(folder: RunFolder, newest: int | None, until: int | None) -> HistoryReading:
    """Read from checkpoint ``newest`` or an earlier one, up to the cut of checkpoint ``until`` or to the end."""
    while True:
        start = _starting_point(folder, newest)
        try:
            if start.checkpoint != until:
                catch_up(start.history, folder.journal, until)
            return start
        except CheckpointForgotten as error:  # a resume has gone back further, and no checkpoint has followed yet
            if not start.checkpoint:
                raise TapeError(f"{folder.journal} returns to checkpoint {error.checkpoint}, which it lacks") from error
            newest = min(error.checkpoint, start.checkpoint - 1)


def catch_up(history: RunHistory, journal: Path, until: int | None = None) -> None:
    """Advance a history to the journal's last whole frame, or to the frame with the cut of checkpoint ``until``."""
    for end, records in iter_record_frames(journal, history.offset):
        history.offset = end
        if records:
            history.advance(records)
            if history.syncer.state.checkpoint_serial == until:
                return


def _starting_point(folder: RunFolder, newest: int | None) -> HistoryReading:
    header = read_header(folder.journal, with_data_manifest=False)
    notes = list[str]()
    for number in reversed(list_checkpoints(folder.checkpoints)):
        if newest is not None and number > newest:
            continue
        try:
            if (history := stored_history(folder, number)) is not None:
                return HistoryReading(history, number, notes)
        except CheckpointMismatch:
            continue  # `foreign_checkpoints` names it
        except CheckpointDamaged as error:
            notes.append(f"{error}; the journal is read from an earlier place")
    config = from_toml(with_place_of(folder, header.get("config") or ""))
    # A simulated cluster has no model.
    sizes = fragmentation_of_header(header, config.fragments).sizes if header.get("manifest") else ()
    history = empty_history(config, sizes or [1] * config.fragments)
    history.offset = find_header_end(folder.journal)
    return HistoryReading(history, 0, notes)


def stored_history(folder: RunFolder, checkpoint: int) -> RunHistory | None:
    """Return the history at the cut of a checkpoint; None without one that has today's fields and rules.

    Raises `CheckpointMismatch`, or `CheckpointDamaged` if the file cannot be read.
    """
    stored = _matching(folder, checkpoint)
    return None if stored is None else _decoded(stored.history)


def journal_offset(folder: RunFolder, checkpoint: int) -> int:
    """Return the place of a checkpoint's cut in the journal [bytes]; 0 if it has none that matches."""
    try:
        stored = _matching(folder, checkpoint)
    except CheckpointDamaged:
        return 0
    return 0 if stored is None else stored.offset


def foreign_checkpoints(folder: RunFolder) -> dict[int, str]:
    """Return the checkpoints on disk that do not match the journal, each with the reason."""
    reasons = {}
    for number in list_checkpoints(folder.checkpoints):
        try:
            _matching(folder, number)
        except CheckpointMismatch as error:
            reasons[number] = str(error)
        except CheckpointDamaged:
            continue  # its weights are still checked against the journal's digests
    return reasons


def named_parts(folder: RunFolder) -> list[str]:
    """Return the custom parts that stored histories name: a syncer would execute them like those in the journal."""
    names = []
    for number in list_checkpoints(folder.checkpoints):
        try:
            names += _PART_NAME.findall(_content(folder, number))
        except CheckpointDamaged:
            continue
    return [name.decode() for name in dict.fromkeys(names)]


def _content(folder: RunFolder, checkpoint: int) -> bytes:
    path = folder.checkpoints / str(checkpoint) / HISTORY
    try:
        if path.stat().st_size > MANIFEST_BYTES_MAX:
            raise CheckpointDamaged(f"{path} has {path.stat().st_size} bytes; allowed: up to {MANIFEST_BYTES_MAX}")
        if content := path.read_bytes():
            return content
    except FileNotFoundError:
        return b""
    except OSError as error:
        raise CheckpointDamaged(f"{path} cannot be read: {error.strerror}") from error
    raise CheckpointDamaged(f"{path} is empty")


def _matching(folder: RunFolder, checkpoint: int) -> _StoredHistory | None:
    """Return a checkpoint's file after a check of its place in the journal; None without one of this format."""
    if not (content := _content(folder, checkpoint)):
        return None
    path = folder.checkpoints / str(checkpoint) / HISTORY
    parsed = parse_frame(memoryview(content), 0)
    if parsed is None:
        raise CheckpointDamaged(f"{path} differs from its hash")
    try:
        if msgspec.msgpack.decode(parsed[1], type=_Versioned).format != FORMAT:
            return None
        stored = msgspec.msgpack.decode(parsed[1], type=_StoredHistory)
    except (msgspec.MsgspecError, UnicodeDecodeError, RecursionError) as error:
        raise CheckpointDamaged(f"{path} is no history of a run") from error
    size = folder.journal.stat().st_size
    if stored.checkpoint != checkpoint:
        raise CheckpointMismatch(f"it was saved as checkpoint {stored.checkpoint}")
    if not 0 < stored.offset <= size:
        raise CheckpointMismatch(f"it was taken at byte {stored.offset:,} of a journal, and this one has {size:,}")
    if digest_journal_at(folder.journal, stored.offset) != stored.journal_digest:
        raise CheckpointMismatch(f"it was taken of a journal with other records before byte {stored.offset:,}")
    return stored


def _decoded(encoded: bytes) -> RunHistory | None:
    """Return a history, or None unless it has today's fields and rules: the records would now make another."""
    try:
        history = msgspec.msgpack.decode(encoded, type=RunHistory)
    except msgspec.MsgspecError, UnicodeDecodeError, RecursionError:
        return None
    if history.syncer.state.rules != NEWEST:
        return None
    return history if msgspec.msgpack.encode(history) == encoded else None
