"""Differences in bfloat16, with an error of at most 0.4 % each; the parameters themselves are never rounded.

At small drift, parameters in bfloat16 would cause an error of 8 to 83 % in the outer gradient, differences 0.17 %.
"""

from collections.abc import Sequence
from typing import Any

import numpy as np

from workbench.algorithms.custom_codecs import require_base, view_payload
from workbench.algorithms.interfaces import Codec
from workbench.algorithms.jit import aligned, flush_to_zero, kernel

DTYPE = np.dtype("<u2")
"""Type of a payload's elements. Each holds the bits of a bfloat16, which are the upper half of a float32's."""

_HALF_BITS = np.uint32(16)
_JUST_BELOW_TIE = np.uint32(0x7FFF)
_MAGNITUDE_MASK = np.uint32(0x7FFFFFFF)
_INFINITY_BITS = np.uint32(0x7F800000)
_QUIET_NAN_BIT = np.uint32(0x40)


@kernel
def _round_differences(base, values, out):  # type: ignore[no-untyped-def]
    """Write base - values to ``out`` as the bits of bfloat16, rounded to nearest, ties to even; NaN remains NaN."""
    for j in range(len(base)):
        bits = np.float32(base[j] - values[j]).view(np.uint32)
        upper_half = bits >> _HALF_BITS
        is_odd = upper_half & np.uint32(1)
        rounded = (bits + _JUST_BELOW_TIE + is_odd) >> _HALF_BITS

        quiet_nan = upper_half | _QUIET_NAN_BIT  # rounding could turn a NaN into infinity or zero
        is_nan = (bits & _MAGNITUDE_MASK) > _INFINITY_BITS
        out[j] = np.uint16(quiet_nan if is_nan else rounded)


@kernel
def _subtract_differences(base, differences, out):  # type: ignore[no-untyped-def]
    """Write base - differences to ``out`` in float32, for differences that are given as the bits of bfloat16."""
    for j in range(len(differences)):
        float32_bits = np.uint32(differences[j]) << _HALF_BITS
        out[j] = base[j] - np.uint32(float32_bits).view(np.float32)


def encode(values: np.ndarray, base: np.ndarray | None, statistic_spans: Sequence[slice] = ()) -> np.ndarray:
    """Return base - values (size,) as the bits of bfloat16, with a relative error of at most 2**-8.

    This is the precision of outer gradients in Decoupled DiLoCo (arXiv 2604.21428, Appendix D.3).

    In ``statistic_spans`` the difference is rounded toward zero, with up to twice that error. The decoded value then
    lies between the base and the learner's, so a variance that has fallen by a large factor stays positive.
    """
    base = require_base(base, "bf16")
    payload = aligned((base.size,), DTYPE)
    encode_into(values, base, payload)
    for span in statistic_spans:
        with flush_to_zero(), np.errstate(all="ignore"):
            differences = base[span] - values[span]  # a NaN that results is a quiet one, which its upper half shows
        payload[span] = differences.view(np.uint32) >> _HALF_BITS
    return payload


def encode_into(values: np.ndarray, base: np.ndarray, out: np.ndarray) -> None:
    """Round base - values to bfloat16, into a given array.

    Parameters
    ----------
    values, base : ndarray, float32 (size,)
        The params, and the version against which they are encoded.
    out : ndarray, uint16 (size,)
        Receives the payload.
    """
    with flush_to_zero():
        _round_differences(base, values, out)


def decode(payload: Any, base: np.ndarray | None) -> np.ndarray:
    """Return the params base - differences, float32 (size,), for a payload of bfloat16 differences."""
    base = require_base(base, "bf16")
    differences = view_payload(payload, DTYPE, base)
    values = aligned((base.size,))
    decode_into(differences, base, values)
    return values


def decode_into(differences: np.ndarray, base: np.ndarray, out: np.ndarray) -> None:
    """Compute the params base - differences, into a given array.

    Parameters
    ----------
    differences : ndarray, uint16 (size,)
        The payload, as the bits of bfloat16.
    base : ndarray, float32 (size,)
        The version against which it was encoded.
    out : ndarray, float32 (size,)
        Receives the params.
    """
    with flush_to_zero():
        _subtract_differences(base, differences, out)


BF16 = Codec(encode, decode, DTYPE)
