"""Mean of each DCT coefficient over the learners that sent it (DeMo)."""

from __future__ import annotations

from typing import Any

import numpy as np

from workbench.algorithms.chunks import Chunking
from workbench.algorithms.codecs.dct_topk import DCT
from workbench.algorithms.context import MergeContext

ROUNDING = 16 * float(np.finfo(np.float32).eps)
"""Size below which a coefficient is rounding error of the decoding, relative to the largest value of its chunk."""


def sender_mean(v: np.ndarray, w: np.ndarray, state: Any, ctx: MergeContext, *, chunk: int = 64) -> np.ndarray:
    """Average each DCT coefficient over the learners that sent it, for ``codec = dct_topk`` with the same chunk.

    DeMo, arXiv 2411.19870. Without sparse contributions it is the mean.
    """
    bases = [ctx.unflatten(base) for base in ctx.bases]
    merged = []
    for (name, rows), shape in zip(ctx.unflatten(v).items(), ctx.shapes, strict=True):
        chunking = Chunking.of(shape, chunk)
        sums, shares = np.zeros((2, *chunking.cut(rows[0]).shape))
        for row, base, share in zip(rows, bases, w, strict=True):
            chunks = chunking.cut(row)
            largest = (np.abs(chunks) + np.abs(chunking.cut(base[name]))).max(axis=(1, 2), keepdims=True)
            coefficients = DCT.forward(chunks)
            is_sent = np.abs(coefficients) > ROUNDING * largest
            sums += share * is_sent * coefficients
            shares += share * is_sent
        merged.append(chunking.join(DCT.inverse(sums / np.where(shares > 0, shares, 1))))
    return np.concatenate(merged)
