"""A run's private folder on tmpfs for sockets and shared memory; it is removed when its owner is gone.

Paths of unix sockets may have about 100 characters, and fragments should never touch a disk. So these files are in a
folder of their own, outside the run folder.
"""

import os
import re
import shutil
import sys
import tempfile
import time
from pathlib import Path

from workbench.tape.errors import TapeError
from workbench.tape.run_folder import FileLock, held
from workbench.utils.ownership import FILE, foreign_files

PREFIX = "wb-"
OWNER_FILE = "owner.json"
"""File that the owner holds a `flock` on. A pid would not do: containers can share /dev/shm but not their pid
namespace. The kernel drops the lock when its owner dies, in whatever container."""
OWNER_DRAFT = f"{OWNER_FILE}.new"
# `sun_path` of a Unix socket has 108 bytes on Linux and 104 on macOS, with the closing NUL.
SOCKET_PATH_MAX = 107 if sys.platform == "linux" else 103
MAKING_LIMIT_S = 60.0
NAME_MAX = 40
"""Longest name inside the folder [characters]."""


def roots() -> list[Path]:
    """Return possible places for runtime folders, best first: memory, the user's runtime folder, temporary files."""
    places = ["/dev/shm", os.environ.get("XDG_RUNTIME_DIR", ""), tempfile.gettempdir(), "/tmp"]
    seen = dict.fromkeys(Path(place) for place in places if place)
    return [place for place in seen if place.is_dir() and os.access(place, os.W_OK | os.X_OK)]


class RuntimeFolder:
    """Folder of one run for sockets and blocks, mode 0700."""

    def __init__(self, path: Path, lock: FileLock) -> None:
        self.path = path
        self._lock = lock

    @classmethod
    def create(cls) -> RuntimeFolder:
        """Make a folder for this process; `OSError` if no place can be written where socket paths stay short enough."""
        tried = []
        for root in roots():
            # ROOT/PREFIXxxxxxxxx/NAME: `mkdtemp` adds 8 characters.
            if len(os.fsencode(root)) + 1 + len(PREFIX) + 8 + 1 + NAME_MAX > SOCKET_PATH_MAX:
                tried.append(f"{root} is too long a path")
                continue
            try:
                path = Path(tempfile.mkdtemp(prefix=PREFIX, dir=root))
                draft = path / OWNER_DRAFT
                lock = FileLock(draft, f"the folder {path}")
                draft.rename(path / OWNER_FILE)  # locked first, or a concurrent `sweep` would remove the folder
                return cls(path, lock)
            except (OSError, TapeError) as error:
                tried.append(f"{root}: {getattr(error, 'strerror', None) or error}")
        raise OSError(
            f"no folder for sockets: {'; '.join(tried) or 'none can be written'}; set XDG_RUNTIME_DIR to a folder "
            f"that can be written and has a path of less than {SOCKET_PATH_MAX - NAME_MAX - 12} characters"
        )

    def remove(self) -> None:
        """Remove the folder and everything in it; existing mappings stay valid. A missing folder is ignored."""
        shutil.rmtree(self.path, ignore_errors=True)
        self._lock.release()

    @staticmethod
    def sweep() -> list[Path]:
        """Remove the folders of this user whose owner is gone; return them."""
        gone = [path for root in roots() for path in sorted(root.glob(f"{PREFIX}*")) if _is_abandoned(path)]
        for path in gone:
            shutil.rmtree(path, ignore_errors=True)
        return gone


def _is_abandoned(path: Path) -> bool:
    """Return whether a folder's owner is gone; an old folder with at most `OWNER_DRAFT` is from a crash in `create`."""
    try:
        info = path.lstat()
    except OSError:
        return False
    if info.st_uid != os.getuid() or info.st_mode & 0o170077 != 0o040000:
        return False  # another user's, or not a folder of ours
    if (path / OWNER_FILE).exists():
        return not held(path / OWNER_FILE)
    is_old = time.time() - info.st_mtime > MAKING_LIMIT_S
    return is_old and not foreign_files(path, {re.escape(OWNER_DRAFT): FILE})
