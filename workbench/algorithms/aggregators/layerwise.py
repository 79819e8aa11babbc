"""Mean of each layer over the learners whose backward pass reached it before the deadline (SALF)."""

from __future__ import annotations

from typing import Any

import numpy as np

from workbench.algorithms.context import MergeContext

FORWARD = 1 / 3
"""Share of a step's time that the forward pass takes."""
REACH_MIN = 0.05
"""Least estimate of a probability, so that a straggler that recovers gets no huge weight."""
CORRECTIONS = ("salf", "inverse", "none", "all_learners")


def layerwise(
    v: np.ndarray, w: np.ndarray, state: Any, ctx: MergeContext, *, correction: str = "salf"
) -> tuple[np.ndarray, Any]:
    """Average each layer over the learners whose backward pass reached it by their deadline, without bias.

    SALF, arXiv 2403.18375: ``salf`` divides by the probability that anybody reaches the layer. That is unbiased for
    equal learners; ``inverse`` divides each contribution by its own probability. Both use each learner's history.
    ``all_learners`` divides the sum by all learners, as the authors' code does, which shrinks a layer that few reach.
    """
    if correction not in CORRECTIONS:
        raise ValueError(f"correction = {correction!r}; allowed: {', '.join(CORRECTIONS)}")
    depths = backward_depths(ctx.kinds, ctx.layers)
    count = max(depths)
    reached = layers_reached(ctx.progress, count)[:, None] >= np.arange(1, count + 1)
    # Column 0 counts merges. All start with one full pass, so that a run without stragglers is not corrected.
    history = dict(state or {})
    counts = np.array([history.get(learner, np.ones(count + 1)) for learner in ctx.learners.tolist()])
    factors = layer_weights(reached, np.maximum(counts[:, 1:] / counts[:, :1], REACH_MIN), w, correction)
    history.update(zip(ctx.learners.tolist(), counts + np.insert(reached, 0, True, axis=1), strict=True))
    tensors = ctx.unflatten(v).values()
    merged = [
        (factors[:, depth - 1, None] * rows.reshape(len(v), -1)).sum(axis=0)
        for depth, rows in zip(depths, tensors, strict=True)
    ]
    return np.concatenate(merged), history


def backward_depths(kinds: tuple[str, ...], layers: tuple[int, ...]) -> list[int]:
    """Return each tensor's place in the backward pass, from 1: head and final norm, the layers, the embeddings.

    >>> backward_depths(("embedding", "matrix", "matrix", "head"), (-1, 0, 1, -1))
    [4, 3, 2, 1]
    """
    places = []
    for kind, layer in zip(kinds, layers, strict=True):
        if layer >= 0:
            places.append((1, -layer))
        elif kind == "embedding":
            places.append((2, 0))
        else:
            places.append((0, 0))
    order = sorted(set(places))
    return [order.index(place) + 1 for place in places]


def layers_reached(progress: np.ndarray, count: int) -> np.ndarray:
    """Return how many of ``count`` equal layers are done after these shares (learner,) of a step."""
    return np.asarray(np.floor(np.maximum(progress - FORWARD, 0) / (1 - FORWARD) * count))


def layer_weights(reached: np.ndarray, reach: np.ndarray, shares: np.ndarray, correction: str) -> np.ndarray:
    """Return the weights (learner, layer), given who ``reached`` each layer and the probabilities of that."""
    weights = reached * shares[:, None].astype(np.float64)
    if correction == "inverse":
        return np.asarray(weights / reach)
    if correction == "all_learners":
        return np.asarray(weights)
    totals = weights.sum(axis=0)
    nobody = np.prod(1 - reach, axis=0) if correction == "salf" else 0.0
    return np.asarray(weights / np.where(totals > 0, totals, 1) / (1 - nobody))
