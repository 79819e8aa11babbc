"""A counterfactual whose arithmetic begins at a checkpoint of its parent.

From the parent's origin up to there the syncer's machine takes the recorded inputs as they are, without arrays.
The values are those of a recomputation from the start: wherever that would use an array which the checkpoint lacks,
`UnusableCheckpoint` is raised, and the question is asked again from an earlier one.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from functools import cached_property
from typing import Any

import msgspec
import numpy as np

from workbench.algorithms.digest import digest
from workbench.algorithms.merge_orders import DecodedContribution
from workbench.config import RunConfig
from workbench.protocol import events as ev
from workbench.protocol.actions import Adopt, Merge, WriteCheckpoint
from workbench.protocol.messages import Fragment, StateCopy
from workbench.protocol.records import SYNCER, Kind, label_of, learner_of, process_of
from workbench.protocol.syncer.late_contributions import payload_handles
from workbench.replay.checkpoint_start import CheckpointStart, encode_again, lacks, programs_from
from workbench.replay.stored_checkpoints import MISMATCH, RecordedCheckpoint, StoredCheckpoints, UnusableCheckpoint
from workbench.replay.what_if.parent import BranchPoint, ParentRun
from workbench.replay.what_if.past import PastCheck
from workbench.replay.what_if.recompute import LearnerAtBranch, ScheduleReplay
from workbench.replay.what_if.renumbering import ChangePoint, Renumbering
from workbench.training.checkpoints.states import StateArrays, SyncerArrays
from workbench.training.script.trainer import REPEATED_STEPS, ScriptTrainer, step_order
from workbench.training.trainer import Program
from workbench.virtual.checkpoint_stores import TemporaryCheckpointStore
from workbench.virtual.jax_backend import InFlightContribution, JaxBackend

NOT_STORED = None
"""Payload of a message from before the checkpoint that cannot be made again."""


class CheckpointBackend(JaxBackend):
    """Arithmetic that is idle until the syncer takes the checkpoint of ``start``, and then has its state.

    Checkpoints up to that one are listed in ``checkpoints`` as from the start, but read from the parent's folder.
    """

    checkpoints: TemporaryCheckpointStore

    def __init__(
        self,
        config: RunConfig,
        program: Program,
        checkpoints: TemporaryCheckpointStore,
        stored: StoredCheckpoints,
        start: CheckpointStart,
    ) -> None:
        super().__init__(config, program, checkpoints)
        self._stored_checkpoints = stored
        self._number = start.number
        self._start: CheckpointStart | None = start  # until it is installed
        self._is_written = False
        self._unrestored = {learner_of(process) for process in stored.recorded[start.number].parts if process != SYNCER}
        self._bases: list[set[int]] = [set() for _ in range(config.fragments)]  # versions kept for stale contributions
        self._oldest = list(start.syncer.versions)  # of each fragment, from which on all versions were made here

    @property
    def is_idle(self) -> bool:
        return self._start is not None

    def has_base(self, p: int, version: int) -> bool:
        """Return whether a contribution on a version is decoded and checked as it would be from the start."""
        return not self.is_idle and (version >= self._oldest[p] or version in self._bases[p])

    def is_made_here(self, p: int, version: int) -> bool:
        return version >= self._oldest[p]

    def skip_merge(self, order: Merge) -> None:
        """Note which earlier versions a merge would have kept."""
        bases = self._bases[order.fragment]
        self._bases[order.fragment] = {*order.kept_bases, *bases.intersection(order.base_versions)}

    def share(self, handle: int) -> int:
        if self.payloads.get(handle, b"") is NOT_STORED:
            raise lacks("the state that a learner was handing to another")
        return super().share(handle)

    def check_payload(self, handle: int) -> tuple[bool, bool, float, str]:
        sent = self.payloads[handle]
        if not self.has_base(sent.fragment, sent.base_version):
            raise lacks(f"version {sent.base_version} of fragment {sent.fragment}")
        return super().check_payload(handle)

    def merge(self, order: Merge) -> ev.MergeDone:
        if not all(isinstance(self.payloads.get(handle), DecodedContribution) for handle in order.handles):
            raise lacks(f"a contribution to round {order.round}")
        for version in (*order.kept_bases, *order.base_versions):
            if not self.has_base(order.fragment, version):
                raise lacks(f"version {version} of fragment {order.fragment}")
        self.skip_merge(order)
        return super().merge(order)

    def commit(self, fragment: int, version: int) -> None:
        if not self.is_idle:
            super().commit(fragment, version)

    def recover(self, versions: list[int]) -> None:
        self._bases = [set() for _ in versions]
        if not self.is_idle:
            super().recover(versions)

    def adopt_state(self, learner: int, order: Adopt) -> tuple[int, bool]:
        adopted = super().adopt_state(learner, order)
        if learner in self._unrestored and order.source == "own":  # the run's own process went on without a restart
            self._unrestored.remove(learner)
            trainer = self.learners[learner].trainer
            facts = self.facts(order.checkpoint, learner)
            if isinstance(trainer, ScriptTrainer) and facts["n"]:
                orders = [
                    step_order(self.config, learner, facts["n"] - back, max(facts["g"] - 1 - back, 0), 1.0)
                    for back in reversed(range(min(REPEATED_STEPS, facts["n"])))
                ]
                trainer.repeat_steps(orders, trainer.opt_state(), trainer.params)
        return adopted

    # checkpoints

    def take_checkpoint(self, checkpoint: int, versions: list[int], previous: int = -1) -> None:
        if checkpoint > self._number:
            super().take_checkpoint(checkpoint, versions, previous)
        elif checkpoint == self._number and self._start is not None:
            start = self._start
            self._start = None
            self._install(*start.syncer)
            self._bases = [{v for v in kept if (p, v) in start.bases} for p, kept in enumerate(self._bases)]
            for p, kept in enumerate(self._bases):
                for version in kept:
                    self.syncer.add_base(p, version, start.bases[p, version])

    def keep_part(self, checkpoint: int, learner: int, handle: int) -> None:
        if checkpoint > self._number:
            super().keep_part(checkpoint, learner, handle)

    def write_checkpoint(self, order: WriteCheckpoint) -> tuple[int, str]:
        if order.checkpoint > self._number:
            return super().write_checkpoint(order)
        self.checkpoints.write(order.checkpoint, order.manifest, {})
        self._is_written = order.checkpoint == self._number
        return 0, ""  # `CheckpointReplay` keeps the recorded digest

    def go_back(self, checkpoint: int) -> None:
        self._bases = [set() for _ in self._bases]
        if self.is_idle:
            return
        self._oldest = [0] * len(self._oldest)  # from the start, too, nothing older is left
        if checkpoint > self._number:
            super().go_back(checkpoint)
        else:
            stored = self._stored_checkpoints
            self._install(stored.syncer(checkpoint), stored.recorded[checkpoint].parts[SYNCER].versions)

    def facts(self, checkpoint: int, learner: int) -> dict[str, Any]:
        if checkpoint <= self._number:
            return self._stored_checkpoints.facts(checkpoint, process_of(learner))
        return super().facts(checkpoint, learner)

    def _stored(self, checkpoint: int, learner: int) -> StateArrays | None:
        if checkpoint > self._number:
            return super()._stored(checkpoint, learner)
        is_listed = self.checkpoints.has(checkpoint) or (checkpoint == self._number and not self._is_written)
        if not is_listed or process_of(learner) not in self._stored_checkpoints.recorded[checkpoint].parts:
            return None
        return self._stored_checkpoints.learner(checkpoint, process_of(learner))[0]

    def _install(self, part: SyncerArrays, versions: Sequence[int]) -> None:
        for p, version in enumerate(versions):
            self.syncer.install(p, version, part.thetas[p], part.outers[p])
            self.current[p] = self.syncer.theta(p).copy()


class CheckpointReplay(ScheduleReplay):
    """A `ScheduleReplay` that computes from a ``checkpoint`` on; nothing is changed before event ``changed_at``."""

    numbers: CheckpointBackend

    def __init__(
        self,
        parent: ParentRun,
        config: RunConfig,
        program: Program,
        checkpoint: RecordedCheckpoint,
        changed_at: int,
        past: PastCheck,
        stop_ns: int | None = None,
        asked: tuple[ChangePoint, Mapping[str, Any]] | None = None,
        renumbered: Renumbering | None = None,
    ) -> None:
        stored = parent.checkpoints
        records = parent.records[checkpoint.event - parent.omitted :]
        programs = programs_from(parent.tape, config, stored, checkpoint, records=records)
        steps = {
            process: [step._replace(event=step.event - parent.omitted) for step in program_steps]
            for process, program_steps in programs.steps.items()
        }
        programs = programs._replace(steps=steps)
        assert programs.start is not None
        self.start = programs.start
        self._changed_at = changed_at
        if max(self.start.skipped, default=-1) - parent.omitted >= changed_at:
            raise lacks("a learner that goes on after the change")
        numbers = CheckpointBackend(config, program, parent.checkpoint_store(), stored, self.start)
        for number in stored.recorded:  # the machine will not order these again, but a joiner may ask for one
            if parent.origin is not None and number <= parent.origin.syncer.checkpoint_serial:
                numbers.checkpoints.write(number, {}, {})
        super().__init__(parent, config, numbers, past, stop_ns, asked, renumbered, programs)
        self._executed = {step.event for steps in programs.steps.values() for step in steps}
        for process, part in checkpoint.parts.items():
            if process != SYNCER:
                self._encode_waiting_copies(process, part.event - parent.omitted)

    def run(self, progress: Callable[[int], None] | None = None) -> BranchPoint | None:
        branch = super().run(progress)
        if self.numbers.is_idle:
            raise UnusableCheckpoint(MISMATCH, "the machines do not make the recorded decisions before it")
        return branch

    def _shared_parts(self) -> list[object]:
        return [*super()._shared_parts(), self.start, *self.start.states.values(), self._executed]

    def _encode_waiting_copies(self, process: int, before: int) -> None:
        """Make the payloads of a learner's contributions whose fate was open when its part was taken."""
        copied = self.start.states[process, "snapshot", self.start.number]
        state = copied.arrays
        learner = learner_of(process)
        waiting = {(p, copy.round, copy.n) for p, copies in copied.waiting.items() for copy in copies}
        for event in range(before, -1, -1):
            if not waiting:
                return
            r = self.parent.records[event]
            if r.process != process or r.kind != Kind.FRAGMENT_CAPTURED or (r.fragment, r.round, r.step) not in waiting:
                continue
            waiting.remove((r.fragment, r.round, r.step))
            payload = encode_again(
                self.config,
                self.numbers.fragmentation,
                learner,
                state,
                r.fragment,
                r.step,
                r.base_version,
                r.reason,
                r.detail.get("time_s"),
                r.detail.get("elapsed"),
            )
            if (
                payload is not None
                and digest(payload) == r.digest
                and (process, r.fragment, r.round) not in self._faulty
            ):
                sent = InFlightContribution(r.fragment, r.base_version, r.reason, payload, r.digest, learner)
                self.learners[process].keep_payload(event, sent)

    @cached_property
    def _faulty(self) -> set[tuple[int, int, int]]:
        """Contributions on which a fault acted, which their digest does not always show."""
        faults = (r for r in self.parent.records if r.kind == Kind.FAULT_APPLIED)
        return {(r.process, r.fragment, r.detail["round"]) for r in faults}

    def _is_skipped(self, process: int, seq: int) -> bool:
        if self.origin is not None and seq <= self.origin.last_seqs.get(process, 0):
            return True
        event = self.parent.event_of.get((process, seq))
        return event is not None and event not in self._executed

    # up to the checkpoint

    def substituted(self, event: Any) -> Any:
        if self.numbers.is_idle and isinstance(event, ev.MergeDone) and event.round in self.orders:
            self.numbers.skip_merge(self.orders.pop(event.round))
            return event
        substituted = super().substituted(event)
        is_stored = isinstance(event, ev.CheckpointWritten) and event.checkpoint <= self.start.number
        return event if is_stored else substituted

    def _commit(self, event: ev.CommitDone) -> None:
        if not self.numbers.is_idle:
            super()._commit(event)

    def _checkpoints(self, now: int, done: list[Any]) -> None:
        was_idle = self.numbers.is_idle
        super()._checkpoints(now, done)
        if not was_idle or self.numbers.is_idle:
            return
        self.versions.hold_only(self.start.bases, self.start.syncer.versions)
        for handle in payload_handles(self.machine.state):
            sent = self.numbers.payloads.get(handle)
            if isinstance(sent, InFlightContribution) and self.numbers.has_base(sent.fragment, sent.base_version):
                self.numbers.check_payload(handle)  # which decodes it

    def _received(self, event: ev.Received) -> ev.Received:
        message = event.message
        if isinstance(message, StateCopy) and self._is_skipped(process_of(message.learner), message.copied):
            self._keep_as(message.handle, NOT_STORED)
        return super()._received(event)

    def _fragment(self, event: ev.Received, message: Fragment) -> ev.Received:
        process = process_of(message.learner)
        if self._has_payload(message) and self.numbers.has_base(message.fragment, message.base_version):
            return super()._fragment(event, message)
        if len(self.records) >= self._changed_at:
            raise lacks(f"the contribution of {label_of(process)} to round {message.round}")
        own = self.learners[process].handles.pop(message.origin, -1) if process in self.learners else -1
        self._keep_as(message.handle, self.numbers.payloads.pop(own, NOT_STORED))
        return msgspec.structs.replace(event, message=self.renumbered.message(message, process))

    def _keep_as(self, handle: int, payload: Any) -> None:
        if handle >= 0:  # otherwise it did not arrive whole
            self.numbers.payloads[handle] = payload

    def _has_payload(self, message: Fragment) -> bool:
        process = process_of(message.learner)
        return not self._is_skipped(process, message.origin) or message.origin in self.learners[process].handles

    # at a branch

    def check_learners(self, branch: BranchPoint, present: Mapping[int, LearnerAtBranch]) -> None:
        for learner, process in present.items():
            begun = [each for each in self.parent.incarnations[learner] if each.started_ns <= branch.past_ns]
            is_alive = not begun[-1].has_ended(branch.past_ns)
            if is_alive and process.machine.state.has_state and learner not in self.numbers.learners:
                raise lacks(f"the state of L{learner}")

    def version(self, p: int, version: int) -> np.ndarray:
        if not self.numbers.is_made_here(p, version) and not self.versions.holds(p, version):
            raise lacks(f"version {version} of fragment {p}")
        return super().version(p, version)

    def fragment_under_way(self, message: Fragment) -> Fragment | None:
        if not self._has_payload(message):
            raise lacks(f"the contribution of L{message.learner} to round {message.round}")
        return super().fragment_under_way(message)

    def copy_under_way(self, process: int, seq: int) -> np.ndarray | None:
        if self._is_skipped(process, seq):
            raise lacks(f"a state that {label_of(process)} was sending")
        return super().copy_under_way(process, seq)
