"""The k largest differences of each block, and fewer of a smaller block, with error feedback (SparseLoCo)."""

from __future__ import annotations

from typing import Any

import numpy as np

from workbench.algorithms.chunks import BIN_WIDTH, IDENTITY, chunked_topk


def _centered_edges(values: np.ndarray) -> np.ndarray:
    """Return edges that put the mean in the middle of the third bin: two bins lie below it, and one above."""
    deviation = values.std(ddof=1) if values.size > 1 else 0.0
    return values.mean() + BIN_WIDTH * deviation * np.array([-1.5, -0.5, 0.5])


def scaled_topk(*, k: int = 128, chunk: int = 64, decay: float = 0.95, bits: int = 2) -> Any:
    """Send the k largest differences of each chunk x chunk block in 2 or 32 bits, with decayed error feedback.

    A smaller block sends fewer, in proportion. The residual takes the place of outer momentum. SparseLoCo, arXiv
    2508.15706; the defaults are its authors' for a model of 512M parameters.
    """
    return chunked_topk(k, chunk, decay, bits, IDENTITY, scales_k=True, bin_edges=_centered_edges)
