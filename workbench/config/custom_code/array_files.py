"""Arrays of custom parts as ``.npy`` files, named by the digest of their content (docs/design/files.md).

An array is written when its part is passed, to a folder of this process in the user's cache. Runs get hard links to
that file or to each other's, and a copy only on another file system. A stored text names its arrays by digest alone.
"""

import atexit
import fcntl
import functools
import io
import os
import re
import shutil
import tempfile
from collections.abc import Iterable, Iterator, Mapping
from contextlib import suppress
from itertools import chain
from pathlib import Path
from typing import TYPE_CHECKING

import xxhash

from workbench.errors import ConfigError
from workbench.host.cores import user_cache
from workbench.utils.files import private, replacing, sync_to_disk

if TYPE_CHECKING:
    import numpy as np

ARRAYS = "parts/arrays"
"""Folder in a run's folder with the arrays of its custom parts."""
PART_BYTES_MAX = 4 * 10**9
"""Most bytes in the arrays of one part."""
MAPPED_BYTES_MIN = 1 << 20
"""Size from which a file is mapped instead of read; each map holds a file descriptor."""
CHUNK_BYTES = 1 << 20
_LOAD_CALL = re.compile(r'stored_\.load_array\("([0-9a-f]{32})"\)')
_folders: dict[str, None] = {}  # in which to look, in order
_locks: dict[Path, int] = {}  # file descriptors, by folder


def keep_array(array: np.ndarray) -> str:
    """Write an array as it is now, unless this process has it already; return its digest."""
    digest = _digest(_serialize_array(array))
    _keep(digest, _serialize_array(array))
    return digest


def array_contents(sources: Iterable[str]) -> dict[str, bytes]:
    """Return the files that some stored texts load, by digest, for another machine."""
    return {digest: _find_intact_file(digest).read_bytes() for source in sources for digest in arrays_in(source)}


def keep_contents(contents: Mapping[str, bytes]) -> None:
    """Take the `array_contents` of another machine."""
    for digest, content in contents.items():
        _keep(digest, [content])


def _keep(digest: str, chunks: Iterable[bytes]) -> None:
    folder = _own_folder(os.getpid())
    folder.mkdir(mode=0o700, parents=True, exist_ok=True)  # the user may have emptied the cache
    path = folder / f"{digest}.npy"
    if not path.exists():
        _write(path, chunks)
    in_order = [str(folder), *_folders]  # what the caller has passed goes before the files of a stranger's run
    _folders.clear()
    look_in(in_order)


def load_array(digest: str) -> np.ndarray:
    """Return a stored array. Writing to it changes neither its file nor the result of another call."""
    import numpy as np

    path = _find_intact_file(digest)
    if path.stat().st_size < MAPPED_BYTES_MIN:
        return np.asarray(np.load(path, allow_pickle=False))
    return np.asarray(np.load(path, mmap_mode="c", allow_pickle=False))


def arrays_in(source: str) -> list[str]:
    """Return the digests of the arrays that a stored text loads."""
    return list(dict.fromkeys(_LOAD_CALL.findall(source)))


def array_bytes(source: str) -> int:
    """Return the size of the files that a stored text loads [bytes]."""
    return sum(_find_intact_file(digest).stat().st_size for digest in arrays_in(source))


def store_arrays(run: Path, source: str) -> None:
    """Give a run's folder the arrays of a stored text."""
    folder = run / ARRAYS
    for digest in arrays_in(source):
        target = folder / f"{digest}.npy"
        if target.exists():
            continue
        original = _find_intact_file(digest)
        folder.mkdir(mode=0o700, exist_ok=True)
        of_other_runs = filter(is_intact, _find_in_other_runs(run, target.name))
        if not any(_link(path, target) for path in chain([original], of_other_runs)):
            _write(target, _read_chunks(original))
        sync_to_disk(target)  # nothing else has the data after a loss of power


def array_folders() -> tuple[str, ...]:
    """Return the folders in which this process finds arrays, for a process that it starts."""
    return tuple(_folders)


def folders_with_arrays(sources: Iterable[str]) -> tuple[str, ...]:
    """Return the first folder that has each array of some stored texts, which stays the same as runs are added."""
    digests = (digest for source in sources for digest in arrays_in(source))
    return tuple(dict.fromkeys(str(_find_intact_file(digest).parent) for digest in digests))


def look_in(folders: Iterable[str]) -> None:
    """Let this process find arrays in further folders. That needs no trust, since each file must match its digest."""
    _folders.update(dict.fromkeys(folders))


def hand_over() -> str:
    """Return the folder of this process, for the program that replaces it by `os.execve`; "" if it has no arrays."""
    if not _own_folder.cache_info().currsize:
        return ""
    for descriptor in _locks.values():
        os.set_inheritable(descriptor, True)
    return str(_own_folder(os.getpid()))


def take_over(folder: str) -> None:
    """Find arrays in the result of `hand_over`, and remove them when this process ends."""
    if folder:
        look_in([folder])
        _remove_at_exit(Path(folder), os.getpid())


def is_array_file(path: str) -> bool:
    """Return whether a path is that of a stored array, whose content the digest of its part covers."""
    return os.path.dirname(path) in _folders


def _find_intact_file(digest: str) -> Path:
    paths = [Path(folder, f"{digest}.npy") for folder in _folders]
    for path in paths:
        if is_intact(path):
            return path
    problem = f"{ARRAYS}/{digest}.npy of the run is missing"
    if changed := next(filter(os.path.isfile, paths), None):
        problem = f"{changed} was changed since the run"
    raise ConfigError(f"{problem}; put that file back, or pass the same function or data as trust=")


def is_intact(path: Path) -> bool:
    """Return whether the file of an array exists, and has the digest in its name."""
    try:
        status = path.stat()
        return _digest_file(path, (status.st_ino, status.st_size, status.st_mtime_ns)) == path.stem
    except OSError:
        return False


@functools.lru_cache(maxsize=4096)
def _digest_file(path: Path, stamp: tuple[int, ...]) -> str:
    """Return the digest of a file, which is read again only with another ``stamp``."""
    return _digest(_read_chunks(path))


def _digest(chunks: Iterable[bytes]) -> str:
    hasher = xxhash.xxh3_128()
    for chunk in chunks:
        hasher.update(chunk)
    return hasher.hexdigest()


def _read_chunks(path: Path) -> Iterator[bytes]:
    with open(path, "rb") as file:
        while chunk := file.read(CHUNK_BYTES):
            yield chunk


def _serialize_array(array: np.ndarray) -> Iterator[bytes]:
    """Yield the file of an array in C order, without a copy of the whole array."""
    from numpy.lib import format as npy

    header = io.BytesIO()
    description = {"descr": npy.dtype_to_descr(array.dtype), "fortran_order": False, "shape": array.shape}
    npy.write_array_header_1_0(header, description)
    yield header.getvalue()
    yield from chunks_of(array)


def chunks_of(array: np.ndarray) -> Iterator[bytes]:
    """Yield the bytes of an array in C order, in pieces of at most `CHUNK_BYTES` or one element."""
    if array.nbytes <= CHUNK_BYTES or not array.ndim:
        yield array.tobytes()
    elif rows := CHUNK_BYTES // (array.nbytes // len(array)):
        for start in range(0, len(array), rows):
            yield array[start : start + rows].tobytes()
    else:  # one row is too large
        for row in array:
            yield from chunks_of(row)


def _write(path: Path, chunks: Iterable[bytes]) -> None:
    with replacing(path) as draft, open(draft, "wb", opener=private) as file:
        file.writelines(chunks)


def _find_in_other_runs(run: Path, name: str) -> Iterator[Path]:
    with suppress(OSError):
        yield from run.absolute().parent.glob(f"*/{ARRAYS}/{name}")


def _link(path: Path, target: Path) -> bool:
    """Make a hard link; return whether that was possible."""
    try:
        os.link(path, target)
    except OSError:  # another file system
        return False
    return True


@functools.cache
def _own_folder(pid: int) -> Path:
    """Return the folder of a process, which holds its lock until it ends and removes it."""
    parent = user_cache() / "arrays"
    try:
        parent.mkdir(mode=0o700, parents=True, exist_ok=True)
        _remove_abandoned(parent)
        folder = Path(tempfile.mkdtemp(dir=parent))
    except OSError:  # a read-only home
        folder = Path(tempfile.mkdtemp(prefix="workbench-arrays-"))
    with suppress(OSError):  # a file system without locks
        _locks[folder] = os.open(folder / "lock.new", os.O_RDWR | os.O_CREAT, 0o600)
        fcntl.flock(_locks[folder], fcntl.LOCK_EX)
        (folder / "lock.new").rename(folder / "lock")  # only now, so that no other process finds it free
    _remove_at_exit(folder, pid)
    return folder.absolute()


def _remove_at_exit(folder: Path, pid: int) -> None:
    @atexit.register
    def remove() -> None:
        if os.getpid() == pid:  # a forked child inherits this function
            shutil.rmtree(folder, ignore_errors=True)


def _remove_abandoned(parent: Path) -> None:
    """Remove the folders of processes that were killed, as a notebook's kernel often is."""
    for lock in parent.glob("*/lock"):
        with suppress(OSError), open(lock, "r+b") as file:
            fcntl.flock(file, fcntl.LOCK_EX | fcntl.LOCK_NB)
            shutil.rmtree(lock.parent)
