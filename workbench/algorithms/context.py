"""Contexts for the parts that declare the argument ``ctx``."""

from __future__ import annotations

import math
from collections.abc import Mapping
from dataclasses import dataclass, field
from typing import Any

import numpy as np


@dataclass(frozen=True)
class TensorContext:
    """The tensors of a fragment of n parameters, in the order of the flat vector; a codec's ``decode`` gets this."""

    names: tuple[str, ...]
    shapes: tuple[tuple[int, ...], ...]
    kinds: tuple[str, ...]

    def unflatten(self, flat: np.ndarray) -> dict[str, np.ndarray]:
        """Return the tensors (..., *shape) of an array (..., n) by name."""
        pieces = np.split(flat, np.cumsum([math.prod(shape) for shape in self.shapes])[:-1], axis=-1)
        return {
            name: piece.reshape((*flat.shape[:-1], *shape))
            for name, shape, piece in zip(self.names, self.shapes, pieces, strict=True)
        }

    def flatten(self, tensors: Mapping[str, Any]) -> np.ndarray:
        """Return tensors by name as one vector (n,)."""
        return np.concatenate([np.asarray(tensors[name]).reshape(-1) for name in self.names])


@dataclass(frozen=True)
class PartContext(TensorContext):
    """Read-only facts that every kind of part gets. A kind that knows more has a subclass."""

    fragment: int
    seed: int  # follows from the run's seed and the call, so a replay has the same
    learner: int = -1  # whom the call is about; -1 if it is about no single one
    step: int = 0  # global step
    version: int = 0  # of the fragment, which the call's round makes
    elapsed: float | None = None  # share of the run's rounds or budget that is used, 0 to 1; None where it is unknown

    @property
    def key(self) -> np.ndarray:
        """The seed as uint32 (2,), for `jax.random` and for `numpy.random.default_rng`."""
        return np.array([self.seed >> 32 & 0xFFFFFFFF, self.seed & 0xFFFFFFFF], np.uint32)


@dataclass(frozen=True)
class EncodeContext(PartContext):
    """Context of a codec's ``encode``, whose ``step`` is the learner's local one, or the version of an update."""


@dataclass(frozen=True, kw_only=True)
class MergeContext(PartContext):
    """Read-only facts about one merge, for a merge rule, a correction or an outer optimiser."""

    learners: np.ndarray  # (learner,): ids, ascending; the order of the next four, and of the rows of v
    weights: np.ndarray  # before normalisation
    ages: np.ndarray  # [versions]
    steps: np.ndarray  # local steps in each contribution
    bases: tuple[np.ndarray, ...]  # (n,) each: the version from which v is measured
    params: np.ndarray  # (n,): the syncer's fragment before the outer step
    momentum: np.ndarray | None  # (n,): decayed sum of outer gradients before the step; None without ``outer_momentum``
    momentum_decay: float  # ``outer_momentum``
    round: int
    index: int = -1  # in a correction: the place of its contribution along the learner axis
    layers: tuple[int, ...] = ()  # block of each tensor, from 0; -1 outside the blocks
    # (learner,): share of its last step that each learner had done by its deadline; 1 without one
    progress: np.ndarray = field(default_factory=lambda: np.ones(0))
    _values: tuple[np.ndarray, ...] = field(default=(), repr=False)  # (n,) each: the contributions as decoded

    @property
    def outer_grads(self) -> np.ndarray:
        """The v of all contributions before any correction, float32 (learner, n); computed at each use."""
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

    settings: Mapping[str, Any] = field(default_factory=dict)  # the live ones in force, with the options of their parts
    logged: Mapping[str, Any] = field(default_factory=LatestValues)
    loss: float = math.nan  # mean over the learners' last steps
    validation_loss: float = math.nan  # of the latest evaluation


def trial_context(size: int) -> EncodeContext:
    """Return the context for trying a codec outside a run: one matrix of ``size`` elements, as square as possible."""
    rows = max(rows for rows in range(1, math.isqrt(size) + 1) if size % rows == 0) if size else 1
    return EncodeContext(
        ("kernel",), ((rows, size // rows),), ("matrix",), fragment=0, seed=0, learner=0, step=1, version=1, elapsed=0.0
    )
