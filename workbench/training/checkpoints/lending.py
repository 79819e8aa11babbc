"""Device arrays that another thread reads later, for a checkpoint or a peer, at no cost in device memory."""

import threading
import weakref
from collections.abc import Callable
from typing import Any

import numpy as np

type ToHost = Callable[[Any], np.ndarray]


class LentArray:
    """An array that moves to the host when it is first read with `numpy.asarray`, by any thread."""

    def __init__(self, array: Any, to_host: ToHost) -> None:
        self._array = array
        self._to_host: ToHost | None = to_host
        self._lock = threading.Lock()

    def __array__(self, dtype: Any = None, copy: bool | None = None) -> np.ndarray:
        with self._lock:
            if self._to_host is not None:
                self._array = self._to_host(self._array)
                self._to_host = None
        return np.array(self._array, dtype, copy=copy)


class Lender:
    """Arrays that one trainer has lent since its last step; ``to_host`` returns a copy that outlives a donation."""

    def __init__(self, to_host: ToHost) -> None:
        self._to_host = to_host
        self._lent: list[weakref.ref[LentArray]] = []

    def lend(self, array: Any) -> LentArray:
        """Return a stand-in for an array, without waiting for the device."""
        lent = LentArray(array, self._to_host)
        self._lent.append(weakref.ref(lent))
        return lent

    def recall(self) -> None:
        """Wait until all lent arrays that someone still holds are on the host, and hold no device memory."""
        for reference in self._lent:
            if (lent := reference()) is not None:
                np.asarray(lent)
        self._lent = []
