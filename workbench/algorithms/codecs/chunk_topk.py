"""The same number of values from each chunk, whatever its size."""

from typing import Any

from workbench.algorithms.chunks import IDENTITY, chunked_topk


def chunk_topk(*, k: int = 64, chunk: int = 64, decay: float = 0.95, bits: int = 2) -> Any:
    """Return a codec that sends the k largest values of each chunk of e = decay e + v, and subtracts them from e.

    Here v are the differences, and e is the residual of error feedback. This is our variant of SparseLoCo (arXiv
    2508.15706), with 2-bit bins that are symmetric around the mean. Its authors use `scaled_topk`.

    Parameters
    ----------
    k : int
        Values to send from a chunk.
    chunk : int
        The longest side of the rectangular chunks into which each tensor is cut [elements].
    decay : float
        Factor on what has not been sent yet, from 0 to 1.
    bits : int
        Bits of a sent value: 2 or 32.
    """
    return chunked_topk(k=k, side=chunk, decay=decay, bits=bits, basis=IDENTITY)
