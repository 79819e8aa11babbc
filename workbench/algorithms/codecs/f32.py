"""Unchanged parameters."""

from __future__ import annotations

from typing import Any

import numpy as np

from workbench.algorithms.custom_codecs import view_payload
from workbench.algorithms.interfaces import Codec
from workbench.algorithms.jit import aligned

DTYPE = np.dtype("<f4")


def encode(values: np.ndarray, base: np.ndarray | None) -> np.ndarray:
    """Copy the values, denormals included."""
    out = aligned((values.size,), DTYPE)
    np.copyto(out, values)
    return out


def decode(payload: Any, base: np.ndarray | None) -> np.ndarray:
    """Return the payload itself."""
    return view_payload(payload, DTYPE, base)


F32 = Codec(encode, decode, DTYPE)
