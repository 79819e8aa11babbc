"""Real arithmetic for the virtual-time driver, by the executors of real processes."""

from __future__ import annotations

from collections.abc import Sequence
from pathlib import Path
from typing import Any, NamedTuple

import msgspec
import numpy as np

from workbench.algorithms.corruption import Corruption
from workbench.algorithms.custom_parts import RuleFailed
from workbench.algorithms.digest import digest_of_weights
from workbench.algorithms.fragment_slots import RuleMemory, map_slots, slots_needed
from workbench.algorithms.fragments import FragmentLayout
from workbench.algorithms.gathered_updates import build_update_payload
from workbench.algorithms.jit import aligned
from workbench.algorithms.merge_orders import DecodedContribution
from workbench.algorithms.pages import trim_heap
from workbench.algorithms.recent_differences import RecentDifferences
from workbench.algorithms.syncer_arithmetic import OUTER_VECTORS, SyncerArithmetic
from workbench.config import RunConfig
from workbench.config.combinations import has_rows
from workbench.config.custom_code.loading import discard_instances
from workbench.config.requirements import ALL_GATHER
from workbench.faults.active import WEIGHTS
from workbench.models.numerics import numerics_of
from workbench.protocol.actions import Adopt, CopyState, Fold, Merge, StartStep, WriteCheckpoint
from workbench.protocol.events import MergeDone
from workbench.protocol.messages import Update
from workbench.protocol.records import RENEWED
from workbench.tape.run_folder import RunFolder
from workbench.training.checkpoints.checkpoint_files import (
    SYNCER,
    CheckpointDamaged,
    learner_part,
    why_unwritten,
)
from workbench.training.checkpoints.disk_arrays import is_large
from workbench.training.checkpoints.states import (
    StateArrays,
    SyncerArrays,
    from_bytes,
    learner_state,
    state_digest,
    syncer_part,
)
from workbench.training.inner_step.gradients import inner_step_of
from workbench.training.learner.fragment_copies import IncomingFragment
from workbench.training.learner_arithmetic import LearnerArithmetic
from workbench.training.script.trainer import ScriptTrainer
from workbench.training.trainer import Program, ValidationScores
from workbench.virtual.backend import CaptureOutput, PayloadStore, StepOutput
from workbench.virtual.checkpoint_stores import CheckpointStore, DiskCheckpointStore, Part


class InFlightContribution(NamedTuple):
    """A contribution in flight."""

    fragment: int
    base_version: int
    codec: str
    payload: Any
    digest: int
    learner: int = -1


class PartialCheckpoint(NamedTuple):
    """An unfinished checkpoint: the syncer's part, and the learners' so far."""

    syncer: SyncerArrays
    learners: dict[int, np.ndarray]


def _can_finish(learner: LearnerArithmetic) -> bool:
    """Return False for a script that has just been restarted: the code after its loop may use the loop's variables."""
    return not isinstance(learner.trainer, ScriptTrainer) or learner.trainer.has_stepped


class JaxBackend(PayloadStore):
    """Real training in virtual time: one executor per learner and one for the syncer, in one process.

    Without a folder or a `CheckpointStore`, no checkpoint is written. ``slots`` is the file of the committed fragments;
    by default they are in memory.
    """

    repeats_merges = False
    """Whether learners repeat the merges of an all-gather, as real ones do. In one process they would only compute the
    syncer's bits again, once for each learner."""
    is_parked = False
    """Whether its arrays lie on disk, for `workbench.replay.what_if.recompute.backend_copies`."""

    def __init__(
        self,
        config: RunConfig,
        program: Program,
        checkpoints: Path | CheckpointStore | None = None,
        slots: Path | None = None,
    ) -> None:
        super().__init__()
        discard_instances()
        self.config = config
        self.program = program
        self.fragmentation = program.fragmentation
        self.layouts: Sequence[FragmentLayout] = self.fragmentation.layouts()
        self.initial = program.initial_weights(config)
        count = slots_needed(config.anchor, config.anchors_kept)
        sizes = self.fragmentation.sizes
        mapped = map_slots(slots, sizes, count, OUTER_VECTORS) if slots is not None else None
        memory = RuleMemory(None if slots is None else RunFolder(slots.parent).memory)
        self._seed = config.seed
        self._inner_step = inner_step_of(config, self.fragmentation)
        self.syncer = SyncerArithmetic(
            self.fragmentation,
            self.initial,
            mapped,
            count,
            memory,
            self._inner_step,
            has_rows(config.topology),
            config.update_codec,
            RuleMemory() if config.topology == ALL_GATHER else None,
            protects_statistics=numerics_of(config.model).protects_statistics,
        )
        self._differences = RecentDifferences()
        self.learners: dict[int, LearnerArithmetic] = {}
        self._last_to_leave: LearnerArithmetic | None = None
        self.checkpoints: CheckpointStore | None = (
            DiskCheckpointStore(checkpoints, config.checkpoints_kept, config.machine.checkpoint_budget_gb)
            if isinstance(checkpoints, Path)
            else checkpoints
        )
        self.incomplete: dict[int, PartialCheckpoint] = {}
        self.current: list[np.ndarray] = [flat.copy() for flat in self.initial]

    def adopt(self, learner: int, source: str) -> int:
        arithmetic = self._new_learner(learner)
        arithmetic.state.load(self.initial)
        self.learners[learner] = arithmetic
        return arithmetic.params.digest()

    def drop(self, learner: int) -> None:
        if (dropped := self.learners.pop(learner, None)) is None:
            return
        if not _can_finish(dropped) or any(map(_can_finish, self.learners.values())):
            dropped.close()
            return
        if self._last_to_leave is not None:
            self._last_to_leave.close()
        self._last_to_leave = dropped

    def finish(self) -> None:
        """Give the program the final weights, and the trainer of a learner that was there at the end."""
        if isinstance(self.checkpoints, DiskCheckpointStore):
            self.checkpoints.clear()
        last = next(filter(_can_finish, self.learners.values()), self._last_to_leave)
        self.program.finish(self.judged(), None if last is None else last.trainer)

    def suspend_scripts(self) -> None:
        """End the learners' copies of a script, and keep their states. Only a deep copy can compute then."""
        if self._last_to_leave is not None:
            self._last_to_leave.close()
            self._last_to_leave = None
        for learner in self.learners.values():
            if isinstance(learner.trainer, ScriptTrainer):
                learner.params.trainer = learner.trainer.suspend()  # type: ignore[assignment]

    def _new_learner(self, learner: int) -> LearnerArithmetic:
        """Return a learner without weights, after the end of the processes that it replaces."""
        for replaced in (self.learners.pop(learner, None), self._last_to_leave):
            if replaced is not None:
                replaced.close()
        self._last_to_leave = None
        arithmetic = LearnerArithmetic(self.config, learner, self.program, self.fragmentation, self.meshes.get(learner))
        arithmetic.contexts.seed = self._seed
        return arithmetic

    def reseed(self, seed: int) -> None:
        """Derive ``ctx.key`` from another seed from now on, in the learners' parts and the syncer's inner optimiser."""
        self._seed = seed
        for arithmetic in self.learners.values():
            arithmetic.contexts.seed = seed
        if self._inner_step is not None:
            self._inner_step.seed = seed

    def begin_step(self, learner: int, order: StartStep) -> None:
        """Give the device a step at its start, so that it has work while the host captures, checks and merges."""
        if len(self.learners) <= self.program.concurrent_steps:
            self.learners[learner].dispatch_step(order)

    def step(self, learner: int, order: StartStep) -> StepOutput:
        return StepOutput(*self.learners[learner].make_step(order))

    def publish(self, learner: int, fragment: int) -> None:
        """See `Backend.publish`; a fold renews the host copy of its fragment itself."""
        if fragment < 0:
            self.learners[learner].publisher.publish()

    def capture(
        self,
        learner: int,
        fragment: int,
        step: int,
        codec: str,
        poison: Corruption | None,
        time_s: float | None = None,
        elapsed: float | None = None,
    ) -> CaptureOutput:
        executor = self.learners[learner]
        try:
            captured = executor.contributions.capture(fragment, step, codec, poison, time_s, elapsed)
        except RuleFailed as error:
            return CaptureOutput(0, 0, -1, True, str(error))
        base_version = executor.bases.versions[fragment]
        handle = self.keep(
            InFlightContribution(fragment, base_version, codec, captured.payload, captured.digest, learner)
        )
        return CaptureOutput(
            captured.digest,
            captured.nbytes,
            handle,
            captured.sound,
            error=captured.error,
            logged=captured.logged or msgspec.UNSET,
        )

    def poison(self, learner: int, fragment: int, poison: Corruption, part: int = WEIGHTS) -> None:
        self.learners[learner].faults.poison(fragment, poison, part)

    def fold(self, learner: int, order: Fold) -> None:
        theta = self.payloads[order.handle]
        assert isinstance(theta, np.ndarray)
        reference = order.reference if order.reference >= 0 else None
        # Nobody writes a committed version, so all learners can have the same array as their base.
        update = IncomingFragment(theta) if theta is self.current[order.fragment] else theta
        self.learners[learner].folds.fold(
            order.fragment,
            update,
            order.version,
            order.rule,
            order.alpha,
            reference,
            order.global_step,
            order.time_s,
            order.elapsed,
        )

    def forget(self, learner: int, fragment: int, step: int, taken: bool = False) -> None:
        if learner in self.learners:
            self.learners[learner].contributions.forget(fragment, step, taken)

    def update(self, fragment: int, version: int, learner: int = -1) -> tuple[int, int]:
        """See `Backend.update`; addressees without a row share one copy, made when the version was committed."""
        theta = self.syncer.rows(fragment).get(learner, self.current[fragment])
        return self.keep(theta), theta.nbytes

    def differences(self, message: Update) -> int:
        """See `Backend.differences`; a what-if lacks those from before its checkpoint, and passes on their result."""
        p = message.fragment
        payload = None
        if self.config.topology != ALL_GATHER or self.repeats_merges:
            payload = build_update_payload(
                self._differences, p, message.base_version, message.version, message.nbytes, message.without
            )
        return self.keep(self.current[p] if payload is None else payload)

    def decode_update(self, learner: int, message: Update) -> bool:
        """See `Backend.decode_update`: each learner decodes on its own base, as a real one does."""
        payload = self.payloads[message.handle]
        executor = self.learners.get(learner)
        if payload.dtype == np.float32:  # the version is in place of its differences
            return True
        if executor is None or (base := executor.bases.get(message.fragment)) is None:
            return False
        try:
            self.payloads[message.handle] = executor.decoder.decode_update(
                message.fragment, base, payload, message.version
            ).theta
        except ValueError:
            return False
        return True

    def check_payload(self, handle: int) -> tuple[bool, bool, float, str]:
        """See `Backend.check_payload`: decodes, as the receiver does before its machine sees the header."""
        sent = self.payloads[handle]
        assert isinstance(sent, InFlightContribution)
        check = self.syncer.check_payload(
            sent.fragment, sent.payload, sent.codec, sent.base_version, sent.digest, sent.learner
        )
        if check.arrived is not None:
            self.payloads[handle] = check.arrived
        return check.finite, check.fits, check.norm, check.trouble

    def merge(self, order: Merge) -> MergeDone:
        used = [self.payloads[handle] for handle in order.handles]
        arrived = [item for item in used if isinstance(item, DecodedContribution)]
        return MergeDone(order.round, order.fragment, *self.syncer.carry_out(order, arrived))

    def commit(self, fragment: int, version: int) -> None:
        self.syncer.commit(fragment, version)
        theta = self.syncer.theta(fragment)
        self.current[fragment] = aligned(theta.shape)  # a CPU device uses its tensors in place
        self.current[fragment][:] = theta
        if self.syncer.has_differences:
            self._differences.add(fragment, version, self.syncer.difference(fragment), self.current[fragment].nbytes)

    def recover(self, versions: list[int]) -> None:
        for p, version in enumerate(versions):
            if not self.syncer.restore(p, version):
                raise RuntimeError(f"no slot holds version {version} of fragment {p}, which the journal names")
            self.current[p] = self.syncer.theta(p).copy()

    def copy_state(self, learner: int, order: CopyState) -> CaptureOutput:
        executor = self.learners[learner]
        arrays = executor.state.hold(order.captured if order.is_checkpoint else None).arrays(self.fragmentation)
        is_sound = executor.state.is_sound(arrays)
        if not order.has_params:
            arrays = arrays.without_params()
        data = (
            self.checkpoints.stage(arrays)
            if order.is_checkpoint and self.checkpoints is not None
            else arrays.to_bytes()
        )
        copied = CaptureOutput(arrays.digest, data.nbytes, self.keep(data), is_sound)
        del arrays
        if is_large(data.nbytes):
            trim_heap()
        return copied

    def adopt_state(self, learner: int, order: Adopt) -> tuple[int, bool]:
        executor = self.learners.get(learner)
        if order.source == RENEWED and executor is not None:
            executor.state.renew()
            return executor.params.digest(), True
        if order.source == "peer":
            data = self.payloads.get(order.handle)
            if not isinstance(data, np.ndarray) or state_digest(data) != order.digest or executor is None:
                return 0, False
            given = from_bytes(data)
            if not executor.state.is_sound(given):
                return 0, False
            executor.state.adopt_peer(given, order.fragments)
            return order.digest, True
        state = self._stored(order.checkpoint, learner)
        if state is None:
            return 0, False
        if executor is None or order.source == "own":
            executor = self._new_learner(learner)
        if order.source == "own":
            facts = self.facts(order.checkpoint, learner)
            executor.state.restore(state, facts["n"], facts["base"])
            self.learners[learner] = executor
        elif executor.state.is_sound(state):
            executor.state.load_opt_state(state.opt_state)
        else:
            return 0, False
        return state.digest, True

    def _stored(self, checkpoint: int, learner: int) -> StateArrays | None:
        if self.checkpoints is None:
            return None
        try:
            return learner_state(self.checkpoints.part(checkpoint, learner_part(learner)))
        except CheckpointDamaged:
            return None

    def take_checkpoint(self, checkpoint: int, versions: list[int], previous: int = -1) -> None:
        if self.checkpoints is not None:
            self.checkpoints.begin(checkpoint, previous)
        outers = [self.syncer.outer_state(p) for p in range(len(versions))]
        self.incomplete[checkpoint] = PartialCheckpoint(SyncerArrays(list(self.current), outers), {})

    def keep_part(self, checkpoint: int, learner: int, handle: int) -> None:
        data = self.payloads[handle]
        assert isinstance(data, np.ndarray)
        self.incomplete[checkpoint].learners[learner] = data

    def write_checkpoint(self, order: WriteCheckpoint) -> tuple[int, str]:
        taken = self.incomplete.pop(order.checkpoint)
        if self.checkpoints is None:
            return 0, "this run keeps no checkpoints"
        parts: dict[str, Part] = {SYNCER: taken.syncer.arrays()}
        parts |= {learner_part(m): data for m, data in sorted(taken.learners.items())}
        try:
            self.checkpoints.write(order.checkpoint, {**order.manifest, "outer": taken.syncer.rules}, parts)
        except (OSError, CheckpointDamaged) as error:
            return 0, why_unwritten(error)
        return taken.syncer.digest, ""

    def drop_checkpoint(self, checkpoint: int) -> None:
        self.incomplete.pop(checkpoint, None)

    def has_checkpoint(self, checkpoint: int) -> bool:
        return self.checkpoints is not None and self.checkpoints.has(checkpoint)

    def go_back(self, checkpoint: int) -> None:
        assert self.checkpoints is not None
        manifest = self.checkpoints.manifest(checkpoint)
        part = syncer_part(self.checkpoints.part(checkpoint, SYNCER), manifest["outer"])
        for p, version in enumerate(manifest["versions"]):
            self.syncer.install(p, version, part.thetas[p], part.outers[p])
            self.current[p] = self.syncer.theta(p).copy()

    def facts(self, checkpoint: int, learner: int) -> dict[str, Any]:
        assert self.checkpoints is not None
        facts: dict[str, Any] = self.checkpoints.manifest(checkpoint)["learners"][str(learner)]["facts"]
        return facts

    def judged(self) -> list[np.ndarray]:
        """Return the committed fragments (size,) at which the run is evaluated, and with which it ends."""
        averaged = [self.syncer.eval_params(p) for p in range(len(self.current))]
        return [theta if flat is None else flat for theta, flat in zip(self.current, averaged, strict=True)]

    def evaluate(self) -> ValidationScores | None:
        return self.program.scores(self.judged()) if self.program.evaluates else None

    def digest(self) -> int:
        """Return the xxh3-64 of the committed weights in the order of the fragments."""
        return int(digest_of_weights(self.current), 16)
