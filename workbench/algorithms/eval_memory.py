"""Evaluation params of an averaging outer optimiser, at the start of a fragment's packed memory.

There they reach checkpoints, mirrors and other processes, and can be read without the optimiser's code. No merge reads
them, and neither the digest of the outer state nor an UPDATE covers them.
"""

from __future__ import annotations

import struct

import numpy as np

from workbench.algorithms.digest import digest

_MARK = b"\xc3"
"""Start of a packed memory that begins with evaluation params, in format 1."""
_HEAD = struct.Struct("<c7xQ")
"""That mark, and the number of float32 values that follow."""


def prepend_eval_params(eval_params: np.ndarray | None, memory: bytes | memoryview) -> bytes | memoryview:
    """Return a packed memory behind evaluation params, float32 (size,); without them, the memory itself."""
    if eval_params is None:
        return memory
    return b"".join([_HEAD.pack(_MARK, eval_params.size), eval_params.data, memory])


def split_eval_params(memory: bytes | memoryview) -> tuple[np.ndarray | None, bytes | memoryview]:
    """Return views of the two parts of `prepend_eval_params`; a memory that is cut short has no evaluation params.

    >>> eval_params, rest = split_eval_params(prepend_eval_params(np.ones(2, np.float32), b"state"))
    >>> eval_params.tolist(), bytes(rest)
    ([1.0, 1.0], b'state')
    """
    if memory[:1] != _MARK or len(memory) < _HEAD.size:
        return None, memory
    _, size = _HEAD.unpack_from(memory)
    end = _HEAD.size + 4 * size
    if len(memory) < end:
        return None, memory
    return np.frombuffer(memory, np.float32, size, _HEAD.size), memoryview(memory)[end:]


def select_eval_params(theta: np.ndarray, memory: bytes | memoryview) -> np.ndarray:
    """Return the params (size,) at which a version is judged: a copy of those in its memory, or else ``theta``."""
    eval_params, _ = split_eval_params(memory)
    return theta if eval_params is None else eval_params.copy()


def eval_tag(eval_params: np.ndarray | None) -> int:
    """Return the number by which a slot's header names evaluation params; 0 only for none."""
    return 0 if eval_params is None else digest(eval_params) >> 1 | 1
