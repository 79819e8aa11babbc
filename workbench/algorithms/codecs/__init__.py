"""Codecs, one file each: encodings of a learner's fragment for the syncer, or of the syncer's update.

Those in the table write one element for each parameter. The others are plain functions that write bytes of any length
up to a bound (`workbench.algorithms.custom_codecs`).
"""

from typing import Any

import numpy as np

from workbench.algorithms.codecs.bf16 import BF16
from workbench.algorithms.codecs.f32 import F32
from workbench.algorithms.context import EncodeContext, TensorContext, trial_context
from workbench.algorithms.custom_codecs import (
    EncodedContribution,
    decode_custom,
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


def load_codec(value: Any, key: str = "codec") -> None:
    """Load the codec of a setting if it is a plain function, as `custom_codecs.load_custom` does; accept the others."""
    if (name := complete("codecs", key, value)) not in CODECS:
        load_custom(name, key)


def bytes_per_param(codec: str) -> float | None:
    """Return the size of a codec's payloads; None if only a run can tell it, as for a custom codec.

    >>> bytes_per_param("bf16"), bytes_per_param("int4"), bytes_per_param("dct_topk")
    (2.0, 0.5625, None)
    """
    if codec in CODECS:
        return float(CODECS[codec].dtype.itemsize)
    if read_part(codec).digest:
        return None
    size = 1 << 20
    bound = payload_bound(codec, size) / size
    return bound if bound < F32.dtype.itemsize else None  # chunked codecs depend on shapes, and have a loose bound


def encode_contribution(
    p: int,
    values: np.ndarray,
    base: np.ndarray | None,
    codec: str,
    memory: bytes = b"",
    ctx: EncodeContext | None = None,
) -> EncodedContribution:
    """Encode the parameters (size,) of fragment ``p``; ``memory`` is the codec's state after the last merged payload.

    It raises `ValueError` if the codec is unknown, lacks its base (size,), the last version folded from the syncer, or
    failed.
    """
    if codec in CODECS or not is_codec_name(codec):
        return EncodedContribution(_coder(p, codec).encode(values, base))
    return encode_custom(codec, values, require_base(base, codec), memory, ctx or trial_context(values.size))


def encode(p: int, host_copy: np.ndarray, base: np.ndarray | None, codec: str) -> np.ndarray:
    """Return the payload of fragment ``p``, never a view of the host copy (size,); see `encode_contribution`."""
    return encode_contribution(p, host_copy, base, codec).payload


def decode(p: int, payload: Any, base: np.ndarray | None, codec: str, ctx: TensorContext | None = None) -> np.ndarray:
    """Return the parameters (size,), float32, of a payload of fragment ``p``; the inverse of `encode`."""
    if codec in CODECS or not is_codec_name(codec):
        return _coder(p, codec).decode(payload, base)
    base = require_base(base, codec)
    return decode_custom(codec, payload, base, ctx or trial_context(base.size))


def _coder(p: int, codec: str) -> Codec:
    if codec not in CODECS:
        others = [name for name in members("codecs") if name not in CODECS]
        raise ValueError(f"codec {codec!r} of fragment {p} is unknown; allowed: {', '.join([*CODECS, *others])}")
    return CODECS[codec]
