"""Types of the compiled merge rules, outer optimisers and codecs.

A new one is a file in its slot's folder and a line in the table there. Outputs are written into given arrays, because
fresh memory costs more than the arithmetic. Fields and methods keep their names: if a custom part calls a built-in
rule, its run may store a copy of that rule's source, which uses them.

The formulas of all rules use these symbols:

=======  ==========================================================================================
Theta    the syncer's params of a fragment
theta_m  the params that learner m contributes, its *values*
v_m      its outer gradient: its *anchor*, a version of Theta, minus its values
w_m      its weight; its *share* is w_m / sum w
Delta    the merged outer gradient, with which the outer optimiser steps Theta
=======  ==========================================================================================
"""

import math
from collections.abc import Callable, Mapping
from types import MappingProxyType
from typing import Any, NamedTuple

import numpy as np

from workbench.algorithms.jit import addresses, flush_to_zero


class AggregatorInputs(NamedTuple):
    """The learners' outer gradients v = anchor - value for one tensor, and a buffer for merging them."""

    anchors: np.ndarray  # int64 (learner,): addresses of float32 vectors, by ascending learner, like the next
    values: np.ndarray
    shares: np.ndarray  # float64 (learner,): weights above 0, with sum 1
    low: int  # the tensor is the elements [low, high) of those vectors
    high: int
    out: np.ndarray  # float32 (high - low,): receives `OuterGradient.direction`
    row: int = 0  # length of the tensor's last axis; 0 for a vector


class OuterGradient(NamedTuple):
    """The merged outer gradient Delta = ``factor`` x ``direction``, float32 (n,).

    The outer step applies the factor, so a rule that knows the length only after the direction saves a pass over it.
    """

    direction: np.ndarray
    factor: float


class GeometrySums(NamedTuple):
    """Sums over the elements of one tensor, for norms and cosines; s is the weighted mean of all v_m."""

    squares: np.ndarray  # float64 (learner,): ||v_m||^2
    dots: np.ndarray  # float64 (learner,): <v_m, s>
    average: float  # ||s||^2
    merged: float  # ||Delta||^2
    # mean resultant length ||sum w phi(v)|| / sum w of the directions phi(v) = v / ||v||; NaN for a rule without them
    resultant: float = math.nan


class Aggregator(NamedTuple):
    """Compiled merge rule: ``apply`` returns the merged outer gradient of a tensor, and the sums over its elements."""

    apply: Callable[[AggregatorInputs], tuple[OuterGradient, GeometrySums]]
    elementwise: bool  # Delta of an element depends on that element alone, so a tensor may be merged piece by piece
    others: Mapping[str, str] = MappingProxyType({})  # by kind of tensor: the name of a rule that merges it instead

    def on_arrays(self, v: np.ndarray, w: np.ndarray) -> np.ndarray:
        """Return Delta, float32 (n,), for the outer gradients v (learner, n) of one tensor and weights w (learner,)."""
        v = np.ascontiguousarray(v, np.float32)
        size = v.shape[1]
        weights = np.asarray(w, np.float64)

        zeros = np.zeros(size, np.float32)  # the kernels merge anchor - value, so they get v - 0
        inputs = AggregatorInputs(
            anchors=addresses(list(v)),
            values=addresses([zeros] * len(v)),
            shares=weights / weights.sum(),
            low=0,
            high=size,
            out=np.empty(size, np.float32),
        )
        with flush_to_zero(), np.errstate(all="ignore"):
            gradient, _geometry = self.apply(inputs)
            return np.float32(gradient.factor) * gradient.direction


class OuterStep(NamedTuple):
    """Inputs and output buffers of one outer step on n elements of a fragment; arrays are float32."""

    rate: float  # the outer learning rate, eta
    momentum: float  # the decay of the momentum, mu
    gradient: OuterGradient
    theta: np.ndarray  # (n,): the params before the step
    theta_out: np.ndarray  # (n,): receives those after it
    state: np.ndarray  # (vector, n): the optimiser's state before the step
    state_out: np.ndarray  # (vector, n): receives that after it; must not overlap ``state``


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
