"""Codecs that are plain functions on differences.

A codec is a function that takes only options and returns ``encode``, ``decode`` and perhaps ``max_bytes``:

``encode(v, state)``: v (n,) float32 is the last folded version minus the learner's fragment. It returns bytes, or
(bytes, state). ``state`` is None at first, then the one returned with the last merged payload. So the omitted part of a
payload is not lost, and nothing counts twice if a payload is dropped. As ``update_codec`` it gets the
difference between two versions, and its ``state`` is always None (`workbench.algorithms.update_coding`).

``decode(data, n)``: data is uint8. It returns v (n,).

``max_bytes(n)``: length of the longest payload; by default that of the float32 values.

If they declare the argument ``ctx``, ``encode`` gets an `EncodeContext` and ``decode`` a `TensorContext`.

A codec without options can also be passed as a pair, ``codec=(encode, decode)``. A codec that raises an error or
exceeds its bound drops the contribution with the reason ``codec``. NaN and infinity reach the syncer's guard regardless
of how the codec encodes them.

For all codecs but ``f32`` and ``bf16`` the tape records the relative error, which is the norm of the difference between
``v`` and its decoded form, divided by the norm of ``v``. With error feedback this may exceed 1, since a payload also
holds earlier residuals.
"""

from __future__ import annotations

import functools
import logging
import struct
from collections.abc import Callable
from typing import Any, NamedTuple

import numpy as np

from workbench.algorithms.context import EncodeContext, TensorContext, trial_context
from workbench.algorithms.custom_parts import (
    RuleFailed,
    convert_to_vector,
    pack_part_state,
    run_part,
    unpack_part_state,
)
from workbench.algorithms.factory_variables import FactoryVariables
from workbench.algorithms.jit import flush_to_zero
from workbench.algorithms.logged.collector import LogCollector, suspend_logging
from workbench.algorithms.norms import norm
from workbench.algorithms.packed_states import unpack
from workbench.config.calling import STATE, Arguments, binding_of, call
from workbench.config.registry import function_of, members, read_part, where
from workbench.errors import ConfigError

logger = logging.getLogger(__name__)


def view_payload(payload: Any, dtype: np.dtype[Any], base: np.ndarray | None) -> np.ndarray:
    """Return a payload (array or any buffer) as a vector of ``dtype`` and of the base's size, without a copy."""
    raw = np.frombuffer(np.ascontiguousarray(payload) if isinstance(payload, np.ndarray) else payload, np.uint8)
    expected = raw.nbytes // dtype.itemsize if base is None else base.size
    if raw.nbytes != expected * dtype.itemsize:
        raise ValueError(
            f"a payload of {raw.nbytes} bytes came; expected {expected * dtype.itemsize}, "
            f"{dtype.itemsize} for each of {expected} parameters"
        )
    return raw.view(dtype)


def require_base(base: np.ndarray | None, codec: str) -> np.ndarray:
    """Return the base of a difference; raise `ValueError` if there is none."""
    if base is None:
        raise ValueError(f"codec {codec} codes the difference to a base; expected the base version's values, not None")
    return base


def check_block(block: int) -> None:
    """Raise `ValueError` unless rows of this length fill whole bytes."""
    if block < 8 or block % 8:
        raise ValueError(f"block = {block}; allowed: a multiple of 8")


class BlockCodec(NamedTuple):
    """A codec whose blocks do not depend on each other; see `make_block_codec`."""

    block: int
    section_bytes: tuple[int, ...]
    encode_rows: Callable[[np.ndarray, int], bytes]
    decode_rows: Callable[[np.ndarray, int], np.ndarray]
    feedback: bool

    def blocks(self, size: int) -> int:
        return -(-size // self.block)

    def max_bytes(self, size: int) -> int:
        return self.blocks(size) * sum(self.section_bytes)

    def encode_without_feedback(self, v: np.ndarray) -> bytes:
        padding = -v.size % self.block
        padded = np.concatenate([v, np.zeros(padding, np.float32)]) if padding else v
        return self.encode_rows(np.asarray(padded, np.float32).reshape(-1, self.block), v.size)

    def encode(self, v: np.ndarray, left: np.ndarray | None) -> Any:
        v = v if left is None else v + left
        data = self.encode_without_feedback(v)
        return (data, v - self.decode(np.frombuffer(data, np.uint8), v.size)) if self.feedback else data

    def decode(self, data: np.ndarray, size: int) -> np.ndarray:
        return self.decode_rows(data, self.blocks(size)).reshape(-1)[:size]


def make_block_codec(
    block: int,
    nbytes: int | tuple[int, ...],
    encode: Callable[[np.ndarray, int], bytes],
    decode: Callable[[np.ndarray, int], np.ndarray],
    *,
    feedback: bool,
) -> Any:
    """Return the functions of a codec that turns each block of differences into ``nbytes`` bytes.

    ``encode`` takes rows (block, ``block``), the last one filled up with zeros, and the size without these; ``decode``
    takes the number of rows, and returns them. With ``feedback`` the error of the last merged payload is added to the
    next differences (error feedback, arXiv 1901.09847). If the bytes come in sections, such as all scales and then
    all steps, ``nbytes`` has a block's bytes in each of them.
    """
    codec = BlockCodec(block, nbytes if isinstance(nbytes, tuple) else (nbytes,), encode, decode, feedback)
    return codec.encode, codec.decode, codec.max_bytes


FOLDER = "codecs"
_ENCODE = Arguments(("v",), STATE)
_DECODE = Arguments(("data", "n"))
TEXT_MAX = 256
"""Largest length of the setting's value, since it is sent with each contribution."""

# Last byte of a payload. Without it a codec could turn NaN into a number, and no guard would see it.
FINITE = 0
NOT_FINITE = 1


class EncodedContribution(NamedTuple):
    """A contribution's payload, and the codec's packed state for use if the payload is merged.

    The error is ||v - v'|| / ||v||, with the decoded v'; 0 if it is not measured.
    """

    payload: np.ndarray
    memory: bytes = b""
    error: float = 0.0


class _CodecFunctions(NamedTuple):
    encode: Callable[..., Any]
    decode: Callable[..., Any]
    max_bytes: Callable[[int], int]


def bytes_max(size: int) -> int:
    """Return the length limit of all codecs' payloads for ``size`` parameters [bytes]."""
    return 8 * size + (1 << 16)


def _functions_of(value: str) -> _CodecFunctions:
    part = read_part(value)
    return _made_functions(value, function_of(FOLDER, part) if part.digest else None)


@functools.lru_cache(maxsize=64)
def _made_functions(value: str, instance: Callable[..., Any] | None) -> _CodecFunctions:
    """Call a codec's factory, once for each ``instance`` of a custom one."""
    part = read_part(value)
    with suspend_logging():
        functions = (instance or function_of(FOLDER, part))(**part.options)
    if type(functions) is not tuple or len(functions) not in (2, 3) or not all(map(callable, functions)):
        raise TypeError("it returned something else than the functions encode, decode and, if wanted, max_bytes")
    encode, decode, *bound = functions
    if binding_of(decode, _DECODE).takes(STATE):
        raise TypeError("its decode takes a state, but every process must be able to decode a payload by itself")
    max_bytes = bound[0] if bound else lambda size: 4 * size + 64
    return _CodecFunctions(encode, decode, max_bytes)


def payload_bound(value: str, size: int) -> int:
    """Return the most bytes that a codec declares for ``size`` parameters."""
    return _functions_of(value).max_bytes(size)


@functools.lru_cache(maxsize=64)
def find_block_codec(value: str) -> BlockCodec | None:
    """Return a built-in codec that is made by `make_block_codec`; None for any other function."""
    if read_part(value).digest:
        return None
    owner = getattr(_functions_of(value).max_bytes, "__self__", None)
    return owner if isinstance(owner, BlockCodec) else None


def load_custom(value: str, key: str = "codec") -> None:
    """Load the functions of the codec in the setting ``key``, so that errors show early."""
    part = read_part(value)
    if len(value) > TEXT_MAX:
        raise ConfigError(f"{key} = {value:.60}… has {len(value)} characters with its options; allowed: {TEXT_MAX}")
    try:
        _functions_of(value)
    except ConfigError:
        raise
    except Exception as error:
        raise ConfigError(f"{where(FOLDER, part, error)} is not a codec: {type(error).__name__}: {error}") from error
    variables = FactoryVariables(_functions_of(value).encode)
    _try_floats(value, key)
    if part.digest and (changed := variables.changed()):
        logger.warning(
            "%s changes %s, a variable outside its state; learners in virtual time share that and restarts lose it, "
            "so keep it in the state unless it is only a cache",
            part.name,
            next(iter(unpack(changed))),
        )


def _try_floats(value: str, key: str) -> None:
    """Refuse a codec that only accepts whole numbers; other errors may be due to the few values of this trial."""
    some = np.linspace(-1, 1, 64, dtype=np.float32)
    try:
        encode_custom(value, some, np.zeros_like(some), b"", trial_context(some.size))
    except RuleFailed as error:
        if isinstance(error.__cause__, TypeError | struct.error):
            raise ConfigError(
                f"{error}; a codec gets float32 differences: round them to whole numbers first, as in "
                "np.rint(v / step).astype(np.int8)",
                key=key,
            ) from error


@functools.lru_cache(maxsize=256)
def is_codec_name(value: str) -> bool:
    """Return whether a text from another process can be a codec, without executing anything."""
    try:
        part = read_part(value if len(value) <= TEXT_MAX else "")
    except ValueError:
        return False
    return bool(part.digest) or part.name in members(FOLDER)


def encode_custom(
    value: str, values: np.ndarray, base: np.ndarray, memory: bytes, ctx: EncodeContext
) -> EncodedContribution:
    """Encode the difference between ``base`` (size,) and ``values`` (size,).

    It raises `RuleFailed` if the codec does, or returns something other than bytes of an allowed length.
    """
    part = read_part(value)
    with flush_to_zero(), np.errstate(all="ignore"):
        v = base - values
        if not np.isfinite(v).all():
            return EncodedContribution(np.array([NOT_FINITE], np.uint8), memory)
        with run_part(FOLDER, part):
            codec = _functions_of(value)
            data, state = call(codec.encode, _ENCODE, (v.copy(),), ctx, unpack_part_state(part, memory))
            raw = np.frombuffer(data, np.uint8)
            most = min(int(codec.max_bytes(v.size)), bytes_max(v.size) - 1)
            if raw.size > most:
                raise ValueError(f"it returned {raw.size} bytes for {v.size} parameters; its bound is {most}")
        payload = np.append(raw, np.uint8(FINITE))
        # the syncer's decode knows only the tensors
        decoded = _decoded(value, payload, v.size, TensorContext(ctx.names, ctx.shapes, ctx.kinds))
        lost = norm(v, minus=decoded)
        total_norm = norm(v)
    return EncodedContribution(
        payload,
        b"" if state is None else pack_part_state(FOLDER, part, state),
        lost / total_norm if total_norm else 0.0,
    )


def decode_custom(value: str, payload: Any, base: np.ndarray, ctx: TensorContext) -> np.ndarray:
    """Return the values (size,) of a payload; raise `RuleFailed` if the codec does, or returns another shape."""
    # The sender has decoded it too, and recorded what that logs.
    with flush_to_zero(), np.errstate(all="ignore"), LogCollector():
        return base - _decoded(value, payload, base.size, ctx)


def _decoded(value: str, payload: Any, size: int, ctx: TensorContext) -> np.ndarray:
    part = read_part(value)
    raw = view_payload(payload, np.dtype(np.uint8), None)
    if not raw.size or raw[-1] not in (FINITE, NOT_FINITE):
        raise RuleFailed(f"{part.name}: a payload of {raw.size} bytes is damaged")
    if raw[-1] == NOT_FINITE:
        return np.full(size, np.nan, np.float32)
    with run_part(FOLDER, part):
        decoded, _ = call(_functions_of(value).decode, _DECODE, (raw[:-1], size), ctx)
    return convert_to_vector(FOLDER, part, decoded, size, finite=False)
