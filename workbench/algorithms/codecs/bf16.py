"""Differences in bfloat16, with an error of at most 0.4 % each; the parameters themselves are never rounded.

At small drift, parameters in bfloat16 would cause an error of 8 to 83 % in the outer gradient, differences 0.17 %.
"""

from __future__ import annotations

from typing import Any

import numpy as np

from workbench.algorithms.custom_codecs import require_base, view_payload
from workbench.algorithms.interfaces import Codec
from workbench.algorithms.jit import aligned, flush_to_zero, kernel

DTYPE = np.dtype("<u2")


@kernel
def _round_differences(base, values, out):  # type: ignore[no-untyped-def]
    """Write the upper halves of the bits of base - values, rounded to nearest, ties to even; NaN remains NaN."""
    for j in range(len(base)):
        b = np.float32(base[j] - values[j]).view(np.uint32)
        rounded = (b + np.uint32(0x7FFF) + ((b >> np.uint32(16)) & np.uint32(1))) >> np.uint32(16)
        quiet = (b >> np.uint32(16)) | np.uint32(0x40)
        out[j] = np.uint16(quiet if (b & np.uint32(0x7FFFFFFF)) > np.uint32(0x7F800000) else rounded)


@kernel
def _subtract_halves(base, halves, out):  # type: ignore[no-untyped-def]
    for j in range(len(halves)):
        out[j] = base[j] - np.uint32(np.uint32(halves[j]) << np.uint32(16)).view(np.float32)


def encode(values: np.ndarray, base: np.ndarray | None) -> np.ndarray:
    """Round base - theta to bfloat16 (nearest, ties to even: relative error at most 2**-8)."""
    base = require_base(base, "bf16")
    out = aligned((base.size,), DTYPE)
    encode_into(values, base, out)
    return out


def encode_into(values: np.ndarray, base: np.ndarray, out: np.ndarray) -> None:
    """Write the result of `encode` to ``out``; all are (size,)."""
    with flush_to_zero():
        _round_differences(base, values, out)


def decode(payload: Any, base: np.ndarray | None) -> np.ndarray:
    """Compute theta' = base - difference, in float32."""
    base = require_base(base, "bf16")
    halves = view_payload(payload, DTYPE, base)
    out = aligned((base.size,))
    decode_into(halves, base, out)
    return out


def decode_into(halves: np.ndarray, base: np.ndarray, out: np.ndarray) -> None:
    """Write the result of `decode` to ``out``; all are (size,)."""
    with flush_to_zero():
        _subtract_halves(base, halves, out)


BF16 = Codec(encode, decode, DTYPE)
