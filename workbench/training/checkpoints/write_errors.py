"""Errors in writing a checkpoint's files: a file starts anew, and a full disk costs one older checkpoint.

NFS reports a failed write at a later write, at ``close`` or at ``fsync``, and has dropped its pages by then. So an
error does not tell which bytes are lost, and no file is continued after one.
"""

import errno
import threading
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path

from workbench.utils.files import sync_to_disk

type MakeRoom = Callable[[], bool]
"""Function that frees space on a full disk, and returns False when it has nothing more to give up."""


class RoomMaker:
    """A `MakeRoom` that all files of one checkpoint share; thread-safe.

    A shortage that the disk shows ends when enough is free. A quota shows only as errors, in every file and without an
    amount, so `after_error` gives up something only once. ``is_spent`` is whether it has.
    """

    def __init__(self, make_room: MakeRoom) -> None:
        self._make_room = make_room
        self._once = threading.Lock()

    @staticmethod
    def of(make_room: MakeRoom) -> RoomMaker:
        """Return the argument if it is shared already, or else a new one."""
        return make_room if isinstance(make_room, RoomMaker) else RoomMaker(make_room)

    def __call__(self) -> bool:
        return self._make_room()

    @property
    def is_spent(self) -> bool:
        return self._once.locked()

    def after_error(self, error: OSError) -> None:
        """Make room if this is the first error of a full disk or quota."""
        if error.errno in (errno.ENOSPC, errno.EDQUOT) and self._once.acquire(blocking=False):
            self._make_room()


def write_with_retry(path: Path, write: Callable[[], object], make_room: MakeRoom = bool) -> None:
    """Make a file by ``write``. After an `OSError` it starts anew, and after a second one it is gone."""
    room = RoomMaker.of(make_room)
    for is_last in (False, True):
        try:
            write()
            return
        except OSError as error:
            path.unlink(missing_ok=True)
            room.after_error(error)
            if is_last:
                raise


def write_verified(
    path: Path, write: Callable[[], object], is_intact: Callable[[], bool], make_room: MakeRoom = bool
) -> None:
    """Call `write_with_retry`, where a write includes `verify_on_disk`."""

    def write_and_verify() -> None:
        write()
        verify_on_disk(path, is_intact)

    write_with_retry(path, write_and_verify, make_room)


def verify_on_disk(path: Path, is_intact: Callable[[], bool]) -> None:
    """Sync a file, and read it back by ``is_intact``; `OSError` if that is False, or cannot parse it (`ValueError`)."""
    sync_to_disk(path)  # first, because until then the cache may hold pages that the server will refuse
    with suppress(ValueError):
        if is_intact():
            return
    raise OSError(errno.EIO, f"{path.parent.name}/{path.name} reads back other bytes than were written")
