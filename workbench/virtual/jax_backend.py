"""Real arithmetic for a world in virtual time, computed by the same classes as in real processes.

`workbench.virtual.backend.Backend` documents the methods that a world calls.
"""

from collections.abc import Sequence
from pathlib import Path
from typing import Any, NamedTuple

import msgspec
import numpy as np

from workbench.algorithms.corruption import Corruption
from workbench.algorithms.custom_parts import RuleFailed
from workbench.algorithms.digest import digest_of_weights
from workbench.algorithms.fragment_slots import RuleMemory, map_slots, slots_needed
from workbench.algorithms.fragment_versions import OUTER_VECTORS
from workbench.algorithms.fragments import FragmentLayout
from workbench.algorithms.gathered_updates import build_update_payload
from workbench.algorithms.jit import aligned
from workbench.algorithms.merge_orders import DecodedContribution
from workbench.algorithms.pages import trim_heap
from workbench.algorithms.recent_differences import RecentDifferences
from workbench.algorithms.syncer_arithmetic import SyncerArithmetic
from workbench.config import RunConfig
from workbench.config.combinations import has_rows
from workbench.config.custom_code.loading import discard_instances
from workbench.config.healthy_change import bound_healthy_change
from workbench.config.requirements import ALL_GATHER
from workbench.faults.active import WEIGHTS
from workbench.models.numerics import numerics_of
from workbench.protocol.actions import Adopt, CopyState, Fold, Merge, MergeRows, StartStep, WriteCheckpoint
from workbench.protocol.events import MergeDone, RowsMerged
from workbench.protocol.messages import Update
from workbench.protocol.records import RENEWED
from workbench.tape.run_folder import RunFolder
from workbench.training.checkpoints.checkpoint_files import SYNCER, CheckpointDamaged, learner_part, why_unwritten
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

_NOT_ADOPTED = (0, False)
"""Result of `JaxBackend.adopt_state` for a state that cannot be used."""


class InFlightContribution(NamedTuple):
    """A contribution that a learner has encoded, and the syncer has not decoded yet."""

    fragment: int
    base_version: int  # the version of the fragment that the learner had folded last
    codec: str
    payload: Any
    digest: int
    learner: int = -1


class PartialCheckpoint(NamedTuple):
    """An unfinished checkpoint."""

    syncer: SyncerArrays
    learners: dict[int, np.ndarray]  # the bytes (nbytes,) of each learner's state that has arrived


def _can_finish(learner: LearnerArithmetic) -> bool:
    """Return whether a learner's trainer can be given to `Program.finish`.

    A script that has made no step since it was restarted cannot: the code after its loop may use the loop's variables.
    """
    return not isinstance(learner.trainer, ScriptTrainer) or learner.trainer.has_stepped


class JaxBackend(PayloadStore):
    """A `Backend` that trains a model, with the arithmetic of every learner and of the syncer in one process.

    Parameters
    ----------
    config : RunConfig
        Settings of the run.
    program : Program
        The model or script, with its corpus.
    checkpoints : Path or CheckpointStore, optional
        Folder or store of the checkpoints. Without one, none is written.
    slots : Path, optional
        File of the committed fragments. By default they are in memory.

    Attributes
    ----------
    initial, current : list of ndarray
        Params (size,) of each fragment at the start, and in its committed version. A commit replaces an array of
        ``current``, and never writes into it.
    syncer : SyncerArithmetic
        Merges, and holds the outer optimiser's state.
    learners : dict of int to LearnerArithmetic
        The learners that have adopted a state, and whose process has not ended.
    incomplete : dict of int to PartialCheckpoint
        Checkpoints that have begun, by number.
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
        discard_instances()  # of custom parts, which may hold values from an earlier run in this process
        self.config = config
        self.program = program
        self.fragmentation = program.fragmentation
        self.layouts: Sequence[FragmentLayout] = self.fragmentation.layouts()
        self.initial = program.initial_weights(config)
        self._seed = config.seed

        slot_count = slots_needed(config.anchor, config.anchors_kept)
        mapped_slots = None
        memory_folder = None
        if slots is not None:
            mapped_slots = map_slots(slots, self.fragmentation.sizes, slot_count, OUTER_VECTORS)
            memory_folder = RunFolder(slots.parent).memory
        self._inner_step = inner_step_of(config, self.fragmentation)
        self.syncer = SyncerArithmetic(
            self.fragmentation,
            self.initial,
            slots=mapped_slots,
            slot_count=slot_count,
            memory=RuleMemory(memory_folder),
            inner_step=self._inner_step,
            has_rows=has_rows(config.topology),
            update_codec=config.update_codec,
            gathered=RuleMemory() if config.topology == ALL_GATHER else None,
            protects_statistics=numerics_of(config.model).protects_statistics,
            healthy_change=bound_healthy_change(config),
        )
        self.current = [params.copy() for params in self.initial]
        self._differences = RecentDifferences()

        self.learners: dict[int, LearnerArithmetic] = {}
        self._last_to_leave: LearnerArithmetic | None = None  # kept open for `finish`

        if isinstance(checkpoints, Path):
            checkpoints = DiskCheckpointStore(checkpoints, config.checkpoints_kept, config.machine.checkpoint_budget_gb)
        self.checkpoints = checkpoints
        self.incomplete: dict[int, PartialCheckpoint] = {}

    def reseed(self, seed: int) -> None:
        """Derive ``ctx.key`` from another seed from now on, in the learners' parts and the syncer's inner optimiser."""
        self._seed = seed
        for arithmetic in self.learners.values():
            arithmetic.contexts.seed = seed
        if self._inner_step is not None:
            self._inner_step.seed = seed

    # Start and end of learners

    def adopt(self, learner: int, source: str) -> int:
        arithmetic = self._build_learner(learner)
        arithmetic.state.load(self.initial)
        self.learners[learner] = arithmetic
        return arithmetic.params.digest()

    def _build_learner(self, learner: int) -> LearnerArithmetic:
        """Return a learner without weights, after closing those that it replaces."""
        replaced = self.learners.pop(learner, None)
        if replaced is not None:
            replaced.close()
        self._close_last_to_leave()

        arithmetic = LearnerArithmetic(self.config, learner, self.program, self.fragmentation, self.meshes.get(learner))
        arithmetic.contexts.seed = self._seed
        return arithmetic

    def drop(self, learner: int) -> None:
        """Remove a learner and close it. The last one whose trainer `finish` could use stays open for that."""
        dropped = self.learners.pop(learner, None)
        if dropped is None:
            return
        if _can_finish(dropped) and not any(map(_can_finish, self.learners.values())):
            self._close_last_to_leave()
            self._last_to_leave = dropped
        else:
            dropped.close()

    def _close_last_to_leave(self) -> None:
        if self._last_to_leave is not None:
            self._last_to_leave.close()
            self._last_to_leave = None

    def finish(self) -> None:
        """Give the program the final weights, and the trainer of a learner that was there at the end."""
        if isinstance(self.checkpoints, DiskCheckpointStore):
            self.checkpoints.clear()
        finisher = next(filter(_can_finish, self.learners.values()), self._last_to_leave)
        trainer = None if finisher is None else finisher.trainer
        self.program.finish(self.get_eval_params(), trainer)

    def suspend_scripts(self) -> None:
        """End the learners' copies of a script, and keep their states. Only a deep copy can compute then."""
        self._close_last_to_leave()
        for learner in self.learners.values():
            if isinstance(learner.trainer, ScriptTrainer):
                learner.params.trainer = learner.trainer.suspend()  # type: ignore[assignment]

    # Steps, contributions and folds

    def begin_step(self, learner: int, order: StartStep) -> None:
        """Give the device a step at its start, so that it has work while the host captures, checks and merges."""
        if len(self.learners) <= self.program.concurrent_steps:  # else their results would not fit in memory
            self.learners[learner].dispatch_step(order)

    def step(self, learner: int, order: StartStep) -> StepOutput:
        return StepOutput(*self.learners[learner].make_step(order))

    def publish(self, learner: int, fragment: int) -> None:
        if fragment < 0:  # all fragments; a single one follows a fold, which has renewed its host copy itself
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
        """Encode a contribution. If a custom codec fails, the result has its message, and no payload."""
        arithmetic = self.learners[learner]
        try:
            captured = arithmetic.contributions.capture(fragment, step, codec, poison, time_s, elapsed)
        except RuleFailed as error:
            return CaptureOutput(digest=0, nbytes=0, handle=-1, trouble=str(error))

        contribution = InFlightContribution(
            fragment=fragment,
            base_version=arithmetic.bases.versions[fragment],
            codec=codec,
            payload=captured.payload,
            digest=captured.digest,
            learner=learner,
        )
        return CaptureOutput(
            digest=captured.digest,
            nbytes=captured.nbytes,
            handle=self.keep(contribution),
            sound=captured.sound,
            error=captured.error,
            logged=captured.logged or msgspec.UNSET,
        )

    def forget(self, learner: int, fragment: int, step: int, taken: bool = False) -> None:
        if learner in self.learners:
            self.learners[learner].contributions.forget(fragment, step, taken)

    def poison(self, learner: int, fragment: int, poison: Corruption, part: int = WEIGHTS) -> None:
        self.learners[learner].faults.poison(fragment, poison, part)

    def fold(self, learner: int, order: Fold) -> None:
        params = self.payloads[order.handle]
        assert isinstance(params, np.ndarray)
        # Nobody writes a committed version, so all learners can have the same array as their base.
        incoming = IncomingFragment(params) if params is self.current[order.fragment] else params
        self.learners[learner].folds.fold(
            order.fragment,
            incoming,
            order.version,
            order.rule,
            order.alpha,
            reference_step=order.reference if order.reference >= 0 else None,  # None refers to the base
            global_step=order.global_step,
            time_s=order.time_s,
            elapsed=order.elapsed,
        )

    # Payloads

    def update(self, fragment: int, version: int, learner: int = -1) -> tuple[int, int]:
        # Under gossip a learner has params of its own. All others share the copy that the commit has made.
        row = self.syncer.find_row(fragment, version, learner)
        params = self.current[fragment] if row is None else row
        return self.keep(params), params.nbytes

    def count_bytes(self, fragment: int) -> int:
        return self.current[fragment].nbytes

    def differences(self, message: Update) -> int:
        """Return the handle of an UPDATE's differences, or of the version that they lead to.

        The version stands in for the contributions of an all-gather (see `repeats_merges`). It also stands in for
        differences that a what-if lacks, because they are from before its checkpoint.
        """
        fragment = message.fragment
        payload = None
        if self.config.topology != ALL_GATHER or self.repeats_merges:
            payload = build_update_payload(
                self._differences, fragment, message.base_version, message.version, message.nbytes, message.without
            )
        if payload is None:
            payload = self.current[fragment]
        return self.keep(payload)

    def decode_update(self, learner: int, message: Update) -> bool:
        """Decode an UPDATE on the learner's own base, as a real learner does. Return whether that was possible."""
        payload = self.payloads[message.handle]
        if payload.dtype == np.float32:  # `differences` has put the version itself there
            return True
        arithmetic = self.learners.get(learner)
        if arithmetic is None:
            return False
        base = arithmetic.bases.get(message.fragment)
        if base is None:
            return False

        try:
            decoded = arithmetic.decoder.decode_update(message.fragment, base, payload, message.version)
        except ValueError:
            return False
        self.payloads[message.handle] = decoded.theta
        return True

    def check_payload(self, handle: int) -> tuple[bool, bool, float, str, bool]:
        """Decode and check a contribution, as a real syncer does before its machine sees the header."""
        sent = self.payloads[handle]
        assert isinstance(sent, InFlightContribution)
        check = self.syncer.check_payload(
            sent.fragment, sent.payload, sent.codec, sent.base_version, sent.digest, sent.learner
        )
        if check.arrived is not None:  # the decoded contribution replaces the encoded one, for `merge`
            self.payloads[handle] = check.arrived
        return check.findings

    # The syncer

    def merge(self, order: Merge) -> MergeDone:
        payloads = [self.payloads[handle] for handle in order.handles if handle >= 0]
        contributions = [payload for payload in payloads if isinstance(payload, DecodedContribution)]
        return MergeDone(order.round, order.fragment, *self.syncer.carry_out(order, contributions))

    def merge_rows(self, order: MergeRows) -> RowsMerged:
        contributions = [self.payloads[handle] for handle in order.handles]
        return RowsMerged(order.round, order.fragment, *self.syncer.release_rows(order, contributions))

    def commit(self, fragment: int, version: int) -> None:
        self.syncer.commit(fragment, version)
        slot_params = self.syncer.theta(fragment)  # the committed params, in a slot that a later merge reuses
        params = aligned(slot_params.shape)  # a CPU device uses its tensors in place
        params[:] = slot_params
        self.current[fragment] = params
        if self.syncer.has_differences:  # UPDATEs may carry differences in place of whole versions
            self._differences.add(fragment, version, self.syncer.difference(fragment), params.nbytes)

    def recover(self, versions: list[int]) -> None:
        for fragment, version in enumerate(versions):
            if not self.syncer.restore(fragment, version):
                raise RuntimeError(f"no slot holds version {version} of fragment {fragment}, which the journal names")
            self.current[fragment] = self.syncer.theta(fragment).copy()

    def get_eval_params(self) -> list[np.ndarray]:
        """Return the params (size,) of each fragment at which the run is evaluated, and with which it ends.

        They are the committed ones, unless the outer optimiser keeps evaluation params.
        """
        fragments = list(self.current)
        for fragment in range(len(fragments)):
            eval_params = self.syncer.eval_params(fragment)
            if eval_params is not None:
                fragments[fragment] = eval_params
        return fragments

    def evaluate(self) -> ValidationScores | None:
        if not self.program.evaluates:
            return None
        return self.program.scores(self.get_eval_params())

    def digest(self) -> int:
        """Return the xxh3-64 of the committed weights in the order of the fragments."""
        return int(digest_of_weights(self.current), 16)

    # States of learners

    def copy_state(self, learner: int, order: CopyState) -> CaptureOutput:
        state = self.learners[learner].state
        captured_copies = order.captured if order.is_checkpoint else None
        arrays = state.hold(captured_copies).arrays(self.fragmentation)
        is_sound = state.is_sound(arrays)
        if not order.is_checkpoint:  # the params were only to be checked
            arrays = arrays.without_params()

        if order.is_checkpoint and self.checkpoints is not None:
            data = self.checkpoints.stage(arrays)
        else:
            data = arrays.to_bytes()
        output = CaptureOutput(digest=arrays.digest, nbytes=data.nbytes, handle=self.keep(data), sound=is_sound)

        del arrays  # so that the trim can return their memory
        if is_large(data.nbytes):
            trim_heap()
        return output

    def adopt_state(self, learner: int, order: Adopt) -> tuple[int, bool]:
        arithmetic = self.learners.get(learner)
        if order.source == RENEWED and arithmetic is not None:  # the versions last folded replace a corrupt state
            arithmetic.state.renew()
            return arithmetic.params.digest(), True
        if order.source == "peer":
            return self._adopt_peer_state(learner, order)

        stored = self._read_learner_state(order.checkpoint, learner)
        if stored is None:
            return _NOT_ADOPTED
        if order.source == "own":  # its whole state in the checkpoint
            arithmetic = self._build_learner(learner)
            counters = self.facts(order.checkpoint, learner)
            arithmetic.state.restore(stored, local_step=counters["n"], base_versions=counters["base"])
            self.learners[learner] = arithmetic
            return stored.digest, True

        # The source is "snapshot": only its opt_state in the checkpoint.
        if arithmetic is None:
            arithmetic = self._build_learner(learner)
        if not arithmetic.state.is_sound(stored):
            return _NOT_ADOPTED
        arithmetic.state.load_opt_state(stored.opt_state)
        return stored.digest, True

    def _adopt_peer_state(self, learner: int, order: Adopt) -> tuple[int, bool]:
        """Give a learner a peer's opt_state, if it has arrived intact and is finite.

        Return the state's digest, and whether it was adopted.
        """
        data = self.payloads.get(order.handle)
        if not isinstance(data, np.ndarray) or state_digest(data) != order.digest or learner not in self.learners:
            return _NOT_ADOPTED
        state = self.learners[learner].state
        peer_state = from_bytes(data)
        if not state.is_sound(peer_state):
            return _NOT_ADOPTED
        state.adopt_peer(peer_state, fragments=[])
        return order.digest, True

    def _read_learner_state(self, checkpoint: int, learner: int) -> StateArrays | None:
        """Return a learner's state in a checkpoint; None if it is missing or damaged."""
        if self.checkpoints is None:
            return None
        try:
            return learner_state(self.checkpoints.part(checkpoint, learner_part(learner)))
        except CheckpointDamaged:
            return None

    # Checkpoints

    def take_checkpoint(self, checkpoint: int, versions: list[int], previous: int = -1) -> None:
        if self.checkpoints is not None:
            self.checkpoints.begin(checkpoint, previous)
        outer_states = [self.syncer.outer_state(fragment) for fragment in range(len(versions))]
        syncer_arrays = SyncerArrays(thetas=list(self.current), outers=outer_states)
        self.incomplete[checkpoint] = PartialCheckpoint(syncer=syncer_arrays, learners={})

    def keep_part(self, checkpoint: int, learner: int, handle: int) -> None:
        data = self.payloads[handle]
        assert isinstance(data, np.ndarray)
        self.incomplete[checkpoint].learners[learner] = data

    def write_checkpoint(self, order: WriteCheckpoint) -> tuple[int, str]:
        syncer_arrays, learner_states = self.incomplete.pop(order.checkpoint)
        if self.checkpoints is None:
            return 0, "this run keeps no checkpoints"

        parts: dict[str, Part] = {SYNCER: syncer_arrays.arrays()}
        parts |= {learner_part(learner): data for learner, data in sorted(learner_states.items())}
        try:
            self.checkpoints.write(order.checkpoint, {**order.manifest, "outer": syncer_arrays.rules}, parts)
        except (OSError, CheckpointDamaged) as error:
            return 0, why_unwritten(error)
        return syncer_arrays.digest, ""

    def drop_checkpoint(self, checkpoint: int) -> None:
        self.incomplete.pop(checkpoint, None)

    def has_checkpoint(self, checkpoint: int) -> bool:
        return self.checkpoints is not None and self.checkpoints.has(checkpoint)

    def go_back(self, checkpoint: int) -> None:
        assert self.checkpoints is not None
        manifest = self.checkpoints.manifest(checkpoint)
        arrays = syncer_part(self.checkpoints.part(checkpoint, SYNCER), manifest["outer"])
        for fragment, version in enumerate(manifest["versions"]):
            self.syncer.install(fragment, version, arrays.thetas[fragment], arrays.outers[fragment])
            self.current[fragment] = self.syncer.theta(fragment).copy()

    def facts(self, checkpoint: int, learner: int) -> dict[str, Any]:
        assert self.checkpoints is not None
        facts: dict[str, Any] = self.checkpoints.manifest(checkpoint)["learners"][str(learner)]["facts"]
        return facts
