"""Compilation of kernels, with the same results for every driver.

Kernels have neither fast-math nor BLAS, only elementwise IEEE operations in a fixed order. So the bits depend neither
on the vector width nor on the number of threads. Denormals count as zero (`flush_to_zero`).

Compiled code is cached beside the source, or else in the user's cache folder; if neither is writable, each process
compiles again. ``NUMBA_CACHE_DIR`` overrides this. The cache of a kernel is renewed when its own file changes, so its
helpers belong in the same file. The exception is `workbench.algorithms.kernels.vector`: clear the caches
(``__pycache__``) after changing it.
"""

import ctypes
import ctypes.util
import itertools
import math
import platform
import sys
from collections.abc import Callable, Sequence
from functools import cache, cached_property
from types import TracebackType
from typing import Any, NamedTuple

import numpy as np


class kernel:
    """Function that Numba compiles at its first call, and that runs without the GIL.

    Numba is imported only then, since many commands name a codec or a fold and never compute one.
    """

    def __init__(self, function: Callable[..., Any]) -> None:
        self._function = function

    def __call__(self, *arguments: Any) -> Any:
        return self._dispatcher(*arguments)

    @cached_property
    def _dispatcher(self) -> Any:
        from workbench.algorithms.kernel_cache import jit_with_cache

        return jit_with_cache(self._function)

    @property
    def _numba_type_(self) -> Any:
        """The type by which Numba knows this kernel as the callee of another."""
        return self._dispatcher._numba_type_


_PAGE_BYTES = 4096
_CACHE_LINE_BYTES = 64
_STAGGER_BYTES = 5 * _CACHE_LINE_BYTES
"""Difference between the page offsets of consecutive arrays, and of consecutive long rows."""
_allocation_counter = itertools.count()


def aligned(shape: tuple[int, ...], dtype: Any = np.float32, is_zeroed: bool = True) -> np.ndarray:
    """Allocate zeros whose rows (last axis) start at cache lines, and at staggered offsets in their memory pages.

    Vectors that cross cache lines load slower. A cache with 8 ways holds only 8 vectors with equal offsets in their
    pages, so merging 8 learners would be a sixth slower without the stagger. A caller that writes all elements
    saves a pass over them with ``is_zeroed=False``.
    """
    element_bytes = np.dtype(dtype).itemsize
    leading_shape = shape[:-1]
    row_size = shape[-1]

    stride_bytes = row_size * element_bytes
    stride_bytes += -stride_bytes % _CACHE_LINE_BYTES  # round up to whole lines
    if stride_bytes >= _PAGE_BYTES:
        stride_bytes += (_STAGGER_BYTES - stride_bytes) % _PAGE_BYTES
    nbytes = math.prod(leading_shape) * stride_bytes

    allocate = np.zeros if is_zeroed else np.empty
    buffer = allocate(nbytes + _PAGE_BYTES, np.uint8)
    wanted_page_offset = _STAGGER_BYTES * next(_allocation_counter)
    start = (wanted_page_offset - buffer.ctypes.data) % _PAGE_BYTES

    elements = buffer[start : start + nbytes].view(dtype)
    padded_rows = elements.reshape(*leading_shape, stride_bytes // element_bytes)
    return padded_rows[..., :row_size]


def addresses(arrays: Sequence[np.ndarray]) -> np.ndarray:
    """Return the addresses of contiguous float32 vectors, int64 (vector,); the caller keeps the arrays alive."""
    for array in arrays:
        if array.dtype != np.float32 or array.ndim != 1 or not array.flags.c_contiguous:
            raise ValueError(
                f"an array of shape {array.shape} and type {array.dtype} came; expected a contiguous float32 vector "
                "(numpy.ascontiguousarray(x, numpy.float32).reshape(-1))"
            )
    return np.array([array.ctypes.data for array in arrays], np.int64)


class _FlushControl(NamedTuple):
    """The bits in C's floating-point environment, ``fenv_t``, that make a processor flush denormals to zero."""

    offset_bytes: int  # of the 32-bit control word
    mask: int


_MXCSR_FLUSH = 0x8040  # flush-to-zero and denormals-are-zero
_FPCR_FLUSH = 1 << 24  # FZ
_FLUSH_CONTROLS = {
    ("linux", "x86_64"): _FlushControl(offset_bytes=28, mask=_MXCSR_FLUSH),
    ("linux", "aarch64"): _FlushControl(offset_bytes=0, mask=_FPCR_FLUSH),
    ("darwin", "x86_64"): _FlushControl(offset_bytes=4, mask=_MXCSR_FLUSH),
    ("darwin", "arm64"): _FlushControl(offset_bytes=8, mask=_FPCR_FLUSH),
}
_FLUSH_CONTROL = _FLUSH_CONTROLS.get((sys.platform, platform.machine()))
"""The entry for this machine; None on an unknown platform."""
_Environment = ctypes.c_char * 64
"""Buffer for a ``fenv_t``."""


class flush_to_zero:
    """Context in which denormal inputs and results of this thread's arithmetic are zero.

    This is a mode of each thread. XLA sets it in its own threads, and numpy does not, but the bits must not depend on
    the caller. So it is set through C99's floating-point environment before a kernel, and restored afterwards.

    Examples
    --------
    >>> with flush_to_zero():
    ...     product = np.full(1, 1e-30, np.float32) * np.float32(1e-10)
    >>> bool(product[0] == 0)
    True
    """

    def __enter__(self) -> None:
        libm = _load_libm()
        if libm is None:
            return
        assert _FLUSH_CONTROL is not None

        self._saved_environment = _Environment()
        libm.fegetenv(self._saved_environment)

        flushing_environment = _Environment.from_buffer_copy(self._saved_environment)
        control_word = ctypes.c_uint32.from_buffer(flushing_environment, _FLUSH_CONTROL.offset_bytes)
        control_word.value |= _FLUSH_CONTROL.mask
        libm.fesetenv(flushing_environment)

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        libm = _load_libm()
        if libm is not None:
            libm.fesetenv(self._saved_environment)


@cache
def _load_libm() -> ctypes.CDLL | None:
    """Return C's maths library; None if it cannot be used to flush denormals on this platform."""
    if _FLUSH_CONTROL is None:
        return None
    libm = ctypes.CDLL(ctypes.util.find_library("m"))
    if not hasattr(libm, "fesetenv"):
        return None
    return libm
