"""Ten typical bugs in merge rules, codecs and outer optimisers, each beside its correct twin.

They were written before the checks of `workbench.testing`, as a measure of those. Do not adapt one to a check.
"""

from collections.abc import Callable
from typing import Any, NamedTuple

import numpy as np

# Merge rules


def trimmed_to_nothing(v, w, *, trim=0.25):
    """Bug: with fewer than four rows nothing is cut, and the slice [0:-0] is empty."""
    cut = int(trim * len(v))
    return np.sort(v, axis=0)[cut:-cut].mean(axis=0)


def trimmed(v, w, *, trim=0.25):
    cut = int(trim * len(v))
    return np.sort(v, axis=0)[cut : len(v) - cut].mean(axis=0)


def momentum_by_row(v, w, state, *, decay=0.5):
    """Bug: a row is taken for a learner, so while one is missing the later ones get their neighbours' momentum."""
    momenta = state or {}
    for row, outer_grad in enumerate(v):
        momenta[row] = decay * momenta.get(row, outer_grad) + (1 - decay) * outer_grad
    return w @ np.stack([momenta[row] for row in range(len(v))]), momenta


def momentum_by_learner(v, w, state, ctx, *, decay=0.5):
    momenta = state or {}
    learners = ctx.learners.tolist()
    for learner, outer_grad in zip(learners, v, strict=True):
        momenta[learner] = decay * momenta.get(learner, outer_grad) + (1 - decay) * outer_grad
    return w @ np.stack([momenta[learner] for learner in learners]), momenta


def averaged_twice(v, w):
    """Bug: the weights have sum 1 already, so the mean divides by the number of learners again."""
    return (w[:, None] * v).mean(axis=0)


def averaged(v, w):
    return (w[:, None] * v).sum(axis=0)


def directions_without_epsilon(v, w):
    """Bug: an outer gradient of zeros is divided by its norm."""
    norms = np.linalg.norm(v, axis=1, keepdims=True)
    return (w @ norms) * (w @ (v / norms))


def directions(v, w):
    norms = np.linalg.norm(v, axis=1, keepdims=True)
    return (w @ norms) * (w @ (v / np.maximum(norms, 1e-12)))


# Codecs


def topk_with_short_indices(*, share=0.1):
    """Bug: indices are sent as uint16, and wrap around in a fragment of more than 65,536 parameters."""

    def encode(v):
        indices = np.argsort(-np.abs(v))[: max(1, int(share * v.size))]
        return v[indices].tobytes() + indices.astype(np.uint16).tobytes()

    def decode(data, n):
        count = len(data) // 6
        v = np.zeros(n, np.float32)
        v[data[4 * count :].view(np.uint16)] = data[: 4 * count].view(np.float32)
        return v

    return encode, decode


def topk(*, share=0.1):
    def encode(v):
        indices = np.argsort(-np.abs(v))[: max(1, int(share * v.size))]
        return v[indices].tobytes() + indices.astype(np.uint32).tobytes()

    def decode(data, n):
        count = len(data) // 8
        v = np.zeros(n, np.float32)
        v[data[4 * count :].view(np.uint32)] = data[: 4 * count].view(np.float32)
        return v

    return encode, decode


def decode_signs(data, n):
    size = data[:4].view(np.float32)
    return np.where(np.unpackbits(data[4:], count=n), size, -size)


def signs_with_negated_residual():
    """Bug: the residual has the wrong sign, so error feedback adds each error again instead of making up for it."""

    def encode(v, residual):
        v = v if residual is None else v + residual
        size = np.abs(v).mean()
        sent = np.where(v > 0, size, -size)
        return size.tobytes() + np.packbits(v > 0).tobytes(), sent - v

    return encode, decode_signs


def signs():
    def encode(v, residual):
        v = v if residual is None else v + residual
        size = np.abs(v).mean()
        sent = np.where(v > 0, size, -size)
        return size.tobytes() + np.packbits(v > 0).tobytes(), v - sent

    return encode, decode_signs


def decode_levels(data, n):
    return data[:4].view(np.float32) * data[4:].view(np.int8)


def rounding_with_global_noise():
    """Bug: stochastic rounding draws from numpy's global generator, so no replay gets the same."""

    def encode(v):
        step = np.float32(max(np.abs(v).max() / 126, 1e-30))
        levels = np.floor(v / step + np.random.rand(v.size))
        return step.tobytes() + levels.astype(np.int8).tobytes()

    return encode, decode_levels


def rounding():
    def encode(v, ctx):
        step = np.float32(max(np.abs(v).max() / 126, 1e-30))
        levels = np.floor(v / step + np.random.default_rng(ctx.key).random(v.size))
        return step.tobytes() + levels.astype(np.int8).tobytes()

    return encode, decode_levels


# Outer optimisers


def uphill(theta, delta, *, learning_rate=0.7):
    """Bug: FedAvg's sign. There delta is the learner's params minus the server's, and here it is a gradient."""
    return theta + learning_rate * delta


def downhill(theta, delta, *, learning_rate=0.7):
    return theta - learning_rate * delta


VELOCITIES: dict[int, np.ndarray] = {}


def momentum_in_a_global(theta, delta, ctx, *, learning_rate=0.5, momentum=0.9):
    """Bug: the velocity is in a global variable, which no checkpoint holds."""
    VELOCITIES[ctx.fragment] = momentum * VELOCITIES.get(ctx.fragment, 0.0) + delta
    return theta - learning_rate * VELOCITIES[ctx.fragment]


def momentum_in_the_state(theta, delta, state, *, learning_rate=0.5, momentum=0.9):
    velocity = delta if state is None else momentum * state + delta
    return theta - learning_rate * velocity, velocity


def adam_without_its_state(theta, delta, state, *, learning_rate=0.01, b1=0.9, b2=0.99):
    """Bug: the new moments are not returned, so every step is the first."""
    count, mean, square = state or (0, 0.0, 0.0)
    count += 1
    mean = b1 * mean + (1 - b1) * delta
    square = b2 * square + (1 - b2) * delta**2
    return theta - learning_rate * (mean / (1 - b1**count)) / (np.sqrt(square / (1 - b2**count)) + 1e-8)


def adam(theta, delta, state, *, learning_rate=0.01, b1=0.9, b2=0.99):
    count, mean, square = state or (0, 0.0, 0.0)
    count += 1
    mean = b1 * mean + (1 - b1) * delta
    square = b2 * square + (1 - b2) * delta**2
    step = (mean / (1 - b1**count)) / (np.sqrt(square / (1 - b2**count)) + 1e-8)
    return theta - learning_rate * step, (count, mean, square)


class PlantedBug(NamedTuple):
    setting: str
    faulty: Callable[..., Any]
    correct: Callable[..., Any]


PLANTED_BUGS = [
    PlantedBug("merge", trimmed_to_nothing, trimmed),
    PlantedBug("merge", momentum_by_row, momentum_by_learner),
    PlantedBug("merge", averaged_twice, averaged),
    PlantedBug("merge", directions_without_epsilon, directions),
    PlantedBug("codec", topk_with_short_indices, topk),
    PlantedBug("codec", signs_with_negated_residual, signs),
    PlantedBug("codec", rounding_with_global_noise, rounding),
    PlantedBug("outer", uphill, downhill),
    PlantedBug("outer", momentum_in_a_global, momentum_in_the_state),
    PlantedBug("outer", adam_without_its_state, adam),
]
