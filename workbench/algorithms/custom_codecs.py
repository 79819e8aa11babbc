"""Codecs that are plain functions on differences.

A codec is a function that takes only options and returns ``encode``, ``decode`` and perhaps ``max_bytes``:

``encode(v, state)``: v (n,) float32 is the last folded version minus the learner's fragment. It returns bytes, or
(bytes, state). ``state`` is None at first, then the one returned with the last merged payload. So the omitted part of a
payload is not lost, and nothing counts twice if a payload is dropped. As ``update_codec`` it gets the
difference between two versions, and its ``state`` is always None (`workbench.algorithms.update_coding`).

``decode(data, n)``: data is uint8. It returns v (n,).

``max_bytes(n)``: length of the longest payload; by default that of the float32 values.

If they declare the argument ``ctx``, ``encode`` gets an `EncodeContext` and ``decode`` a `TensorContext`.

A learner's statistics bypass the codec, so ``v``, ``n`` and ``ctx`` are those of the fragment's other tensors.

A codec without options can also be passed as a pair, ``codec=(encode, decode)``. A codec that raises an error or
exceeds its bound drops the contribution with the reason ``codec``. NaN and infinity reach the syncer's guard regardless
of how the codec encodes them.

For all codecs but ``f32`` and ``bf16`` the tape records the relative error, which is the norm of the difference between
``v`` and its decoded form, divided by the norm of ``v``. With error feedback this may exceed 1, since a payload also
holds earlier residuals.
"""

import functools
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
from workbench.algorithms.fragments import STATISTIC
from workbench.algorithms.jit import flush_to_zero
from workbench.algorithms.logged.collector import LogCollector, suspend_logging
from workbench.algorithms.norms import norm
from workbench.algorithms.packed_states import unpack
from workbench.algorithms.statistic_tensors import drop_statistics, mask_statistics
from workbench.config.calling import STATE, Arguments, binding_of, call
from workbench.config.registry import function_of, members, read_part, where
from workbench.errors import ConfigError

FOLDER = "codecs"
TEXT_MAX = 256
"""Most characters of a codec's name with its options, since that text is sent with each contribution."""
_ENCODE = Arguments(inputs=("v",), following=STATE)
_DECODE = Arguments(inputs=("data", "n"))

# The last byte of a payload. Without it a codec could turn NaN into a number, and no guard would see it.
FINITE = 0
NOT_FINITE = 1
WITH_STATISTICS = 2
"""Last byte of a payload that has float32 statistics, and then a payload of the other tensors, if there are any."""


def view_payload(payload: Any, dtype: np.dtype[Any], base: np.ndarray | None) -> np.ndarray:
    """View a payload's bytes as a vector. Raise `ValueError` if their number does not fit.

    Parameters
    ----------
    payload : ndarray or buffer
        The bytes. Only an array that is not contiguous is copied.
    dtype : dtype
        The type of the vector's elements.
    base : ndarray or None
        An array with the expected number of elements. None allows any number.
    """
    if isinstance(payload, np.ndarray):
        payload = np.ascontiguousarray(payload)
    data = np.frombuffer(payload, np.uint8)

    size = data.nbytes // dtype.itemsize if base is None else base.size
    expected_bytes = size * dtype.itemsize
    if data.nbytes != expected_bytes:
        raise ValueError(
            f"a payload of {data.nbytes} bytes came; expected {expected_bytes}, "
            f"{dtype.itemsize} for each of {size} parameters"
        )
    return data.view(dtype)


def require_base(base: np.ndarray | None, codec: str) -> np.ndarray:
    """Return ``base``, or raise `ValueError` if it is None, since this codec encodes the difference to it."""
    if base is None:
        raise ValueError(f"codec {codec} codes the difference to a base; expected the base version's values, not None")
    return base


def check_block(block: int) -> None:
    """Raise `ValueError` unless a block of this many values fills whole bytes, even at one bit for each."""
    if block < 8 or block % 8:
        raise ValueError(f"block = {block}; allowed: a multiple of 8")


class BlockCodec(NamedTuple):
    """A codec that encodes blocks of values independently of each other. `make_block_codec` explains the fields."""

    block: int
    section_bytes: tuple[int, ...]
    encode_rows: Callable[[np.ndarray, int], bytes]
    decode_rows: Callable[[np.ndarray, int], np.ndarray]
    feedback: bool

    def blocks(self, size: int) -> int:
        """Return the number of blocks for ``size`` values, including a last partial one."""
        return (size + self.block - 1) // self.block

    def max_bytes(self, size: int) -> int:
        """Return the length of ``size`` encoded values."""
        return self.blocks(size) * sum(self.section_bytes)

    def encode_without_feedback(self, v: np.ndarray) -> bytes:
        """Pad the differences ``v`` (size,) with zeros to whole blocks, and encode them."""
        size = v.size
        padding = -size % self.block
        if padding:
            v = np.concatenate([v, np.zeros(padding, np.float32)])
        rows = np.asarray(v, np.float32).reshape(-1, self.block)
        return self.encode_rows(rows, size)

    def encode(self, v: np.ndarray, residual: np.ndarray | None) -> Any:
        """Encode ``v + residual`` (size,). Return the bytes, and with error feedback also the next residual."""
        if residual is not None:
            v = v + residual
        data = self.encode_without_feedback(v)
        if not self.feedback:
            return data
        next_residual = v - self.decode(np.frombuffer(data, np.uint8), v.size)
        return data, next_residual

    def decode(self, data: np.ndarray, size: int) -> np.ndarray:
        """Decode uint8 data into the differences (size,), without the last block's padding."""
        rows = self.decode_rows(data, self.blocks(size))
        return rows.reshape(-1)[:size]


def make_block_codec(
    block: int,
    nbytes: int | tuple[int, ...],
    encode: Callable[[np.ndarray, int], bytes],
    decode: Callable[[np.ndarray, int], np.ndarray],
    *,
    feedback: bool,
) -> Any:
    """Return ``(encode, decode, max_bytes)`` of a codec that turns each block of differences into ``nbytes`` bytes.

    Parameters
    ----------
    block : int
        Values in a block.
    nbytes : int or tuple of int
        Bytes of an encoded block. If the payload has sections, such as all scales and then all quantised values, a
        block's bytes in each section.
    encode : callable
        ``encode(rows, size)`` returns bytes. ``rows`` is float32 (blocks, block), with zeros after ``size`` values.
    decode : callable
        ``decode(data, blocks)`` returns those rows.
    feedback : bool
        Whether the last merged payload's error is added to the next differences (error feedback, arXiv 1901.09847).
    """
    section_bytes = nbytes if isinstance(nbytes, tuple) else (nbytes,)
    codec = BlockCodec(
        block=block,
        section_bytes=section_bytes,
        encode_rows=encode,
        decode_rows=decode,
        feedback=feedback,
    )
    return codec.encode, codec.decode, codec.max_bytes


class EncodedContribution(NamedTuple):
    """Result of encoding a difference v."""

    payload: np.ndarray
    memory: bytes = b""  # the codec's next packed state, which applies only if the payload is merged
    error: float = 0.0  # ||v - decoded v|| / ||v||; 0 if it is not measured


class _CodecFunctions(NamedTuple):
    encode: Callable[..., Any]
    decode: Callable[..., Any]
    max_bytes: Callable[[int], int]


def bytes_max(size: int) -> int:
    """Return the limit on any codec's payload for ``size`` parameters: twice their float32 bytes, plus 64 KiB."""
    return 8 * size + (1 << 16)


def _default_max_bytes(size: int) -> int:
    """Return the payload limit of a codec that declares none: ``size`` float32 values, and 64 bytes to spare."""
    return 4 * size + 64


def _load_functions(codec: str) -> _CodecFunctions:
    """Return the functions of a codec, which is given by its name and options."""
    part = read_part(codec)
    is_custom = bool(part.digest)
    custom_factory = function_of(FOLDER, part) if is_custom else None
    return _call_factory(codec, custom_factory)


@functools.lru_cache(maxsize=64)
def _call_factory(codec: str, factory: Callable[..., Any] | None) -> _CodecFunctions:
    """Call a codec's factory with its options, and raise `TypeError` unless it returns a codec's functions.

    ``factory`` is None for a built-in codec. A custom one is passed, so that each loaded copy is cached separately.
    """
    part = read_part(codec)
    with suspend_logging():
        if factory is None:
            factory = function_of(FOLDER, part)
        functions = factory(**part.options)

    is_pair_or_triple = type(functions) is tuple and len(functions) in (2, 3)
    if not is_pair_or_triple or not all(map(callable, functions)):
        raise TypeError("it returned something else than the functions encode, decode and, if wanted, max_bytes")
    if len(functions) == 2:
        functions = (*functions, _default_max_bytes)

    encode, decode, max_bytes = functions
    if binding_of(decode, _DECODE).takes(STATE):
        raise TypeError("its decode takes a state, but every process must be able to decode a payload by itself")
    return _CodecFunctions(encode, decode, max_bytes)


def payload_bound(codec: str, size: int) -> int:
    """Return the most bytes that a codec declares for ``size`` parameters."""
    return _load_functions(codec).max_bytes(size)


@functools.lru_cache(maxsize=64)
def find_block_codec(codec: str) -> BlockCodec | None:
    """Return the `BlockCodec` behind a built-in codec; None if it is custom, or does not work in blocks."""
    is_custom = bool(read_part(codec).digest)
    if is_custom:
        return None
    max_bytes = _load_functions(codec).max_bytes
    owner = getattr(max_bytes, "__self__", None)  # `make_block_codec` returns bound methods
    if isinstance(owner, BlockCodec):
        return owner
    return None


def load_custom(codec: str, key: str = "codec", is_stored: bool = False) -> None:
    """Load and try the codec in the setting ``key``, so that an unusable one raises `ConfigError` before the run.

    A custom ``encode`` that changes a variable outside its state is refused too, except if it ``is_stored`` in a run.
    """
    part = read_part(codec)
    if len(codec) > TEXT_MAX:
        raise ConfigError(f"{key} = {codec:.60}… has {len(codec)} characters with its options; allowed: {TEXT_MAX}")
    try:
        functions = _load_functions(codec)
    except ConfigError:
        raise
    except Exception as error:
        raise ConfigError(f"{where(FOLDER, part, error)} is not a codec: {type(error).__name__}: {error}") from error

    variables = FactoryVariables(functions.encode)  # remembers their values before the trial
    _check_accepts_floats(codec, key)
    is_built_in = not part.digest
    if is_built_in or is_stored:
        return

    packed_changes = variables.changed()
    if packed_changes:
        first_variable = next(iter(unpack(packed_changes)))
        raise ConfigError(
            f"{part.name} changes {first_variable}, a variable outside its state, which learners in virtual time would "
            "share and restarts would lose; keep it in the state of encode(v, state), or cache with functools.cache",
            key=key,
        )


def _check_accepts_floats(codec: str, key: str) -> None:
    """Encode a few floats, and raise `ConfigError` for the setting ``key`` if the codec only takes whole numbers.

    Other failures are ignored, since they may be due to the small size of this trial.
    """
    values = np.linspace(-1, 1, 64, dtype=np.float32)
    try:
        encode_custom(codec, values, base=np.zeros_like(values), memory=b"", ctx=trial_context(values.size))
    except RuleFailed as error:
        if isinstance(error.__cause__, TypeError | struct.error):
            raise ConfigError(
                f"{error}; a codec gets float32 differences: round them to whole numbers first, as in "
                "np.rint(v / step).astype(np.int8)",
                key=key,
            ) from error


@functools.lru_cache(maxsize=256)
def is_codec_name(text: str) -> bool:
    """Return whether a text from another process can name a codec, without executing anything."""
    if len(text) > TEXT_MAX:
        return False
    try:
        part = read_part(text)
    except ValueError:
        return False
    is_custom = bool(part.digest)
    return is_custom or part.name in members(FOLDER)


def encode_custom(
    codec: str, values: np.ndarray, base: np.ndarray, memory: bytes, ctx: EncodeContext
) -> EncodedContribution:
    """Encode the difference ``base - values``, and decode it again to measure the error.

    Parameters
    ----------
    codec : str
        The codec's name and options.
    values, base : ndarray
        The params to send, and the version that the receiver has, both float32 (size,).
    memory : bytes
        The codec's packed state after its last merged payload.
    ctx : EncodeContext
        The context, which ``encode`` gets if it asks for it.

    Returns
    -------
    EncodedContribution
        Its payload ends with the byte `FINITE`. For a difference with NaN or infinity it is just `NOT_FINITE`.

    Raises
    ------
    RuleFailed
        The codec raises an error, or returns something other than bytes of an allowed length.
    """
    part = read_part(codec)
    with flush_to_zero(), np.errstate(all="ignore"):
        difference = base - values
        size = difference.size
        if not np.isfinite(difference).all():
            return EncodedContribution(payload=np.array([NOT_FINITE], np.uint8), memory=memory)

        with run_part(FOLDER, part):
            functions = _load_functions(codec)
            state = unpack_part_state(part, memory)
            encoded, state = call(functions.encode, _ENCODE, (difference.copy(),), ctx, state)
            data = np.frombuffer(encoded, np.uint8)
            declared_bytes = int(functions.max_bytes(size))
            allowed_bytes = min(declared_bytes, bytes_max(size) - 1)  # leaves room for the last byte
            if data.size > allowed_bytes:
                raise ValueError(f"it returned {data.size} bytes for {size} parameters; its bound is {allowed_bytes}")
        payload = np.append(data, np.uint8(FINITE))

        decode_ctx = TensorContext(ctx.names, ctx.shapes, ctx.kinds)  # all that the receiver's decode will know
        decoded = _decode_difference(codec, payload, size, decode_ctx)
        error_norm = norm(difference, minus=decoded)
        difference_norm = norm(difference)

    next_memory = b""
    if state is not None:
        next_memory = pack_part_state(FOLDER, part, state)
    relative_error = error_norm / difference_norm if difference_norm else 0.0
    return EncodedContribution(payload=payload, memory=next_memory, error=relative_error)


def encode_beside_statistics(
    codec: str, values: np.ndarray, base: np.ndarray, memory: bytes, ctx: EncodeContext
) -> EncodedContribution:
    """Encode as `encode_custom` does, but send the statistics as they are. The error is that of the other tensors."""
    is_statistic = mask_statistics(ctx, values.size)
    is_param = ~is_statistic
    encoded = EncodedContribution(payload=np.zeros(0, np.uint8))
    if is_param.any():
        encoded = encode_custom(codec, values[is_param], base[is_param], memory, drop_statistics(ctx))

    sections = [values[is_statistic].view(np.uint8), encoded.payload, np.array([WITH_STATISTICS], np.uint8)]
    return encoded._replace(payload=np.concatenate(sections))


def decode_custom(codec: str, payload: Any, base: np.ndarray, ctx: TensorContext) -> np.ndarray:
    """Decode a payload of `encode_custom` or `encode_beside_statistics` into the sender's params, float32 (size,).

    Parameters
    ----------
    codec : str
        The codec's name and options.
    payload : ndarray or buffer
        The encoded difference.
    base : ndarray
        The version from which that was measured, float32 (size,).
    ctx : TensorContext
        The context, which ``decode`` gets if it asks for it.

    Raises
    ------
    RuleFailed
        The payload is damaged, or the codec raises an error or returns another shape.
    """
    data = view_payload(payload, np.dtype(np.uint8), base=None)
    has_statistics = STATISTIC in ctx.kinds and data.size > 0 and data[-1] == WITH_STATISTICS
    # The collector discards what ``decode`` logs: the sender has decoded the payload too, and recorded that.
    with flush_to_zero(), np.errstate(all="ignore"), LogCollector():
        if has_statistics:
            return _decode_beside_statistics(codec, data[:-1], base, ctx)
        return base - _decode_difference(codec, data, base.size, ctx)


def _decode_beside_statistics(codec: str, data: np.ndarray, base: np.ndarray, ctx: TensorContext) -> np.ndarray:
    """Return the sender's params (size,), given a payload of `encode_beside_statistics` without its last byte."""
    is_statistic = mask_statistics(ctx, base.size)
    is_param = ~is_statistic
    param_bases = base[is_param]
    statistics_bytes = base.nbytes - param_bases.nbytes
    if data.size < statistics_bytes or (data.size > statistics_bytes and not param_bases.size):
        raise RuleFailed(f"{read_part(codec).name}: a payload of {data.size + 1} bytes is damaged")

    values = np.empty_like(base)
    values[is_statistic] = data[:statistics_bytes].view(np.float32)
    if param_bases.size:
        difference = _decode_difference(codec, data[statistics_bytes:], param_bases.size, drop_statistics(ctx))
        values[is_param] = param_bases - difference
    return values


def _decode_difference(codec: str, payload: Any, size: int, ctx: TensorContext) -> np.ndarray:
    """Return the difference (size,) in a payload. It is all NaN if the last byte says that it was not finite."""
    part = read_part(codec)
    data = view_payload(payload, np.dtype(np.uint8), base=None)
    if not data.size or data[-1] not in (FINITE, NOT_FINITE):
        raise RuleFailed(f"{part.name}: a payload of {data.size} bytes is damaged")
    if data[-1] == NOT_FINITE:
        return np.full(size, np.nan, np.float32)

    with run_part(FOLDER, part):
        decode = _load_functions(codec).decode
        decoded, _no_state = call(decode, _DECODE, (data[:-1], size), ctx)
    return convert_to_vector(FOLDER, part, decoded, size, finite=False)
