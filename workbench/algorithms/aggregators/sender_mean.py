"""Mean of each DCT coefficient over the learners that sent it (DeMo)."""

from typing import Any

import numpy as np

from workbench.algorithms.chunks import Chunking
from workbench.algorithms.codecs.dct_topk import DCT
from workbench.algorithms.context import MergeContext

ROUNDING = 16 * float(np.finfo(np.float32).eps)
"""Size below which a coefficient is rounding error of the decoding, relative to the largest value of its chunk."""


def sender_mean(v: np.ndarray, w: np.ndarray, state: Any, ctx: MergeContext, *, chunk: int = 64) -> np.ndarray:
    """Return the outer gradient (n,) whose DCT coefficients are each the mean over the learners that sent it.

    This is the merge of DeMo (arXiv 2411.19870), for ``codec = dct_topk``. With the coefficients c = DCT(v) of a chunk,
    DCT(Delta) = sum w c / sum w [c != 0]. Without sparse contributions it is the weighted mean.

    Parameters
    ----------
    v : ndarray, float32 (learner, n)
        The learners' outer gradients.
    w : ndarray (learner,)
        Their weights.
    state
        Unused.
    ctx : MergeContext
        Gives the tensors, and the params from which each outer gradient is measured.
    chunk : int
        The longest side of a chunk, which must be the codec's.
    """
    bases = [ctx.unflatten(base) for base in ctx.bases]
    merged_tensors = []
    for (name, outer_grads), shape in zip(ctx.unflatten(v).items(), ctx.shapes, strict=True):
        tensor_bases = [base[name] for base in bases]
        chunking = Chunking.of(shape, chunk)
        merged_tensors.append(_average_over_senders(outer_grads, tensor_bases, w, chunking))
    return np.concatenate(merged_tensors)


def _average_over_senders(
    outer_grads: np.ndarray, bases: list[np.ndarray], weights: np.ndarray, chunking: Chunking
) -> np.ndarray:
    """Merge one tensor's outer gradients (learner, *shape) in the DCT basis, and return the result as a flat vector.

    They were decoded onto the params ``bases`` in float32, so a coefficient that was not sent is not exactly zero. It
    counts as sent if it exceeds that rounding error.
    """
    chunks_shape = (chunking.num_chunks, *chunking.chunk)
    weighted_sums = np.zeros(chunks_shape)
    sender_weights = np.zeros(chunks_shape)

    for outer_grad, base, weight in zip(outer_grads, bases, weights, strict=True):
        chunks = chunking.cut(outer_grad)
        largest_magnitudes = (np.abs(chunks) + np.abs(chunking.cut(base))).max(axis=(1, 2), keepdims=True)
        coefficients = DCT.forward(chunks)
        is_sent = np.abs(coefficients) > ROUNDING * largest_magnitudes
        weighted_sums += weight * is_sent * coefficients
        sender_weights += weight * is_sent

    mean_coefficients = weighted_sums / np.where(sender_weights > 0, sender_weights, 1)
    return chunking.join(DCT.inverse(mean_coefficients))
