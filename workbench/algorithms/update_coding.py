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

import struct
from collections.abc import Callable, Iterator
from typing import NamedTuple

import numpy as np

from workbench.algorithms import codecs, piecewise_coding
from workbench.algorithms.context import EncodeContext, TensorContext
from workbench.algorithms.custom_parts import RuleFailed
from workbench.algorithms.digest import combine, digest
from workbench.algorithms.fragments import FragmentLayout
from workbench.algorithms.jit import flush_to_zero, kernel
from workbench.algorithms.merging import MergeInfo, MergeJob, read_only
from workbench.algorithms.norms import norm
from workbench.algorithms.rng import sub_seed
from workbench.algorithms.statistic_tensors import find_statistic_spans
from workbench.config.registry import read_part

_HEAD = struct.Struct("<QQQ")
"""Head of a difference: the version that it leads to, that version's xxh3-64, and the length of the body [bytes]."""
_WITH_CODING = b"\xc2"
"""First byte of a fragment's packed memory that ends with its remainder and its newest difference, in format 1."""
_MEMORY_HEAD = struct.Struct("<cQ")
"""That byte, and the length of the parts' states, which follow."""
_FLOAT32_BYTES = 4
_REMAINDER_ALIGNMENT = 16

type NextVersion = Callable[[np.ndarray, int, np.ndarray], np.ndarray]
"""Function ``(theta, version, body)`` that computes a version (size,) from the previous one and a difference's body."""


def frame_difference(version: int, theta_digest: int, body: bytes) -> bytes:
    """Return a difference, the encoded step from one version to the next: a header, then ``body``.

    Parameters
    ----------
    version, theta_digest : int
        The version that the difference leads to, and the xxh3-64 of its params.
    body : bytes
        The data from which a learner computes that version.
    """
    return _HEAD.pack(version, theta_digest, len(body)) + body


def split_memory(memory: bytes | memoryview) -> tuple[bytes, memoryview]:
    """Split a fragment's serialised state into that of merge and outer step, and a view of the update codec's.

    The latter is the remainder (the residual of error feedback), followed by the newest difference (the compressed step
    to this version). It is empty unless updates are compressed.
    """
    if memory[:1] != _WITH_CODING:
        return bytes(memory), memoryview(b"")
    states_start = _MEMORY_HEAD.size
    states_length = int.from_bytes(memory[1:states_start], "little")
    states_end = states_start + states_length
    part_states = bytes(memory[states_start:states_end])
    codec_state = memoryview(memory)[states_end:]
    return part_states, codec_state


def read_newest_difference(memory: bytes | memoryview, size: int) -> np.ndarray:
    """Copy the last compressed step, uint8, from the serialised state of ``size`` parameters; empty if none."""
    _part_states, codec_state = split_memory(memory)
    remainder_bytes = _FLOAT32_BYTES * size  # the residual of error feedback comes first
    difference = bytes(codec_state[remainder_bytes:])
    return np.frombuffer(difference, np.uint8)


class _PackedMemory(NamedTuple):
    """A fragment's next serialised state, and views of its sections, which are filled in place."""

    data: np.ndarray  # uint8: all of it
    remainder: np.ndarray  # float32 (size,): the residual of error feedback
    difference: np.ndarray  # uint8: head, batch statistics and payload
    payload: np.ndarray  # uint8: the codec's output, at the end of the difference


class CodingBuffer:
    """Room for a packed memory, which every merge uses again: new pages would cost more than the encoding."""

    def __init__(self) -> None:
        self._bytes = np.empty(0, np.uint8)

    def __deepcopy__(self, memo: dict[int, object]) -> CodingBuffer:
        """Return an empty buffer, since the content does not matter between merges."""
        return CodingBuffer()

    def lay_out(
        self, part_states: bytes | memoryview, size: int, statistics: bytes, payload_bytes: int
    ) -> _PackedMemory:
        """Lay out a fragment's serialised state here. The caller fills in remainder, difference head and payload.

        Parameters
        ----------
        part_states : bytes or memoryview
            The packed states of the merge's parts, which are copied in.
        size : int
            Number of parameters in the fragment.
        statistics : bytes
            Its batch statistics as float32, which are copied in.
        payload_bytes : int
            Length of the codec's payload.
        """
        prefix = _MEMORY_HEAD.pack(_WITH_CODING, len(part_states)) + part_states
        remainder_start = len(prefix)
        difference_start = remainder_start + _FLOAT32_BYTES * size
        statistics_start = difference_start + _HEAD.size
        payload_start = statistics_start + len(statistics)

        padding = -remainder_start % _REMAINDER_ALIGNMENT
        needed_bytes = padding + payload_start + payload_bytes
        if self._bytes.size < needed_bytes:
            self._bytes = np.empty(needed_bytes, np.uint8)

        data = self._bytes[padding:needed_bytes]
        data.data[:remainder_start] = prefix
        data.data[statistics_start:payload_start] = statistics
        return _PackedMemory(
            data=data,
            remainder=data[remainder_start:difference_start].view(np.float32),
            difference=data[difference_start:],
            payload=data[payload_start:],
        )


def compress_update(
    job: MergeJob, info: MergeInfo, codec: str, codec_state: memoryview, buffer: CodingBuffer
) -> MergeInfo:
    """Compress the step that a merge has made, and replace ``job.theta_out`` by what the learners will decode.

    With Q the codec, T the result of the outer step and r the remainder of earlier compressions:

        target = T + r,    Theta' = Theta - Q(Theta - target),    r' = target - Theta'

    Parameters
    ----------
    job, info : MergeJob, MergeInfo
        A finished merge and its results.
    codec : str
        The setting ``update_codec``.
    codec_state : memoryview
        The codec's state before the merge, from `split_memory`. It begins with r, and is empty at first.
    buffer : CodingBuffer
        Room for the new packed memory.

    Returns
    -------
    MergeInfo
        With new digests and metrics. Its ``memory`` has r' and the difference, and is valid until ``buffer`` is reused.

    Raises
    ------
    RuleFailed
        The codec fails, or decodes finite values to NaN or infinity.
    """
    # Batch statistics bypass the codec, since a rounded variance could be negative.
    target = job.theta_out
    statistic_spans = find_statistic_spans(job.layout)
    statistics = b"".join(target[span].tobytes() for span in statistic_spans)
    with flush_to_zero(), np.errstate(all="ignore"):
        if codec_state:
            target += np.frombuffer(codec_state, np.float32, count=target.size)
    for span in statistic_spans:
        target[span] = job.theta[span]

    memory = _encode_and_decode(job, codec, info.memory, statistics, buffer)
    decoded = memory.remainder  # holds Theta' until `_split_off_remainder`
    if not np.isfinite(decoded).all() and np.isfinite(target).all():
        raise RuleFailed(f"update_codec = {read_part(codec).name} decodes finite differences to NaN or infinity")

    with flush_to_zero(), np.errstate(all="ignore"):
        step_norm = norm(job.theta, minus=target)
        _split_off_remainder(target, decoded)
        for span in statistic_spans:
            memory.remainder[span] = 0
        remainder_norm = norm(memory.remainder)
    relative_error = remainder_norm / step_norm if step_norm else 0.0
    return _finish_difference(job, info, memory, relative_error)


def _encode_and_decode(
    job: MergeJob, codec: str, part_states: bytes | memoryview, statistics: bytes, buffer: CodingBuffer
) -> _PackedMemory:
    """Encode the step from ``job.theta`` to ``job.theta_out`` into a new packed memory in ``buffer``.

    To save an array, the result's ``remainder`` holds the decoded version for now.
    """
    layout = job.layout
    payload_bytes = piecewise_coding.payload_bytes(codec, layout.size)
    if payload_bytes is not None:  # the fast path, for codecs that can work piece by piece
        memory = buffer.lay_out(part_states, layout.size, statistics, payload_bytes)
        succeeded = piecewise_coding.round_trip(codec, job.theta_out, job.theta, memory.payload, memory.remainder)
        if succeeded:
            _write_statistics(layout, np.frombuffer(statistics, np.float32), out=memory.remainder)
            return memory

    ctx = EncodeContext(
        names=layout.names,
        shapes=layout.shapes,
        kinds=layout.kinds,
        fragment=job.fragment,
        seed=sub_seed(job.settings.seed, "update_codec", job.fragment, job.version),
        step=job.version,
        version=job.version,
        time_s=job.settings.time_s,
    )
    no_state = b""  # the codec's own error feedback would add the remainder a second time
    payload = codecs.encode_contribution(job.fragment, job.theta_out, job.theta, codec, no_state, ctx).payload

    memory = buffer.lay_out(part_states, layout.size, statistics, payload.nbytes)
    memory.payload[:] = payload
    body = memory.difference[_HEAD.size :]
    memory.remainder[:] = _decode_next_version(job.fragment, layout, job.theta, body, codec)
    return memory


@kernel
def _split_off_remainder(target, decoded):  # type: ignore[no-untyped-def]
    """Set ``target, decoded = decoded, target - decoded`` in place, so that ``decoded`` becomes the remainder."""
    for index in range(len(target)):
        decoded_value = decoded[index]
        decoded[index] = target[index] - decoded_value
        target[index] = decoded_value


def _finish_difference(job: MergeJob, info: MergeInfo, memory: _PackedMemory, relative_error: float) -> MergeInfo:
    """Write the difference's head into ``memory``. Return ``info`` with the digests and metrics after compression."""
    theta_digest = digest(job.theta_out)
    body_bytes = memory.difference.size - _HEAD.size
    _HEAD.pack_into(memory.difference.data, 0, job.version, theta_digest, body_bytes)

    memory_digest = digest(memory.data)
    metrics = {
        "update_bytes": memory.difference.size,
        "whole_bytes": job.theta_out.nbytes,
        "update_error": relative_error,
        "remainder_digest": memory_digest,
    }
    return info._replace(
        digest=theta_digest,
        outer_digest=combine([info.outer_digest, memory_digest]),
        memory=memory.data.data,  # as a memoryview
        measures=metrics,
    )


def apply_differences(
    fragment: int, layout: FragmentLayout, base: np.ndarray, base_version: int, payload: np.ndarray, codec: str
) -> tuple[np.ndarray, int]:
    """Decode a compressed UPDATE at a learner. Return the params (size,) of its last version, and that version.

    Parameters
    ----------
    fragment, base, base_version, payload
        As in `follow_differences`, whose errors it also raises.
    layout : FragmentLayout
        The fragment's tensors.
    codec : str
        The setting ``update_codec``.
    """

    def decode(theta: np.ndarray, version: int, body: np.ndarray) -> np.ndarray:
        return _decode_next_version(fragment, layout, theta, body, codec)

    return follow_differences(fragment, base, base_version, payload, decode)


def follow_differences(
    fragment: int, base: np.ndarray, base_version: int, payload: np.ndarray, next_version: NextVersion
) -> tuple[np.ndarray, int]:
    """Apply differences, the encoded steps between versions. Return the last version's params (size,) and number.

    Parameters
    ----------
    fragment : int
        The fragment, which error messages name.
    base : ndarray
        The params that the learner has, float32 (size,).
    base_version : int
        Their version. Differences up to it are skipped.
    payload : ndarray
        The differences end to end, uint8.
    next_version : NextVersion
        The function that applies one difference.

    Raises
    ------
    ValueError
        The payload is damaged, does not continue the base, or gives other bits than it did at the syncer.
    """
    theta = base
    version = base_version
    last_version = None
    last_digest = None
    for target_version, target_digest, body in split_differences(payload):
        if target_version == version + 1:
            theta = next_version(theta, target_version, body)
            version = target_version
        last_version = target_version
        last_digest = target_digest

    if version != last_version:
        raise ValueError(f"the differences of fragment {fragment} do not continue version {base_version}")
    if digest(theta) != last_digest:
        raise ValueError(f"version {version} of fragment {fragment} decodes to other bits here than at the syncer")
    return theta, version


def split_differences(payload: np.ndarray) -> Iterator[tuple[int, int, np.ndarray]]:
    """Yield, for each difference in a uint8 payload, the version that it leads to, that one's digest, and its body."""
    unread = payload
    while unread.size:
        if unread.size < _HEAD.size:
            raise ValueError(f"a payload of {payload.size} bytes ends within the head of a difference")
        version, theta_digest, body_bytes = _HEAD.unpack_from(unread)
        end = _HEAD.size + body_bytes
        if end > unread.size:
            raise ValueError(f"a payload of {payload.size} bytes ends within the difference to version {version}")
        yield version, theta_digest, unread[_HEAD.size : end]
        unread = unread[end:]


def _decode_next_version(
    fragment: int, layout: FragmentLayout, theta: np.ndarray, body: np.ndarray, codec: str
) -> np.ndarray:
    """Return the version after ``theta`` as a new array (size,). ``body`` is batch statistics, then the payload."""
    statistics_size = sum(span.stop - span.start for span in find_statistic_spans(layout))
    payload_start = _FLOAT32_BYTES * statistics_size

    # The copy is aligned. For an unaligned or writable array, the codec's kernel would be compiled again.
    payload = read_only(body[payload_start:].copy())
    ctx = TensorContext(layout.names, layout.shapes, layout.kinds)
    next_theta = codecs.decode(fragment, payload, read_only(theta), codec, ctx)

    statistics = np.frombuffer(body[:payload_start], np.float32)
    _write_statistics(layout, statistics, out=next_theta)
    return next_theta


def _write_statistics(layout: FragmentLayout, statistics: np.ndarray, out: np.ndarray) -> None:
    """Write the batch statistics, which are given end to end, to their places in the fragment ``out`` (size,)."""
    start = 0
    for span in find_statistic_spans(layout):
        end = start + span.stop - span.start
        out[span] = statistics[start:end]
        start = end


def warm_up(codec: str) -> None:
    """Load the functions or kernels that decode a difference: doing so at the first one would delay heartbeats."""
    codecs.load_codec(codec, key="update_codec", is_stored=True)
    is_compiled = codec in codecs.CODECS
    if not is_compiled:
        return
    fragment = 0
    zeros = read_only(np.zeros(8, np.float32))
    payload = codecs.encode(fragment, zeros.copy(), zeros, codec)
    codecs.decode(fragment, read_only(payload), zeros, codec)
