"""The check that tells a script's corrupt opt_state from a healthy one, which may hold the values with which it began.

Leaves have no lasting places, since PyTorch makes its moments only at the first step. So a value that is not sound is
known by the dtype and size of its leaf, and may occur in as many such leaves as at the start.
"""

from collections import Counter
from collections.abc import Iterable, Iterator, Sequence
from itertools import islice

import numpy as np

from workbench.algorithms.sound_values import is_sound, list_unsound_values


def describe_unsound_values(leaves: Iterable[np.ndarray]) -> Iterator[str]:
    """Yield a text for each distinct value of each leaf that is not finite, or beyond 2^63.

    >>> list(describe_unsound_values([np.zeros(3, np.float32), np.full((2, 2), np.inf, np.float32)]))
    ['inf in float32[4]']
    """
    for leaf in leaves:
        if not is_sound(leaf):
            for value in list_unsound_values(leaf):
                yield f"{float(value)} in {leaf.dtype.name}[{leaf.size}]"


def is_healthy(leaves: Iterable[np.ndarray], unsound_at_start: Sequence[str]) -> bool:
    """Return whether the leaves of an opt_state have no `describe_unsound_values` beyond those of its start."""
    unsound = islice(describe_unsound_values(leaves), len(unsound_at_start) + 1)  # a corrupt leaf may have millions
    return Counter(unsound) <= Counter(unsound_at_start)
