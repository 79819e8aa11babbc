"""Large arrays that are written once to a file and read through views, so that the system can reclaim their memory."""

import errno
import mmap
import os
import shutil
import tempfile
import threading
import weakref
from collections.abc import Iterable, Sequence
from contextlib import suppress
from pathlib import Path
from typing import IO, Any

import numpy as np

from workbench.host.file_systems import file_system_of

ON_DISK_FROM = 16 << 20
"""Size from which data is worth a mapping, each of which holds a file descriptor [bytes]."""
SLOW_REMOVAL_FROM = 256 << 20
"""Size of a file whose removal may take longer than a thread that sends heartbeats can wait [bytes]."""
SCRATCH_SHARE = 0.9
"""Most of a disk's free space that a temporary file takes; the rest is for journals and tapes."""
REMOVAL_DELAY_S = 0.1
ALIGNMENT = 64


def is_large(nbytes: int) -> bool:
    """Return whether so many bytes belong on disk."""
    return nbytes >= ON_DISK_FROM


def as_bytes(array: np.ndarray) -> np.ndarray:
    """Return the bytes of an array in C order, uint8 (nbytes,); a view if it is contiguous."""
    return np.ascontiguousarray(array).reshape(-1).view(np.uint8)


def is_on_disk(array: np.ndarray) -> bool:
    """Return whether an array is a view of a file that is mapped read-only."""
    owner: Any = array
    while isinstance(owner, np.ndarray):
        owner = owner.base
    return isinstance(owner, memoryview) and owner.readonly and isinstance(owner.obj, mmap.mmap)


def map_file(file: IO[bytes]) -> np.ndarray:
    """Return a file's bytes, read-only uint8 (nbytes,). They stay valid after the file is closed or removed."""
    memory = mmap.mmap(file.fileno(), 0, access=mmap.ACCESS_READ)
    if len(memory) >= SLOW_REMOVAL_FROM:
        weakref.finalize(memory, _close, os.dup(file.fileno())).atexit = False
    return np.frombuffer(memory, np.uint8)


def remove_file(path: Path) -> None:
    """Remove a file, if it is there, without waiting for the file system to free a large one."""
    with suppress(FileNotFoundError):
        descriptor = os.open(path, os.O_RDONLY | os.O_NONBLOCK)
        try:
            path.unlink()
        finally:
            _close(descriptor)


def _close(descriptor: int) -> None:
    """Close a file. Whoever closes a removed one last frees its blocks, so for a large one that is another thread."""
    with suppress(OSError, RuntimeError):  # no thread starts while the interpreter ends
        info = os.fstat(descriptor)
        if info.st_nlink == 0 and info.st_size >= SLOW_REMOVAL_FROM:
            closing = threading.Timer(REMOVAL_DELAY_S, os.close, (descriptor,))
            closing.daemon = True
            closing.start()
            return
    os.close(descriptor)


def has_room(folder: Path, nbytes: float) -> bool:
    """Return whether a folder's disk has so many bytes free, as far as it tells."""
    usage = shutil.disk_usage(folder)
    return usage.total == 0 or usage.free >= nbytes


def no_space(folder: Path) -> OSError:
    """Return the error with which a write to a full disk would end."""
    return OSError(errno.ENOSPC, os.strerror(errno.ENOSPC), str(folder))


def scratch_folder() -> Path:
    """Return the folder for large temporary files: ``TMPDIR``, else ``/var/tmp``, because ``/tmp`` is often memory."""
    if not os.environ.get("TMPDIR") and os.access("/var/tmp", os.W_OK | os.X_OK):
        return Path("/var/tmp")
    return Path(tempfile.gettempdir())


def scratch_file(nbytes: int, folder: Path | None = None) -> IO[bytes] | None:
    """Return a file without a name, which no kill can leave behind; None if ``nbytes`` are few, or lack room."""
    if not is_large(nbytes):
        return None
    folder = folder or scratch_folder()
    with suppress(OSError):
        if has_room(folder, nbytes / SCRATCH_SHARE):
            return tempfile.TemporaryFile(dir=folder)
    return None


def scratch_in_memory(nbytes: int, processes: int = 1) -> int:
    """Return the memory that the temporary files of some processes may take, each with ``nbytes`` of them [bytes].

    That is all of them on a tmpfs, and on a disk those that get no `scratch_file`.
    """
    if not is_large(nbytes):
        return 0
    folder = scratch_folder()
    on_disk = 0 if file_system_of(folder).is_in_memory else processes
    with suppress(OSError):
        while on_disk and not has_room(folder, on_disk * nbytes / SCRATCH_SHARE):
            on_disk -= 1
    return (processes - on_disk) * nbytes


def _spill(pieces: Iterable[np.ndarray], nbytes: int) -> np.ndarray | None:
    file = scratch_file(nbytes)
    if file is not None:
        with suppress(OSError), file:
            for piece in pieces:
                file.write(as_bytes(piece).data)
            file.flush()
            return map_file(file)
    return None


def join_on_disk(pieces: Sequence[np.ndarray]) -> np.ndarray:
    """Return the bytes of arrays end to end, read-only uint8 (nbytes,); in memory without a `scratch_file`."""
    # The first piece is a header of any length. Padding before it aligns the arrays after it.
    padding = np.zeros(-pieces[0].nbytes % ALIGNMENT, np.uint8)
    padded = [padding, *pieces]
    data = _spill(padded, sum(piece.nbytes for piece in pieces))
    if data is None:
        data = np.concatenate([as_bytes(piece) for piece in padded])
        data.flags.writeable = False
    return data[padding.nbytes :]


def move_to_disk(arrays: Sequence[Any]) -> list[Any]:
    """Return read-only numpy views with the values of numpy or JAX arrays; the arrays without a `scratch_file`."""
    moving = [array for array in arrays if not is_on_disk(array)]

    def pieces() -> Iterable[np.ndarray]:
        for array in moving:
            yield np.asarray(array)
            yield np.zeros(-array.nbytes % ALIGNMENT, np.uint8)

    data = _spill(pieces(), sum(array.nbytes for array in moving))
    if data is None:
        return list(arrays)
    views = {}
    offset = 0
    for array in moving:
        views[id(array)] = data[offset : offset + array.nbytes].view(array.dtype).reshape(array.shape)
        offset += array.nbytes + -array.nbytes % ALIGNMENT
    return [views.get(id(array), array) for array in arrays]
