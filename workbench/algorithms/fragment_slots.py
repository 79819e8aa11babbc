"""Storage of one fragment at the syncer: slots for Theta and outer state, and the states of merge rules.

One slot is current. A merge writes a free slot, its record goes to the journal, then that slot becomes current
(docs/design/protocol.md, "Log before effect"). So the version in the journal's last record is always complete, whenever
the process dies. The arrays may be in a mapped file; zeros are blank slots.
"""

from __future__ import annotations

import errno
import mmap
import os
import threading
from collections.abc import Sequence
from pathlib import Path
from typing import NamedTuple

import numpy as np

from workbench.algorithms.digest import combine, digest
from workbench.algorithms.eval_memory import eval_tag, split_eval_params
from workbench.algorithms.jit import aligned
from workbench.algorithms.pages import prefer_huge_pages
from workbench.config.sizes import slots_needed as slots_needed
from workbench.errors import ConfigError
from workbench.utils.files import sync_descriptor
from workbench.utils.ownership import is_own, layout_at
from workbench.utils.run_layout import MEMORY_LAYOUT

VERSION = 0
RULE = 1
STEPS = 2
EVAL = 3
HEADER_WORDS = 4
"""Columns of the header: version + 1 (0: blank or half written), tag of the outer optimiser (0: fresh state),
outer steps made with the state, `eval_tag` of the version's evaluation params (0: it has none)."""
_BARRIER = threading.Lock()


def fence() -> None:
    """Order the stores before against those after: two rounds on a lock are a full barrier on every processor."""
    with _BARRIER:
        pass
    with _BARRIER:
        pass


REST_BYTES = 1 << 18
"""Smallest vector that `FragmentSlots.rest` releases: a smaller one is faulted in again at a higher price [bytes]."""


class FragmentSlots(NamedTuple):
    """Slots of one fragment, and the file that is mapped, if any."""

    theta: np.ndarray  # (slot, size)
    outer: np.ndarray  # (slot, vector, size); a rule uses as many of the first vectors as it needs
    header: np.ndarray  # (slot, HEADER_WORDS)
    file: mmap.mmap | None = None

    def find(self, version: int) -> int:
        """Return the slot with ``version``, -1 if there is none."""
        stored: list[int] = self.header[:, VERSION].tolist()
        return stored.index(version + 1) if version >= 0 and version + 1 in stored else -1

    def version(self, slot: int) -> int:
        """Return the version in ``slot``, -1 if blank."""
        return int(self.header[slot, VERSION]) - 1

    def free(self, current: int) -> int:
        """Return the slot for the next merge: blank or newer than the current one, else the oldest."""
        now = self.version(current)
        others = [slot for slot in range(len(self.header)) if slot != current]
        return min(others, key=lambda slot: -1 if self.version(slot) > now else self.version(slot))

    def read(self, version: int, out: np.ndarray) -> bool:
        """Copy Theta of a version into ``out`` (size,); return False if it is not there, or is being overwritten."""
        slot = self.find(version)
        if slot < 0:
            return False
        fence()
        out[:] = self.theta[slot]
        fence()
        return self.version(slot) == version

    def file_offset(self, view: np.ndarray) -> int:
        """Return where a view of one of the arrays begins in the mapped file [bytes]."""
        assert self.file is not None
        return view.ctypes.data - np.frombuffer(self.file, np.uint8).ctypes.data

    def release_pages(self, slot: int) -> None:
        """Release this process's memory for a large slot in a file; it is read from there again when needed.

        A merge into it is faster then, too: pages that were written to the disk meanwhile need no fault each.
        """
        if self.file is None or self.theta[slot].nbytes < REST_BYTES:
            return
        for row in (self.theta[slot], *self.outer[slot]):
            offset = self.file_offset(row)
            low = -(-offset // mmap.PAGESIZE) * mmap.PAGESIZE
            high = (offset + row.nbytes) // mmap.PAGESIZE * mmap.PAGESIZE
            if low < high:
                self.file.madvise(mmap.MADV_DONTNEED, low, high - low)


def allocate_slots(size: int, slots: int, vectors: int) -> FragmentSlots:
    """Return blank slots in new memory for a fragment of ``size`` parameters, with ``vectors`` rows of outer state."""
    return FragmentSlots(
        aligned((slots, size)), aligned((slots, vectors, size)), np.zeros((slots, HEADER_WORDS), np.int64)
    )


def rule_tag(name: str) -> int:
    """Return the number of an outer optimiser in a slot's header, never 0."""
    return digest(name.encode()) >> 1 | 1


def outer_digest(name: str, steps: int, vector_digests: list[int]) -> int:
    """Return the digest of an outer state: rule, number of steps, and the digest of each vector in order."""
    return combine([digest(name.encode()), steps, *vector_digests])


KEPT = 4
"""Number of newest versions of a fragment with a kept state, more than a restart can go back."""


class RuleMemory:
    """Packed states of merge rules, in this process or in a folder.

    The files ``FRAGMENT-VERSION`` are each written before the version can be committed. Other processes read them.
    """

    def __init__(self, folder: Path | None = None) -> None:
        self._folder = folder
        self._here: dict[tuple[int, int], bytes] = {}

    def get(self, p: int, version: int) -> bytes:
        """Return the packed state after the merge of a version, empty if there is none."""
        if self._folder is None:
            return self._here.get((p, version), b"")
        if not self._folder.exists():  # the usual case, and faster than an error
            return b""
        try:
            return (self._folder / f"{p}-{version}").read_bytes()
        except FileNotFoundError:
            return b""

    def view(self, p: int, version: int) -> bytes | memoryview:
        """Return the result of `get` without reading it: files are replaced, but never changed."""
        if self._folder is None:
            return self.get(p, version)
        try:
            with (self._folder / f"{p}-{version}").open("rb") as file:
                return memoryview(mmap.mmap(file.fileno(), 0, access=mmap.ACCESS_READ))
        except (FileNotFoundError, ValueError):  # an empty file cannot be mapped
            return b""

    def put(self, p: int, version: int, state: bytes | memoryview) -> None:
        """Store the state after a merge; delete those of newer and of old versions."""
        stay = range(version - KEPT + 1, version)
        if self._folder is None:
            self._here = {key: kept for key, kept in self._here.items() if key[0] != p or key[1] in stay}
            self._here[p, version] = bytes(state)
            return
        for path in self._folder.glob(f"{p}-*") if self._folder.exists() else ():
            if is_own(path, layout_at(MEMORY_LAYOUT, path.name)) and int(path.name.partition("-")[2]) not in stay:
                path.unlink(missing_ok=True)
        if state:
            self._folder.mkdir(mode=0o700, exist_ok=True)
            draft = self._folder / f".{p}-{os.getpid()}"
            draft.write_bytes(state)
            draft.rename(self._folder / f"{p}-{version}")


def read_eval_params(
    slots: FragmentSlots, memory: RuleMemory, p: int, version: int, theta: np.ndarray | None = None
) -> np.ndarray | None:
    """Return a copy (size,) of the params at which a version of fragment ``p`` is judged: by default its Theta.

    ``theta`` is a copy of that, if the caller has one. The result is None if the version is gone, or if its evaluation
    params are missing or damaged.
    """
    slot = slots.find(version)
    if slot < 0:
        return None
    fence()
    tag = int(slots.header[slot, EVAL])
    fence()
    if slots.version(slot) != version:
        return None
    if tag:
        eval_params, _ = split_eval_params(memory.view(p, version))
        return eval_params.copy() if eval_params is not None and eval_tag(eval_params) == tag else None
    if theta is not None:
        return theta
    theta = np.empty(slots.theta.shape[1], np.float32)
    return theta if slots.read(version, theta) else None


MAGIC = 0x31544D43_42574444
PAGE = 4096
ALIGN = 64
HUGE_FROM = 1 << 20
"""Parameters of a fragment from which the file is cached in huge pages; the system saves such a page as a whole."""


def map_slots(path: Path, sizes: Sequence[int], slot_count: int, outer_vectors: int) -> list[FragmentSlots]:
    """Return the slots of every fragment in the file at ``path``, which is created if it is missing.

    ``sizes`` are the parameters of each fragment, ``outer_vectors`` those of outer state in a slot. The whole file is
    reserved at once. A file of other sizes is refused.
    """
    if not path.exists():
        head = _head(sizes, slot_count, outer_vectors)
        reserve(path, _file_bytes(sizes, slot_count, outer_vectors), head, durable=True)  # zeros are blank slots
    return _mapped(path, sizes, slot_count, outer_vectors, write=True)


def read_slots(path: Path, sizes: Sequence[int]) -> list[FragmentSlots]:
    """Return the slots in an existing file, read-only, however many there are.

    A reader must compare ``header`` before and after; it is 0 while a slot is written.
    """
    with path.open("rb") as file:
        slot_count, outer_vectors = np.frombuffer(file.read(40).ljust(40), np.int64)[2:4].tolist()
    return _mapped(path, sizes, slot_count, outer_vectors, write=False)


def _mapped(path: Path, sizes: Sequence[int], slot_count: int, outer_vectors: int, write: bool) -> list[FragmentSlots]:
    head = _head(sizes, slot_count, outer_vectors)
    nbytes = _file_bytes(sizes, slot_count, outer_vectors)
    fd = os.open(path, (os.O_RDWR if write else os.O_RDONLY) | os.O_CLOEXEC | os.O_NOFOLLOW)
    try:
        if os.fstat(fd).st_size != nbytes or os.pread(fd, head.nbytes, 0) != head.tobytes():
            raise ConfigError(
                f"{path} has {os.fstat(fd).st_size} bytes; {len(sizes)} fragments of {sum(sizes)} parameters in "
                f"{slot_count} slots with {outer_vectors} outer vectors need {nbytes}: the file of another config"
            )
        access = mmap.PROT_READ | (mmap.PROT_WRITE if write else 0)
        memory = mmap.mmap(fd, nbytes, mmap.MAP_SHARED, access)
    finally:
        os.close(fd)
    if write and max(sizes) >= HUGE_FROM:
        prefer_huge_pages(memory)
    return _cut(memory, sizes, slot_count, outer_vectors)


def _head(sizes: Sequence[int], slot_count: int, outer_vectors: int) -> np.ndarray:
    shape = digest(np.array(sizes, np.int64).tobytes()) >> 1
    return np.array([MAGIC, len(sizes), slot_count, outer_vectors, shape], np.int64)


def _row_bytes(size: int) -> int:
    return -(-size * 4 // ALIGN) * ALIGN


def _header_bytes(slot_count: int) -> int:
    return -(-slot_count * HEADER_WORDS * 8 // ALIGN) * ALIGN


def _file_bytes(sizes: Sequence[int], slot_count: int, outer_vectors: int) -> int:
    rows = slot_count * (1 + outer_vectors)
    return PAGE + sum(_header_bytes(slot_count) + rows * _row_bytes(size) for size in sizes)


def _cut(memory: mmap.mmap, sizes: Sequence[int], slot_count: int, outer_vectors: int) -> list[FragmentSlots]:
    """Return the arrays of each fragment, which follow each other in the file."""
    raw = np.frombuffer(memory, np.uint8)
    at = PAGE

    def take(nbytes: int) -> np.ndarray:
        nonlocal at
        at += nbytes
        return raw[at - nbytes : at]

    slots = []
    for size in sizes:
        row = _row_bytes(size)
        header = take(_header_bytes(slot_count)).view(np.int64)[: slot_count * HEADER_WORDS]
        theta = take(slot_count * row).view(np.float32).reshape(slot_count, row // 4)[:, :size]
        outer = take(slot_count * outer_vectors * row).view(np.float32)
        outer = outer.reshape(slot_count, outer_vectors, row // 4)[..., :size]
        slots.append(FragmentSlots(theta, outer, header.reshape(slot_count, HEADER_WORDS), memory))
    return slots


def _allocate(fd: int, nbytes: int) -> None:
    """Fill an empty file with zeros; in a sparse one a full disk would show as SIGBUS when it is mapped."""
    if hasattr(os, "posix_fallocate"):  # macOS has none
        try:
            os.posix_fallocate(fd, 0, nbytes)
            return
        except OSError as error:
            if error.errno not in (errno.EOPNOTSUPP, errno.EINVAL):  # of file systems without it
                raise
    disk = os.fstatvfs(fd)
    # Writing would fill the disk for everyone before it fails. Some FUSE file systems report no size at all.
    if disk.f_blocks and nbytes > disk.f_bavail * disk.f_frsize:
        raise OSError(errno.ENOSPC, os.strerror(errno.ENOSPC))
    zeros = bytes(min(nbytes, 1 << 20))
    written = 0
    while written < nbytes:
        written += os.pwrite(fd, zeros[: nbytes - written], written)


def reserve(path: Path, nbytes: int, head: np.ndarray, *, durable: bool = False) -> None:
    """Create a private file of ``nbytes`` with ``head`` and zeros after it; it gets its name when it is complete.

    Its room is reserved at once; without room the incomplete file is deleted. With ``durable`` it waits for the disk.
    """
    draft = path.with_name(f".{path.name}.{os.getpid()}")
    fd = os.open(draft, os.O_RDWR | os.O_CREAT | os.O_TRUNC | os.O_CLOEXEC | os.O_NOFOLLOW, 0o600)
    try:
        _allocate(fd, nbytes)
        os.pwrite(fd, head.tobytes(), 0)
        if durable:
            sync_descriptor(fd)
        os.replace(draft, path)
    except OSError as error:
        draft.unlink(missing_ok=True)
        error.filename = error.filename or str(path)  # the system names no file for a full disk
        raise
    finally:
        os.close(fd)
