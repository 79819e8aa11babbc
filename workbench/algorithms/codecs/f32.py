"""Unchanged parameters."""

from typing import Any

import numpy as np

from workbench.algorithms.custom_codecs import view_payload
from workbench.algorithms.interfaces import Codec
from workbench.algorithms.jit import aligned

DTYPE = np.dtype("<f4")


def encode(values: np.ndarray, base: np.ndarray | None) -> np.ndarray:
    """Return an exact copy of the params (size,), denormals included; ``base`` is unused."""
    payload = aligned((values.size,), DTYPE)
    np.copyto(payload, values)
    return payload


def decode(payload: Any, base: np.ndarray | None) -> np.ndarray:
    """Return a view of the payload as float32 (size,); a ``base`` only serves to check the size."""
    return view_payload(payload, DTYPE, base)


F32 = Codec(encode, decode, DTYPE)
