"""Whether a run is too short for its last validation loss to say anything about its settings."""

import numpy as np

from workbench.analysis.interpolation import loss_at
from workbench.config import RunConfig, flatten
from workbench.config.idle_settings import idle_beside
from workbench.utils.array_type import Array

WARMUP_SHARE_MAX = 0.5
"""Largest share of the steps that the warmup may take."""
FRAGMENT_MERGES_MIN = 10
"""Fewest merges of each fragment: an outer momentum of 0.9 needs as many to build up."""
LAST_QUARTER_FALL_MAX = 0.1
"""Largest share by which the validation loss may fall in the last quarter of the tokens."""


def too_few_steps(config: RunConfig, steps: float, merges: float) -> str:
    """Return why a run of so many global steps and merges is too short; "" if it is not, or if they are NaN.

    >>> too_few_steps(RunConfig(), steps=20, merges=20)
    '20 steps, with a warmup of 30'
    """
    warmup = 0 if idle_beside("inner.warmup_steps", flatten(config), "") else config.inner.warmup_steps
    if WARMUP_SHARE_MAX * steps < warmup:
        return f"{steps:,.0f} steps, with a warmup of {warmup:,}"
    if merges < FRAGMENT_MERGES_MIN * config.fragments:
        return f"{merges / config.fragments:.2g} merges per fragment"
    return ""


def still_falling(tokens: Array, loss: Array) -> str:
    """Return by how much the validation loss still fell at the end, if that is much; else "".

    Only an evaluation in the last quarter, or the last one before it in the second half, can show that.

    >>> still_falling(np.array([0, 75, 100]), np.array([5.0, 4.0, 3.0]))
    'the loss fell by 25 % in the last quarter of the tokens'
    """
    known = np.isfinite(tokens) & np.isfinite(loss)
    tokens = tokens[known]
    loss = loss[known]
    if not len(tokens) or not ((tokens >= tokens[-1] / 2) & (tokens <= 0.75 * tokens[-1])).any():
        return ""
    earlier_loss = loss_at(0.75 * tokens[-1:], tokens, loss).item()
    if earlier_loss == 0:  # a fall from there is no share of anything
        return ""
    fall = (earlier_loss - loss[-1]) / abs(earlier_loss)
    if fall <= LAST_QUARTER_FALL_MAX:
        return ""
    return f"the loss fell by {100 * fall:.0f} % in the last quarter of the tokens"
