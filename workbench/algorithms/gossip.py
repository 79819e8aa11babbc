"""One merge under gossip: each learner has params and an outer state of its own, its row.

Rows lie in the fragment's packed memory, so checkpoints and hashes cover them. Theta and the outer state of the slot
are their weighted means: the model that is evaluated, and the row of every learner that was not in the last merge.
If the outer optimiser averages, the mean of the rows' evaluation params is evaluated instead.
"""

from __future__ import annotations

import math
from collections.abc import Sequence
from typing import Any

import numpy as np

from workbench.algorithms.digest import digest
from workbench.algorithms.fragment_slots import outer_digest
from workbench.algorithms.fragments import STATISTIC, FragmentLayout
from workbench.algorithms.logged.collector import separate_call
from workbench.algorithms.merging import (
    MergeInfo,
    MergeJob,
    copy_statistics,
    merge_fragment,
    normalize_weights,
    read_only,
)
from workbench.algorithms.packed_states import join_states, pack, split_states, unpack
from workbench.algorithms.topology import Mixing, layer_names
from workbench.config.registry import without_options

ROWS = "rows"


def unpack_rows(memory: bytes) -> dict[int, np.ndarray]:
    """Return the params (size,) of each learner in a fragment's packed memory; none before the first merge."""
    packed = split_states(memory)[0]
    return {learner: read_only(row) for learner, row in unpack(packed)[1].items()} if packed else {}


def merge_rows(job: MergeJob, mixing: Mixing, scratch: np.ndarray) -> MergeInfo:
    """Mix and step the rows, which are the job's ``anchors``; norms and cosines are those of a plain mean."""
    shares = normalize_weights(job.weights)
    mean_settings = job.settings._replace(outer="sgd")
    geometry = merge_fragment(job._replace(settings=mean_settings, state_out=job.state_out[:0]), scratch, digests=False)
    differences = [row - values for row, values in zip(job.anchors, job.values, strict=True)]
    packed = split_states(job.memory)[1]
    before = unpack(packed)[1] if packed else {}
    own_memories = {learner: bytes(memory) for learner, (_, memory) in before.items()}
    states = [before[learner][0] if learner in before else job.state for learner in job.learners]
    newcomers = [learner for learner in job.learners if learner not in before]
    if before and newcomers:
        mean = _mixed_memory(np.full(len(before), 1 / len(before)), list(own_memories.values()))
        own_memories |= dict.fromkeys(newcomers, mean)
    memories = [own_memories.get(learner, b"") for learner in job.learners]
    rows = []
    outer_states = {}
    mixed_norms = []
    eval_rows: list[np.ndarray | None] = []
    unmixed = _unmixed_spans(job.layout, mixing.layers)
    for index, learner in enumerate(job.learners):
        gradient = _weighted(mixing.gradients[index], differences)
        for span in unmixed:
            gradient[span] = differences[index][span]
        mixed_norms.append(math.sqrt(_square(gradient)))
        if mixing.pull:
            gradient += np.float32(mixing.pull) * (job.anchors[index] - _weighted(mixing.gradients[index], job.anchors))
        state = _weighted(mixing.params[index], states) if mixing.with_momentum else states[index]
        start = job._replace(theta=_weighted(mixing.params[index], job.anchors), state=state)
        memory = _mixed_memory(mixing.params[index], memories) if mixing.with_momentum else memories[index]
        row, state, memory, eval_row = _outer_step(start, index, gradient, memory, scratch)
        _mix_statistics(job, mixing.gradients[index], row, index, unmixed)
        rows.append(row)
        eval_rows.append(eval_row)
        outer_states[learner] = (state, np.frombuffer(memory, np.uint8))
    job.theta_out[:] = _weighted(shares, rows)
    job.state_out[:] = _weighted(shares, [state for state, _ in outer_states.values()])
    outer = without_options(job.settings.outer)
    memory = join_states(pack((ROWS, dict(zip(job.learners, rows, strict=True)))), pack((outer, outer_states)))
    variance = math.fsum(share * _square(row - job.theta_out) for share, row in zip(shares, rows, strict=True))
    rows_digest = digest(memory)
    metrics = {"consensus_distance": math.sqrt(variance), "mixed_norms": mixed_norms, "rows_digest": rows_digest}
    if mixing.layers:
        metrics["mixed_share"] = 1 - sum(span.stop - span.start for span in unmixed) / job.layout.size
    return geometry._replace(
        digest=digest(job.theta_out),
        outer_digest=outer_digest(outer, job.steps + 1, [*map(digest, job.state_out), rows_digest]),
        memory=memory,
        measures=metrics,
        eval_params=copy_statistics(job, _mean_eval_params(shares, rows, eval_rows)),
    )


def _mean_eval_params(
    shares: np.ndarray, rows: Sequence[np.ndarray], eval_rows: Sequence[np.ndarray | None]
) -> np.ndarray | None:
    """Return the mean (size,) of the rows' evaluation params, if any has some; one without counts with its params."""
    if all(eval_row is None for eval_row in eval_rows):
        return None
    judged = [row if eval_row is None else eval_row for row, eval_row in zip(rows, eval_rows, strict=True)]
    return _weighted(shares, judged)


def _unmixed_spans(layout: FragmentLayout, layers: str) -> list[slice]:
    """Return the places of the tensors whose outer gradients `Mixing.layers` leaves out."""
    if not layers:
        return []
    names = layer_names(layout.kinds, layout.layers)
    selected = layers.split()
    return [slice(*layout.offsets[index : index + 2]) for index, name in enumerate(names) if name not in selected]


def _outer_step(
    job: MergeJob, index: int, gradient: np.ndarray, memory: bytes, scratch: np.ndarray
) -> tuple[np.ndarray, np.ndarray, bytes, np.ndarray | None]:
    """Return a row's params, outer state, packed memory and evaluation params after a merge of one contribution."""
    alone = job._replace(
        learners=job.learners[index : index + 1],
        anchors=(gradient,),
        values=(np.zeros_like(gradient),),
        weights=np.ones(1),
        ages=job.ages[index : index + 1],
        local_steps=job.local_steps[index : index + 1],
        theta_out=np.empty_like(job.theta),
        state_out=np.empty_like(job.state),
        memory=memory,
        row_learner=job.learners[index] if job.settings.tells_row_learner else None,
    )
    with separate_call(alone.row_learner):
        info = merge_fragment(alone, scratch, digests=False)
    return alone.theta_out, alone.state_out, bytes(info.memory), info.eval_params


def _mixed_memory(weights: np.ndarray, memories: Sequence[bytes]) -> bytes:
    """Return the weighted mean of packed states of an outer optimiser that is a function, such as one of optax."""
    mixed = [(weight, memory) for weight, memory in zip(weights, memories, strict=True) if weight]
    if len({memory for _, memory in mixed}) == 1:
        return mixed[0][1]
    states = [unpack(split_states(memory)[1]) for _, memory in mixed]
    return join_states(b"", pack(_mixed_state(np.array([weight for weight, _ in mixed]), states)))


def _mixed_state(weights: np.ndarray, states: Sequence[Any]) -> Any:
    """Average the real numbers in states; counts, and parts of unequal shapes, are those of the heaviest state."""
    heaviest = states[int(weights.argmax())]
    if any(_form(state) != _form(heaviest) for state in states):
        return heaviest
    if isinstance(heaviest, dict):
        return {key: _mixed_state(weights, [state[key] for state in states]) for key in heaviest}
    if isinstance(heaviest, list | tuple):
        return type(heaviest)(_mixed_state(weights, items) for items in zip(*states, strict=True))
    if np.asarray(heaviest).dtype.kind != "f":
        return heaviest
    mean = sum(np.float64(weight) * state for weight, state in zip(weights, states, strict=True))
    return float(mean) if isinstance(heaviest, float) else np.asarray(mean, heaviest.dtype)


def _form(state: Any) -> tuple[type, Any]:
    if isinstance(state, dict | list | tuple):
        return type(state), set(state) if isinstance(state, dict) else len(state)
    return type(state), np.shape(state)


def _mix_statistics(job: MergeJob, weights: np.ndarray, row: np.ndarray, index: int, unmixed: list[slice]) -> None:
    """Average the learners' batch statistics: an outer step could make a variance negative."""
    for low, high, kind in zip(job.layout.offsets, job.layout.offsets[1:], job.layout.kinds, strict=False):
        if kind == STATISTIC and slice(low, high) in unmixed:
            row[low:high] = job.values[index][low:high]
        elif kind == STATISTIC:
            row[low:high] = _weighted(weights, [values[low:high] for values in job.values])


def _weighted(weights: np.ndarray, arrays: Sequence[np.ndarray]) -> np.ndarray:
    """Return the weighted sum of float32 arrays, added in order in float64."""
    total = np.zeros(arrays[0].shape)
    for weight, array in zip(weights, arrays, strict=True):
        if weight:
            total += np.float64(weight) * array
    return total.astype(np.float32)


def _square(vector: np.ndarray) -> float:
    return float(np.square(vector, dtype=np.float64).sum())
