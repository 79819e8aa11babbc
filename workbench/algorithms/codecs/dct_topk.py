"""The k largest DCT coefficients of each block of the momentum (DeMo)."""

from typing import Any

import numpy as np
from scipy.fft import dctn, idctn

from workbench.algorithms.chunks import Basis, chunked_topk


def _apply_dct(chunks: np.ndarray) -> np.ndarray:
    """Return the orthonormal discrete cosine transform of each chunk (..., row, column), in float64."""
    return dctn(chunks.astype(np.float64), axes=(-2, -1), norm="ortho")


def _invert_dct(coefficients: np.ndarray) -> np.ndarray:
    """Return the chunks (..., row, column) that have these DCT coefficients, in float64."""
    return idctn(coefficients.astype(np.float64), axes=(-2, -1), norm="ortho")


DCT = Basis(forward=_apply_dct, inverse=_invert_dct)


def dct_topk(*, k: int = 32, chunk: int = 64, decay: float = 0.999) -> Any:
    """Return a codec that sends the k largest DCT coefficients of each chunk of e = decay e + v, in float32.

    Here v are the differences, and e is a momentum, from which the sent part is subtracted (DeMo, arXiv 2411.19870).

    Parameters
    ----------
    k : int
        Values to send from a chunk.
    chunk : int
        The longest side of the rectangular chunks into which each tensor is cut [elements].
    decay : float
        Factor on what has not been sent yet, from 0 to 1.
    """
    return chunked_topk(k=k, side=chunk, decay=decay, bits=32, basis=DCT)
