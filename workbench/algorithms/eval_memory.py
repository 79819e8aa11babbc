"""Evaluation params of an averaging outer optimiser, at the start of a fragment's packed memory.

There they reach checkpoints, mirrors and other processes, and can be read without the optimiser's code. No merge reads
them, and neither the digest of the outer state nor an UPDATE covers them.
"""

import struct

import numpy as np

from workbench.algorithms.digest import digest

_MARK = b"\xc3"
"""Start of a packed memory that begins with evaluation params, in format 1."""
_HEAD = struct.Struct("<c7xQ")
"""That mark, and the number of float32 values that follow."""
_FLOAT32_BYTES = 4


def prepend_eval_params(eval_params: np.ndarray | None, memory: bytes | memoryview) -> bytes | memoryview:
    """Put evaluation params, float32 (size,), in front of a packed memory. For None, return the memory itself."""
    if eval_params is None:
        return memory
    head = _HEAD.pack(_MARK, eval_params.size)
    return b"".join([head, eval_params.data, memory])


def split_eval_params(memory: bytes | memoryview) -> tuple[np.ndarray | None, bytes | memoryview]:
    """Return views of a packed memory's evaluation params (size,), and of the rest.

    If it has none, or they are truncated, the result is None and the whole memory.

    >>> eval_params, rest = split_eval_params(prepend_eval_params(np.ones(2, np.float32), b"state"))
    >>> eval_params.tolist(), bytes(rest)
    ([1.0, 1.0], b'state')
    """
    if memory[:1] != _MARK or len(memory) < _HEAD.size:
        return None, memory
    _mark, size = _HEAD.unpack_from(memory)
    params_end = _HEAD.size + _FLOAT32_BYTES * size
    if len(memory) < params_end:
        return None, memory

    eval_params = np.frombuffer(memory, np.float32, count=size, offset=_HEAD.size)
    return eval_params, memoryview(memory)[params_end:]


def select_eval_params(theta: np.ndarray, memory: bytes | memoryview) -> np.ndarray:
    """Return a copy of the evaluation params (size,) in a version's packed memory, or ``theta`` if it has none."""
    eval_params, _training_memory = split_eval_params(memory)
    if eval_params is None:
        return theta
    return eval_params.copy()


def eval_tag(eval_params: np.ndarray | None) -> int:
    """Return the checksum of evaluation params that a slot's header stores. There, 0 stands for none."""
    if eval_params is None:
        return 0
    tag = digest(eval_params) >> 1  # fits into an int64
    return tag | 1  # never 0
