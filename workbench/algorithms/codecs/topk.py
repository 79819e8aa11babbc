"""Only the largest differences, with error feedback."""

from typing import Any

import numpy as np


def topk(*, share: float = 0.05) -> Any:
    """Return a codec that sends the ``share`` of a fragment's differences v (n,) that is largest in magnitude.

    The others stay in a residual e, and are added to the next ones (error feedback, arXiv 1901.09847)::

        sent = top_k(v + e)
        e = v + e - sent

    A payload has the ascending indices as uint32, and then their values as float32.
    """

    def count_sent(size: int) -> int:
        num_sent = max(1, int(share * size))
        return min(size, num_sent)

    def encode(v: np.ndarray, residual: np.ndarray | None) -> tuple[bytes, np.ndarray]:
        """Return the payload and the next residual, which is ``v`` itself, changed in place."""
        if residual is not None:
            v += residual

        num_unsent = v.size - count_sent(v.size)
        indices: np.ndarray = np.argpartition(np.abs(v), num_unsent)[num_unsent:]
        indices = np.sort(indices).astype(np.uint32)
        sent_values = v[indices]
        v[indices] = 0
        return indices.tobytes() + sent_values.tobytes(), v

    def decode(data: np.ndarray, size: int) -> np.ndarray:
        indices, value_bits = data.reshape(2, -1).view(np.uint32)
        v = np.zeros(size, np.float32)
        v[indices] = value_bits.view(np.float32)
        return v

    def max_bytes(size: int) -> int:
        return 8 * count_sent(size)  # an index and a value of 4 bytes each

    return encode, decode, max_bytes
