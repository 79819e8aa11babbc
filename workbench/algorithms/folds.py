"""Folds: ways in which a learner takes in the syncer's fragment.

Each takes the learner's own parameters (``local``), the syncer's (``update``), a ``reference`` and the share ``alpha``
of its own parameters that a learner keeps, and returns the new parameters in a new array. All arrays are float32 of
shape (size,).
"""

from __future__ import annotations

from collections.abc import Callable

import numpy as np

from workbench.algorithms.jit import flush_to_zero, kernel


def overwrite(
    local: np.ndarray, update: np.ndarray, reference: np.ndarray | None = None, alpha: float = 0.0
) -> np.ndarray:
    """Return Theta (arXiv 2604.21428, alpha = 0)."""
    return np.array(update, np.float32)


def blend(local: np.ndarray, update: np.ndarray, reference: np.ndarray | None = None, alpha: float = 0.0) -> np.ndarray:
    """Return alpha theta + (1 - alpha) Theta (Streaming DiLoCo, arXiv 2501.18512, with alpha = 0.5)."""
    out = np.empty(local.shape, np.float32)
    with flush_to_zero():
        _blend(local, update, np.float32(alpha), np.float32(1 - alpha), out)
    return out


@kernel
def _blend(local, update, kept, taken, out):  # type: ignore[no-untyped-def]
    for j in range(len(local)):
        out[j] = kept * local[j] + taken * update[j]


def delay_corrected(
    local: np.ndarray, update: np.ndarray, reference: np.ndarray | None = None, alpha: float = 0.0
) -> np.ndarray:
    """Return Theta + (theta - r), which keeps the learner's steps since its contribution.

    r is the captured copy that the update contains, or else the base.
    """
    if reference is None:
        raise ValueError("delay_corrected folds need a reference; expected the captured copy or the base, not None")
    out = np.empty(local.shape, np.float32)
    with flush_to_zero():
        _shift(local, update, reference, out)
    return out


@kernel
def _shift(local, update, reference, out):  # type: ignore[no-untyped-def]
    for j in range(len(local)):
        out[j] = update[j] + (local[j] - reference[j])


FOLDS: dict[str, Callable[..., np.ndarray]] = {
    "overwrite": overwrite,
    "blend": blend,
    "delay_corrected": delay_corrected,
}
"""Folds by their names in configuration and tape."""
