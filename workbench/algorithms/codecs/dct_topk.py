"""The k largest DCT coefficients of each block of the momentum (DeMo)."""

from __future__ import annotations

from typing import Any

import numpy as np
from scipy.fft import dctn, idctn

from workbench.algorithms.chunks import Basis, chunked_topk

DCT = Basis(
    lambda chunks: dctn(chunks.astype(np.float64), axes=(-2, -1), norm="ortho"),
    lambda chunks: idctn(chunks.astype(np.float64), axes=(-2, -1), norm="ortho"),
)


def dct_topk(*, k: int = 32, chunk: int = 64, decay: float = 0.999) -> Any:
    """Send the k largest DCT coefficients of each chunk x chunk block of a momentum, and subtract them from it.

    DeMo, arXiv 2411.19870.
    """
    return chunked_topk(k, chunk, decay, 32, DCT)
