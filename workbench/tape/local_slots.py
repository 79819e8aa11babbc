"""The local folder that holds ``slots`` and ``memory/`` while a run on a network file system trains.

The run names it in ``slots.json``, and it names the run in turn, which tells a run from a copy of it. It outlives a
crash, since it may hold the only copy of the last merges (docs/design/files.md, "Local slots").
"""

import fcntl
import os
import socket
import tempfile
import time
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import Final, Literal

import msgspec

from workbench.errors import NewerRelease
from workbench.tape.run_folder import RunFolder, being_written, held
from workbench.utils.files import write_private
from workbench.utils.formatting import printable
from workbench.utils.ownership import layout_at, remove_own, vacate
from workbench.utils.run_layout import LOCAL_SLOTS_LAYOUT, RUN_LAYOUT, is_run_file
from workbench.utils.stored_versions import check_json_format

LINK_FILE = "slots.json"
LINK_FORMAT: Final = 1
LINK_LAYOUT = layout_at(RUN_LAYOUT, LINK_FILE)
PREFIX = "workbench-slots-"
OWNER_FILE = "run"
"""File of a local folder with the path of its run."""
COPIED_FILE = "copied.npy"
"""File of a local folder with the headers of the slots that the run's folder has too. It is the last to be made."""
UNCLAIMED_LIMIT_S = 7 * 24 * 3600.0
"""Time for which a local folder is kept after its last merge if its run is gone, since that may have been moved [s]."""


class SlotsLink(msgspec.Struct, frozen=True):
    """Content of `LINK_FILE`: the local folder, and the machine that has it."""

    format: Literal[1]
    host: str
    path: str

    def __str__(self) -> str:
        return printable(f"{self.path} on {self.host}")


def read_link(run: RunFolder) -> SlotsLink | None:
    """Return a run's link to its local folder; None if it has none, or a damaged one."""
    path = run.path / LINK_FILE
    if not is_run_file(path):
        return None
    try:
        content = path.read_bytes()
        check_json_format(path, content, LINK_FORMAT)
        return msgspec.json.decode(content, type=SlotsLink)
    except FileNotFoundError, msgspec.DecodeError, UnicodeDecodeError, RecursionError:
        return None


def local_folder(run: RunFolder) -> RunFolder | None:
    """Return the local folder of a run, if this machine has it."""
    link = read_link(run)
    if link is None or _owner_of(Path(link.path)) is None:
        return None
    return RunFolder(Path(link.path))


def working_folder(run: RunFolder) -> RunFolder:
    """Return the folder whose ``slots`` and ``memory`` the run's processes use."""
    return local_folder(run) or run


def is_training(local: RunFolder) -> bool:
    """Return whether the run for which a local folder was made is running."""
    owner = _owner_of(local.path)
    return owner is not None and being_written(owner.path)


@contextmanager
def locked(local: RunFolder) -> Iterator[None]:
    """Wait for exclusive use of a local folder. The lock is on the folder itself, which systemd-tmpfiles then skips."""
    fd = os.open(local.path, os.O_RDONLY | os.O_CLOEXEC)
    try:
        fcntl.flock(fd, fcntl.LOCK_EX)
        yield
    finally:
        os.close(fd)


@contextmanager
def new_local_folder(run: RunFolder, root: Path) -> Iterator[RunFolder]:
    """Yield a new folder (0700) in ``root``, and link the run to it once the block has filled it."""
    local = RunFolder(Path(tempfile.mkdtemp(prefix=PREFIX, dir=root)).resolve())
    try:
        with locked(local):
            write_private(local.path / OWNER_FILE, os.fsencode(run.path.resolve()))
            yield local
            link = SlotsLink(format=LINK_FORMAT, host=socket.gethostname(), path=str(local.path))
            vacate(run.path / LINK_FILE, LINK_LAYOUT)
            write_private(run.path / LINK_FILE, msgspec.json.encode(link))
    except BaseException:
        remove_own(local.path, LOCAL_SLOTS_LAYOUT)
        raise


def release_local_folder(run: RunFolder) -> None:
    """Remove a run's link, and its local folder unless the run is a copy whose original still needs that."""
    local = local_folder(run)
    remove_own(run.path / LINK_FILE, LINK_LAYOUT)
    if local is not None and _is_unclaimed(local.path):
        remove_own(local.path, LOCAL_SLOTS_LAYOUT)


def sweep_local_folders(root: Path) -> None:
    """Remove the local folders in ``root`` that no run names: at once if they were never filled, else when old."""
    for path in root.glob(f"{PREFIX}*"):
        with suppress(OSError, NewerRelease):  # its run cannot be read, or another process was faster
            if _is_unclaimed(path) and _has_expired(path):
                remove_own(path, LOCAL_SLOTS_LAYOUT)


def _has_expired(path: Path) -> bool:
    if not (path / COPIED_FILE).exists():
        return True
    return time.time() - max(entry.stat().st_mtime for entry in path.iterdir()) > UNCLAIMED_LIMIT_S


def _is_unclaimed(path: Path) -> bool:
    owner = _owner_of(path)
    return owner is not None and not held(path) and local_folder(owner) != RunFolder(path.resolve())


def _owner_of(path: Path) -> RunFolder | None:
    """Return the run for which this user has made a local folder; None for any other path that a link may name."""
    with suppress(OSError, ValueError):
        if path.name.startswith(PREFIX) and not path.is_symlink() and path.stat().st_uid == os.getuid():
            return RunFolder(Path(os.fsdecode((path / OWNER_FILE).read_bytes())))
    return None
