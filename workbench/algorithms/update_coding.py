"""Versions as compressed differences, with error feedback (docs/design/protocol.md, "Compressed updates").

With Q the codec, T the result of the outer step and r the remainder, which is zero at first:

    Theta' = Theta - Q(Theta - (T + r)),    r' = (T + r) - Theta'

The syncer's own next version is the decoded one, so that a learner with Theta gets the same bits from the difference.
This is the server's half of DoubleSqueeze (arXiv 1905.05957).

A difference is `_HEAD`, then the batch statistics in float32, then the codec's payload.

In the ``ctx`` of ``encode``, ``learner`` is -1 and ``step`` is the version. If the codec raises an error, the round is
skipped with the reason ``rule``. The tape has ``update_bytes`` and ``update_error`` in the details of ``merged``, and
``bytes`` in those of ``update_sent``. The syncer keeps the remainder and the difference of the last 4 versions in the
run's folder. In memory it keeps differences of up to 4 bytes per parameter.
"""

from __future__ import annotations

import struct
from collections.abc import Callable, Iterator
from typing import NamedTuple

import numpy as np

from workbench.algorithms import codecs, piecewise_coding
from workbench.algorithms.context import EncodeContext, TensorContext
from workbench.algorithms.custom_parts import RuleFailed
from workbench.algorithms.digest import combine, digest
from workbench.algorithms.fragments import STATISTIC, FragmentLayout
from workbench.algorithms.jit import flush_to_zero, kernel
from workbench.algorithms.merging import MergeInfo, MergeJob, read_only
from workbench.algorithms.norms import norm
from workbench.algorithms.rng import sub_seed
from workbench.config.registry import read_part

_HEAD = struct.Struct("<QQQ")
"""Version that a difference leads to, the xxh3-64 of that version, and the bytes after this head."""
_WITH_CODING = b"\xc2"
"""Start of a fragment's packed memory that ends with its remainder and its newest difference, in format 1."""
_MEMORY_HEAD = struct.Struct("<cQ")
"""That mark, and the length of the rules' memory, which follows."""

NextVersion = Callable[[np.ndarray, int, np.ndarray], np.ndarray]
"""Function from a version (size,), the number of the next and the body of its difference, to that version (size,)."""


def frame_difference(version: int, theta_digest: int, body: bytes) -> bytes:
    """Return the difference with this body, which leads to a version with this xxh3-64."""
    return _HEAD.pack(version, theta_digest, len(body)) + body


def split_memory(memory: bytes | memoryview) -> tuple[bytes, memoryview]:
    """Return both parts of a fragment's packed memory: that of its rules, and a view of that of `compress_update`."""
    if memory[:1] != _WITH_CODING:
        return bytes(memory), memoryview(b"")
    end = _MEMORY_HEAD.size + int.from_bytes(memory[1 : _MEMORY_HEAD.size], "little")
    return bytes(memory[_MEMORY_HEAD.size : end]), memoryview(memory)[end:]


def read_newest_difference(memory: bytes | memoryview, size: int) -> np.ndarray:
    """Return the newest difference, uint8, in the packed memory of a fragment of ``size`` parameters; empty if none."""
    return np.frombuffer(bytes(split_memory(memory)[1][4 * size :]), np.uint8)


class _PackedMemory(NamedTuple):
    """A fragment's next packed memory, uint8, and views of its parts, which are filled in place."""

    data: np.ndarray
    remainder: np.ndarray  # float32 (size,)
    difference: np.ndarray
    payload: np.ndarray  # end of the difference


class CodingBuffer:
    """Room for a packed memory, which every merge uses again: new pages would cost more than the encoding."""

    def __init__(self) -> None:
        self._bytes = np.empty(0, np.uint8)

    def __deepcopy__(self, memo: dict[int, object]) -> CodingBuffer:
        return CodingBuffer()

    def lay_out(self, rule_memory: bytes | memoryview, size: int, statistics: bytes, nbytes: int) -> _PackedMemory:
        """Return a memory that lacks the remainder (size,), the difference's head, and its payload of ``nbytes``."""
        head = _MEMORY_HEAD.pack(_WITH_CODING, len(rule_memory)) + rule_memory
        difference_at = len(head) + 4 * size
        payload_at = difference_at + _HEAD.size + len(statistics)
        padding = -len(head) % 16  # aligns the remainder
        end = padding + payload_at + nbytes
        if self._bytes.size < end:
            self._bytes = np.empty(end, np.uint8)
        data = self._bytes[padding:end]
        data.data[: len(head)] = head
        data.data[payload_at - len(statistics) : payload_at] = statistics
        remainder = data[len(head) : difference_at].view(np.float32)
        return _PackedMemory(data, remainder, data[difference_at:], data[payload_at:])


def _encode(
    job: MergeJob, codec: str, rule_memory: bytes | memoryview, statistics: bytes, buffer: CodingBuffer
) -> _PackedMemory:
    """Encode ``job.theta_out``; return a memory with the payload, and the decoded version in the remainder's place."""
    layout = job.layout
    if (nbytes := piecewise_coding.payload_bytes(codec, layout.size)) is not None:
        memory = buffer.lay_out(rule_memory, layout.size, statistics, nbytes)
        if piecewise_coding.round_trip(codec, job.theta_out, job.theta, memory.payload, memory.remainder):
            _put_statistics(layout, np.frombuffer(statistics, np.float32), memory.remainder)
            return memory
    seed = sub_seed(job.settings.seed, "update_codec", job.fragment, job.version)
    ctx = EncodeContext(
        layout.names,
        layout.shapes,
        layout.kinds,
        job.fragment,
        seed,
        step=job.version,
        version=job.version,
        time_s=job.settings.time_s,
    )
    # Without its state, since the codec's own error feedback would add the remainder a second time.
    payload = codecs.encode_contribution(job.fragment, job.theta_out, job.theta, codec, b"", ctx).payload
    memory = buffer.lay_out(rule_memory, layout.size, statistics, payload.nbytes)
    memory.payload[:] = payload
    memory.remainder[:] = _next_version(job.fragment, layout, job.theta, memory.difference[_HEAD.size :], codec)
    return memory


@kernel
def _split_off_remainder(target, decoded):  # type: ignore[no-untyped-def]
    """Replace ``target`` by ``decoded``, and that by the remainder."""
    for j in range(len(target)):
        theta = decoded[j]
        decoded[j] = target[j] - theta
        target[j] = theta


def compress_update(
    job: MergeJob, info: MergeInfo, codec: str, coding_memory: memoryview, buffer: CodingBuffer
) -> MergeInfo:
    """Replace the result of a merge by the version that its compressed difference gives; return the new ``info``.

    ``coding_memory`` is the second part of `split_memory` before the merge. The new ``memory`` is valid until the
    ``buffer`` is used again. It raises `RuleFailed` if the codec does, or makes finite values infinite.
    """
    target = job.theta_out
    spans = _statistics(job.layout)
    statistics = b"".join(target[span].tobytes() for span in spans)
    with flush_to_zero(), np.errstate(all="ignore"):
        if coding_memory:
            target += np.frombuffer(coding_memory, np.float32, target.size)
    for span in spans:  # sent exactly, since a rounded variance could be negative
        target[span] = job.theta[span]
    memory = _encode(job, codec, info.memory, statistics, buffer)
    decoded = memory.remainder
    if not np.isfinite(decoded).all() and np.isfinite(target).all():
        raise RuleFailed(f"update_codec = {read_part(codec).name} decodes finite differences to NaN or infinity")
    with flush_to_zero(), np.errstate(all="ignore"):
        wanted_norm = norm(job.theta, minus=target)
        _split_off_remainder(target, decoded)
        for span in spans:
            memory.remainder[span] = 0
        lost_norm = norm(memory.remainder)
    theta_digest = digest(job.theta_out)
    _HEAD.pack_into(memory.difference.data, 0, job.version, theta_digest, memory.difference.size - _HEAD.size)
    memory_digest = digest(memory.data)
    metrics = {
        "update_bytes": memory.difference.size,
        "whole_bytes": target.nbytes,
        "update_error": lost_norm / wanted_norm if wanted_norm else 0.0,
        "remainder_digest": memory_digest,
    }
    outer_digest = combine([info.outer_digest, memory_digest])
    return info._replace(digest=theta_digest, outer_digest=outer_digest, memory=memory.data.data, measures=metrics)


def apply_differences(
    p: int, layout: FragmentLayout, base: np.ndarray, base_version: int, payload: np.ndarray, codec: str
) -> tuple[np.ndarray, int]:
    """Return the result of `follow_differences` for those of an update codec."""

    def next_version(theta: np.ndarray, version: int, body: np.ndarray) -> np.ndarray:
        return _next_version(p, layout, theta, body, codec)

    return follow_differences(p, base, base_version, payload, next_version)


def follow_differences(
    p: int, base: np.ndarray, base_version: int, payload: np.ndarray, next_version: NextVersion
) -> tuple[np.ndarray, int]:
    """Return the last version (size,) of fragment ``p`` that consecutive differences lead to, and its number.

    ``payload`` is uint8. Differences that ``base`` (size,) already contains are passed over. It raises `ValueError`
    if the payload is damaged, does not continue the base, or gives other bits than it did at the syncer.
    """
    theta = base
    version = base_version
    expected_digest = None
    for leads_to, its_digest, body in split_differences(payload):
        if leads_to == version + 1:
            theta = next_version(theta, leads_to, body)
            version = leads_to
        expected_digest = its_digest if leads_to == version else None
    if expected_digest is None:
        raise ValueError(f"the differences of fragment {p} do not continue version {base_version}")
    if digest(theta) != expected_digest:
        raise ValueError(f"version {version} of fragment {p} decodes to other bits here than at the syncer")
    return theta, version


def split_differences(payload: np.ndarray) -> Iterator[tuple[int, int, np.ndarray]]:
    """Yield version, digest and body of each difference in a payload."""
    rest = payload
    while rest.size:
        if rest.size < _HEAD.size:
            raise ValueError(f"a payload of {payload.size} bytes ends within the head of a difference")
        version, theta_digest, nbytes = _HEAD.unpack_from(rest)
        end = _HEAD.size + nbytes
        if end > rest.size:
            raise ValueError(f"a payload of {payload.size} bytes ends within the difference to version {version}")
        yield version, theta_digest, rest[_HEAD.size : end]
        rest = rest[end:]


def _next_version(p: int, layout: FragmentLayout, theta: np.ndarray, body: np.ndarray, codec: str) -> np.ndarray:
    """Return a new array (size,) with the version after ``theta``."""
    spans = _statistics(layout)
    statistics_bytes = 4 * sum(span.stop - span.start for span in spans)
    # An aligned copy, and read-only arrays: another kind of array would have a kernel compiled again.
    payload = read_only(body[statistics_bytes:].copy())
    ctx = TensorContext(layout.names, layout.shapes, layout.kinds)
    values = codecs.decode(p, payload, read_only(theta), codec, ctx)
    _put_statistics(layout, np.frombuffer(body[:statistics_bytes], np.float32), values)
    return values


def _put_statistics(layout: FragmentLayout, statistics: np.ndarray, values: np.ndarray) -> None:
    """Write all batch statistics, given end to end, to their places in ``values`` (size,)."""
    for span in _statistics(layout):
        values[span], statistics = np.split(statistics, [span.stop - span.start])


def _statistics(layout: FragmentLayout) -> list[slice]:
    """Return the places of the batch statistics in a fragment."""
    tensors = zip(layout.offsets, layout.offsets[1:], layout.kinds, strict=False)
    return [slice(low, high) for low, high, kind in tensors if kind == STATISTIC]


def warm_up(codec: str) -> None:
    """Load the functions or kernels that decode a difference: doing so at the first one would delay heartbeats."""
    codecs.load_codec(codec, "update_codec")
    if codec in codecs.CODECS:
        zeros = read_only(np.zeros(8, np.float32))
        codecs.decode(0, read_only(codecs.encode(0, zeros.copy(), zeros, codec)), zeros, codec)
