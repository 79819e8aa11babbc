"""Contexts for the parts that declare the argument ``ctx``."""

import math
from collections.abc import Mapping
from dataclasses import dataclass, field
from typing import Any

import numpy as np


@dataclass(frozen=True)
class TensorContext:
    """The tensors of a fragment of n parameters, in the flat vector's order; a codec's ``decode`` gets only this."""

    names: tuple[str, ...]  # the names of the fragment's tensors
    shapes: tuple[tuple[int, ...], ...]  # their shapes
    kinds: tuple[str, ...]  # their kinds: ``embedding``, ``head``, ``matrix``, ``vector`` or ``statistic``

    def unflatten(self, flat: np.ndarray) -> dict[str, np.ndarray]:
        """Return the tensors (..., *shape) of an array (..., n) by name."""
        sizes = [math.prod(shape) for shape in self.shapes]
        boundaries = np.cumsum(sizes)[:-1]
        pieces = np.split(flat, boundaries, axis=-1)

        leading_shape = flat.shape[:-1]
        tensors = {}
        for name, shape, piece in zip(self.names, self.shapes, pieces, strict=True):
            tensors[name] = piece.reshape((*leading_shape, *shape))
        return tensors

    def flatten(self, tensors: Mapping[str, Any]) -> np.ndarray:
        """Return tensors by name as one vector (n,)."""
        pieces = [np.asarray(tensors[name]).reshape(-1) for name in self.names]
        return np.concatenate(pieces)


@dataclass(frozen=True)
class PartContext(TensorContext):
    """Read-only facts that every kind of part gets."""

    fragment: int  # the fragment, from 0
    seed: int  # an integer that follows from the run's seed and the call, so a replay has the same
    learner: int = -1  # the learner that the call is about, or -1 if it is about all
    step: int = 0  # the global step; in a learner's ``encode``, its local step
    version: int = 0  # the version of the fragment that this round makes or has made: 1 at its first merge
    # the share of the run's rounds or budget that is used, from 0 to 1. A learner counts its own steps onto what
    # the syncer last told it of a budget, and gets ``None`` in a run without any limit. It is also ``None`` in an
    # ``update_codec``.
    elapsed: float | None = None
    # the time since the start of training [s], real or virtual, as in the tape's ``time_s``; a replay has the same. In
    # ``summarize`` it is that of the step's start. A learner has 0 until it hears of the start, within a heartbeat.
    time_s: float | None = None

    @property
    def key(self) -> np.ndarray:
        """The seed as uint32 (2,), for `jax.random` and for `numpy.random.default_rng`.

        Draw random numbers only from it, so that a replay draws the same. It is new for each version, and for each
        round in a trigger's decision.
        """
        high_word = (self.seed >> 32) & 0xFFFFFFFF
        low_word = self.seed & 0xFFFFFFFF
        return np.array([high_word, low_word], np.uint32)


@dataclass(frozen=True)
class EncodeContext(PartContext):
    """Context of a codec's ``encode``, whose ``step`` is the learner's local one, or the version of an update."""


@dataclass(frozen=True, kw_only=True)
class MergeContext(PartContext):
    """Read-only facts about one merge, for a merge rule, a correction or an outer optimiser."""

    learners: np.ndarray  # (learner,): the ids, ascending, which is the order of such arrays and of the rows of ``v``
    weights: np.ndarray  # (learner,): the weights before normalisation
    ages: np.ndarray  # (learner,): the staleness [versions]
    steps: np.ndarray  # (learner,): the local steps in each contribution
    bases: tuple[np.ndarray, ...]  # (n,) each: the version from which an outer gradient is measured
    params: np.ndarray  # (n,): the syncer's fragment before the outer step
    # (n,): the decayed sum of outer gradients before this step, with ``outer`` = ``nesterov``, ``heavy_ball`` or
    # ``momentum_lookahead``; otherwise ``None``
    momentum: np.ndarray | None
    momentum_decay: float  # the setting ``outer_momentum``
    round: int  # the round
    index: int = -1  # in a correction: the place of its contribution along the learner axis
    layers: tuple[int, ...] = ()  # the block of each tensor, from 0; -1 outside the blocks
    # (learner,): share of its last step that each learner had done by its deadline; 1 without one
    progress: np.ndarray = field(default_factory=lambda: np.ones(0))
    _values: tuple[np.ndarray, ...] = field(default=(), repr=False)  # (n,) each: the contributions as decoded

    @property
    def outer_grads(self) -> np.ndarray:
        """All outer gradients before any correction, float32 (learner, n); computed at each use."""
        return np.stack([base - values for base, values in zip(self.bases, self._values, strict=True)])


class NotLogged(KeyError):
    """A part has asked for a name that has no value so far."""


class LatestValues(dict[str, Any]):
    """The newest logged value of each name."""

    def __missing__(self, name: str) -> Any:
        raise NotLogged(name)


@dataclass(frozen=True, kw_only=True)
class SteeringContext(PartContext):
    """Read-only facts about the run so far, for a trigger's decision or a work policy."""

    # the live settings in force and the options of their parts, as in ``ctx.settings["quorum"]``
    settings: Mapping[str, Any] = field(default_factory=dict)
    # the newest value of each name from ``wb.log``, of any process; a name is missing until it is logged
    logged: Mapping[str, Any] = field(default_factory=LatestValues)
    loss: float = math.nan  # the mean loss of the learners' last steps; NaN before the first
    validation_loss: float = math.nan  # the loss of the latest evaluation; NaN before the first


def trial_context(size: int) -> EncodeContext:
    """Return the context for trying a codec outside a run: one matrix of ``size`` elements, as square as possible."""
    divisors = [divisor for divisor in range(1, math.isqrt(size) + 1) if size % divisor == 0]
    rows = max(divisors, default=1)
    shape = (rows, size // rows)
    return EncodeContext(
        names=("kernel",),
        shapes=(shape,),
        kinds=("matrix",),
        fragment=0,
        seed=0,
        learner=0,
        step=1,
        version=1,
        elapsed=0.0,
        time_s=0.0,
    )
