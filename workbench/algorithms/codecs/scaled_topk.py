"""The k largest differences of each block, and fewer of a smaller block, with error feedback (SparseLoCo)."""

from typing import Any

import numpy as np

from workbench.algorithms.chunks import BIN_WIDTH, IDENTITY, chunked_topk


def _centered_edges(values: np.ndarray) -> np.ndarray:
    """Return the edges (3,) between four bins for ``values`` (n,), with their mean in the middle of the third bin."""
    deviation = 0.0
    if values.size > 1:
        deviation = values.std(ddof=1)
    bin_width = BIN_WIDTH * deviation
    return values.mean() + bin_width * np.array([-1.5, -0.5, 0.5])


def scaled_topk(*, k: int = 128, chunk: int = 64, decay: float = 0.95, bits: int = 2) -> Any:
    """Return a codec that sends the k largest values of each chunk of e = decay e + v, and subtracts them from e.

    Here v are the differences, and the residual e takes the place of outer momentum. A chunk with fewer than
    chunk x chunk elements sends fewer values, in proportion. This is SparseLoCo (arXiv 2508.15706); the defaults are
    its authors' for a model of 512M parameters.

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
    return chunked_topk(
        k=k, side=chunk, decay=decay, bits=bits, basis=IDENTITY, scales_k=True, bin_edges=_centered_edges
    )
