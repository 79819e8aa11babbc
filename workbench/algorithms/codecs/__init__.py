"""Codecs, one file each: encodings of a learner's fragment for the syncer, or of the syncer's update.

Those in the table write one element for each parameter. The others are plain functions that write bytes of any length
up to a bound (`workbench.algorithms.custom_codecs`).
"""

from collections.abc import Sequence
from typing import Any

import numpy as np

from workbench.algorithms.codecs import bf16
from workbench.algorithms.codecs.bf16 import BF16
from workbench.algorithms.codecs.f32 import F32
from workbench.algorithms.context import EncodeContext, TensorContext, trial_context
from workbench.algorithms.custom_codecs import (
    EncodedContribution,
    decode_custom,
    encode_beside_statistics,
    encode_custom,
    is_codec_name,
    load_custom,
    payload_bound,
    require_base,
)
from workbench.algorithms.interfaces import Codec
from workbench.config.registry import complete, members, read_part

CODECS: dict[str, Codec] = {"f32": F32, "bf16": BF16}
"""Codecs with one element for each parameter, by their names in configuration and tape."""

__all__ = ["CODECS", "EncodedContribution", "bytes_per_param", "decode", "encode", "encode_contribution", "load_codec"]


def load_codec(value: Any, key: str = "codec", is_stored: bool = False) -> None:
    """Load the codec that is the ``value`` of the setting ``key``, so that a wrong one raises `ConfigError` early."""
    codec = complete("codecs", key, value)
    if codec not in CODECS:  # those need no loading
        load_custom(codec, key, is_stored)


def bytes_per_param(codec: str) -> float | None:
    """Return the size of a codec's payloads; None if only a run can tell it, as for a custom codec.

    >>> bytes_per_param("bf16"), bytes_per_param("int4"), bytes_per_param("dct_topk")
    (2.0, 0.5625, None)
    """
    if codec in CODECS:
        return float(CODECS[codec].dtype.itemsize)
    is_custom = bool(read_part(codec).digest)
    if is_custom:
        return None

    num_params = 1 << 20
    bound_per_param = payload_bound(codec, num_params) / num_params
    if bound_per_param >= F32.dtype.itemsize:  # chunked codecs depend on shapes, and declare only a loose bound
        return None
    return bound_per_param


def encode_contribution(
    fragment: int,
    values: np.ndarray,
    base: np.ndarray | None,
    codec: str,
    memory: bytes = b"",
    ctx: EncodeContext | None = None,
    statistic_spans: Sequence[slice] = (),
) -> EncodedContribution:
    """Encode a fragment's params; return the payload with the codec's next state and its relative error.

    Parameters
    ----------
    fragment : int
        The fragment's number, for error messages.
    values : ndarray, float32 (size,)
        The params.
    base : ndarray, float32 (size,), or None
        The version last folded from the syncer. Every codec but ``f32`` needs it, and encodes base - values.
    codec : str
        The codec with its options, as in the setting.
    memory : bytes
        The codec's packed state after the last merged payload; empty if it has none.
    ctx : EncodeContext, optional
        The codec's context. By default the fragment counts as one matrix.
    statistic_spans : sequence of slice
        The places of all statistics that ``ctx`` names, if they are to be protected. ``bf16`` rounds their differences
        toward zero, and they bypass all codecs that are not in `CODECS`.

    Raises
    ------
    ValueError
        If the codec is unknown, lacks its base, or fails.
    """
    if codec == "bf16":
        return EncodedContribution(bf16.encode(values, base, statistic_spans))
    if codec in CODECS:
        return EncodedContribution(CODECS[codec].encode(values, base))
    if not is_codec_name(codec):
        raise _unknown_codec_error(fragment, codec)

    base = require_base(base, codec)
    if ctx is None:
        ctx = trial_context(values.size)
    if statistic_spans:
        return encode_beside_statistics(codec, values, base, memory, ctx)
    return encode_custom(codec, values, base, memory, ctx)


def encode(fragment: int, host_copy: np.ndarray, base: np.ndarray | None, codec: str) -> np.ndarray:
    """Return the payload of a fragment's params, from a codec without earlier state.

    Parameters
    ----------
    host_copy : ndarray, float32 (size,)
        The params. The payload is never a view of them.
    fragment, base, codec
        As in `encode_contribution`.
    """
    return encode_contribution(fragment, host_copy, base, codec).payload


def decode(
    fragment: int, payload: Any, base: np.ndarray | None, codec: str, ctx: TensorContext | None = None
) -> np.ndarray:
    """Return the params, float32 (size,), that a payload encodes; with ``f32`` they are a view of it.

    Parameters
    ----------
    fragment : int
        The fragment's number, for error messages.
    payload : ndarray or buffer
        The result of `encode`.
    base : ndarray, float32 (size,), or None
        The version against which it was encoded. Only ``f32`` needs none.
    codec : str
        The codec with its options, as in the setting.
    ctx : TensorContext, optional
        The fragment's tensors. By default it counts as one matrix.
    """
    if codec in CODECS:
        return CODECS[codec].decode(payload, base)
    if not is_codec_name(codec):
        raise _unknown_codec_error(fragment, codec)

    base = require_base(base, codec)
    if ctx is None:
        ctx = trial_context(base.size)
    return decode_custom(codec, payload, base, ctx)


def _unknown_codec_error(fragment: int, codec: str) -> ValueError:
    other_built_ins = [name for name in members("codecs") if name not in CODECS]
    allowed = ", ".join([*CODECS, *other_built_ins])
    return ValueError(f"codec {codec!r} of fragment {fragment} is unknown; allowed: {allowed}")
