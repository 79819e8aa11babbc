"""Compilation of kernels, with the same results for every driver.

Kernels have neither fast-math nor BLAS, only elementwise IEEE operations in a fixed order. So the bits depend neither
on the vector width nor on the number of threads. Denormals count as zero (`flush_to_zero`).

Compiled code is cached beside the source, or else in the user's cache folder; if neither is writable, each process
compiles again. ``NUMBA_CACHE_DIR`` overrides this. The cache of a kernel is renewed when its own file changes, so its
helpers belong in the same file. The exceptions are `vector` and `workbench.algorithms.kernels`: clear the caches
(``__pycache__``) after changing them.
"""

from __future__ import annotations

import ctypes
import ctypes.util
import itertools
import math
import platform
import sys
from collections.abc import Callable, Sequence
from functools import cache
from types import TracebackType
from typing import Any

import numpy as np
from numba import carray, njit, types
from numba.extending import intrinsic


def kernel(function: Callable[..., Any]) -> Callable[..., Any]:
    """Compile a function on first use, without the interpreter lock."""
    try:
        return njit(cache=True, nogil=True, error_model="numpy")(function)  # type: ignore[no-any-return]
    except RuntimeError:  # no writable place for the cache
        return njit(nogil=True, error_model="numpy")(function)  # type: ignore[no-any-return]


@intrinsic  # type: ignore[arg-type]
def _pointer(typing_context: Any, address: Any) -> Any:
    """Convert an address [bytes] to a pointer to float32."""
    signature = types.CPointer(types.float32)(types.int64)

    def generate(context: Any, builder: Any, signature: Any, arguments: Any) -> Any:
        return builder.inttoptr(arguments[0], context.get_value_type(signature.return_type))

    return signature, generate


@njit(inline="always")
def vector(address: int, start: int, count: int) -> Any:
    """Return elements ``start`` .. ``start + count`` of the float32 vector at ``address``; for use in kernels.

    With addresses, the same compiled kernel works for any number of learners, and for writable and read-only arrays.
    """
    return carray(_pointer(address + 4 * start), (count,))  # type: ignore[call-arg]


_PAGE = 4096
_LINE = 64
_SHIFT = 5 * _LINE
_rows_made = itertools.count()


def aligned(shape: tuple[int, ...], dtype: Any = np.float32) -> np.ndarray:
    """Return zeros whose rows (last axis) start at multiples of 64 bytes, each at a different offset in its page.

    Vectors that cross cache lines load slower. A cache with 8 ways holds only 8 vectors with equal offsets in their
    pages, so merging 8 learners would be a sixth slower.
    """
    size = np.dtype(dtype).itemsize
    row = -(-shape[-1] * size // _LINE) * _LINE
    if row >= _PAGE:
        row += (_SHIFT - row) % _PAGE
    nbytes = math.prod(shape[:-1]) * row
    raw = np.zeros(nbytes + _PAGE, np.uint8)
    start = (_SHIFT * next(_rows_made) - raw.ctypes.data) % _PAGE
    rows = raw[start : start + nbytes].view(dtype).reshape(*shape[:-1], row // size)
    return rows[..., : shape[-1]]


def addresses(arrays: Sequence[np.ndarray]) -> np.ndarray:
    """Return the addresses of contiguous float32 vectors, int64 (vector,); the caller keeps the arrays alive."""
    for array in arrays:
        if array.dtype != np.float32 or array.ndim != 1 or not array.flags.c_contiguous:
            raise ValueError(
                f"an array of shape {array.shape} and type {array.dtype} came; expected a contiguous float32 vector "
                "(numpy.ascontiguousarray(x, numpy.float32).reshape(-1))"
            )
    return np.array([array.ctypes.data for array in arrays], np.int64)


_CONTROL: dict[tuple[str, str], tuple[int, int]] = {
    ("linux", "x86_64"): (28, 0x8040),  # MXCSR: flush-to-zero, denormals-are-zero
    ("linux", "aarch64"): (0, 1 << 24),  # FPCR: FZ
    ("darwin", "x86_64"): (4, 0x8040),
    ("darwin", "arm64"): (8, 1 << 24),
}
"""Byte offset of the control word in ``fenv_t`` and its bits, by system and machine."""
_Environment = ctypes.c_char * 64
"""Room for a ``fenv_t``."""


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
        library = _library()
        offset, bits = _control()
        self._before = _Environment()
        if library is None:
            return
        library.fegetenv(self._before)
        changed = _Environment.from_buffer_copy(self._before)
        word = ctypes.c_uint32.from_buffer(changed, offset)
        word.value |= bits
        library.fesetenv(changed)

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        library = _library()
        if library is not None:
            library.fesetenv(self._before)


def _control() -> tuple[int, int]:
    return _CONTROL.get((sys.platform, platform.machine()), (0, 0))


@cache
def _library() -> ctypes.CDLL | None:
    if _control() == (0, 0):
        return None
    library = ctypes.CDLL(ctypes.util.find_library("m"))
    return library if hasattr(library, "fesetenv") else None
