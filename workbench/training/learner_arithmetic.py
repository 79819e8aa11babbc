"""Bookkeeping of one learner, in numpy: published fragments, bases, captured copies and states of parts."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Mapping, Sequence
from functools import cached_property, partial
from typing import Any, NamedTuple

import numpy as np
import xxhash

from workbench.algorithms.codecs import CODECS, EncodedContribution, encode_contribution
from workbench.algorithms.context import PartContext
from workbench.algorithms.corruption import Corruption, corrupt_payload, corrupt_values
from workbench.algorithms.custom_folds import FoldContext, apply_fold
from workbench.algorithms.custom_parts import RuleFailed
from workbench.algorithms.digest import digest
from workbench.algorithms.flat_tensors import flatten, unflatten
from workbench.algorithms.folds import FOLDS
from workbench.algorithms.fragments import Fragmentation, due_fragment, offsets
from workbench.algorithms.gathered_updates import repeat_merge
from workbench.algorithms.jit import aligned
from workbench.algorithms.logged.collector import LogCollector
from workbench.algorithms.logged.entries import LogEntry, with_entries
from workbench.algorithms.merging import read_only
from workbench.algorithms.rng import sub_seed
from workbench.algorithms.syncer_arithmetic import is_sound
from workbench.algorithms.time_limit import TimeLimitExceeded
from workbench.algorithms.trigger import (
    HAS_VARIABLES,
    SUMMARY,
    SUMMARY_ERROR,
    SUMMARY_OF,
    DriftContext,
    has_variables,
    reads_drift,
    summary_of,
)
from workbench.algorithms.update_coding import apply_differences, follow_differences
from workbench.config import RunConfig
from workbench.config.combinations import ALWAYS
from workbench.config.inner_optimizers import optimizer_takes_context
from workbench.config.registry import read_part
from workbench.config.requirements import ALL_GATHER, WHOLE
from workbench.errors import ConfigError
from workbench.faults.active import GRADIENT, OPT_STATE, RESULT, WEIGHTS
from workbench.protocol.actions import StartStep
from workbench.protocol.records import FOLD_ERROR, PART_TIME
from workbench.protocol.settings import captures_when_due
from workbench.training.checkpoints.states import OF_FOLD, OF_TRIGGER, TAKEN, StateArrays, StateReferences
from workbench.training.gradients import PendingGradient, SyncerOptimizer, inner_step_of
from workbench.training.part_contexts import encode_context, learner_context
from workbench.training.script.buffers import RecycledBuffers
from workbench.training.trainer import Program, StepResult, Trainer

NO_STEP = -1
TENSORS = "tensors"
"""Name of the digests of a learner's tensors among the metrics of a step."""


class HostCopy:
    """Tensors of each fragment at its last publication, with their local step (docs/design/protocol.md, "Pulls").

    Publishing costs a reference for each tensor. Only a fragment that is pulled is copied, while the next step runs.
    """

    def __init__(self, fragments: int) -> None:
        self._published: list[tuple[int, Sequence[Any]]] = [(NO_STEP, ())] * fragments

    def publish(self, fragment: int, tensors: Sequence[Any], step: int) -> None:
        """Publish a fragment as of a local step: tensors in the order of its layout, which must never be written."""
        self._published[fragment] = (step, tensors)

    def fetch(self, fragment: int) -> None:
        """Wait until a fragment is in host memory, where a JAX array keeps it for `read`."""
        for tensor in self._published[fragment][1]:
            np.asarray(tensor)

    def step_of(self, fragment: int) -> int:
        """Return the local step as of which a fragment is published."""
        return self._published[fragment][0]

    def read(self, fragment: int, step: int, out: np.ndarray | None = None) -> np.ndarray:
        """Return a copy (size,) of a fragment after local step ``step``; `LookupError` if another is published."""
        published_step, tensors = self._published[fragment]
        if published_step != step:
            raise LookupError(
                f"fragment {fragment} is published as of local step {published_step}, not {step}; "
                "publish after every step and capture with the step of the last publication"
            )
        return np.concatenate([np.asarray(tensor).reshape(-1) for tensor in tensors], out=out)


class CapturedPayload(NamedTuple):
    """A contribution as it leaves the learner: payload of the codec, its xxh3-64 and its bytes.

    ``sound`` says whether the learner's own values are finite; a fault may have changed the encoded ones. ``error`` is
    the codec's (`workbench.algorithms.custom_codecs.EncodedContribution`).
    """

    payload: Any
    digest: int
    nbytes: int
    sound: bool
    error: float = 0.0
    logged: tuple[LogEntry, ...] = ()


class IncomingFragment(NamedTuple):
    """A fragment of the syncer, flat float32 (size,), in a copy that nobody writes."""

    theta: np.ndarray


def _own_copy(flat: np.ndarray) -> np.ndarray:
    """Return an aligned copy, whose tensors a CPU device uses in place."""
    copy = aligned(flat.shape, flat.dtype)
    copy[...] = flat
    return copy


class LearnerArithmetic:
    """Executor of a learner's machine; params and opt_state are those of its ``trainer``.

    Other threads may call `capture`, `fetch`, `forget`, `incoming` and `updated` at any moment, the rest only between
    steps. opt_state is kept across folds. ``base_versions`` are the versions last folded from the syncer, -1 for none.
    With ``inner.payload = gradient`` it publishes its pending gradient in place of the params, and has no opt_state.
    """

    def __init__(self, config: RunConfig, learner: int, program: Program, fragmentation: Fragmentation) -> None:
        self.config = config
        self.learner = learner
        self.seed = config.seed  # of ``ctx.key`` in its codec, fold and trigger
        self.program = program
        self.fragmentation = fragmentation
        self.trainer: Trainer = program.trainer(learner, config.inner)
        self._layouts = [fragmentation.layout(p) for p in range(config.fragments)]
        self._offsets = offsets(config.fragments, config.period, config.first_round)
        self._published = HostCopy(config.fragments)
        self._on_result: list[tuple[int, Corruption]] = []
        self._n = 0
        self._bases: list[np.ndarray | None] = [None] * config.fragments
        self._received: dict[int, np.ndarray] = {}  # the base, or before the first fold what was adopted
        self.base_versions = [-1] * config.fragments
        self._captured: list[dict[int, np.ndarray]] = [{} for _ in self._layouts]
        self._keeps_due = captures_when_due(config)
        self._due: list[dict[int, np.ndarray]] = [{} for _ in self._layouts]  # by own step, like the captured copies
        self._memories: list[dict[int, bytes]] = [{} for _ in self._layouts]
        self._sent: list[dict[int, CapturedPayload]] = [{} for _ in self._layouts]  # under an all-gather, by own step
        self._sends_gradient = config.inner.payload == "gradient"
        self._gradient = PendingGradient(self._layouts[0].names)
        self._is_scripted = bool(config.script.command)  # then the machine says what is copied: `copy_to_host`
        self._buffers = RecycledBuffers()
        self._has_trigger = config.trigger != ALWAYS
        self._last_updates: dict[int, np.ndarray] = {}  # base minus the version before it, for a trigger
        self._fold_error = ""  # of a custom fold since the last step
        self.logged: list[LogEntry] = []  # by folds and the trigger, for the next record of a step

    def close(self) -> None:
        """End the trainer's processes."""
        self.trainer.close()

    def load(self, flat_fragments: list[np.ndarray]) -> None:
        """Set all params from copies, flat float32 (size,), with a fresh opt_state; no fragment has a base then."""
        for p, flat in enumerate(flat_fragments):
            self.adopt(p, flat)
        self.reset_opt_state()

    def adopt(self, p: int, flat: np.ndarray) -> None:
        """Take fragment p (size,) from a peer or a checkpoint: it has no base until the syncer's own is folded."""
        self._received[p] = _own_copy(flat)
        self._write(p, self._received[p])
        self.trainer.remember_fold(self._layouts[p].names)
        self._bases[p] = None
        self.base_versions[p] = -1
        self._last_updates.pop(p, None)
        self._captured[p].clear()
        self._sent[p].clear()
        self._due[p] = {}
        self._memories[p].clear()
        self._gradient.clear()

    def reset_opt_state(self) -> None:
        self.trainer.set_opt_state(None)

    def renew(self) -> None:
        """Replace a corrupt state: a fresh opt_state, and of each fragment what came last from elsewhere."""
        for p, flat in self._received.items():
            self._write(p, flat)
            self._due[p] = {}
            self._memories[p].clear()
        self._gradient.clear()
        self.reset_opt_state()

    def is_sound(self, state: StateArrays) -> bool:
        """Return whether a state, this learner's or a peer's, is free of NaN and infinity, and stays so in a step."""
        return all(map(is_sound, (*state.parameters, *state.moments))) and self.trainer.accepts(state.moments)

    def moments(self) -> list[np.ndarray]:
        """Return the leaves of opt_state, read-only."""
        return [np.asarray(leaf) for leaf in self.trainer.opt_state()]

    def load_opt_state(self, leaves: list[np.ndarray]) -> None:
        """Copy opt_state from a result of `moments`; `ValueError` for that of another model or optimiser."""
        if not self._sends_gradient:  # a pending gradient is only valid with its own counters: see `restore`
            self.trainer.set_opt_state(leaves)

    def hold(self, captured: Iterable[tuple[int, int]] | None = None) -> StateReferences:
        """Keep references to the learner's present state.

        For a checkpoint ``captured`` names the copies that belong to it, by fragment and own step; the bases, and the
        copies of `keep_due`, are kept too then. `LookupError` if one of them is not kept.
        """
        params = self.trainer.held_params()
        opt_state = self.trainer.opt_state()
        if captured is None:
            return StateReferences(params, opt_state, {}, {})
        opt_state = [*opt_state, *self._gradient.leaves()]
        bases = {p: base for p, base in enumerate(self._bases) if base is not None}
        copies = {(p, n): self._captured[p][n] for p, n in captured}
        known = {(p, n): memory for p, memories in enumerate(self._memories) for n, memory in memories.items()}
        coded = {
            key: memory
            for key, memory in known.items()
            if memory and (key[1] in (TAKEN, OF_FOLD, OF_TRIGGER) or key in copies)
        }
        due = {(p, n): values for p, kept in enumerate(self._due) for n, values in kept.items()}
        return StateReferences(params, opt_state, bases, due | copies, coded)

    def adopt_peer(self, state: StateArrays, fragments: list[int]) -> None:
        """Take a peer's opt_state, and its parameters of these fragments, which then have no base.

        `ValueError` if the state is that of another model or optimiser.
        """
        self.load_opt_state(state.moments)
        for p in fragments:
            self.adopt(p, state.parameters[p])

    def restore(self, state: StateArrays, n: int, base_versions: list[int]) -> None:
        """Restore the state that `hold` kept after own step ``n``, with its ``base_versions``.

        `ValueError` if it is that of another model or optimiser.
        """
        self.load(state.parameters)
        self.load_opt_state(state.moments)
        if self._sends_gradient:
            self._gradient.restore([leaf.copy() for leaf in state.moments])
        self._n = n
        # Copies, since a view would keep the checkpoint's file on the disk after its removal.
        bases = {p: _own_copy(base) for p, base in state.bases.items()}
        self._bases = [bases.get(p) for p in range(len(self._layouts))]
        self._received |= bases
        self.base_versions = list(base_versions)
        for (p, step), stored in state.captured.items():
            values = _own_copy(stored)
            self._captured[p][step] = values
            if self._keeps_due:  # only the machine knows which of them a PULL may still ask for
                self._due[p][step] = values
        for (p, step), memory in state.coded.items():
            self._memories[p][step] = memory.tobytes()
        self.publish()

    def begin_step(self, n: int, g: int, rate_scale: float, batch: int, accumulation: int) -> None:
        """Call `dispatch_step` without a machine's order."""
        self.dispatch_step(StartStep(n, g, batch, accumulation, rate_scale))

    def step(
        self,
        n: int,
        g: int,
        rate_scale: float = 1.0,
        batch: int | None = None,
        accumulation: int | None = None,
        meanwhile: Callable[[], object] = lambda: None,
    ) -> StepResult:
        """Call `make_step` without a machine's order, for local step ``n`` at global step ``g``."""
        return self.make_step(StartStep(n, g, batch or 0, accumulation or 0, rate_scale), meanwhile)

    def dispatch_step(self, order: StartStep) -> None:
        """Let the device start on the next `make_step`; until that call the step counts as in progress."""
        self.trainer.begin_step(*self._trainer_arguments(order), self._optimizer_time_s(order))

    def _optimizer_time_s(self, order: StartStep) -> float | None:
        return order.time_s if self._optimizer_takes_context else None

    @cached_property
    def _optimizer_takes_context(self) -> bool:
        return not self._sends_gradient and optimizer_takes_context(self.config.inner.optimizer)

    def _trainer_arguments(self, order: StartStep) -> tuple[int, int, float, int, int]:
        schedule_step = max(order.global_step + order.schedule_offset, 0)
        batch = order.batch or self.config.inner.batch
        accumulation = order.accumulation or self.config.inner.accumulation
        return order.step, schedule_step, order.rate_scale, batch, accumulation

    def make_step(self, order: StartStep, meanwhile: Callable[[], object] = lambda: None) -> StepResult:
        """Make one inner step.

        The order's local step (1 for the first) decides the batch, and its global step the place on the schedule. A
        batch or accumulation of 0 is that of the configuration; another shape is compiled when it first comes.
        ``meanwhile`` is called when the device has begun and Python has nothing to do but to wait for it.
        """
        inner = self.config.inner
        n = order.step
        g = order.global_step
        time_s = self._optimizer_time_s(order)
        result = self.trainer.step(*self._trainer_arguments(order), meanwhile, time_s)
        if time_s is not None:
            result.measures[PART_TIME] = time_s
        self._n = n
        if self._sends_gradient:
            self._gradient.add(self.trainer.descent, result.tokens)
        due = -1 if self._sends_gradient else due_fragment(g + 1, self._offsets, self.config.period)
        if due >= 0 and inner.has_stages:
            self.trainer.drain()
        while self._on_result:
            self._poison_result(*self._on_result.pop(0))
        if due >= 0 and not self.trainer.in_host_memory and not self._is_scripted:
            self.trainer.copy_to_host(self._layouts[due].names)
        self.keep_due(g)
        if due >= 0 and self._has_trigger:
            with LogCollector() as collector:
                result.measures.update(self._drift_metrics(due, g + 1, order))
            self.logged += collector.entries
        if self.logged:
            result.measures.update(with_entries(result.measures, self.logged))
            self.logged = []
        if self._fold_error:
            result.measures[FOLD_ERROR] = self._fold_error
            self._fold_error = ""
        if self.is_noted(n):
            result.measures[TENSORS] = self.tensor_digests()
        return result

    def keep_due(self, g: int) -> None:
        """With ``capture_at = due``, keep the fragment that is due after the step from global step ``g``.

        `capture` can read it until the fragment is replaced or due again.
        """
        if self._keeps_due and (p := due_fragment(g + 1, self._offsets, self.config.period)) >= 0:
            self._due[p] = {self._n: self._read(p)}

    def _drift_metrics(self, p: int, step: int, order: StartStep) -> dict[str, Any]:
        """Return the trigger's summary of a fragment's drift at a global step; it is left out if it is not finite."""
        base = self._bases[p]
        if base is None:
            return {}
        common = self._context(p, sub_seed(self.seed, "trigger", p), step, self.base_versions[p] + 1, order.time_s)
        ctx = DriftContext(**vars(common), last_update=self._last_updates.get(p))
        before = self._memories[p].get(OF_TRIGGER, b"")
        about: dict[str, Any] = {SUMMARY_OF: [p, self.base_versions[p]]}
        if order.time_s is not None and read_part(self.config.trigger).digest:
            about[PART_TIME] = order.time_s
        try:
            if not reads_drift(self.config.trigger):
                return {}
            drift = self._read(p) - base
            if not is_sound(drift):
                return about
            summary, memory = summary_of(self.config.trigger, drift, ctx, before, order.keeps_variables)
        except RuleFailed as error:
            return about | {SUMMARY_ERROR: str(error)}
        self._memories[p][OF_TRIGGER] = memory
        if has_variables(memory):
            about[HAS_VARIABLES] = 1
        return about | ({SUMMARY: summary} if np.isfinite(summary).all() else {})

    def is_noted(self, n: int) -> bool:
        """Return whether the digests of all tensors are noted after own step ``n``: one in ``audit_every``, drawn."""
        every = self.config.audit_every
        return every > 0 and sub_seed(self.config.seed, "audit", self.learner, n) % every == 0

    def tensor_digests(self) -> list[int]:
        """Return the xxh3 of each tensor in the order of their names, 48 bits, which every number format holds."""
        return [digest(np.asarray(tensor)) >> 16 for _, tensor in sorted(self._outgoing.items())]

    def publish(self) -> None:
        for p in range(len(self._layouts)):
            self.publish_fragment(p)

    def publish_fragment(self, p: int) -> None:
        """Let fragment p be captured as it is now."""
        tensors = self._outgoing
        self._published.publish(p, [tensors[name] for name in self._layouts[p].names] if tensors else (), self._n)

    @property
    def _outgoing(self) -> Mapping[str, Any]:
        """Tensors that a contribution is made of."""
        return self._gradient.tensors if self._sends_gradient else self.trainer.params

    def fetch(self, p: int) -> None:
        """Bring the published fragment p into host memory, so that `capture` waits for no transfer."""
        if not self._is_scripted and not self._due[p]:
            self._published.fetch(p)

    def copy_to_host(self, fragments: Iterable[int]) -> None:
        """Copy fragments out of a script between two steps, so that `capture` can read them during the next one."""
        self.trainer.copy_to_host([name for p in fragments for name in self._layouts[p].names])

    def capture(
        self, p: int, n: int, codec: str, poison: Corruption | None = None, time_s: float | None = None
    ) -> CapturedPayload:
        """Code a fragment as published or due after own step ``n``, and keep that copy for a delay-corrected fold.

        ``poison`` acts on what goes out, after the copy is kept; one that acts after the codec is not in the digest.
        `LookupError` if nothing is published as of that step, or there is no base to take the difference to.
        `RuleFailed` if the codec is a function that raised, or returned something else than bytes of an allowed length.
        """
        due = self._due[p]
        if n in due and n != self._published.step_of(p):
            values = due[n]
        else:
            buffer = self._buffers.take(self._layouts[p].size) if self._is_scripted else None
            values = self._published.read(p, n, buffer)
        self._captured[p][n] = values
        before = self._memories[p].get(TAKEN, b"")
        base = np.zeros_like(values) if self._sends_gradient else self._bases[p]
        ctx = None
        if codec not in CODECS:  # those take no context
            ctx = encode_context(
                self.config, self._layouts[p], p, self.learner, n, self.base_versions[p], time_s, run_seed=self.seed
            )
        is_payload = self._is_scripted and codec == "f32"  # the buffer is aligned, and nobody writes it
        with LogCollector() as collector:
            encoded = (
                EncodedContribution(values) if is_payload else encode_contribution(p, values, base, codec, before, ctx)
            )
        self._memories[p][n] = encoded.memory
        if poison is not None:  # the codec remembers what it would have sent without the fault
            encoded = encode_contribution(p, corrupt_values(values, base, poison), base, codec, before, ctx)
        payload = encoded.payload if poison is None else corrupt_payload(encoded.payload, poison)
        captured = CapturedPayload(
            payload, digest(encoded.payload), payload.nbytes, is_sound(values), encoded.error, tuple(collector.entries)
        )
        if self.config.topology == ALL_GATHER and codec != WHOLE:  # the UPDATE will bring only those of the others
            self._sent[p][n] = captured
        return captured

    def poison(self, p: int, poison: Corruption, part: int = WEIGHTS) -> None:
        """Let a numeric fault act on the learner itself, in fragment p; its host copy stays as it was published.

        ``part`` says on what: WEIGHTS, OPT_STATE, or the GRADIENT or the RESULT of the next step.
        """
        layout = self._layouts[p]
        if part == GRADIENT:
            self.trainer.poison_gradient(layout, poison)
        elif part == RESULT:
            self._on_result.append((p, poison))
        elif part == OPT_STATE:
            self.trainer.poison_opt_state(layout, poison)
        else:
            self._write(p, corrupt_values(self._read(p), self._bases[p], poison))

    def _poison_result(self, p: int, poison: Corruption) -> None:
        if not self._sends_gradient:
            self.poison(p, poison)
            return
        layout = self._layouts[p]
        self._gradient.tensors = unflatten(
            corrupt_values(flatten(self._gradient.tensors, layout), None, poison), layout
        )

    def forget(self, p: int, n: int, taken: bool = False) -> None:
        """Drop the copy of fragment p that was captured after own step n, if it is kept."""
        self._captured[p].pop(n, None)
        self._sent[p].pop(n, None)
        memory = self._memories[p].pop(n, None)
        if taken and memory is not None:
            self._memories[p][TAKEN] = memory

    def incoming(self, p: int, theta: np.ndarray) -> IncomingFragment:
        """Copy the syncer's fragment p, flat float32 (size,), for a later fold; this touches no device."""
        return IncomingFragment(_own_copy(np.asarray(theta, np.float32)))

    def base(self, p: int) -> tuple[np.ndarray, int] | None:
        """Return the version of fragment p that was folded last, (size,), and its number; None before the first."""
        base = self._bases[p]
        return None if base is None else (base, self.base_versions[p])

    def updated(self, p: int, base: tuple[np.ndarray, int], payload: np.ndarray, version: int) -> IncomingFragment:
        """Return ``version`` of fragment p, from a result of `base` and an UPDATE's differences, uint8 (nbytes,).

        `ValueError` unless they lead to the syncer's bits of that version.
        """
        if self.config.topology == ALL_GATHER:
            # of a copy, since another thread may capture meanwhile
            own_payloads = {sent.digest: sent.payload for sent in self._sent[p].copy().values()}
            merge = partial(repeat_merge, p, self._layouts[p], self._inner_step, own_payloads)
            theta, reached = follow_differences(p, *base, payload, merge)
        else:
            theta, reached = apply_differences(p, self._layouts[p], *base, payload, self.config.update_codec)
        if reached != version:
            raise ValueError(f"the differences of fragment {p} lead to version {reached}; expected {version}")
        return self.incoming(p, theta)

    @cached_property
    def _inner_step(self) -> SyncerOptimizer | None:
        return inner_step_of(self.config, self.fragmentation)

    def fold(
        self,
        p: int,
        theta: np.ndarray | IncomingFragment,
        version: int,
        rule: str,
        alpha: float,
        reference_step: int | None,
        g: int = 0,
        time_s: float | None = None,
    ) -> None:
        """Absorb the syncer's fragment, remember it as the base of p, and renew the host copy of p.

        ``theta`` (size,) is ``version`` of p, and copied unless that is done. ``rule`` is one of
        `workbench.algorithms.folds.FOLDS`; a blend keeps the share ``alpha`` of the learner's own parameters. A
        delay-corrected fold counts from the copy captured after own step ``reference_step``, without one from the base,
        or, if the syncer's fragment was never folded before, from the parameters as they are. `LookupError` if that
        copy is not kept. ``rule`` may also be a custom fold, which is told the global step ``g`` and the run's
        ``time_s``. With an ``alpha`` of 0 it is not called, and keeps its state.
        """
        base = (theta if isinstance(theta, IncomingFragment) else self.incoming(p, theta)).theta
        memory = self._memories[p].pop(OF_FOLD, b"")
        if rule not in FOLDS and alpha == 0:
            self._memories[p][OF_FOLD] = memory
            self._write(p, base)
        elif rule not in FOLDS:
            ctx = self._fold_context(p, g, version, reference_step, time_s)
            with LogCollector() as collector:
                folded, self._memories[p][OF_FOLD] = self._custom_fold(rule, base, ctx, memory)
            self.logged += [{**entry, "fold": [p, version]} for entry in collector.entries]
            self._write(p, folded)
        elif rule == "overwrite":  # nothing of the learner's own is left in it
            self._write(p, base)
        else:
            local = self._read(p)
            self._write(p, FOLDS[rule](local, base, self._reference(p, local, reference_step), alpha))
        self.trainer.remember_fold(self._layouts[p].names)
        if self._has_trigger:
            self._note_update(p, base, version)
        self._bases[p] = self._received[p] = base
        self.base_versions[p] = version
        self._due[p] = {}
        self._gradient.clear()
        self.publish_fragment(p)

    def _fold_context(
        self, p: int, g: int, version: int, reference_step: int | None, time_s: float | None
    ) -> FoldContext:
        base = self._bases[p]
        if base is None:
            raise LookupError(f"fragment {p} has no base; a process takes in its first update by an overwrite")
        sent = None if reference_step is None else read_only(self._reference(p, base, reference_step))
        common = self._context(p, sub_seed(self.seed, "fold", p, version), g, version, time_s)
        delay = None if reference_step is None else self._n - reference_step
        return FoldContext(**vars(common), base=read_only(base), sent=sent, delay=delay)

    def _custom_fold(self, rule: str, update: np.ndarray, ctx: FoldContext, memory: bytes) -> tuple[np.ndarray, bytes]:
        """Return the next fragment (size,) and the fold's packed state; after its error, the update and the old state.

        `RuleFailed` if the function cannot be loaded or takes too long, since a replay would not fail in the same way.
        """
        try:
            folded, memory = apply_fold(rule, self._read(ctx.fragment), read_only(update), ctx, memory)
        except RuleFailed as error:
            if isinstance(error.__cause__, ConfigError | TimeLimitExceeded):
                raise
            self._fold_error = str(error)
            return update, memory
        return _own_copy(folded), memory  # a device may use it in place, and the function may write it again

    def _context(self, p: int, seed: int, step: int, version: int, time_s: float | None) -> PartContext:
        return learner_context(
            self.config, self._layouts[p], p, seed=seed, learner=self.learner, step=step, version=version, time_s=time_s
        )

    def _note_update(self, p: int, base: np.ndarray, version: int) -> None:
        """Keep the step to a new base, if all learners that know it have the same."""
        before = self._bases[p]
        if before is not None and version == self.base_versions[p] + 1:
            self._last_updates[p] = base - before
        elif version != self.base_versions[p]:
            self._last_updates.pop(p, None)

    def weights(self) -> list[np.ndarray]:
        """Return the params as copies, flat float32 (size,) for each fragment."""
        return [self._read(p) for p in range(len(self._layouts))]

    def digest(self) -> int:
        """Return the xxh3-64 of all fragments end to end, without a copy of the whole model."""
        hasher = xxhash.xxh3_64()
        for p in range(len(self._layouts)):
            hasher.update(self._read(p).data)
        return hasher.intdigest()

    def _read(self, p: int) -> np.ndarray:
        return flatten(self.trainer.params, self._layouts[p])

    def _write(self, p: int, flat: np.ndarray) -> None:
        self.trainer.write(unflatten(flat, self._layouts[p]))

    def _reference(self, p: int, now: np.ndarray, step: int | None) -> np.ndarray:
        if step is not None:
            captured = self._captured[p].get(step)
            if captured is None:
                raise LookupError(
                    f"no copy of fragment {p} captured after local step {step} is kept; kept are those of steps "
                    f"{sorted(self._captured[p])}; release copies only when their contribution is settled"
                )
            return captured
        base = self._bases[p]
        return now if base is None else base
