"""One merge: contributions of several learners to a fragment, then the outer step.

Sums are by learner in ascending order, so nothing depends on the order of arrival. The outer step is made in pieces, so
that the digests read from the cache, not from memory. An elementwise rule merges in pieces too. Threads may
compute the pieces of a large fragment in any order, since their sums and digests are still taken in order.
"""

from __future__ import annotations

import math
from collections.abc import Callable, Iterator, Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from queue import SimpleQueue
from typing import Any, NamedTuple, Protocol

import numpy as np
import xxhash

from workbench.algorithms.aggregators import AGGREGATORS
from workbench.algorithms.context import MergeContext
from workbench.algorithms.custom_parts import apply_correction, apply_rule, outer_step
from workbench.algorithms.digest import digest
from workbench.algorithms.fragment_slots import outer_digest
from workbench.algorithms.fragments import STATISTIC, FragmentLayout
from workbench.algorithms.interfaces import Aggregator, AggregatorInputs, GeometrySums, OuterGradient, OuterStep
from workbench.algorithms.jit import addresses, flush_to_zero
from workbench.algorithms.kernels import BLOCK, average_geometry
from workbench.algorithms.outer import OUTER_OPTIMIZERS
from workbench.algorithms.packed_states import WITH_CORRECTION, join_states, pack, split_states, unpack
from workbench.algorithms.pages import make_writable
from workbench.algorithms.rng import sub_seed
from workbench.config.registry import read_part, without_options


class MergeRow(NamedTuple):
    """One contribution: parameters (size,) as decoded, weight of at least 0, version of its base, local steps."""

    learner: int
    values: np.ndarray
    weight: float
    base_version: int
    steps: int = 0


def select_rows_to_merge(p: int, rows: Sequence[MergeRow]) -> list[MergeRow]:
    """Return the contributions with a weight above 0, by learner, ascending; refuse a learner that comes twice."""
    learners = [row.learner for row in rows]
    weights = [row.weight for row in rows]
    if len(set(learners)) != len(learners):
        raise ValueError(f"learners {learners} of fragment {p} hold one twice; expected each once")
    if not all(math.isfinite(weight) and weight >= 0 for weight in weights):
        raise ValueError(f"weights {weights} of fragment {p} must be finite and at least 0")
    return sorted((row for row in rows if row.weight > 0), key=lambda row: row.learner)


PIECE = 131072
"""Elements of a piece. A change of it changes the bits, since the sums of pieces are added in order."""

THREADED_FROM = 16 * PIECE
"""Elements of a fragment from which several threads merge it; starting them takes a small part of that time."""

_CANCELLED = 1e-12

INNER = "inner"
"""Name of the outer optimiser, and of its state, in a run whose learners send gradients."""


class InnerStep(Protocol):
    """Step of the inner optimiser at the syncer, at global step ``g``; its state is None at first."""

    @property
    def takes_context(self) -> bool:
        """Whether it may read the run's time."""

    def __call__(
        self,
        theta: np.ndarray,
        gradient: np.ndarray,
        state: list[np.ndarray] | None,
        g: int,
        rate_scale: float,
        time_s: float | None = None,
    ) -> tuple[np.ndarray, list[np.ndarray]]:
        """Return the next params (size,) and state, for float32 params and gradient (size,)."""


class MergeSettings(NamedTuple):
    """Arithmetic settings of a round, with the values of the configuration; rules have their options.

    The anchor is the version that contributions are compared with: with ``current``, one with an old base undoes the
    outer steps since then; with ``base``, it only adds its learner's own progress.
    """

    merge: str = "rda"
    outer: str = "nesterov"
    outer_rate: float = 0.5
    outer_momentum: float = 0.5
    anchor: str = "current"
    correct: str = "none"
    scale: float = 1.0  # factor of a staleness discount on the outer gradient
    shaped: bool = False  # whether an optax optimiser gets shaped tensors, as in all new runs
    seed: int = 0  # of the run; like the next only for `MergeContext`
    round: int = 0
    rate_scale: float = 1.0  # factor of a live change on the learning rate of an `InnerStep`
    mixing: Sequence[Any] = ()  # fields of a `workbench.algorithms.topology.Mixing`, under gossip
    progress: Sequence[Any] = ()  # learner, and the share of its step, for those that missed a deadline
    step: int | None = None  # global step, if it is known apart from the round; like the next only for custom parts
    elapsed: float | None = None  # share of the run that is used
    keeps_eval_params: bool = True  # of an outer optimiser that averages; false in old runs
    time_s: float | None = None  # since the start of training
    tells_row_learner: bool = True  # to an outer optimiser under gossip; false in old runs


class MergeInfo(NamedTuple):
    """Results of a merge; entry i of the tuples belongs to learner ``used[i]``."""

    digest: int  # xxh3-64 of the new Theta's bytes
    outer_digest: int  # of the new outer state (`outer_digest`)
    norm: float  # ||Delta|| over the fragment
    norms: tuple[float, ...]  # ||v_m|| over the fragment
    cosines: tuple[float, ...]  # of v_m with the weighted sum of the others (`cosines`)
    used: tuple[int, ...]  # learners with a weight above 0, ascending; if empty, nothing was merged or written
    resultant: float | None = None  # mean resultant length of the contributions' directions (`_resultant`)
    memory: bytes | memoryview = b""  # packed state of rule and outer optimiser for the next merge; may be empty
    measures: Mapping[str, Any] = {}  # further numbers for the merge's record
    eval_params: np.ndarray | None = None  # float32 (size,), if the outer optimiser averages


class MergeJob(NamedTuple):
    """Everything that one merge reads and writes; arrays are float32, and outputs must not overlap others."""

    layout: FragmentLayout
    settings: MergeSettings
    learners: tuple[int, ...]  # ascending, like the next three
    anchors: tuple[np.ndarray, ...]  # (size,) each
    values: tuple[np.ndarray, ...]
    weights: np.ndarray  # float64, above 0
    theta: np.ndarray  # (size,), before
    state: np.ndarray  # (vector, size), before
    steps: int  # outer steps so far
    theta_out: np.ndarray
    state_out: np.ndarray
    memory: bytes = b""  # packed state after the previous merge (`join_states`)
    fragment: int = 0  # this and the rest are only for `MergeContext`
    version: int = 0
    ages: tuple[int, ...] = ()
    local_steps: tuple[int, ...] = ()
    inner_step: InnerStep | None = None  # replaces the outer step if the contributions are gradients
    row_learner: int | None = None  # under gossip: the learner whose outer step this is

    @property
    def tells_inner_step_time(self) -> bool:
        return self.settings.time_s is not None and self.inner_step is not None and self.inner_step.takes_context


def make_merge_context(job: MergeJob, slot: str, index: int = -1) -> MergeContext:
    """Return the context for the function in a slot; ``index`` is the place of the contribution that it corrects."""
    learner = job.learners[index] if index >= 0 else -1
    progress = dict(job.settings.progress)
    return MergeContext(
        names=job.layout.names,
        shapes=job.layout.shapes,
        kinds=job.layout.kinds,
        learners=read_only(np.array(job.learners)),
        weights=read_only(job.weights),
        ages=read_only(np.array(job.ages)),
        steps=read_only(np.array(job.local_steps)),
        bases=job.anchors,
        _values=job.values,
        params=job.theta,
        momentum=read_only(job.state[0]) if len(job.state) else None,
        momentum_decay=job.settings.outer_momentum,
        fragment=job.fragment,
        version=job.version,
        round=job.settings.round,
        learner=learner if job.row_learner is None else job.row_learner,
        step=job.settings.round if job.settings.step is None else job.settings.step,
        elapsed=job.settings.elapsed,
        time_s=job.settings.time_s,
        seed=sub_seed(job.settings.seed, slot, job.fragment, job.version, learner),
        index=index,
        layers=job.layout.layers,
        progress=read_only(np.array([progress.get(contributor, 1.0) for contributor in job.learners])),
    )


def read_only(array: np.ndarray) -> np.ndarray:
    view = array.view()
    view.flags.writeable = False
    return view


def merge_fragment(
    job: MergeJob, scratch: np.ndarray, digests: bool = True, more_scratch: Sequence[np.ndarray] = ()
) -> MergeInfo:
    """Merge and step a fragment; without ``digests`` those of the result are of empty data.

    ``scratch`` is a float32 array of at least `scratch_size`. Each such array in ``more_scratch`` allows one more
    thread, which changes no bit. It raises `RuleFailed` if a function of the user does, or its result cannot be merged.
    """
    anchors = addresses(job.anchors)
    values = addresses(job.values)
    shares = normalize_weights(job.weights)
    total = _MergeTotals(job, shares, digests)
    with flush_to_zero(), np.errstate(all="ignore"):
        compiled = job.settings.merge in AGGREGATORS and job.settings.outer in OUTER_OPTIMIZERS
        if not compiled or job.settings.correct != "none" or job.settings.scale != 1.0:
            return _merge_whole(job, shares, total)
        if more_scratch and job.theta.size >= THREADED_FROM:
            _merge_on_threads(job, shares, total, [scratch, *more_scratch])
            return total.info()
        for low, high, row, rule in _pieces(job.layout, AGGREGATORS[job.settings.merge]):
            inputs = AggregatorInputs(anchors, values, shares, low, high, scratch[: high - low], row)
            total.add(_merge_piece(job, rule, inputs, total.hash))
        return total.info()


def _merge_piece(
    job: MergeJob, rule: Aggregator, inputs: AggregatorInputs, on_written: Callable[[int, int], None] | None = None
) -> GeometrySums:
    """Merge and step one piece; ``on_written`` gets each range of the results while that is in the cache."""
    low = inputs.low
    high = inputs.high
    gradient, geometry = rule.apply(inputs)
    make_writable(job.theta_out[low:high], *job.state_out[:, low:high])
    for start in range(low, high, PIECE):
        end = min(start + PIECE, high)
        _step(job, start, end, OuterGradient(gradient.direction[start - low : end - low], gradient.factor))
        _average_statistics(job, inputs.shares, start, end)
        if on_written is not None:
            on_written(start, end)
    return geometry


def _merge_on_threads(job: MergeJob, shares: np.ndarray, total: _MergeTotals, scratches: list[np.ndarray]) -> None:
    """Merge the pieces on one thread for each scratch array, while this thread takes their results in order."""
    anchors = addresses(job.anchors)
    values = addresses(job.values)
    pieces = list(_pieces(job.layout, AGGREGATORS[job.settings.merge]))
    free_scratches: SimpleQueue[np.ndarray] = SimpleQueue()
    for scratch in scratches[: len(pieces)]:
        free_scratches.put(scratch)

    def merge_piece(piece: tuple[int, int, int, Aggregator]) -> GeometrySums:
        low, high, row, rule = piece
        scratch = free_scratches.get()
        try:
            with flush_to_zero(), np.errstate(all="ignore"):  # both are modes of a thread
                inputs = AggregatorInputs(anchors, values, shares, low, high, scratch[: high - low], row)
                return _merge_piece(job, rule, inputs)
        finally:
            free_scratches.put(scratch)

    # The threads end with the merge, so that the process can still be forked.
    with ThreadPoolExecutor(len(scratches), "merge") as pool:
        for (low, high, _, _), geometry in zip(pieces, pool.map(merge_piece, pieces), strict=True):
            total.add(geometry)
            total.hash(low, high)


def _corrected(job: MergeJob, memory: bytes) -> tuple[Sequence[np.ndarray], Sequence[np.ndarray], bytes]:
    """Return anchors and values whose differences are the corrected contributions, and the correction's state."""
    if job.settings.correct == "none":
        return job.anchors, job.values, b""
    v = [anchor - value for anchor, value in zip(job.anchors, job.values, strict=True)]
    contexts = [make_merge_context(job, "correct", index) for index in range(len(v))]
    corrected, memory = apply_correction(read_part(job.settings.correct), v, contexts, memory)
    return corrected, [np.zeros_like(job.theta)] * len(v), memory


def _merge_whole(job: MergeJob, shares: np.ndarray, total: _MergeTotals) -> MergeInfo:
    """Merge and step with plain functions, which need the whole fragment at once."""
    size = job.theta.size
    delta = np.empty(size, np.float32)
    of_rule, of_outer = split_states(job.memory)
    of_rule, of_correction = split_states(of_rule, WITH_CORRECTION)
    anchor_rows, value_rows, of_correction = _corrected(job, of_correction)
    anchors = addresses(anchor_rows)
    values = addresses(value_rows)
    if job.settings.merge in AGGREGATORS:
        of_rule = b""
        for low, high, row, rule in _pieces(job.layout, AGGREGATORS[job.settings.merge]):
            inputs = AggregatorInputs(anchors, values, shares, low, high, delta[low:high], row)
            gradient, geometry = rule.apply(inputs)
            np.multiply(gradient.direction, np.float32(gradient.factor), out=delta[low:high])
            total.add(geometry)
    else:
        v = np.stack([anchor - value for anchor, value in zip(anchor_rows, value_rows, strict=True)])
        ctx = make_merge_context(job, "merge")
        delta, of_rule = apply_rule(read_part(job.settings.merge), v, shares.astype(np.float32), of_rule, ctx)
        squares, dots, average = average_geometry(
            anchors, values, shares, 0, size, np.empty(min(BLOCK, size), np.float32)
        )
        total.add(GeometrySums(squares, dots, average, float(np.square(delta, dtype=np.float64).sum())))
    if job.settings.scale != 1.0:
        delta = np.float32(job.settings.scale) * delta
    make_writable(job.theta_out, *job.state_out)
    eval_params = None
    if job.inner_step is not None:
        state = unpack(of_outer)[1] if of_outer else None
        job.theta_out[:], state = job.inner_step(
            job.theta, delta, state, job.settings.round - 1, job.settings.rate_scale, job.settings.time_s
        )
        of_outer = pack((INNER, state))
    elif job.settings.outer in OUTER_OPTIMIZERS:
        _step(job, 0, size, OuterGradient(delta, 1.0))
        of_outer = b""
    else:
        outer = read_part(job.settings.outer)
        ctx = make_merge_context(job, "outer")
        job.theta_out[:], of_outer, eval_params = outer_step(
            outer, job.theta, delta, of_outer, ctx, job.settings.shaped, job.settings.keeps_eval_params
        )
    _average_statistics(job, shares, 0, size)
    total.hash(0, size)
    info = total.info(join_states(join_states(of_rule, of_correction, WITH_CORRECTION), of_outer))
    return info._replace(eval_params=copy_statistics(job, eval_params))


def copy_statistics(job: MergeJob, eval_params: np.ndarray | None) -> np.ndarray | None:
    """Give evaluation params (size,) the statistics of the new Theta, in place: no optimiser trains those."""
    if eval_params is None:
        return None
    for low, high, kind in zip(job.layout.offsets, job.layout.offsets[1:], job.layout.kinds, strict=False):
        if kind == STATISTIC:
            eval_params[low:high] = job.theta_out[low:high]
    return eval_params


def normalize_weights(weights: np.ndarray) -> np.ndarray:
    """Return the weights (learner,) divided by their sum, which is rounded once."""
    return weights / math.fsum(weights.tolist())


def scratch_size(layout: FragmentLayout) -> int:
    """Return the length of the scratch array for merging a fragment of this layout."""
    return max(high - low for low, high in zip(layout.offsets, layout.offsets[1:], strict=False))


def _pieces(layout: FragmentLayout, rule: Aggregator) -> Iterator[tuple[int, int, int, Aggregator]]:
    """Yield the ranges of the pieces, each with the row length and the rule of its tensor."""
    for low, high, shape, kind in zip(layout.offsets, layout.offsets[1:], layout.shapes, layout.kinds, strict=False):
        own = AGGREGATORS[rule.others[kind]] if kind in rule.others else rule
        length = PIECE if own.elementwise else max(high - low, 1)
        for start in range(low, high, length):
            yield start, min(start + length, high), shape[-1] if len(shape) > 1 else 0, own


def _step(job: MergeJob, low: int, high: int, gradient: OuterGradient) -> None:
    """Make the outer step on [low, high), for the gradient of that range."""
    OUTER_OPTIMIZERS[job.settings.outer].apply(
        OuterStep(
            job.settings.outer_rate,
            job.settings.outer_momentum,
            gradient,
            job.theta[low:high],
            job.theta_out[low:high],
            job.state[:, low:high],
            job.state_out[:, low:high],
        )
    )


def _average_statistics(job: MergeJob, shares: np.ndarray, low: int, high: int) -> None:
    """Set batch statistics in [low, high) to their weighted mean: an outer step could make a variance negative."""
    if STATISTIC not in job.layout.kinds or job.inner_step is not None:
        return
    for begin, end, kind in zip(job.layout.offsets, job.layout.offsets[1:], job.layout.kinds, strict=False):
        if kind == STATISTIC and begin < high and low < end:
            span = slice(max(begin, low), min(end, high))
            job.theta_out[span] = sum(share * row[span] for share, row in zip(shares, job.values, strict=True))


class _MergeTotals:
    """Sums and digests over the pieces of a fragment, in order."""

    def __init__(self, job: MergeJob, shares: np.ndarray, digests: bool) -> None:
        self._job = job
        self._digests = digests
        self._theta = xxhash.xxh3_64()
        self._state = [xxhash.xxh3_64() for _ in job.state_out]
        self._squares = np.zeros(len(job.learners))
        self._dots = np.zeros(len(job.learners))
        self._average = 0.0
        self._merged = 0.0
        self._shares = shares
        self._directions: list[tuple[float, float]] = []

    def hash(self, low: int, high: int) -> None:
        """Take the next range of the results; digests do not depend on the lengths of ranges."""
        if self._digests:
            self._theta.update(self._job.theta_out[low:high])
            for hasher, row in zip(self._state, self._job.state_out, strict=True):
                hasher.update(row[low:high])

    def add(self, geometry: GeometrySums) -> None:
        self._squares += geometry.squares
        self._dots += geometry.dots
        self._average += geometry.average
        self._merged += geometry.merged
        if not math.isnan(geometry.resultant):
            radius = math.fsum((self._shares * np.sqrt(geometry.squares)).tolist())
            self._directions.append((radius * radius, geometry.resultant))

    def info(self, memory: bytes = b"") -> MergeInfo:
        job = self._job
        rows = [*(hasher.intdigest() for hasher in self._state), *([digest(memory)] if memory else [])]
        return MergeInfo(
            digest=self._theta.intdigest(),
            outer_digest=outer_digest(without_options(job.settings.outer), job.steps + 1, rows),
            norm=job.settings.scale * math.sqrt(self._merged),
            norms=tuple(math.sqrt(square) for square in self._squares.tolist()),
            cosines=cosines(job.weights.tolist(), self._squares.tolist(), self._dots.tolist(), self._average),
            used=job.learners,
            resultant=_resultant(self._directions),
            memory=memory,
        )


def _resultant(tensors: list[tuple[float, float]]) -> float | None:
    """Return the mean resultant length over tensors, given the squared mean norm of the contributions and R of each.

    It is the harmonic mean, weighted by the squared norms. So a tensor whose directions cancel has as much weight as
    its part of Delta. The inverse is the length of Delta relative to a direct average of equally long contributions.
    """
    tensors = [(square, length) for square, length in tensors if square > 0]
    if not tensors:
        return None
    if any(length == 0 for _, length in tensors):
        return 0.0
    return math.fsum(square for square, _ in tensors) / math.fsum(square / length for square, length in tensors)


def cosines(weights: list[float], squares: list[float], dots: list[float], average: float) -> tuple[float, ...]:
    """Return the cosine of each v_m to the weighted sum of the others, from the weights w, ||v_m||^2, <v_m, s> and
    ||s||^2; 0 if there is no other, or one of the two is zero.

    With s = sum w v / sum w and a = w_m / sum w, the others are r = s - a v_m: <v_m, r> = <v_m, s> - a ||v_m||^2 and
    ||r||^2 = ||s||^2 - 2 a <v_m, s> + a^2 ||v_m||^2.
    """
    total_weight = math.fsum(weights)
    result = []
    for weight, square, dot in zip(weights, squares, dots, strict=True):
        share = weight / total_weight
        own = share * share * square
        rest = average - 2 * share * dot + own
        if len(weights) < 2 or square <= 0 or rest <= _CANCELLED * max(own, average):
            result.append(0.0)
        else:
            cosine = (dot - share * square) / math.sqrt(square) / math.sqrt(rest)
            result.append(max(-1.0, min(1.0, cosine)) if math.isfinite(cosine) else math.nan)
    return tuple(result)
