"""Errors of the tape: one clear line each, whichever library below failed."""

import errno
import json
import shutil
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from workbench.errors import TapeError as TapeError
from workbench.utils.files import typed
from workbench.utils.formatting import byte_size


class JournalDamaged(TapeError):
    """A journal that has lost bytes before its end. What follows them cannot be read."""


class StorageFull(TapeError):
    """The disk is full. Everything written so far is whole, and writing can continue when there is space."""


SHARED = Path("/dev/shm")
"""File system in memory, with files that processes share."""
FULL = (errno.ENOSPC, errno.EDQUOT, errno.EFBIG)
"""Errors of the operating system that mean a full disk."""


def no_room(what: str | Path, remark: str = "") -> StorageFull:
    """Return the error for a full disk: ``what`` was being written, in a ``remark`` its state, and what to do."""
    if Path(what).is_relative_to(SHARED):
        capacity = byte_size(shutil.disk_usage(SHARED).total if SHARED.is_dir() else 0, "MiB", ",.0f")
        return StorageFull(
            f"no room for {what}: {SHARED}, the memory that processes share, is full ({capacity} in all); end "
            "other runs, enlarge it (docker run --shm-size=4g), or take fewer learners (--set learners=2)"
        )
    return StorageFull(
        f"no room for {what}: the disk is full{f'; {remark}' if remark else ''}; free space there, or give a place on "
        "another disk with --out"
    )


def is_full(error: BaseException | None) -> bool:
    """Return whether an error, or its cause, means a full disk."""
    while error is not None:
        if isinstance(error, StorageFull) or (isinstance(error, OSError) and error.errno in FULL):
            return True
        error = error.__cause__
    return False


def first_line(error: BaseException) -> str:
    """Return the first line of an error's text; the libraries below print whole call stacks."""
    lines = [line.strip() for line in str(error).splitlines() if line.strip()]
    return lines[0][:200] if lines else type(error).__name__


def damaged(path: str | Path, what: str) -> TapeError:
    return TapeError(f"{path} is damaged: {what}; {remedy(path)}")


def remedy(path: str | Path) -> str:
    """Return the remedy for a damaged tape: rebuild it if its journal is there."""
    tape = Path(path)
    if (tape.parent / "journal").is_file():
        again = f"open {tape.parent} again: the tape is rebuilt from its journal"
        return f"delete the folder (rm -r {typed(tape)}) and {again}"
    return "restore a copy of it: there is no journal beside it from which it could be rebuilt"


@contextmanager
def reading(what: str | Path) -> Iterator[None]:
    """Turn every error of a store into a `TapeError` while ``what`` is read.

    Icechunk raises its own errors for a missing or torn file, zstd a `RuntimeError` for altered bytes,
    and zarr a `ValueError`, `KeyError` or `TypeError` for altered metadata; a panic in the
    compiled part arrives as a bare `BaseException`.
    """
    try:
        yield
    except TapeError:
        raise
    except MemoryError as error:
        raise TapeError(f"{what} holds an array that does not fit into memory") from error
    except KeyboardInterrupt, SystemExit, GeneratorExit:
        raise
    except BaseException as error:
        raise TapeError(
            f"{what} is damaged, or was compacted since it was opened: {_in_words(error)}; open it again, and if it "
            f"says the same, {remedy(what)}"
        ) from error


WORDS = {
    "decompress": "compressed data of an array are not as they were written",
    "requested range was invalid": "a file of it is shorter than it was",
    "object not found": "a file of it is missing",
}
"""Descriptions of damage, by a part of the libraries' own words."""


def _in_words(error: BaseException) -> str:
    """Return the meaning of a library's error, or its own words."""
    if isinstance(error, json.JSONDecodeError | UnicodeDecodeError):
        return "the metadata of an array is no JSON"
    if isinstance(error, KeyError):
        return f"the metadata of an array lacks {first_line(error)}"
    text = first_line(error)
    return next((words for part, words in WORDS.items() if part in text.lower()), text)
