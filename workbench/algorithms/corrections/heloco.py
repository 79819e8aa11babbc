"""HeLoCo: each tensor of a contribution is turned toward the outer momentum."""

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
    """Return an outer gradient (n,) with each tensor turned toward the outer momentum (HeLoCo, arXiv 2606.00271).

    Let c be the cosine between a tensor v and its momentum b, and q = ||v|| / (||v|| + kappa ||b||) the confidence.

    - If c < 0, the component of v against b shrinks by the share min(-k_s c q, beta_max).
    - If 0 <= c < c_ok, the direction of v moves toward b by the share min(k_d (1 - c) q, 1), at the same norm.
    - Otherwise v is kept.

    Parameters
    ----------
    v : ndarray, float32 (n,)
        One learner's outer gradient.
    state
        Unused.
    ctx : MergeContext
        Gives the tensors, the momentum and the contribution's staleness.
    c_ok, k_s, k_d, beta_max, kappa : float
        The constants above.
    rho : float
        Factor on the corrected outer gradient.
    min_age : int
        Staleness below which ``v`` is returned as it is [versions].
    """
    if min(k_s, k_d, kappa, rho) < 0 or not 0 <= beta_max <= 1:
        raise ValueError("allowed: k_s, k_d, kappa and rho from 0, beta_max from 0 to 1")
    if ctx.momentum is None:
        raise ValueError("it needs the momentum of outer = nesterov or momentum_lookahead")
    if ctx.ages[ctx.index] < min_age:
        return v

    grads = ctx.unflatten(v.astype(np.float64))
    # HeLoCo's momentum is a moving average of outer gradients, and ours is their decayed sum.
    momenta = ctx.unflatten((1 - ctx.momentum_decay) * ctx.momentum.astype(np.float64))

    for name, grad in grads.items():
        grad_norm = float(np.linalg.norm(grad))
        momentum_norm = float(np.linalg.norm(momenta[name]))
        if min(grad_norm, momentum_norm) < EPS:
            continue

        momentum_direction = momenta[name] / momentum_norm
        cosine = float(np.vdot(grad, momentum_direction)) / grad_norm
        confidence = grad_norm / (grad_norm + kappa * momentum_norm + EPS)
        if cosine < 0:
            shrink_share = min(-k_s * cosine * confidence, beta_max)
            grads[name] = grad - shrink_share * cosine * grad_norm * momentum_direction
        elif cosine < c_ok:
            turn_share = min(k_d * (1 - cosine) * confidence, 1.0)
            direction = (1 - turn_share) * grad / grad_norm + turn_share * momentum_direction
            grads[name] = grad_norm * direction / np.linalg.norm(direction)
    return rho * ctx.flatten(grads)
