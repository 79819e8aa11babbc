"""The weights that a merge rule reports: how much each contribution counted in its result.

A rule calls `report_weights`, and whoever calls the rule opens a `WeightCollector` around that call. The merge's record
then holds the weights under the key `RULE_WEIGHTS`. They describe a merge, and change nothing in it.
"""

import math
import sys
from contextvars import ContextVar
from typing import Any, Final, Self

import numpy as np

from workbench.algorithms.logged.collector import find_calling_part, is_in_transformation, warn_once

RULE_WEIGHTS: Final = "rule_weights"
"""Key of the reported weights in the detail of MERGED."""

_collector: ContextVar[WeightCollector | None] = ContextVar("weight_collector", default=None)


def report_weights(weights: Any) -> None:
    """Record the weights that a merge rule has used, so that the tape tells whom it left out.

    Call it once in a call of the rule. Outside a run it only checks the weights. In another part it records nothing,
    and warns once.

    Parameters
    ----------
    weights : array_like, (learner,)
        One number of at least 0 for each row of ``v``, which is 0 if the rule left that row out. They are divided by
        their sum, unless all are 0. A boolean mask stands for ``w * mask``.

    Raises
    ------
    ValueError
        The weights have another shape, or are negative or not finite; the rule has already reported; or the call is
        inside a JAX transformation, such as ``jax.jit``. As with any error of the rule, the round is skipped.

    Examples
    --------
    >>> def shortest(v, w):
    ...     norms = np.linalg.norm(v, axis=1)
    ...     keep = norms == norms.min()
    ...     report_weights(keep)
    ...     return np.average(v[keep], axis=0, weights=w[keep])
    >>> shortest(np.array([[1.0, 0.0], [0.0, 9.0]]), np.array([0.5, 0.5]))
    array([1., 0.])
    """
    if is_in_transformation():  # JAX would run this line only when it traces the rule
        raise ValueError(
            "wb.report_weights is inside a JAX transformation, such as jit or vmap; "
            "return the weights from the transformed function, and report them outside"
        )
    checked = _check_weights(weights)

    collector = _collector.get()
    if collector is not None:
        collector.add(checked)
        return
    part_line = find_calling_part(sys._getframe(1))
    if part_line is not None:  # only a run executes the stored copy of a part
        warn_once(f"{part_line}: wb.report_weights records nothing outside a merge rule, or on a thread of its own")


def _check_weights(weights: Any) -> np.ndarray:
    """Return reported weights as bool or float64 (learner,), or raise `ValueError`."""
    expected = "expected one number of at least 0 for each row of v, or a boolean mask"
    try:
        array = np.asarray(weights)
    except (TypeError, ValueError, RuntimeError) as error:
        raise ValueError(f"wb.report_weights got a {type(weights).__name__} that is no array; {expected}") from error

    if not np.can_cast(array.dtype, np.float64, "same_kind"):
        type_name = getattr(weights, "dtype", type(weights).__name__)
        raise ValueError(f"wb.report_weights got the type {type_name}; {expected}")
    if array.ndim != 1:
        raise ValueError(f"wb.report_weights got shape {array.shape}; {expected}")
    if np.ma.is_masked(weights):  # `asarray` has uncovered whatever lies under the mask
        raise ValueError("wb.report_weights got a masked array; report weights.filled(0)")
    if array.dtype == bool:
        return array

    numbers = array.astype(np.float64)
    bad_rows = np.flatnonzero(~np.isfinite(numbers) | (numbers < 0))
    if len(bad_rows):
        row = bad_rows[0]
        raise ValueError(
            f"wb.report_weights got {numbers[row]:g} for row {row}; expected a finite number of at least 0"
        )
    return numbers


class WeightCollector:
    """Context around one call of a merge rule, which collects the weights that the rule reports on this thread.

    Parameters
    ----------
    w : ndarray, (learner,)
        The shares that the rule is given.
    is_built_in : bool
        Whether the rule is a built-in one; see `is_built_in_asked`.

    Attributes
    ----------
    weights : ndarray, float64 (learner,), or None
        The reported weights, with sum 1 or all 0. None if the rule has reported nothing.

    Examples
    --------
    >>> with WeightCollector(np.array([0.25, 0.25, 0.5])) as collector:
    ...     report_weights([3, 0, 1])
    >>> collector.weights.tolist()
    [0.75, 0.0, 0.25]
    """

    def __init__(self, w: np.ndarray, is_built_in: bool = False) -> None:
        self.weights: np.ndarray | None = None
        self.is_built_in = is_built_in
        self._shares = np.array(w, np.float64)  # a copy, since the rule may write to its own

    def __enter__(self) -> Self:
        self._token = _collector.set(self)
        return self

    def __exit__(self, *error: object) -> None:
        _collector.reset(self._token)

    def add(self, weights: np.ndarray) -> None:
        """Keep a report, bool or float64 (learner,). Raise `ValueError` if it has another length, or is the second."""
        if weights.shape != self._shares.shape:
            raise ValueError(
                f"wb.report_weights got shape {weights.shape}; expected {self._shares.shape}, "
                "one weight for each row of v, with 0 for a row that is left out"
            )
        if self.weights is not None:  # the last of several, such as one for each tensor, would misdescribe the merge
            raise ValueError("wb.report_weights was called twice in one merge; report once, such as the mean of both")

        if weights.dtype == bool:
            weights = self._shares * weights
        self.weights = _normalize(weights)


def _normalize(weights: np.ndarray) -> np.ndarray:
    """Return weights (learner,) divided by their sum, or zeros if all are 0."""
    largest = weights.max(initial=0.0)
    if largest == 0:
        return np.zeros_like(weights)
    scaled = weights / largest  # so that the sum cannot overflow
    return scaled / math.fsum(scaled.tolist())


def is_built_in_asked() -> bool:
    """Return whether a built-in rule should report its weights, because it is the run's merge rule.

    A custom rule may call a built-in one as a step of its own, even on other rows. That call says nothing of the merge.
    """
    collector = _collector.get()
    return collector is not None and collector.is_built_in
