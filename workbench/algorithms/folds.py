"""Folds: ways in which a learner takes in the syncer's fragment. Each returns the learner's params as a new array."""

from collections.abc import Callable

import numpy as np

from workbench.algorithms.jit import flush_to_zero, kernel


def overwrite(
    local: np.ndarray, update: np.ndarray, reference: np.ndarray | None = None, alpha: float = 0.0
) -> np.ndarray:
    """Return a copy of the syncer's params: theta = Theta (Decoupled DiLoCo, arXiv 2604.21428, Section 3.1).

    Parameters
    ----------
    update : ndarray, float32 (size,)
        The syncer's params, Theta.
    local, reference, alpha
        Unused; all folds take the same arguments.
    """
    return np.array(update, np.float32)


def blend(local: np.ndarray, update: np.ndarray, reference: np.ndarray | None = None, alpha: float = 0.0) -> np.ndarray:
    """Return alpha theta + (1 - alpha) Theta (Streaming DiLoCo, arXiv 2501.18512, with alpha = 0.5).

    Decoupled DiLoCo finds alpha = 0 best with more learners (arXiv 2604.21428, Appendix D.1, Eq. 5).

    Parameters
    ----------
    local, update : ndarray, float32 (size,)
        The learner's params, theta, and the syncer's, Theta.
    reference
        Unused; all folds take the same arguments.
    alpha : float
        The share of its own params that the learner keeps.
    """
    folded = np.empty(local.shape, np.float32)
    with flush_to_zero():
        _blend_params(local, update, np.float32(alpha), np.float32(1 - alpha), folded)
    return folded


@kernel
def _blend_params(local, update, local_share, update_share, out):  # type: ignore[no-untyped-def]
    for j in range(len(local)):
        out[j] = local_share * local[j] + update_share * update[j]


def delay_corrected(
    local: np.ndarray, update: np.ndarray, reference: np.ndarray | None = None, alpha: float = 0.0
) -> np.ndarray:
    """Return Theta + (theta - r), which keeps the learner's steps since its contribution.

    Decoupled DiLoCo overwrites these steps instead.

    Parameters
    ----------
    local, update : ndarray, float32 (size,)
        The learner's params, theta, and the syncer's, Theta.
    reference : ndarray, float32 (size,)
        r: the params that the learner contributed to this update. If it did not contribute, its base: the version that
        it last folded.
    alpha
        Unused; all folds take the same arguments.
    """
    if reference is None:
        raise ValueError("delay_corrected folds need a reference; expected the captured copy or the base, not None")

    folded = np.empty(local.shape, np.float32)
    with flush_to_zero():
        _add_local_progress(local, update, reference, folded)
    return folded


@kernel
def _add_local_progress(local, update, reference, out):  # type: ignore[no-untyped-def]
    """Write to ``out`` the syncer's params plus the change of the learner's since ``reference``."""
    for j in range(len(local)):
        out[j] = update[j] + (local[j] - reference[j])


FOLDS: dict[str, Callable[..., np.ndarray]] = {
    "overwrite": overwrite,
    "blend": blend,
    "delay_corrected": delay_corrected,
}
"""Folds by their names in configuration and tape."""
