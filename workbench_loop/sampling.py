"""Sampling without replacement, in the order of `workbench.datasets.sampling`, whose hash library a script may lack."""

from __future__ import annotations

import hashlib
from functools import lru_cache

import numpy as np

FEISTEL_ROUNDS = 6

_MASK = (1 << 64) - 1
_SECRET = (0xBE4BA423396CFEB8, 0x1CAD21F72C81017C, 0xDB979083E96DD4DE, 0x1F67B3B7A4A44072)
"""The first words of XXH3's default secret."""


def batch_indices(size: int, batch: int, n: int, learner: int, learners: int, seed: int) -> np.ndarray:
    """Return the examples, int64 (batch,), that a learner reads in a step.

    Step n of all learners takes the n-th slice of an epoch's permutation. Learners that were added later start
    elsewhere in it.

    Parameters
    ----------
    size, batch
        Examples in the dataset, and in the learner's step.
    n
        The learner's step, from 1.
    learner, learners
        Its number, and the number of learners at the start of the run.
    seed
        Seed of the permutations.

    Examples
    --------
    >>> sorted(int(index) for learner in (0, 1) for index in batch_indices(6, 3, 1, learner, 2, seed=0))
    [0, 1, 2, 3, 4, 5]
    """
    cohort, slot = divmod(learner, learners)  # the original learners are cohort 0
    first = ((n - 1) * learners + slot) * batch
    # The reversed bits are read as a binary fraction of the epoch, which spreads the cohorts over it.
    reversed_bits = f"{cohort * (cohort + 1) // 2 + cohort:b}"[::-1]
    start = size * int(reversed_bits, 2) >> len(reversed_bits)
    indices = np.empty(batch, np.int64)
    for row in range(batch):
        epoch, position = divmod(first + row, size)
        # The 0 is the shard, of which a script's data has only one.
        indices[row] = _permute((position + start) % size, size, key=sub_seed(seed, "shuffle", 0, epoch))
    return indices


@lru_cache(maxsize=8)
def sub_seed(*parts: str | int) -> int:
    """Return a seed (64 bits) for a purpose, as `workbench.algorithms.rng.sub_seed` does."""
    hasher = hashlib.blake2b(digest_size=8)
    for part in parts:
        type_tag = b"s" if isinstance(part, str) else b"i"
        text = str(part).encode()
        hasher.update(type_tag + len(text).to_bytes(8, "little") + text)
    return int.from_bytes(hasher.digest(), "little")


def _permute(index: int, size: int, key: int) -> int:
    """Return the image of an index under a permutation of ``range(size)``.

    A Feistel network permutes a range of a power of four. It is applied again until the result is below ``size``.
    """
    half_bits = ((size - 1).bit_length() + 1) // 2
    mask = (1 << half_bits) - 1
    while True:
        left = index >> half_bits
        right = index & mask
        for number in range(FEISTEL_ROUNDS):
            left, right = right, left ^ (_xxh3(key, number, right) & mask)
        index = left << half_bits | right
        if index < size:
            return index


def _xxh3(first: int, second: int, third: int) -> int:
    """Return the XXH3-64 of three little-endian words of 64 bits."""
    value = 24 * 0x9E3779B185EBCA87  # the length in bytes, times XXH's first prime
    for product in ((first ^ _SECRET[0]) * (second ^ _SECRET[1]), (second ^ _SECRET[2]) * (third ^ _SECRET[3])):
        value += (product & _MASK) ^ (product >> 64)
    value &= _MASK
    value = (value ^ value >> 37) * 0x165667919E3779F9 & _MASK
    return value ^ value >> 32
