"""The arrays behind a learner's state machine: its steps, captures and folds, and the copies that these need.

Fragments are passed as flat float32 arrays (size,). A fragment's *base* is the syncer's version that was folded last.
A *capture* is a fragment's copy that answers a pull. A *trigger* decides whether a fragment is merged.
A *part* is a codec, a fold or a trigger. Its state from call to call is packed in bytes, which are empty for no state.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Mapping
from functools import cached_property, partial
from typing import Any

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
from workbench.protocol.records import FOLD_ERROR, PART_ELAPSED, PART_TIME
from workbench.protocol.settings import captures_when_due
from workbench.training.checkpoints.states import OF_FOLD, OF_TRIGGER, TAKEN, StateArrays, StateReferences
from workbench.training.fragment_copies import CapturedPayload, HostCopy, IncomingFragment, copy_aligned
from workbench.training.gradients import PendingGradient, SyncerOptimizer, inner_step_of
from workbench.training.part_contexts import encode_context, learner_context
from workbench.training.script.buffers import RecycledBuffers
from workbench.training.trainer import Program, StepResult, Trainer

TENSORS = "tensors"
"""Name of the digests of a learner's tensors among the metrics of a step."""


class LearnerArithmetic:
    """Executor of the actions of a learner's machine that need arrays; its ``trainer`` has params and opt_state.

    Other threads may call `capture`, `fetch`, `forget`, `copy_incoming` and `decode_update` at any moment, the rest
    only between steps. With ``inner.payload = gradient`` it publishes its pending gradient in place of the params, and
    has no opt_state.

    Parameters
    ----------
    config
        The run's settings.
    learner
        The learner's id.
    program
        The run's model, which makes the trainer. That has no weights before `load` or `restore`.
    fragmentation
        The tensors of each fragment.
    """

    def __init__(self, config: RunConfig, learner: int, program: Program, fragmentation: Fragmentation) -> None:
        self.config = config
        self.learner = learner
        self.seed = config.seed  # of ``ctx.key`` in its codec, fold and trigger
        self.program = program
        self.fragmentation = fragmentation
        self.trainer: Trainer = program.trainer(learner, config.inner)

        fragments = range(config.fragments)
        self._layouts = [fragmentation.layout(fragment) for fragment in fragments]
        self._offsets = offsets(config.fragments, config.period, config.first_round)
        self._captures_when_due = captures_when_due(config)
        self._sends_gradient = config.inner.payload == "gradient"
        self._is_scripted = bool(config.script.command)
        self._has_trigger = config.trigger != ALWAYS

        self._local_step = 0  # the last one that has ended
        self._published = HostCopy(config.fragments)
        self._pending_gradient = PendingGradient(self._layouts[0].names)  # such a run has only one fragment
        self._buffers = RecycledBuffers()  # for the captures of a script

        # By fragment
        self._bases: list[np.ndarray | None] = [None] * config.fragments
        self.base_versions = [-1] * config.fragments  # -1 without a base, as in the machine
        self._last_received: dict[int, np.ndarray] = {}  # the base, or before the first fold what was adopted
        self._last_updates: dict[int, np.ndarray] = {}  # the base minus the version before it, for a trigger

        # By fragment, then by local step
        self._captured: list[dict[int, np.ndarray]] = [{} for _ in fragments]
        self._due_copies: list[dict[int, np.ndarray]] = [{} for _ in fragments]  # see `keep_due`
        self._sent_payloads: list[dict[int, CapturedPayload]] = [{} for _ in fragments]  # only under an all-gather
        # The codec's state after each capture. Three keys are no steps: TAKEN has its state after the last merged
        # capture, OF_FOLD the state of a custom fold, and OF_TRIGGER that of the trigger.
        self._part_states: list[dict[int, bytes]] = [{} for _ in fragments]

        # For the next step and its record
        self._result_faults: list[tuple[int, Corruption]] = []  # each with its fragment
        self._fold_error_message: str | None = None  # of a custom fold
        self.logged: list[LogEntry] = []  # by folds and the trigger

    def close(self) -> None:
        """End the trainer's processes."""
        self.trainer.close()

    # Steps

    def make_step(self, order: StartStep, meanwhile: Callable[[], object] = lambda: None) -> StepResult:
        """Make one inner step, and prepare for the pull of the fragment whose round is at the next global step.

        Parameters
        ----------
        order
            Its local step, from 1, chooses the batch, and its global step the place on the schedule. A batch size or
            accumulation of 0 is that of the configuration. A new shape of batch is compiled when it first comes.
        meanwhile
            Called when the device has begun, and Python would only wait for it.

        Returns
        -------
        StepResult
            The trainer's result. Its ``measures`` also hold what folds and the trigger reported since the last step.
        """
        time_s = order.time_s if self._optimizer_takes_context else None
        result = self.trainer.step(*self._make_trainer_arguments(order), meanwhile, time_s, order.decay_steps)
        if time_s is not None:
            result.measures[PART_TIME] = time_s  # so that a replay tells a custom optimiser the same time
        self._local_step = order.step

        if self._sends_gradient:
            self._pending_gradient.add(self.trainer.descent, result.tokens)  # descent is the negative grads
            fragment = None
        else:
            fragment = self._find_due_fragment(order.global_step + 1)

        # The last changes to the params, before anything copies them.
        if fragment is not None and self.config.inner.has_stages:
            self.trainer.drain()  # applies the grads that a pipeline still delays
        while self._result_faults:
            faulty_fragment, poison = self._result_faults.pop(0)
            self._poison_result(faulty_fragment, poison)

        # The due fragment will be pulled soon. For a script, the machine orders such copies itself.
        if fragment is not None and not self.trainer.in_host_memory and not self._is_scripted:
            self.trainer.copy_to_host(self._layouts[fragment].names)
        self.keep_due(order.global_step)  # acts only with capture_at = due

        # From this summary, the syncer's trigger decides whether the round merges.
        if fragment is not None and self._has_trigger:
            with LogCollector() as collector:
                result.measures.update(self._summarize_drift(fragment, order))
            self.logged += collector.entries

        if self.logged:
            result.measures.update(with_entries(result.measures, self.logged))
            self.logged = []
        if self._fold_error_message:
            result.measures[FOLD_ERROR] = self._fold_error_message
            self._fold_error_message = None
        if self._is_audited_step(order.step):
            result.measures[TENSORS] = self.digest_tensors()
        return result

    def dispatch_step(self, order: StartStep) -> None:
        """Let the device start on the next `make_step`; until that call the step counts as in progress."""
        time_s = order.time_s if self._optimizer_takes_context else None
        self.trainer.begin_step(*self._make_trainer_arguments(order), time_s, order.decay_steps)

    def step(
        self,
        n: int,
        g: int,
        rate_scale: float = 1.0,
        batch: int | None = None,
        accumulation: int | None = None,
        meanwhile: Callable[[], object] = lambda: None,
    ) -> StepResult:
        """Call `make_step` with plain arguments, in place of a machine's order.

        Parameters
        ----------
        n, g
            The local step, from 1, and the global step.
        rate_scale
            Factor on the schedule's learning rate.
        batch, accumulation
            Sequences in a micro-batch, and the number of micro-batches; by default those of the configuration.
        meanwhile
            Called when the device has begun.
        """
        if batch is None:
            batch = self.config.inner.batch
        if accumulation is None:
            accumulation = self.config.inner.accumulation
        order = StartStep(step=n, global_step=g, batch=batch, accumulation=accumulation, rate_scale=rate_scale)
        return self.make_step(order, meanwhile)

    def begin_step(self, n: int, g: int, rate_scale: float, batch: int, accumulation: int) -> None:
        """Call `dispatch_step` with plain arguments, in place of a machine's order.

        Parameters
        ----------
        n, g, rate_scale, batch, accumulation
            The arguments with which `step` will be called next.
        """
        order = StartStep(step=n, global_step=g, batch=batch, accumulation=accumulation, rate_scale=rate_scale)
        self.dispatch_step(order)

    @cached_property
    def _optimizer_takes_context(self) -> bool:
        """Whether this learner runs a custom optimiser that has a ``ctx``, and so is told the run's time."""
        if self._sends_gradient:  # the syncer runs the optimiser
            return False
        return optimizer_takes_context(self.config.inner.optimizer)

    def _make_trainer_arguments(self, order: StartStep) -> tuple[int, int, float, int, int]:
        """Return the leading arguments of `Trainer.step`, with the configured sizes where an order has 0."""
        schedule_step = max(order.global_step + order.schedule_offset, 0)
        batch = order.batch
        if not batch:
            batch = self.config.inner.batch
        accumulation = order.accumulation
        if not accumulation:
            accumulation = self.config.inner.accumulation
        return order.step, schedule_step, order.rate_scale, batch, accumulation

    def _find_due_fragment(self, global_step: int) -> int | None:
        """Return the fragment that has a round at this global step, or None."""
        fragment = due_fragment(global_step, self._offsets, self.config.period)
        return fragment if fragment >= 0 else None

    def keep_due(self, global_step: int) -> None:
        """With ``capture_at = due``, copy the params of the fragment whose round is at ``global_step + 1``.

        A later pull can read the copy, until the fragment is replaced or its next round comes.
        """
        if not self._captures_when_due:
            return
        fragment = self._find_due_fragment(global_step + 1)
        if fragment is not None:
            self._due_copies[fragment] = {self._local_step: self._read_fragment(fragment)}

    def _summarize_drift(self, fragment: int, order: StartStep) -> dict[str, Any]:
        """Let the trigger summarise a fragment's drift: its params minus the syncer's version that was folded last.

        The result is metrics for the step's record, by which the syncer decides whether to merge. A summary that is not
        finite is left out, and an error of the trigger takes its place. The call advances the trigger's state.
        """
        base = self._bases[fragment]
        if base is None:
            return {}

        trigger = self.config.trigger
        base_version = self.base_versions[fragment]
        part_context = self._make_part_context(
            fragment,
            seed=sub_seed(self.seed, "trigger", fragment),
            global_step=order.global_step + 1,
            version=base_version + 1,
            time_s=order.time_s,
            elapsed=order.elapsed,
        )
        ctx = DriftContext(**vars(part_context), last_update=self._last_updates.get(fragment))
        trigger_state = self._part_states[fragment].get(OF_TRIGGER, b"")

        metrics: dict[str, Any] = {SUMMARY_OF: [fragment, base_version]}
        if order.time_s is not None and read_part(trigger).digest:  # only a custom part has a digest
            metrics[PART_TIME] = order.time_s
            if order.elapsed is not None:
                metrics[PART_ELAPSED] = order.elapsed

        try:
            if not reads_drift(trigger):
                return {}
            drift = self._read_fragment(fragment) - base
            if not is_sound(drift):
                return metrics
            summary, trigger_state = summary_of(trigger, drift, ctx, trigger_state, order.keeps_variables)
        except RuleFailed as error:
            metrics[SUMMARY_ERROR] = str(error)
            return metrics

        self._part_states[fragment][OF_TRIGGER] = trigger_state
        if has_variables(trigger_state):
            metrics[HAS_VARIABLES] = 1
        if np.isfinite(summary).all():
            metrics[SUMMARY] = summary
        return metrics

    def _is_audited_step(self, local_step: int) -> bool:
        """Return whether a step records the digests of all tensors, as one in ``audit_every`` does, drawn by seed."""
        audit_every = self.config.audit_every
        if audit_every <= 0:
            return False
        draw = sub_seed(self.config.seed, "audit", self.learner, local_step)
        return draw % audit_every == 0

    def digest_tensors(self) -> list[int]:
        """Return a digest of every tensor of the params, or of the pending gradient, in the order of their names.

        An audit compares them to find the tensors that were computed wrongly.
        """
        digests = []
        for _name, tensor in sorted(self._outgoing_tensors.items()):
            digest_64_bits = digest(np.asarray(tensor))
            digests.append(digest_64_bits >> 16)  # 48 bits stay exact, even in a format that stores them as float64
        return digests

    # Contributions

    @property
    def _outgoing_tensors(self) -> Mapping[str, Any]:
        """Tensors that a contribution is made of, by name: the params, or the pending gradient."""
        if self._sends_gradient:
            return self._pending_gradient.tensors
        return self.trainer.params

    def publish(self) -> None:
        """Let pulls read all fragments as they are now, also during the next step. This copies no values."""
        for fragment in range(len(self._layouts)):
            self.publish_fragment(fragment)

    def publish_fragment(self, fragment: int) -> None:
        """Let pulls read a fragment as it is now, also during the next step. This copies no values."""
        tensors_by_name = self._outgoing_tensors
        if not tensors_by_name:  # no gradient is pending
            self._published.publish(fragment, tensors=(), step=self._local_step)
            return
        tensors = [tensors_by_name[name] for name in self._layouts[fragment].names]
        self._published.publish(fragment, tensors, self._local_step)

    def fetch(self, fragment: int) -> None:
        """Bring a published fragment into host memory, so that `capture` waits for no transfer."""
        if self._is_scripted or self._due_copies[fragment]:  # `copy_to_host` or `keep_due` makes these copies
            return
        self._published.fetch(fragment)

    def copy_to_host(self, fragments: Iterable[int]) -> None:
        """Copy fragments out of a user's training script between two steps, for pulls during the next one."""
        tensor_names: list[str] = []
        for fragment in fragments:
            tensor_names += self._layouts[fragment].names
        self.trainer.copy_to_host(tensor_names)

    def capture(
        self,
        fragment: int,
        local_step: int,
        codec: str,
        poison: Corruption | None = None,
        time_s: float | None = None,
        elapsed: float | None = None,
    ) -> CapturedPayload:
        """Encode a fragment for the syncer, and keep its values until `forget`, for a fold that keeps later progress.

        Parameters
        ----------
        fragment, local_step
            The fragment, and the step after which it was published or kept by `keep_due`.
        codec
            The codec as a setting names it, such as ``f32`` or ``topk(share=0.1)``.
        poison
            A fault that corrupts what is sent, but neither the kept values nor the codec's state.
        time_s, elapsed
            The run's time [s] and the spent share of its budget, for a custom codec.

        Raises
        ------
        LookupError
            If the fragment is not kept as of that step, or the codec needs a base and there is none.
        RuleFailed
            If a custom codec raises, or returns anything but bytes of an allowed length.
        """
        values = self._read_published(fragment, local_step)
        self._captured[fragment][local_step] = values

        codec_state = self._part_states[fragment].get(TAKEN, b"")  # as the last merged contribution left it
        base = self._bases[fragment]
        if self._sends_gradient:  # a gradient is sent as its difference to zero
            base = np.zeros_like(values)
        ctx = None
        if codec not in CODECS:  # the compiled codecs take no context
            layout = self._layouts[fragment]
            base_version = self.base_versions[fragment]
            ctx = encode_context(
                self.config,
                layout,
                fragment,
                self.learner,
                local_step,
                base_version,
                time_s,
                elapsed,
                run_seed=self.seed,
            )

        with LogCollector() as collector:
            if self._is_scripted and codec == "f32":  # no further copy: the buffer is aligned, and nobody writes it
                encoded = EncodedContribution(values)
            else:
                encoded = encode_contribution(fragment, values, base, codec, codec_state, ctx)
        self._part_states[fragment][local_step] = encoded.memory  # the codec's next state, such as error feedback

        if poison is None:
            payload = encoded.payload
        else:  # depending on its kind, the fault acts before or after the codec
            corrupted = corrupt_values(values, base, poison)
            encoded = encode_contribution(fragment, corrupted, base, codec, codec_state, ctx)
            del corrupted  # as large as the fragment
            payload = corrupt_payload(encoded.payload, poison)

        captured = CapturedPayload(
            payload=payload,
            digest=digest(encoded.payload),
            nbytes=payload.nbytes,
            sound=is_sound(values),
            error=encoded.error,
            logged=tuple(collector.entries),
        )
        if self.config.topology == ALL_GATHER and codec != WHOLE:  # the UPDATE will bring only those of the others
            self._sent_payloads[fragment][local_step] = captured
        return captured

    def _read_published(self, fragment: int, local_step: int) -> np.ndarray:
        """Return a fragment (size,) after a local step: from the published tensors, or else `keep_due`'s copy."""
        due_copies = self._due_copies[fragment]  # read once, since the training thread may replace the dict
        if local_step in due_copies and local_step != self._published.get_step(fragment):
            return due_copies[local_step]

        buffer = None
        if self._is_scripted:
            buffer = self._buffers.take(self._layouts[fragment].size)
        return self._published.read(fragment, local_step, out=buffer)

    def forget(self, fragment: int, local_step: int, taken: bool = False) -> None:
        """Drop what `capture` has kept, if anything.

        Parameters
        ----------
        fragment, local_step
            The arguments of that capture.
        taken
            Whether the syncer has merged it. Only then does the codec go on from the state that this capture left.
        """
        self._captured[fragment].pop(local_step, None)
        self._sent_payloads[fragment].pop(local_step, None)
        codec_state = self._part_states[fragment].pop(local_step, None)
        if taken and codec_state is not None:
            self._part_states[fragment][TAKEN] = codec_state

    # Updates

    def copy_incoming(self, theta: np.ndarray) -> IncomingFragment:
        """Copy a fragment of the syncer (size,) for a later fold; this touches no device."""
        values = np.asarray(theta, np.float32)
        return IncomingFragment(copy_aligned(values))

    def get_base(self, fragment: int) -> tuple[np.ndarray, int] | None:
        """Return the values (size,) and the number of the version that was folded last; None before the first fold."""
        values = self._bases[fragment]
        if values is None:
            return None
        return values, self.base_versions[fragment]

    def decode_update(
        self, fragment: int, base: tuple[np.ndarray, int], payload: np.ndarray, version: int
    ) -> IncomingFragment:
        """Rebuild the syncer's fragment from an UPDATE that brings only differences.

        Parameters
        ----------
        fragment
            Index of the fragment.
        base
            The version to start from, as `get_base` returns it.
        payload
            The differences, uint8 (nbytes,). Under an all-gather they are contributions, whose merge is repeated here.
        version
            The UPDATE's version. `ValueError` is raised unless the differences lead to the syncer's bits of it.
        """
        layout = self._layouts[fragment]
        base_values, base_version = base
        if self.config.topology == ALL_GATHER:
            sent_payloads = self._sent_payloads[fragment].copy()  # another thread may capture meanwhile
            own_payloads = {sent.digest: sent.payload for sent in sent_payloads.values()}
            merge_fn = partial(repeat_merge, fragment, layout, self._syncer_optimizer, own_payloads)
            theta, reached_version = follow_differences(fragment, base_values, base_version, payload, merge_fn)
        else:
            codec = self.config.update_codec
            theta, reached_version = apply_differences(fragment, layout, base_values, base_version, payload, codec)

        if reached_version != version:
            raise ValueError(
                f"the differences of fragment {fragment} lead to version {reached_version}; expected {version}"
            )
        return self.copy_incoming(theta)

    @cached_property
    def _syncer_optimizer(self) -> SyncerOptimizer | None:
        """The optimiser that the syncer applies to merged gradients, to repeat its merges; None if params are sent."""
        return inner_step_of(self.config, self.fragmentation)

    def fold(
        self,
        fragment: int,
        theta: np.ndarray | IncomingFragment,
        version: int,
        rule: str,
        alpha: float,
        reference_step: int | None,
        global_step: int = 0,
        time_s: float | None = None,
        elapsed: float | None = None,
    ) -> None:
        """Fold the syncer's fragment into the params, keep it as the new base, and publish the result.

        The optimiser's moments stay as they are. With the learner's params ``local``, the built-in rules give:

        - ``overwrite``: theta, as in the paper's Algorithm 1 (arXiv 2604.21428);
        - ``blend``: alpha local + (1 - alpha) theta;
        - ``delay_corrected``: theta + (local - reference).

        Parameters
        ----------
        fragment
            Index of the fragment.
        theta, version
            The syncer's values, float32 (size,), and their version. A plain array is copied first.
        rule
            One of the rules above, or a custom fold.
        alpha
            The share that a blend keeps. For a custom fold, 0 means to overwrite without calling it.
        reference_step
            Local step of the contribution that is the reference; `LookupError` if that is needed and not kept.
            With None the reference is the version folded last, or ``local`` before the first fold.
        global_step, time_s, elapsed
            The learner's global step, the run's time [s] and the spent share of its budget, for a custom fold.
        """
        incoming = theta if isinstance(theta, IncomingFragment) else self.copy_incoming(theta)
        update = incoming.theta

        part_states = self._part_states[fragment]
        fold_state = part_states.pop(OF_FOLD, b"")  # a built-in rule discards the state of a custom fold
        if rule == "overwrite":
            folded = update
        elif rule in FOLDS:
            local = self._read_fragment(fragment)
            folded = FOLDS[rule](local, update, self._get_reference(fragment, local, reference_step), alpha)
        elif alpha == 0:
            folded = update
            part_states[OF_FOLD] = fold_state
        else:
            ctx = self._make_fold_context(fragment, global_step, version, reference_step, time_s, elapsed)
            with LogCollector() as collector:
                folded, part_states[OF_FOLD] = self._call_custom_fold(rule, update, ctx, fold_state)
            self.logged += [{**entry, "fold": [fragment, version]} for entry in collector.entries]
        self._write_fragment(fragment, folded)
        self.trainer.remember_fold(self._layouts[fragment].names)

        if self._has_trigger:
            self._remember_last_update(fragment, update, version)
        self._bases[fragment] = update
        self._last_received[fragment] = update
        self.base_versions[fragment] = version
        self._due_copies[fragment] = {}
        self._pending_gradient.clear()
        self.publish_fragment(fragment)

    def _get_reference(self, fragment: int, local: np.ndarray, reference_step: int | None) -> np.ndarray:
        """Return the values (size,) from which a fold counts the learner's progress to its params ``local``.

        They are the params that it contributed after local step ``reference_step``, or else the version folded last.
        """
        if reference_step is not None:
            return self._get_captured(fragment, reference_step)
        base = self._bases[fragment]
        if base is None:  # no progress counts before the first fold
            return local
        return base

    def _get_captured(self, fragment: int, local_step: int) -> np.ndarray:
        """Return the values (size,) that `capture` has kept of a fragment after a local step."""
        values = self._captured[fragment].get(local_step)
        if values is None:
            raise LookupError(
                f"no copy of fragment {fragment} captured after local step {local_step} is kept; kept are those of "
                f"steps {sorted(self._captured[fragment])}; release copies only when their contribution is settled"
            )
        return values

    def _make_fold_context(
        self,
        fragment: int,
        global_step: int,
        version: int,
        reference_step: int | None,
        time_s: float | None,
        elapsed: float | None,
    ) -> FoldContext:
        """Return the ``ctx`` of a custom fold. ``reference_step`` is the merged contribution's local step, if any."""
        base = self._bases[fragment]  # the syncer's version that was folded last
        if base is None:
            raise LookupError(f"fragment {fragment} has no base; a process takes in its first update by an overwrite")

        sent = None
        delay_steps = None
        if reference_step is not None:
            sent = read_only(self._get_captured(fragment, reference_step))
            delay_steps = self._local_step - reference_step

        seed = sub_seed(self.seed, "fold", fragment, version)
        part_context = self._make_part_context(fragment, seed, global_step, version, time_s, elapsed)
        return FoldContext(**vars(part_context), base=read_only(base), sent=sent, delay=delay_steps)

    def _make_part_context(
        self, fragment: int, seed: int, global_step: int, version: int, time_s: float | None, elapsed: float | None
    ) -> PartContext:
        """Return the fields of ``ctx`` that a custom fold and a trigger have in common."""
        return learner_context(
            self.config,
            self._layouts[fragment],
            fragment,
            seed=seed,
            learner=self.learner,
            step=global_step,
            version=version,
            time_s=time_s,
            elapsed=elapsed,
        )

    def _call_custom_fold(
        self, rule: str, update: np.ndarray, ctx: FoldContext, fold_state: bytes
    ) -> tuple[np.ndarray, bytes]:
        """Return the folded fragment (size,) and the fold's next packed state.

        ``update`` is the syncer's params, not a difference.
        If the function fails, the result is the update and the old state, and the next step records the error. But
        `RuleFailed` is raised if it cannot be loaded or takes too long, since a replay would not fail in the same way.
        """
        try:
            folded, next_state = apply_fold(rule, self._read_fragment(ctx.fragment), read_only(update), ctx, fold_state)
        except RuleFailed as error:
            if isinstance(error.__cause__, ConfigError | TimeLimitExceeded):
                raise
            self._fold_error_message = str(error)
            return update, fold_state

        # A copy, since a device may use the array in place, and the function may write its own again.
        return copy_aligned(folded), next_state

    def _remember_last_update(self, fragment: int, new_base: np.ndarray, new_version: int) -> None:
        """Keep the syncer's new params minus its previous ones, for the trigger's ``ctx.last_update``.

        A learner that has skipped a version keeps none, so that all learners that have one have the same.
        """
        old_base = self._bases[fragment]
        old_version = self.base_versions[fragment]
        if old_base is not None and new_version == old_version + 1:
            self._last_updates[fragment] = new_base - old_base
        elif new_version != old_version:
            self._last_updates.pop(fragment, None)

    # Whole states

    def load(self, flat_fragments: list[np.ndarray]) -> None:
        """Set all params to copies of fragments (size,), with a fresh opt_state. None counts as the syncer's."""
        for fragment, values in enumerate(flat_fragments):
            self.adopt(fragment, values)
        self.reset_opt_state()

    def adopt(self, fragment: int, values: np.ndarray) -> None:
        """Set a fragment to a copy of values (size,) that are not from the syncer.

        This drops the version that was folded last, the copies for pulls, and the states of codec, fold and trigger.
        """
        self._last_received[fragment] = copy_aligned(values)
        self._write_fragment(fragment, self._last_received[fragment])
        self.trainer.remember_fold(self._layouts[fragment].names)

        self._bases[fragment] = None
        self.base_versions[fragment] = -1
        self._last_updates.pop(fragment, None)
        self._captured[fragment].clear()
        self._sent_payloads[fragment].clear()
        self._due_copies[fragment] = {}
        self._part_states[fragment].clear()
        self._pending_gradient.clear()

    def adopt_peer(self, state: StateArrays, fragments: list[int]) -> None:
        """Take a peer's opt_state, and its params of these fragments, which count as no version of the syncer.

        The state of another model or optimiser raises `ValueError`.
        """
        self.load_opt_state(state.moments)
        for fragment in fragments:
            self.adopt(fragment, state.parameters[fragment])

    def renew(self) -> None:
        """Replace a corrupt state: each fragment goes back to the values last received, with a fresh opt_state."""
        for fragment, values in self._last_received.items():
            self._write_fragment(fragment, values)
            self._due_copies[fragment] = {}
            self._part_states[fragment].clear()
        self._pending_gradient.clear()
        self.reset_opt_state()

    def reset_opt_state(self) -> None:
        self.trainer.set_opt_state(None)

    def read_opt_state(self) -> list[np.ndarray]:
        """Return the leaves of the opt_state on the host. The caller must not write them."""
        return [np.asarray(leaf) for leaf in self.trainer.opt_state()]

    def load_opt_state(self, leaves: list[np.ndarray]) -> None:
        """Copy the opt_state from a result of `read_opt_state`; `ValueError` for that of another model or optimiser."""
        if self._sends_gradient:  # any leaves are a pending gradient, which needs its own counters: see `restore`
            return
        self.trainer.set_opt_state(leaves)

    def is_sound(self, state: StateArrays) -> bool:
        """Return whether a state, this learner's or a peer's, shows no corruption.

        Its params must be finite and below 2^63. The trainer judges ``state.moments``, all leaves of the opt_state.
        """
        return all(map(is_sound, state.parameters)) and self.trainer.accepts(state.moments)

    def hold(self, captured: Iterable[tuple[int, int]] | None = None) -> StateReferences:
        """Return references to the learner's present state, which another thread may read while training goes on.

        Parameters
        ----------
        captured
            None for a peer, which gets only params and opt_state. For a checkpoint, the (fragment, local step) of the
            contributions that belong to it; `LookupError` is raised if one is not kept. A checkpoint also gets the
            versions folded last, the copies of `keep_due`, the states of codec, fold and trigger, and any pending
            gradient.
        """
        params = self.trainer.held_params()
        opt_state = self.trainer.opt_state()
        if captured is None:
            return StateReferences(tensors=params, moments=opt_state, bases={}, captured={})

        bases = {fragment: base for fragment, base in enumerate(self._bases) if base is not None}
        captures = {(fragment, step): self._captured[fragment][step] for fragment, step in captured}

        part_states = {}
        for fragment, states_by_key in enumerate(self._part_states):
            for key, part_state in states_by_key.items():  # a key is one of these three, or the step of a capture
                is_needed = key in (TAKEN, OF_FOLD, OF_TRIGGER) or (fragment, key) in captures
                if part_state and is_needed:
                    part_states[fragment, key] = part_state

        due_copies = {}
        for fragment, copies_by_step in enumerate(self._due_copies):
            for step, values in copies_by_step.items():
                due_copies[fragment, step] = values

        return StateReferences(
            tensors=params,
            moments=[*opt_state, *self._pending_gradient.leaves()],
            bases=bases,
            captured=due_copies | captures,
            coded=part_states,
        )

    def restore(self, state: StateArrays, local_step: int, base_versions: list[int]) -> None:
        """Restore and publish the learner's whole state from a checkpoint.

        Parameters
        ----------
        state
            The arrays that `hold` gave the checkpoint. Those of another model or optimiser raise `ValueError`.
        local_step
            The step after which they were taken.
        base_versions
            The version of each fragment that had been folded last, -1 for none.
        """
        # All arrays are copied, since a view would keep the checkpoint's file on the disk after its removal.
        self.load(state.parameters)
        self.load_opt_state(state.moments)
        if self._sends_gradient:
            self._pending_gradient.restore([leaf.copy() for leaf in state.moments])
        self._local_step = local_step

        bases = {fragment: copy_aligned(base) for fragment, base in state.bases.items()}
        self._bases = [bases.get(fragment) for fragment in range(len(self._layouts))]
        self._last_received |= bases
        self.base_versions = list(base_versions)

        for (fragment, step), stored_values in state.captured.items():
            values = copy_aligned(stored_values)
            self._captured[fragment][step] = values
            if self._captures_when_due:  # only the machine knows which of them a PULL may still ask for
                self._due_copies[fragment][step] = values
        for (fragment, key), part_state in state.coded.items():  # the states of codec, fold and trigger
            self._part_states[fragment][key] = part_state.tobytes()

        self.publish()

    # Numeric faults

    def poison(self, fragment: int, poison: Corruption, part: int = WEIGHTS) -> None:
        """Inject a numeric fault into the learner itself. Pulls read the old values until it publishes again.

        Parameters
        ----------
        fragment
            The fragment whose tensors are hit.
        poison
            The change to their values.
        part
            WEIGHTS or OPT_STATE, which are corrupted now, or the GRADIENT or the RESULT of the next step.
        """
        layout = self._layouts[fragment]
        if part == GRADIENT:
            self.trainer.poison_gradient(layout, poison)
        elif part == RESULT:
            self._result_faults.append((fragment, poison))
        elif part == OPT_STATE:
            self.trainer.poison_opt_state(layout, poison)
        else:
            corrupted = corrupt_values(self._read_fragment(fragment), self._bases[fragment], poison)
            self._write_fragment(fragment, corrupted)

    def _poison_result(self, fragment: int, poison: Corruption) -> None:
        """Corrupt what a step has just made of a fragment: its params, or the pending gradient."""
        if not self._sends_gradient:
            self.poison(fragment, poison, WEIGHTS)
            return
        layout = self._layouts[fragment]
        gradient = flatten(self._pending_gradient.tensors, layout)
        corrupted = corrupt_values(gradient, base=None, poison=poison)
        self._pending_gradient.tensors = unflatten(corrupted, layout)

    # Params as flat fragments

    def weights(self) -> list[np.ndarray]:
        """Return the params as copies, flat float32 (size,) for each fragment."""
        return [self._read_fragment(fragment) for fragment in range(len(self._layouts))]

    def digest(self) -> int:
        """Return the xxh3-64 of all fragments end to end, without a copy of the whole model."""
        hasher = xxhash.xxh3_64()
        for fragment in range(len(self._layouts)):
            hasher.update(self._read_fragment(fragment).data)
        return hasher.intdigest()

    def _read_fragment(self, fragment: int) -> np.ndarray:
        """Return a flat copy (size,) of a fragment's present params, which may wait for the device."""
        return flatten(self.trainer.params, self._layouts[fragment])

    def _write_fragment(self, fragment: int, values: np.ndarray) -> None:
        """Replace a fragment's params by views of ``values`` (size,), which must never be written again."""
        tensors = unflatten(values, self._layouts[fragment])
        self.trainer.write(tensors)
