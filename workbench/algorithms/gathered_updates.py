"""Versions as the contributions that made them, under an all-gather (docs/design/protocol.md, "Gathered updates").

The syncer passes the encoded contributions on, and a learner repeats the merge on its base. They travel as one of the
differences of `workbench.algorithms.update_coding`, whose body is here:

1. `_COUNTS`;
2. the `_MergeRecipe` in msgpack, and zeros up to a multiple of `RECIPE_BLOCK`;
3. a `_ROW` for each contribution, by learner;
4. their payloads, in the same order.
"""

from __future__ import annotations

import struct
from collections.abc import Mapping
from typing import Any, NamedTuple

import msgspec
import numpy as np

from workbench.algorithms import codecs
from workbench.algorithms.context import TensorContext
from workbench.algorithms.fragments import FragmentLayout
from workbench.algorithms.jit import aligned
from workbench.algorithms.merging import (
    InnerStep,
    MergeInfo,
    MergeJob,
    MergeSettings,
    merge_fragment,
    read_only,
    scratch_size,
)
from workbench.algorithms.recent_differences import RecentDifferences
from workbench.algorithms.update_coding import frame_difference, split_differences
from workbench.config.registry import read_part

RECIPE_BLOCK = 512
"""Unit of a recipe's length [bytes]. Other settings then give an UPDATE of the same size, so that a what-if of the
arithmetic keeps its recorded schedule."""
_COUNTS = struct.Struct("<QI")
"""Bytes of the recipe without its padding, and the number of contributions."""
_ROW = struct.Struct("<IIdQQQ")
"""Fields of a `_GatheredRow`."""


class ReceivedPayload(NamedTuple):
    """A contribution as it arrived: its codec, its bytes and their xxh3-64."""

    codec: str
    data: bytes
    digest: int


_SENT_SETTINGS = MergeSettings._fields.index("step")
"""Number of the settings in a recipe. Later ones are for custom parts, whose merges no learner repeats."""
_SENT_WITH_TIME = MergeSettings._fields.index("time_s") + 1
"""The same if a custom inner optimiser may read the time."""


class _MergeRecipe(msgspec.Struct, array_like=True):
    """Inputs of a merge, besides the version before it and its contributions."""

    settings: MergeSettings
    codecs: list[str]
    memory: bytes  # packed state of the merge's parts before it


class _GatheredRow(NamedTuple):
    """A contribution to a merge."""

    learner: int
    codec: int  # place in the recipe's codecs
    weight: float
    steps: int
    digest: int  # xxh3-64 of the payload
    nbytes: int  # of the payload; 0 if it is left out, since the addressee has sent it


def gather_contributions(
    job: MergeJob, info: MergeInfo, payloads: Mapping[int, ReceivedPayload]
) -> tuple[MergeInfo, bytes]:
    """Return the ``info`` of a finished merge with the sizes of its difference, and that difference.

    ``payloads`` are by learner. The difference is empty, and ``info`` unchanged, if a learner cannot repeat the merge
    or the whole fragment is no larger.
    """
    if not _is_repeatable(job) or not payloads.keys() >= set(job.learners):
        return info, b""
    merged = [payloads[learner] for learner in job.learners]
    if len(job.memory) + sum(len(payload.data) for payload in merged) >= job.theta.nbytes:
        return info, b""
    codec_names = sorted({payload.codec for payload in merged})
    settings: tuple[Any, ...] = job.settings[:_SENT_SETTINGS]
    if job.tells_inner_step_time:
        settings = MergeSettings(*settings)._replace(time_s=job.settings.time_s)[:_SENT_WITH_TIME]
    recipe = msgspec.msgpack.encode((settings, codec_names, job.memory))  # a `_MergeRecipe`
    columns = zip(job.learners, job.weights.tolist(), job.local_steps, merged, strict=True)
    rows = [
        _GatheredRow(learner, codec_names.index(payload.codec), weight, steps, payload.digest, len(payload.data))
        for learner, weight, steps, payload in columns
    ]
    difference = frame_difference(job.version, info.digest, _pack(recipe, rows, [payload.data for payload in merged]))
    metrics = {
        "update_bytes": len(difference),
        "whole_bytes": job.theta.nbytes,
        "gathered_bytes": [[row.learner, row.nbytes] for row in rows],
    }
    return info._replace(measures=metrics), difference


def _is_repeatable(job: MergeJob) -> bool:
    """Return whether a learner has all that a merge needs: it lacks outer momentum and older versions.

    It may also lack what a custom part of the syncer imports or reads.
    """
    parts = (job.settings.merge, job.settings.outer, job.settings.correct)
    is_custom = any(read_part(part).digest for part in parts)
    return not is_custom and not len(job.state) and not any(job.ages)


def build_update_payload(
    recent: RecentDifferences, p: int, base_version: int, version: int, nbytes: int, sender: int
) -> np.ndarray | None:
    """Return the payload of an UPDATE, uint8 (nbytes,); None if its differences are not kept.

    With a ``sender`` of 0 or more it is the one difference to ``version``, without that learner's contribution.
    """
    if sender < 0:
        return recent.payload(p, base_version, version, nbytes)
    difference = recent.get(p, version)
    if difference is None or not difference.size:
        return None
    _, theta_digest, body = next(split_differences(difference))
    recipe, rows, payloads = _unpack(body)
    of_others = [payload.data for row, payload in zip(rows, payloads, strict=True) if row.learner != sender]
    rows = [row._replace(nbytes=0) if row.learner == sender else row for row in rows]
    return np.frombuffer(frame_difference(version, theta_digest, _pack(recipe, rows, of_others)), np.uint8)


def repeat_merge(
    p: int,
    layout: FragmentLayout,
    inner_step: InnerStep | None,
    own_payloads: Mapping[int, np.ndarray],
    theta: np.ndarray,
    version: int,
    body: np.ndarray,
) -> np.ndarray:
    """Return ``version`` (size,) of fragment ``p``, from ``theta`` (size,) before it and the body of its difference.

    ``own_payloads`` are those that this learner has sent, by digest. With an ``inner_step`` contributions are
    gradients. It raises `ValueError` if the body is damaged, a payload is missing, or a part fails.
    """
    packed_recipe, rows, payloads = _unpack(body)
    try:
        recipe = msgspec.msgpack.decode(packed_recipe, type=_MergeRecipe)
        codec_names = [recipe.codecs[row.codec] for row in rows]
    except (msgspec.DecodeError, IndexError) as error:
        raise ValueError(f"the settings of version {version} of fragment {p} are damaged: {error}") from error
    theta = read_only(theta)
    anchor = theta if inner_step is None else read_only(np.zeros_like(theta))
    ctx = TensorContext(layout.names, layout.shapes, layout.kinds)
    values = []
    for row, payload, codec in zip(rows, payloads, codec_names, strict=True):
        if not row.nbytes and row.digest not in own_payloads:
            raise ValueError(f"version {version} of fragment {p} has a contribution that this process did not send")
        # An aligned copy, read-only: another kind of array would have a kernel compiled again.
        encoded = read_only((payload if row.nbytes else own_payloads[row.digest]).copy())
        values.append(codecs.decode(p, encoded, anchor, codec, ctx))
    no_state = np.zeros((0, theta.size), np.float32)
    job = MergeJob(
        layout=layout,
        settings=recipe.settings,
        learners=tuple(row.learner for row in rows),
        anchors=(anchor,) * len(rows),
        values=tuple(values),
        weights=np.array([row.weight for row in rows]),
        theta=theta,
        state=no_state,
        steps=0,
        theta_out=aligned(theta.shape),
        state_out=no_state,
        memory=recipe.memory,
        fragment=p,
        version=version,
        ages=(0,) * len(rows),
        local_steps=tuple(row.steps for row in rows),
        inner_step=inner_step,
    )
    merge_fragment(job, aligned((scratch_size(layout),)), digests=False)
    return job.theta_out


def _pack(recipe: bytes, rows: list[_GatheredRow], payloads: list[bytes] | list[memoryview]) -> bytes:
    counts = _COUNTS.pack(len(recipe), len(rows))
    padding = bytes(-len(recipe) % RECIPE_BLOCK)
    return b"".join([counts, recipe, padding, *(_ROW.pack(*row) for row in rows), *payloads])


def _unpack(body: np.ndarray) -> tuple[bytes, list[_GatheredRow], list[np.ndarray]]:
    """Return the recipe, the rows and views of the payloads in a body, uint8; `ValueError` if they do not fill it."""
    try:
        recipe_bytes, count = _COUNTS.unpack_from(body.data)
        rows_at = _COUNTS.size + recipe_bytes + -recipe_bytes % RECIPE_BLOCK
        rows = [_GatheredRow(*_ROW.unpack_from(body.data, rows_at + index * _ROW.size)) for index in range(count)]
    except (struct.error, OverflowError) as error:
        raise ValueError(f"a difference of {body.size} bytes ends before its contributions") from error
    payloads = []
    end = rows_at + count * _ROW.size
    for row in rows:
        payloads.append(body[end : end + row.nbytes])
        end += row.nbytes
    if not rows or end != body.size:
        raise ValueError(f"a difference has {body.size} bytes, but its {count} contributions end at byte {end}")
    return body[_COUNTS.size : _COUNTS.size + recipe_bytes].tobytes(), rows, payloads
