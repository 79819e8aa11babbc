"""HeLoCo: each tensor of a contribution is turned toward the outer momentum."""

from __future__ import annotations

from typing import Any

import numpy as np

from workbench.algorithms.context import MergeContext

EPS = 1e-8


def heloco(
    v: np.ndarray,
    state: Any,
    ctx: MergeContext,
    *,
    c_ok: float = 0.2,
    k_s: float = 0.5,
    k_d: float = 1.0,
    beta_max: float = 0.5,
    kappa: float = 3.0,
    rho: float = 1.0,
    min_age: int = 0,
) -> np.ndarray:
    """Correct each tensor by its cosine c to the outer momentum b (arXiv 2606.00271).

    With the confidence q = ||v|| / (||v|| + kappa ||b||): for c < 0 the part of v against b shrinks by the share
    min(-k_s c q, beta_max). For 0 <= c < c_ok the direction moves toward b by min(k_d (1 - c) q, 1), at the same norm.
    The result is multiplied by ``rho``. Contributions younger than ``min_age`` versions stay as they are.
    """
    if min(k_s, k_d, kappa, rho) < 0 or not 0 <= beta_max <= 1:
        raise ValueError("allowed: k_s, k_d, kappa and rho from 0, beta_max from 0 to 1")
    if ctx.momentum is None:
        raise ValueError("it needs the momentum of outer = nesterov or momentum_lookahead")
    if ctx.ages[ctx.index] < min_age:
        return v
    tensors = ctx.unflatten(v.astype(np.float64))
    # the paper's momentum is a moving average of outer gradients, optax's their decayed sum
    momenta = ctx.unflatten((1 - ctx.momentum_decay) * ctx.momentum.astype(np.float64))
    for name, delta in tensors.items():
        norm = float(np.linalg.norm(delta))
        momentum_norm = float(np.linalg.norm(momenta[name]))
        if min(norm, momentum_norm) < EPS:
            continue
        heading = momenta[name] / momentum_norm
        cosine = float(np.vdot(delta, heading)) / norm
        confidence = norm / (norm + kappa * momentum_norm + EPS)
        if cosine < 0:
            tensors[name] = delta - min(-k_s * cosine * confidence, beta_max) * cosine * norm * heading
        elif cosine < c_ok:
            turn = min(k_d * (1 - cosine) * confidence, 1.0)
            direction = (1 - turn) * delta / norm + turn * heading
            tensors[name] = norm * direction / np.linalg.norm(direction)
    return rho * ctx.flatten(tensors)
