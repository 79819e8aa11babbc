"""Numba's cache of compiled kernels, read without loading its compiler."""

from collections.abc import Callable
from contextlib import suppress
from typing import Any

from numba import njit
from numba.core.caching import FunctionCache
from numba.core.runtime import rtsys


class KernelCache(FunctionCache):
    """Cache that starts only Numba's runtime before it loads a kernel.

    Numba's own first imports the implementations of all that it can compile, and SciPy's linear algebra with them.
    That takes longer than loading all kernels of a merge. A kernel that is not cached still gets them.
    """

    def load_overload(self, sig: Any, target_context: Any) -> Any:
        rtsys.initialize(target_context)
        return self._load_overload(sig, target_context)


def jit_with_cache(function: Callable[..., Any]) -> Any:
    """Return Numba's dispatcher for a kernel."""
    dispatcher: Any = njit(nogil=True, error_model="numpy")(function)
    with suppress(RuntimeError):  # no writable place for the cache
        dispatcher._cache = KernelCache(function)
    return dispatcher
