"""Hints to Linux about the pages of large vectors. They change no content, and do nothing on other systems.

A merge stores its results in a mapped file, whose pages are read-only again once the system has saved them. A fault for
each would take a third of the merge's time.

That file uses huge pages where the file system allows them. Before Linux 5.14, a merge spends more time in page faults.
"""

import ctypes
import mmap
import sys
from collections.abc import Callable
from contextlib import suppress
from functools import cache

import numpy as np

POPULATE_WRITE = 23
"""``MADV_POPULATE_WRITE``, from Linux 5.14; older ones refuse it, and fault page by page."""
POPULATE_BYTES = 1 << 18
"""Smallest vector that is worth the call [bytes]."""


def prefer_huge_pages(memory: mmap.mmap) -> None:
    """Ask that a mapped file is cached in huge pages, if its file system can do that."""
    if sys.platform == "linux":
        with suppress(OSError):  # a kernel without transparent huge pages
            memory.madvise(mmap.MADV_HUGEPAGE)


def make_writable(*vectors: np.ndarray) -> None:
    """Map all pages of contiguous vectors for writing, with one call for each.

    Write them soon: they count as changed from now on, and the system might save them twice.
    """
    for vector in vectors:
        if sys.platform == "linux" and vector.nbytes >= POPULATE_BYTES:
            address = vector.ctypes.data
            offset_in_page = address % mmap.PAGESIZE  # the range must begin at a page boundary
            madvise = _load_madvise()
            madvise(address - offset_in_page, offset_in_page + vector.nbytes, POPULATE_WRITE)


def trim_heap() -> None:
    """Give the heap's free pages back to the system. Those that are used again cost a page fault each."""
    with suppress(AttributeError):  # only glibc has malloc_trim
        libc = ctypes.CDLL(None)
        libc.malloc_trim(0)


@cache
def _load_madvise() -> Callable[[int, int, int], int]:
    """Return C's ``madvise(address, length, advice)``. Unlike `mmap.mmap.madvise`, it waits without holding the GIL."""
    libc = ctypes.CDLL(None)
    madvise = libc.madvise
    madvise.argtypes = [ctypes.c_void_p, ctypes.c_size_t, ctypes.c_int]
    return madvise
