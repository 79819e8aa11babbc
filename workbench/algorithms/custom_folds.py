"""Folds that are plain functions.

``fold(local, update, *, options)``: local (n,) float32 is the learner's fragment, and update (n,) the syncer's, which
is read-only. It returns the learner's next fragment (n,). Its ``ctx`` is a `FoldContext`.

A learner's first update of each fragment overwrites it without calling the fold, and so does one that replaces corrupt
weights. A learner may miss versions, if a newer update arrives before it has folded the last. If a standalone learner
lacks the fold's source, its process ends with that error.

A fold that keeps the learner's unmerged steps (`workbench.algorithms.kept_steps`) is counted and booked as
``delay_corrected`` is. If the learner has folded another version since it sent a stale contribution,
``local - ctx.sent`` includes an outer step, so the learner then overwrites its fragment without calling such a fold.

After any other fold, the steps and tokens that weigh the next outer gradient begin at 0. In the ledger, tokens that the
syncer has merged stay ``merged``. The others are ``blended`` with the reason ``custom``. The ledger cannot see that a
fold failed.
"""

from dataclasses import dataclass

import numpy as np

from workbench.algorithms.context import PartContext
from workbench.algorithms.custom_parts import call_part, convert_to_vector
from workbench.algorithms.jit import flush_to_zero
from workbench.config.registry import read_part

FOLDER = "folds"


@dataclass(frozen=True, kw_only=True)
class FoldContext(PartContext):
    """Read-only facts about one fold; ``seed`` is the same for all learners that take in a version."""

    base: np.ndarray  # (n,): the version that the learner took in before
    sent: np.ndarray | None  # (n,): its params in the contribution that the update holds; None if it holds none
    delay: int | None = None  # its local steps since ``sent``, or None likewise

    @property
    def reference(self) -> np.ndarray:
        """The params (n,) at which its unmerged steps began: ``sent``, or ``base`` if that is None."""
        if self.sent is None:
            return self.base
        return self.sent


def apply_fold(
    fold: str, local: np.ndarray, update: np.ndarray, ctx: FoldContext, memory: bytes
) -> tuple[np.ndarray, bytes]:
    """Call a custom fold. Return the learner's next params, float32 (n,), and the fold's next packed state.

    Parameters
    ----------
    fold : str
        The fold's name and options.
    local, update : ndarray
        The learner's params of the fragment, and the syncer's new version, both float32 (n,).
    ctx : FoldContext
        The context, which the fold gets if it asks for it.
    memory : bytes
        The packed state from the previous call.

    Raises
    ------
    RuleFailed
        The fold raises an error, returns another shape, or turns finite params into NaN or infinity.
    """
    part = read_part(fold)
    was_finite = bool(np.isfinite(local).all())  # if not, the learner is at fault, and the guards must see that
    with flush_to_zero(), np.errstate(all="ignore"):
        result, next_memory = call_part(FOLDER, part, (local, update), ctx, memory)
        params = convert_to_vector(FOLDER, part, result, update.size, finite=was_finite)
    return params, next_memory
