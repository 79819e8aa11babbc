"""Slot ``topology``: who averages with whom, and the bytes that this takes on logical links.

The syncer relays every exchange, so a topology is emulated (docs/reference/methods.md). ``topology(ctx, *, options)``
gets a `TopologyContext` and returns a `Mixing`, a tuple of its fields, or one matrix for params, gradients and
momentum.

With a linear outer optimiser, one matrix is the same as mixing the learners after their own outer steps.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass
from typing import Any, NamedTuple

import numpy as np

from workbench.algorithms import rng
from workbench.algorithms.context import PartContext
from workbench.algorithms.custom_parts import RuleFailed, call_part, check_recordable
from workbench.config.registry import read_part, where

FOLDER = "topologies"
TOLERANCE = 1e-6


@dataclass(frozen=True, kw_only=True)
class TopologyContext(PartContext):
    """Read-only facts about one merge; arrays are (learner,), in the order of a mixing matrix's rows."""

    learners: np.ndarray  # the ids, ascending
    shares: np.ndarray  # the weights of the contributions, with sum 1
    instances: np.ndarray  # the label that a work policy has assigned to each learner
    nbytes: np.ndarray  # the size of each contribution [bytes]

    @classmethod
    def of(cls, rows: Sequence[tuple[int, float, int, int]], common: PartContext) -> TopologyContext:
        """Return the context for contributions given as (learner, weight, instance, bytes)."""
        learners, weights, instances, nbytes = map(np.array, zip(*rows, strict=True))
        shares = weights / sum(weights.tolist())
        return cls(**vars(common), learners=learners, shares=shares, instances=instances, nbytes=nbytes)


class Mixing(NamedTuple):
    """Gossip step of learners with params X and outer gradients D, both (learner, n).

    Each learner makes its own outer step from ``params @ X``, with the outer gradient
    ``gradients @ D + pull * (X - gradients @ X)``. With ``with_momentum`` its outer state is mixed like the params.
    With ``layers`` only the outer gradients of those tensors are mixed: see `layer_names`.
    """

    params: np.ndarray  # (learner, learner), like the next
    gradients: np.ndarray
    pull: float = 0.0
    with_momentum: bool = False
    layers: str = ""  # separated by spaces; empty: all


class Traffic(NamedTuple):
    """Bytes that each learner sends in one merge: while it waits, and behind its next local steps."""

    blocking: Sequence[int]
    background: Sequence[int]


class Exchange(NamedTuple):
    """Result of a topology, with its packed state; without a mixing all learners keep one model."""

    mixing: Mixing | None
    traffic: Traffic
    memory: bytes


def layer_names(kinds: Sequence[str], layers: Sequence[int]) -> list[str]:
    """Return the word by which `Mixing.layers` selects each tensor: its layer's number, or else its kind.

    >>> layer_names(("embedding", "matrix", "vector", "head"), (-1, 0, 1, -1))
    ['embedding', '0', '1', 'head']
    """
    return [str(layer) if layer >= 0 else kind for kind, layer in zip(kinds, layers, strict=True)]


def group_average(groups: Sequence[Any], shares: np.ndarray | None = None) -> np.ndarray:
    """Return the matrix (learner, learner) that averages among the learners with equal ``groups`` (learner,).

    >>> group_average([0, 1, 0]).tolist()
    [[0.5, 0.0, 0.5], [0.0, 1.0, 0.0], [0.5, 0.0, 0.5]]
    """
    weights = np.equal.outer(groups, groups) * (1.0 if shares is None else shares)
    return np.asarray(weights / weights.sum(axis=1, keepdims=True))


def random_groups(ctx: TopologyContext, size: int, draw: int = 0) -> np.ndarray:
    """Return the average within random groups of ``size`` learners; the last group takes the remainder."""
    if size < 1:
        raise ValueError(f"a group of {size} learners; allowed: from 1")
    count = len(ctx.learners)
    ranks = np.argsort(np.argsort([rng.uniform(ctx.seed, draw, learner) for learner in ctx.learners.tolist()]))
    return group_average(np.minimum(ranks // size, max(count // size - 1, 0)).tolist())


def plan_exchange(value: str, ctx: TopologyContext, memory: bytes = b"") -> Exchange:
    """Call a topology with its packed state; `RuleFailed` for an error or a wrong matrix."""
    part = read_part(value)
    result, memory = call_part(FOLDER, part, (), ctx, memory)
    if isinstance(result, Traffic) and not part.digest:
        return Exchange(None, result, memory)
    try:
        mixing = _checked(result, ctx)
    except (TypeError, ValueError) as error:
        raise RuleFailed(f"{where(FOLDER, part)}: {error}") from error
    return Exchange(mixing, _traffic(mixing, ctx.nbytes), check_recordable(FOLDER, part, memory))


def _checked(result: Any, ctx: TopologyContext) -> Mixing:
    mixing = Mixing(*result) if isinstance(result, tuple) else Mixing(result, result, with_momentum=True)
    params, gradients = (_checked_matrix(name, getattr(mixing, name), ctx) for name in ("params", "gradients"))
    if not np.isfinite(mixing.pull):
        raise ValueError(f"its pull is {mixing.pull}; expected a finite number")
    if mixing.layers and (mixing.pull or mixing.with_momentum):
        raise ValueError("it mixes only some layers, which allows neither a pull nor with_momentum")
    return Mixing(params, gradients, float(mixing.pull), bool(mixing.with_momentum), str(mixing.layers))


def _checked_matrix(name: str, values: Any, ctx: TopologyContext) -> np.ndarray:
    """Return a matrix that keeps the mean of the learners: the plain one, or that by ``ctx.shares``."""
    matrix = np.asarray(values, np.float64)
    count = len(ctx.learners)
    if matrix.shape != (count, count):
        raise ValueError(f"its matrix for {name} has shape {matrix.shape}; expected {(count, count)}")
    rows = matrix.sum(axis=1)
    columns = matrix.sum(axis=0)
    keeps_mean = _close(columns, 1.0) or _close(ctx.shares @ matrix, ctx.shares)
    if not (matrix.min() >= 0 and _close(rows, 1.0) and keeps_mean):
        raise ValueError(
            f"its matrix for {name} is not doubly stochastic with {count} learners: rows sum to {_span(rows)}, columns "
            f"to {_span(columns)}, the least entry is {matrix.min():g}; expected sums of 1 and no negative entry"
        )
    return matrix


def _close(values: np.ndarray, expected: Any) -> bool:
    return bool(np.abs(values - expected).max() <= TOLERANCE)


def _span(sums: np.ndarray) -> str:
    return f"{sums.min():g}" if _close(sums, sums[0]) else f"between {sums.min():g} and {sums.max():g}"


def all_reduce_copies(count: int) -> float:
    """Return the copies of a vector that each of ``count`` learners sends in a ring all-reduce."""
    return 2 * (count - 1) / count


def _copies(matrix: np.ndarray) -> np.ndarray:
    """Return the copies (learner,) that each learner sends: by ring in a group with one result, else one a reader."""
    copies = np.zeros(len(matrix))
    for learner, row in enumerate(matrix):
        group = np.flatnonzero(row)
        readers = np.flatnonzero(matrix[:, learner])
        is_average = np.array_equal(group, readers) and bool((matrix[group] == row).all())
        copies[learner] = all_reduce_copies(len(group)) if is_average else np.count_nonzero(readers != learner)
    return copies


def _traffic(mixing: Mixing, nbytes: np.ndarray) -> Traffic:
    """Return the bytes of a mixing. Params and momentum are known before the local steps, so they block nobody."""
    blocking = _copies(mixing.gradients)
    background = _copies(mixing.params) * (1 + mixing.with_momentum) + (blocking if mixing.pull else 0)
    if mixing.with_momentum and not mixing.pull and np.array_equal(mixing.params, mixing.gradients):
        background = np.zeros_like(blocking)  # the same as one average after each learner's own outer step
    return Traffic(*(np.rint(copies * nbytes).astype(int).tolist() for copies in (blocking, background)))
