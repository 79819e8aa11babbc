"""Types of the compiled merge rules, outer optimisers and codecs.

A new one is a file in its slot's folder and a line in the table there. Outputs are written into given arrays, because
fresh memory costs more than the arithmetic.
"""

from __future__ import annotations

import math
from collections.abc import Callable, Mapping
from types import MappingProxyType
from typing import Any, NamedTuple

import numpy as np

from workbench.algorithms.jit import addresses, flush_to_zero


class AggregatorInputs(NamedTuple):
    """Differences v = anchor - value of one tensor by learner, ascending, and memory for their outer gradient."""

    anchors: np.ndarray  # int64 (learner,): addresses of float32 vectors, like values
    values: np.ndarray
    shares: np.ndarray  # float64 (learner,): weights over their sum; above 0
    low: int  # range of the tensor in those vectors
    high: int
    out: np.ndarray  # float32 (high - low,): memory for the direction
    row: int = 0  # elements of a row of the tensor, its last axis; 0 for a vector


class OuterGradient(NamedTuple):
    """Delta = ``factor`` x ``direction`` (n,).

    The outer step applies the factor, so a rule that knows the length only after the direction saves a pass over it.
    """

    direction: np.ndarray
    factor: float


class GeometrySums(NamedTuple):
    """Sums over the elements of one tensor, for norms and cosines; s is the direct average of all v_m."""

    squares: np.ndarray  # float64 (learner,): ||v_m||^2
    dots: np.ndarray  # float64 (learner,): <v_m, s>
    average: float  # ||s||^2
    merged: float  # ||Delta||^2
    # mean resultant length ||sum w phi(v)|| / sum w of the directions phi(v) = v / ||v||; NaN for a rule without them
    resultant: float = math.nan


class Aggregator(NamedTuple):
    """Merge rule: ``apply`` returns the outer gradient of a tensor, and the sums over its elements."""

    apply: Callable[[AggregatorInputs], tuple[OuterGradient, GeometrySums]]
    elementwise: bool  # Delta of an element depends on that element alone, so a tensor may be merged piece by piece
    others: Mapping[str, str] = MappingProxyType({})  # kinds of tensor that another rule merges, with its name

    def on_arrays(self, v: np.ndarray, w: np.ndarray) -> np.ndarray:
        """Return Delta (n,) for differences v (learner, n) float32 of one tensor and weights w (learner,)."""
        v = np.ascontiguousarray(v, np.float32)
        none = np.zeros(v.shape[1], np.float32)
        shares = np.asarray(w, np.float64)
        out = np.empty(v.shape[1], np.float32)
        values = addresses([none] * len(v))
        inputs = AggregatorInputs(addresses(list(v)), values, shares / shares.sum(), 0, v.shape[1], out)
        with flush_to_zero(), np.errstate(all="ignore"):
            gradient = self.apply(inputs)[0]
            return np.float32(gradient.factor) * gradient.direction


class OuterStep(NamedTuple):
    """One outer step on a piece of a fragment; arrays are float32, and ``_out`` is memory for what follows the step."""

    rate: float  # eta
    momentum: float  # mu
    gradient: OuterGradient
    theta: np.ndarray  # (n,)
    theta_out: np.ndarray
    state: np.ndarray  # (vector, n); must not overlap state_out
    state_out: np.ndarray


class OuterOptimizer(NamedTuple):
    """Outer optimiser. Its steps are elementwise, so that a fragment may be stepped piece by piece."""

    apply: Callable[[OuterStep], None]  # writes Theta and the state after a step
    vectors: int  # rows of the state, which is zero at first


class Codec(NamedTuple):
    """Codec with one element of ``dtype`` for each parameter.

    ``encode(values, base)`` turns float32 (size,) into the payload, which is never a view of ``values``.
    ``decode(payload, base)`` takes an array or any buffer. It raises `ValueError` if its size does not fit.
    """

    encode: Callable[..., np.ndarray]
    decode: Callable[..., np.ndarray]
    dtype: np.dtype[Any]

    def nbytes(self, size: int) -> int:
        """Return the length of a payload of ``size`` parameters [bytes]."""
        return size * self.dtype.itemsize
