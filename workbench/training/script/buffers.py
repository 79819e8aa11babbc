"""Memory for a script's captured and received fragments, which is used again once nothing refers to it."""

import weakref
from collections import deque
from typing import Any

import numpy as np

from workbench.algorithms.jit import aligned


class RecycledBuffers:
    """Source of aligned float32 arrays, which keeps the memory of the last one that was dropped.

    glibc maps each block above 32 MB anew, and faulting it in takes several times as long as filling it.

    >>> buffers = RecycledBuffers()
    >>> view = buffers.take(8)[2:]
    >>> address = view.ctypes.data - 8
    >>> np.shares_memory(buffers.take(8), view)
    False
    >>> del view
    >>> buffers.take(4).ctypes.data == address
    True
    """

    def __init__(self) -> None:
        self._spare: deque[np.ndarray] = deque(maxlen=1)
        self._size_max = 0

    def take(self, size: int) -> np.ndarray:
        """Return an array (size,) with any content. One thread at a time may call this."""
        self._size_max = max(self._size_max, size)
        memory = self._spare.pop() if self._spare else None
        if memory is None or memory.size < size:
            memory = aligned((self._size_max,))
        # Views of an array refer to its base if that is an array too. Behind a memoryview they keep this one alive.
        buffer = np.frombuffer(memory.data, np.float32, size)
        weakref.finalize(buffer, self._spare.append, memory)
        return buffer

    def __deepcopy__(self, memo: dict[int, Any]) -> RecycledBuffers:
        return RecycledBuffers()
