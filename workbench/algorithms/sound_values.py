"""Whether the values of an array are sound: finite, and not so large that only a fault explains them."""

import numpy as np

LARGEST = 2.0**63
"""Limit of valid values, near which a float32 square overflows. Only a flipped bit or a divergence reaches it."""


def is_sound(values: np.ndarray) -> bool:
    """Return whether all values of an array are finite and smaller in magnitude than `LARGEST`. Integers always pass.

    Examples
    --------
    >>> [is_sound(np.array([1.0, bad], np.float32)) for bad in (0.0, np.nan, -np.inf, 1e30)]
    [True, False, False, False]
    """
    is_integer_or_bool = values.dtype.kind in "iub"
    if values.size == 0 or is_integer_or_bool:
        return True
    return float(values.min()) > -LARGEST and float(values.max()) < LARGEST  # float16 cannot hold the limit


def list_unsound_values(values: np.ndarray) -> np.ndarray:
    """Return the distinct values of an array for which `is_sound` refuses it, float32 (count,)."""
    flat = values.astype(np.float32, copy=False).reshape(-1)
    return np.unique(flat[~(np.abs(flat) < LARGEST)])
