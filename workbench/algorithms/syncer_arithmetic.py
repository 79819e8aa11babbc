"""The syncer's arithmetic: checks of contributions, merges and outer steps, on flat host vectors.

It imports no model code. Only one thread may use an object at a time, but others may read the current slot while
`merge` writes another one.
"""

from __future__ import annotations

import math
from collections.abc import Iterable, Mapping, Sequence
from functools import cached_property
from typing import Any, NamedTuple, Protocol

import numpy as np

from workbench.algorithms import codecs
from workbench.algorithms.aggregators import AGGREGATORS
from workbench.algorithms.codecs import CODECS
from workbench.algorithms.context import TensorContext
from workbench.algorithms.contribution_norm import square_and_digest
from workbench.algorithms.custom_parts import (
    RuleFailed,
)
from workbench.algorithms.digest import digest
from workbench.algorithms.eval_memory import eval_tag, prepend_eval_params, split_eval_params
from workbench.algorithms.fragment_slots import (
    EVAL,
    RULE,
    STEPS,
    VERSION,
    FragmentSlots,
    RuleMemory,
    allocate_slots,
    fence,
    read_eval_params,
    rule_tag,
)
from workbench.algorithms.fragments import Fragmentation, TensorSpec
from workbench.algorithms.gathered_updates import ReceivedPayload, gather_contributions
from workbench.algorithms.gossip import merge_rows, unpack_rows
from workbench.algorithms.jit import aligned
from workbench.algorithms.logged.collector import LogCollector
from workbench.algorithms.logged.entries import with_entries
from workbench.algorithms.merging import (
    INNER,
    THREADED_FROM,
    InnerStep,
    MergeInfo,
    MergeJob,
    MergeRow,
    MergeSettings,
    merge_fragment,
    read_only,
    scratch_size,
    select_rows_to_merge,
)
from workbench.algorithms.outer import OUTER_OPTIMIZERS, count_state_vectors
from workbench.algorithms.packed_states import join_states, read_state_owner, split_states
from workbench.algorithms.topology import Mixing
from workbench.algorithms.update_coding import CodingBuffer, compress_update, read_newest_difference, split_memory
from workbench.config.registry import read_part, without_options
from workbench.config.requirements import WHOLE
from workbench.host.cores import usable_cores


class ContributionCheck(NamedTuple):
    """Findings about a contribution."""

    finite: bool  # neither NaN nor infinity
    digest: int  # xxh3-64 of its bytes
    norm: float  # ||Theta_p - theta|| with the current version, or the base of a stale contribution


class DecodedContribution(NamedTuple):
    """A decoded contribution: parameters (size,) and their xxh3-64. Under an all-gather its payload is kept too."""

    values: np.ndarray
    digest: int
    payload: ReceivedPayload | None = None


class PayloadCheck(NamedTuple):
    """Result of a payload's check; ``arrived`` is None if it cannot be decoded.

    A difference to the current version with a norm of at least `LARGEST` counts as not ``finite``.
    """

    finite: bool
    fits: bool
    norm: float
    arrived: DecodedContribution | None
    trouble: str = ""  # error of a custom codec


class MergeOrder(Protocol):
    """Columns of the machine's order that a merge needs."""

    fragment: int
    version: int
    learners: list[int]
    weights: list[float]
    base_versions: list[int]
    settings: dict[str, Any]
    fresh_outer: bool
    round: int
    steps: list[int]
    kept_bases: list[int]
    gathers: bool


class MergeOutcome(NamedTuple):
    """Answer to an order: lists are by the order's learners, other fields as in `MergeInfo`."""

    finite: bool
    digest: int
    outer_digest: int
    norm: float
    norms: list[float]
    cosines: list[float]
    digests: list[int]
    resultant: float | None
    trouble: str = ""  # error of a failed merge rule; then nothing was written
    measures: dict[str, Any] = {}  # noqa: RUF012


LARGEST = 2.0**63
"""Limit of valid values. The square of a larger float32 overflows; only a flipped bit or a divergence causes one."""


def is_sound(values: np.ndarray) -> bool:
    """Return whether all values of an array are finite and smaller than `LARGEST`; integers always are.

    Examples
    --------
    >>> [is_sound(np.array([1.0, bad], np.float32)) for bad in (0.0, np.nan, -np.inf, 1e30)]
    [True, False, False, False]
    """
    if values.size == 0 or values.dtype.kind in "iub":
        return True
    return bool(values.min() > -LARGEST and values.max() < LARGEST)


OUTER_VECTORS = max(rule.vectors for rule in OUTER_OPTIMIZERS.values())
"""Rows of outer state in a slot, enough for every optimiser, since it may change during a run."""


THREADS_MAX = 8
"""Most threads of a merge. One further thread hashes all their results, which limits what more could gain."""


class OuterState(NamedTuple):
    """Outer state of a fragment: ``rule`` (``""``: fresh), outer ``steps`` made, ``vectors`` (vector, size).

    ``memory`` is the packed state of a custom merge rule and outer optimiser, and the remainder of an update codec.
    It begins with the evaluation params, if there are any (`workbench.algorithms.eval_memory`).
    """

    rule: str
    steps: int
    vectors: np.ndarray
    memory: bytes = b""


class SyncerArithmetic:
    """Theta and outer state of all fragments, in slots of which one per fragment is current.

    ``initial`` is Theta of each fragment, float32 (size,), as version 0. Existing storage with content (``slots``, a
    mapped file) does not use it; call `restore` then. Otherwise ``slot_count`` slots per fragment are allocated here
    (`slots_needed`). States of merge rules are kept in ``memory``, by default in this process. With an
    ``inner_step`` contributions are descent directions, whose base is zero, and that step replaces the outer optimiser.
    With ``has_rows`` each learner has params of its own, whose mean is Theta (`workbench.algorithms.gossip`).
    With an ``update_codec`` each version follows from a compressed difference (`workbench.algorithms.update_coding`).
    With ``gathered`` it keeps the contributions of the last merges there (`workbench.algorithms.gathered_updates`).
    A large fragment is merged on ``threads`` threads; by default on one for each core, up to `THREADS_MAX`.
    """

    def __init__(
        self,
        fragmentation: Fragmentation,
        initial: Sequence[np.ndarray],
        slots: Sequence[FragmentSlots] | None = None,
        slot_count: int = 2,
        memory: RuleMemory | None = None,
        inner_step: InnerStep | None = None,
        has_rows: bool = False,
        update_codec: str = WHOLE,
        gathered: RuleMemory | None = None,
        threads: int | None = None,
    ) -> None:
        self._threads = threads
        self.update_codec = update_codec
        self._coding_buffer = CodingBuffer()
        self._gathered = gathered
        self._inner_step = inner_step
        self.has_rows = has_rows
        self._rows: dict[int, tuple[int, dict[int, np.ndarray]]] = {}  # version and rows, by fragment
        self._memory = memory or RuleMemory()
        self._layouts = [fragmentation.layout(p) for p in range(fragmentation.fragments)]
        sizes = fragmentation.sizes
        self._slots = list(slots) if slots else [allocate_slots(n, slot_count, OUTER_VECTORS) for n in sizes]
        self._current = [-1] * len(sizes)
        self._bases: list[dict[int, np.ndarray]] = [{} for _ in sizes]  # copies by version: see `keep_bases`
        for p, size in enumerate(sizes):
            _check_slots(p, size, self._slots[p])
            if not self._slots[p].header.any():
                self.install(p, 0, initial[p])

    def install(self, p: int, version: int, theta: np.ndarray, outer: OuterState | None = None) -> None:
        """Replace all versions of fragment ``p`` by an initial or restored one with these values (size,)."""
        slots = self._slots[p]
        slots.header[:] = 0
        slots.theta[0] = self._sized(p, theta)
        if outer is not None and outer.rule:
            slots.outer[0, : len(outer.vectors)] = outer.vectors
            slots.header[0, RULE] = rule_tag(outer.rule)
            slots.header[0, STEPS] = outer.steps
        memory = b"" if outer is None else outer.memory
        self._memory.put(p, version, memory)
        slots.header[0, EVAL] = eval_tag(split_eval_params(memory)[0])
        slots.header[0, VERSION] = version + 1
        self._current[p] = 0
        self._bases[p] = {}
        self._rows.pop(p, None)

    def restore(self, p: int, version: int, expected_digest: int | None = None) -> bool:
        """Make the slot with ``version`` current; newer slots become blank.

        It returns False, and changes nothing, if no slot has that version with the digest of the journal.
        """
        slots = self._slots[p]
        slot = slots.find(version)
        if slot < 0 or (expected_digest is not None and digest(slots.theta[slot]) != expected_digest):
            return False
        for other in range(len(slots.header)):
            if slots.version(other) > version:
                slots.header[other] = 0
        self._current[p] = slot
        self._bases[p] = {}
        self._rows.pop(p, None)
        return True

    def keep_bases(self, p: int, versions: Iterable[int]) -> None:
        """Keep copies of exactly these versions of ``p``, which must be at hand, as bases of stale contributions."""
        kept = self._bases[p]
        self._bases[p] = {v: kept[v] if v in kept else read_only(self.anchor(p, v).copy()) for v in versions}

    def add_base(self, p: int, version: int, theta: np.ndarray) -> None:
        """Keep an earlier version (size,) of ``p`` from a checkpoint, until `keep_bases` leaves it out."""
        self._bases[p][version] = read_only(self._sized(p, theta))

    def theta(self, p: int) -> np.ndarray:
        """Return the current Theta of fragment ``p``, a read-only view (size,)."""
        return read_only(self._slots[p].theta[self._slot(p)])

    def eval_params(self, p: int) -> np.ndarray | None:
        """Return a copy (size,) of the current evaluation params of fragment ``p``; None if it is judged at Theta.

        It raises `LookupError` if their file is missing or damaged.
        """
        if not self._slots[p].header[self._slot(p), EVAL]:
            return None
        eval_params = read_eval_params(self._slots[p], self._memory, p, self.version(p))
        if eval_params is None:
            raise LookupError(f"the evaluation params of version {self.version(p)} of fragment {p} are damaged")
        return eval_params

    def copy_params_to_evaluate(self, p: int) -> np.ndarray:
        """Return a copy (size,) of the params at which fragment ``p`` is judged now."""
        eval_params = self.eval_params(p)
        return self.theta(p).copy() if eval_params is None else eval_params

    def _training_memory(self, p: int, version: int) -> bytes | memoryview:
        """Return the packed memory of a version without its evaluation params, unread."""
        return split_eval_params(self._memory.view(p, version))[1]

    def rows(self, p: int) -> dict[int, np.ndarray]:
        """Return the current params (size,) of the learners that have their own; the arrays never change."""
        if not self.has_rows:
            return {}
        version = self.version(p)
        cached = self._rows.get(p)
        if cached is None or cached[0] != version:
            self._rows[p] = cached = (version, unpack_rows(bytes(self._training_memory(p, version))))
        return cached[1]

    def params_for(self, p: int, learner: int) -> np.ndarray:
        """Return the current version of fragment ``p`` as a learner gets it, read-only (size,)."""
        row = self.rows(p).get(learner)
        return self.theta(p) if row is None else row

    @property
    def has_differences(self) -> bool:
        """Whether merges may leave a `difference`."""
        return self.update_codec != WHOLE or self._gathered is not None

    def difference(self, p: int) -> np.ndarray:
        """Return the difference, uint8, that leads to the current version of fragment ``p``; empty if there is none."""
        if self._gathered is not None:
            return np.frombuffer(self._gathered.get(p, self.version(p)), np.uint8)
        return read_newest_difference(self._training_memory(p, self.version(p)), self._layouts[p].size)

    def version(self, p: int) -> int:
        return self._slots[p].version(self._slot(p))

    def anchor(self, p: int, version: int) -> np.ndarray:
        """Return a version of fragment ``p``, a read-only view (size,); raise `LookupError` if no slot holds it."""
        return self._kept(p, version, written=-1)

    def outer_state(self, p: int) -> OuterState:
        """Return a copy of the outer state of fragment ``p``, for a checkpoint."""
        state = self._outer_in(p, self._slot(p), self.version(p))
        return state._replace(vectors=state.vectors.copy())

    def _outer_in(self, p: int, slot: int, version: int) -> OuterState:
        slots = self._slots[p]
        memory = self._memory.get(p, version)
        rule_memory, _ = split_memory(split_eval_params(memory)[1])
        own = read_state_owner(split_states(rule_memory)[1])
        names = {rule_tag(name): name for name in (*OUTER_OPTIMIZERS, own) if name}
        rule = names.get(int(slots.header[slot, RULE]), "")
        return OuterState(rule, int(slots.header[slot, STEPS]), slots.outer[slot, : count_state_vectors(rule)], memory)

    def view_versions(self, versions: Sequence[int]) -> tuple[list[np.ndarray], list[OuterState]] | None:
        """Return Theta and outer state at exactly these versions, in place, or None if one is not there any more.

        A thread beside `merge` may copy them. What it has then is whole if they are still there afterwards.
        """
        fence()
        places = [slots.find(version) for slots, version in zip(self._slots, versions, strict=True)]
        if min(places) < 0:
            return None
        thetas = [slots.theta[slot] for slots, slot in zip(self._slots, places, strict=True)]
        return thetas, [self._outer_in(p, slot, versions[p]) for p, slot in enumerate(places)]

    def origin(self, params: np.ndarray) -> np.ndarray:
        """Return what contributions that were made on these params (size,) are a difference to."""
        return params if self._inner_step is None else self._zeros

    @cached_property
    def _zeros(self) -> np.ndarray:
        return read_only(np.zeros(self._layouts[0].size, np.float32))

    def reset_outer(self, p: int) -> None:
        if self._inner_step is not None:  # the setting ``outer`` has no effect, so neither has its change
            return
        self._slots[p].header[self._slot(p), RULE] = 0
        self._slots[p].header[self._slot(p), STEPS] = 0

    def decode(self, p: int, payload: Any, codec: str, base_version: int) -> np.ndarray:
        """Return the parameters (size,), float32, of a contribution's payload.

        It raises `ValueError` if the payload has another size, and `LookupError` if the base version is not kept.
        """
        layout = self._layouts[p]
        ctx = TensorContext(layout.names, layout.shapes, layout.kinds)
        return codecs.decode(p, payload, self.origin(self.anchor(p, base_version)), codec, ctx)

    def check(self, p: int, array: np.ndarray, base_version: int = -1, learner: int = -1) -> ContributionCheck:
        """Check a decoded contribution (size,)."""
        theta = self.origin(self._bases[p].get(base_version, self.params_for(p, learner)))
        square, values_digest = square_and_digest(theta, self._sized(p, array))
        norm = math.sqrt(square) if square >= 0 else square
        return ContributionCheck(math.isfinite(square), values_digest, norm)

    def check_payload(
        self, p: int, payload: Any, codec: str, base_version: int, sent: int, learner: int = -1
    ) -> PayloadCheck:
        """Decode and check a payload before the machine gets its header; ``sent`` is the digest in that."""
        unfit = PayloadCheck(True, False, 0.0, None)
        as_sent = codec == "f32"  # its values are the payload's bytes, which the check hashes on its way
        if not as_sent and digest(payload) != sent:
            return unfit
        try:
            values = self.decode(p, payload, codec, base_version)
            seen = self.check(p, values, base_version, learner)
        except RuleFailed as error:
            return unfit._replace(trouble=str(error))
        except LookupError:  # the base is gone, so the machine refuses it as stale
            return unfit._replace(fits=digest(payload) == sent)
        except ValueError:
            return unfit
        if as_sent and seen.digest != sent:
            return unfit
        arrived = DecodedContribution(values, seen.digest)
        if self._gathered is not None and not as_sent:  # a copy, since the payload may be released during the merge
            arrived = arrived._replace(payload=ReceivedPayload(codec, memoryview(payload).tobytes(), sent))
        return PayloadCheck(seen.finite and seen.norm < LARGEST, True, seen.norm, arrived)

    def carry_out(self, order: MergeOrder, arrived: Sequence[DecodedContribution]) -> MergeOutcome:
        """Merge contributions, in the order's sequence of learners, as the syncer's machine has ordered."""
        p = order.fragment
        learners = order.learners
        steps = order.steps or [0] * len(learners)
        columns = learners, [a.values for a in arrived], order.weights, order.base_versions, steps
        rows = [MergeRow(*row) for row in zip(*columns, strict=True)]
        digests = [a.digest for a in arrived]
        given = {name: value for name, value in order.settings.items() if name in MergeSettings._fields}
        settings = MergeSettings(**given, round=order.round)
        self.keep_bases(p, {*order.kept_bases, *(self._bases[p].keys() & order.base_versions)})
        if order.fresh_outer:
            self.reset_outer(p)
        payloads = {m: a.payload for m, a in zip(learners, arrived, strict=True) if order.gathers and a.payload}
        try:
            with LogCollector() as collector:
                info = self.merge(p, order.version, rows, settings, payloads)
        except RuleFailed as error:
            none = [0.0] * len(learners)
            return MergeOutcome(
                False, 0, 0, 0.0, none, none, digests, None, str(error), with_entries({}, collector.entries)
            )
        norms = dict(zip(info.used, info.norms, strict=True))
        cosines = dict(zip(info.used, info.cosines, strict=True))
        return MergeOutcome(
            finite=math.isfinite(info.norm),
            digest=info.digest,
            outer_digest=info.outer_digest,
            norm=info.norm,
            norms=[norms.get(m, 0.0) for m in learners],
            cosines=[cosines.get(m, 0.0) for m in learners],
            digests=digests,
            resultant=info.resultant,
            measures=with_entries(dict(info.measures), collector.entries),
        )

    def merge(
        self,
        p: int,
        new_version: int,
        rows: Sequence[MergeRow],
        settings: MergeSettings,
        payloads: Mapping[int, ReceivedPayload] | None = None,
    ) -> MergeInfo:
        """Merge contributions to fragment ``p`` and make the outer step, with the result in a slot that is not current.

        Readers of the current version see no change until `commit`. After a change of the outer optimiser, its state is
        fresh. ``new_version`` is the current one + 1. Contributions may come in any order. If all their weights are 0,
        ``used`` of the result is empty and nothing was written. ``payloads``, by learner, are gathered if possible.

        It raises `ValueError` if the request does not fit, `LookupError` if anchor = base needs a version that is not
        kept, and `RuleFailed` if the merge rule fails.
        """
        if new_version != self.version(p) + 1:
            raise ValueError(f"version {new_version} of fragment {p} cannot follow {self.version(p)}; expected + 1")
        rows = select_rows_to_merge(p, rows)
        if not rows:
            return MergeInfo(0, 0, 0.0, (), (), ())
        slots = self._slots[p]
        slot = self._slots[p].free(self._slot(p))
        if self._inner_step is not None:
            settings = settings._replace(outer=INNER)
        rule_memory, coding_memory = split_memory(self._training_memory(p, new_version - 1))
        job = self._job(p, new_version, rows, settings, slot, rule_memory)
        slots.header[slot, VERSION] = 0
        fence()
        if self.has_rows:
            params, gradients, *rest = settings.mixing
            info = merge_rows(job, Mixing(np.array(params), np.array(gradients), *rest), self._scratch)
        else:
            info = merge_fragment(job, self._scratch, more_scratch=self._more_scratch)
        if self.update_codec != WHOLE:
            info = compress_update(job, info, self.update_codec, coding_memory, self._coding_buffer)
        if self._gathered is not None:
            info, difference = gather_contributions(job, info, payloads or {})
            self._gathered.put(p, new_version, difference)
        # The machine records the time only for the parts in its own settings.
        if job.tells_inner_step_time or (settings.time_s is not None and read_part(self.update_codec).digest):
            info = info._replace(measures={**info.measures, "time_s": settings.time_s})
        if info.eval_params is not None:
            info = info._replace(measures={**info.measures, "eval_digest": digest(info.eval_params)})
        self._memory.put(p, new_version, prepend_eval_params(info.eval_params, info.memory))
        slots.header[slot, EVAL] = eval_tag(info.eval_params)
        slots.header[slot, RULE] = rule_tag(without_options(settings.outer))
        slots.header[slot, STEPS] = job.steps + 1
        fence()
        slots.header[slot, VERSION] = new_version + 1
        return info

    def commit(self, p: int, version: int) -> None:
        """Make a merged version current, if it is not already; raise `LookupError` if no slot holds it."""
        slot = self._slots[p].find(version)
        if slot < 0 or version < self.version(p):
            raise LookupError(f"version {version} of fragment {p} was not merged; current is {self.version(p)}")
        before = self._current[p]
        self._current[p] = slot
        if before != slot:
            self._slots[p].release_pages(before)

    def _job(
        self, p: int, new_version: int, rows: list[MergeRow], settings: MergeSettings, slot: int, memory: bytes
    ) -> MergeJob:
        slots = self._slots[p]
        current = self._slot(p)
        theta = self.theta(p)
        vectors = count_state_vectors(settings.outer)
        fresh = slots.header[current, RULE] != rule_tag(without_options(settings.outer))
        by_base = settings.anchor == "base"
        bases = (self._kept(p, row.base_version, slot) if by_base else self.params_for(p, row.learner) for row in rows)
        return MergeJob(
            layout=self._layouts[p],
            settings=settings,
            learners=tuple(row.learner for row in rows),
            anchors=tuple(map(self.origin, bases)),
            values=tuple(self._sized(p, row.values) for row in rows),
            weights=np.array([row.weight for row in rows]),
            theta=theta,
            state=np.zeros((vectors, theta.size), np.float32) if fresh else slots.outer[current, :vectors],
            steps=0 if fresh else int(slots.header[current, STEPS]),
            theta_out=slots.theta[slot],
            state_out=slots.outer[slot, :vectors],
            memory=join_states(split_states(memory)[0], b"") if fresh else memory,
            fragment=p,
            version=new_version,
            ages=tuple(new_version - 1 - row.base_version for row in rows),
            local_steps=tuple(row.steps for row in rows),
            inner_step=self._inner_step,
        )

    def _kept(self, p: int, version: int, written: int) -> np.ndarray:
        """Return Theta of a version, unless it is in the slot that is about to be ``written``."""
        if (base := self._bases[p].get(version)) is not None:
            return base
        slots = self._slots[p]
        current = self.version(p)
        slot = slots.find(version)
        if slot < 0 or slot == written or version > current:
            held = (slots.version(s) for s in range(len(slots.header)) if s != written)
            kept = sorted(v for v in held if 0 <= v <= current)
            raise LookupError(f"version {version} of fragment {p} is not kept; kept are {kept}, current is {current}")
        return read_only(slots.theta[slot])

    @cached_property
    def _scratch(self) -> np.ndarray:
        return aligned((max(scratch_size(layout) for layout in self._layouts),))

    @cached_property
    def _more_scratch(self) -> list[np.ndarray]:
        """Scratch arrays of the further threads. Only the pages that a thread uses take memory."""
        if max(layout.size for layout in self._layouts) < THREADED_FROM:
            return []
        threads = self._threads or min(usable_cores(), THREADS_MAX)
        return [aligned(self._scratch.shape) for _ in range(threads - 1)]

    def _slot(self, p: int) -> int:
        if self._current[p] < 0:
            raise RuntimeError(f"fragment {p} lies in slots of an earlier process; call restore or install first")
        return self._current[p]

    def _sized(self, p: int, array: np.ndarray) -> np.ndarray:
        size = self._layouts[p].size
        if array.shape != (size,) or array.dtype != np.float32:
            raise ValueError(
                f"fragment {p} came as {array.dtype} of shape {array.shape}; expected float32 of shape ({size},)"
            )
        return np.ascontiguousarray(array)


def _check_slots(p: int, size: int, slots: FragmentSlots) -> None:
    count = len(slots.header)
    if slots.theta.shape != (count, size) or slots.outer.shape[::2] != (count, size) or count < 2:
        raise ValueError(
            f"slots of fragment {p} have shapes {slots.theta.shape} and {slots.outer.shape}; expected "
            f"({count}, {size}) and ({count}, vectors, {size}) with at least 2 slots"
        )


def warm_up() -> None:
    """Load the kernels of a merge from their cache, or compile them, by a tiny merge for each rule.

    Kernels start no threads, so children may be forked afterwards.
    """
    tensors = (TensorSpec("a", (4, 4), "float32", "matrix"), TensorSpec("b", (8,), "float32", "embedding"))
    sent = [np.full(24, value, np.float32) for value in (1.0, 2.0)]
    for codec in CODECS.values():  # as from the wire: nobody may write there
        payload = codec.encode(sent[0], np.zeros(24, np.float32))
        payload.flags.writeable = False
        codec.decode(payload, np.zeros(24, np.float32))
    for rule in AGGREGATORS:
        arithmetic = SyncerArithmetic(Fragmentation(tensors, (0, 0), 1), [np.zeros(24, np.float32)])
        for values in sent:
            arithmetic.check_payload(0, values, "f32", 0, digest(values))
        arithmetic.merge(0, 1, [MergeRow(m, sent[m], 1.0, 0) for m in (0, 1)], MergeSettings(merge=rule))
