"""A recomputation whose arithmetic begins at a checkpoint of its parent.

From the parent's origin up to there, the syncer's state machine takes the recorded inputs as they are, without arrays.
All values are those of a recomputation from the start. Wherever that would use an array which the checkpoint lacks,
`UnusableCheckpoint` is raised, and the planner tries an earlier one.
"""

from collections.abc import Sequence
from copy import replace
from functools import cached_property
from typing import Any

import numpy as np

from workbench.algorithms.digest import digest
from workbench.algorithms.merge_orders import DecodedContribution
from workbench.config import RunConfig
from workbench.protocol import events as ev
from workbench.protocol.actions import Adopt, Merge, WriteCheckpoint
from workbench.protocol.messages import Fragment, StateCopy
from workbench.protocol.records import SYNCER, Kind, label_of, learner_of, process_of
from workbench.protocol.syncer.late_contributions import payload_handles
from workbench.replay.checkpoint_start import CheckpointStart, encode_again, lacks, read_programs_from_checkpoint
from workbench.replay.stored_checkpoints import MISMATCH, UnusableCheckpoint
from workbench.replay.what_if.change_point import ChangePoint
from workbench.replay.what_if.parent import ParentRun
from workbench.replay.what_if.plan import WhatIfPlan
from workbench.replay.what_if.recompute.past import PastCheck
from workbench.replay.what_if.recompute.renumbering import Renumbering
from workbench.replay.what_if.recompute.schedule import BranchPoint, MergeCallback, ScheduleReplay
from workbench.replay.what_if.recompute.stores import get_copy_id
from workbench.replay.what_if.records import RecordId
from workbench.training.checkpoints.states import StateArrays, SyncerArrays
from workbench.training.script.trainer import REPEATED_STEPS, ScriptTrainer, step_order
from workbench.training.trainer import Program
from workbench.virtual.checkpoint_stores import TemporaryCheckpointStore
from workbench.virtual.jax_backend import InFlightContribution, JaxBackend

NOT_STORED = None
"""Payload of a message from before the checkpoint, which cannot be made again."""


class CheckpointBackend(JaxBackend):
    """Arithmetic that is idle until the syncer takes the checkpoint ``start``, and then has that checkpoint's arrays.

    It lists the checkpoints up to that one as a recomputation from the start would, but reads them from the parent's
    folder. Later ones are its own.
    """

    checkpoints: TemporaryCheckpointStore

    def __init__(self, parent: ParentRun, config: RunConfig, program: Program, start: CheckpointStart) -> None:
        super().__init__(config, program, parent.create_checkpoint_store())
        self._parent_checkpoints = parent.checkpoints
        self._start_number = start.number
        self._pending_start: CheckpointStart | None = start  # until the syncer takes it
        self._is_start_written = False
        # Learners of the checkpoint whose processes, in the parent, went on from it without a restart.
        self._unrestored = {
            learner_of(process) for process in parent.checkpoints.recorded[start.number].parts if process != SYNCER
        }
        # By fragment: the version from which on all are made here, and older ones that stay for stale contributions.
        self._first_versions = list(start.syncer.versions)
        self._old_bases: dict[int, set[int]] = {}

        if parent.origin is not None:
            for number in parent.checkpoints.recorded:
                # The syncer will not write these again, but a joiner may ask for one, so an empty entry lists it.
                if number <= parent.origin.syncer.checkpoint_serial:
                    self.checkpoints.write(number, manifest={}, parts={})

    @property
    def is_idle(self) -> bool:
        """Whether the syncer has yet to take the checkpoint ``start``. Until then nothing is merged or committed."""
        return self._pending_start is not None

    def is_made_here(self, p: int, version: int) -> bool:
        """Return whether a version of fragment ``p`` is the checkpoint's, or a later one."""
        return version >= self._first_versions[p]

    def has_base(self, p: int, version: int) -> bool:
        """Return whether a contribution on this version can be decoded and checked as it would be from the start."""
        return not self.is_idle and (self.is_made_here(p, version) or version in self._old_bases.get(p, ()))

    def note_kept_bases(self, order: Merge) -> None:
        """Note which older versions of its fragment the syncer holds after a merge, even one that is not computed.

        They are the bases of stale contributions: of those in this merge, and of those that may still come.
        """
        still_used = self._old_bases.get(order.fragment, set()).intersection(order.base_versions)
        self._old_bases[order.fragment] = still_used.union(order.kept_bases)

    def share(self, handle: int) -> int:
        if handle in self.payloads and self.payloads[handle] is NOT_STORED:
            raise lacks("the state that a learner was handing to another")
        return super().share(handle)

    def check_payload(self, handle: int) -> tuple[bool, bool, float, str, bool]:
        sent = self.payloads[handle]
        self._require_base(sent.fragment, sent.base_version)
        return super().check_payload(handle)

    def merge(self, order: Merge) -> ev.MergeDone:
        if not all(isinstance(self.payloads.get(handle), DecodedContribution) for handle in order.handles):
            raise lacks(f"a contribution to round {order.round}")
        for version in (*order.kept_bases, *order.base_versions):
            self._require_base(order.fragment, version)
        self.note_kept_bases(order)
        return super().merge(order)

    def _require_base(self, p: int, version: int) -> None:
        if not self.has_base(p, version):
            raise lacks(f"version {version} of fragment {p}")

    def commit(self, fragment: int, version: int) -> None:
        if not self.is_idle:
            super().commit(fragment, version)

    def recover(self, versions: list[int]) -> None:
        self._old_bases = {}  # a restarted syncer has lost them
        if not self.is_idle:
            super().recover(versions)

    def adopt_state(self, learner: int, order: Adopt) -> tuple[int, bool]:
        digest_and_completeness = super().adopt_state(learner, order)
        if learner in self._unrestored and order.source == "own":  # its whole state, from a checkpoint
            self._unrestored.remove(learner)
            self._warm_up_script(learner, order.checkpoint)
        return digest_and_completeness

    def _warm_up_script(self, learner: int, checkpoint: int) -> None:
        """Let a new copy of a script repeat its last steps, so that it has any batch that it draws in advance."""
        trainer = self.learners[learner].trainer
        facts = self.facts(checkpoint, learner)
        local_step = facts["n"]
        if not isinstance(trainer, ScriptTrainer) or not local_step:
            return
        orders = [
            step_order(
                self.config,
                learner,
                n=local_step - steps_ago,
                global_step=max(facts["g"] - 1 - steps_ago, 0),
                rate_scale=1.0,
            )
            for steps_ago in reversed(range(min(REPEATED_STEPS, local_step)))
        ]
        trainer.repeat_steps(orders, trainer.opt_state(), trainer.params)

    # Checkpoints

    def take_checkpoint(self, checkpoint: int, versions: list[int], previous: int = -1) -> None:
        if checkpoint > self._start_number:
            super().take_checkpoint(checkpoint, versions, previous)
        elif checkpoint == self._start_number and self._pending_start is not None:
            self._wake_up(self._pending_start)

    def _wake_up(self, start: CheckpointStart) -> None:
        """Give the syncer the arrays of the checkpoint, with those of its older bases that the checkpoint has."""
        self._pending_start = None
        self._install(*start.syncer)
        for p, versions in self._old_bases.items():
            self._old_bases[p] = {version for version in versions if (p, version) in start.bases}
            for version in self._old_bases[p]:
                self.syncer.add_base(p, version, start.bases[p, version])

    def keep_part(self, checkpoint: int, learner: int, handle: int) -> None:
        if checkpoint > self._start_number:
            super().keep_part(checkpoint, learner, handle)

    def write_checkpoint(self, order: WriteCheckpoint) -> tuple[int, str]:
        """Write a checkpoint, and return its digest and an error text that is empty on success.

        One up to ``start`` is only listed, since its arrays are in the parent's folder.
        """
        if order.checkpoint > self._start_number:
            return super().write_checkpoint(order)
        self.checkpoints.write(order.checkpoint, order.manifest, parts={})
        self._is_start_written = order.checkpoint == self._start_number
        return 0, ""  # `CheckpointReplay` keeps the recorded digest

    def go_back(self, checkpoint: int) -> None:
        """Return the syncer's arrays to a checkpoint. One up to ``start`` is read from the parent's folder."""
        self._old_bases = {}
        if self.is_idle:
            return
        self._first_versions = [0] * self.config.fragments  # a recomputation from the start loses older versions too
        if checkpoint > self._start_number:
            super().go_back(checkpoint)
        else:
            stored = self._parent_checkpoints
            self._install(stored.read_syncer(checkpoint), stored.recorded[checkpoint].parts[SYNCER].versions)

    def facts(self, checkpoint: int, learner: int) -> dict[str, Any]:
        if checkpoint > self._start_number:
            return super().facts(checkpoint, learner)
        return self._parent_checkpoints.read_facts(checkpoint, process_of(learner))

    def _read_learner_state(self, checkpoint: int, learner: int) -> StateArrays | None:
        """Return a learner's state in a checkpoint; None if that is not listed, or has no part of this learner.

        One up to ``start`` is read from the parent's folder.
        """
        if checkpoint > self._start_number:
            return super()._read_learner_state(checkpoint, learner)
        is_being_written = checkpoint == self._start_number and not self._is_start_written
        if not self.checkpoints.has(checkpoint) and not is_being_written:
            return None
        process = process_of(learner)
        if process not in self._parent_checkpoints.recorded[checkpoint].parts:
            return None
        arrays, *_ = self._parent_checkpoints.read_learner(checkpoint, process)
        return arrays

    def _install(self, arrays: SyncerArrays, versions: Sequence[int]) -> None:
        """Give the syncer the params and outer states of a checkpoint, as these ``versions`` by fragment."""
        for p, version in enumerate(versions):
            self.syncer.install(p, version, arrays.thetas[p], arrays.outers[p])
            self.current[p] = self.syncer.theta(p).copy()


class CheckpointReplay(ScheduleReplay):
    """A `ScheduleReplay` that computes nothing before the checkpoint of its ``plan``.

    ``program`` is the model with its data under the plan's settings. See the base class for the other arguments.
    """

    backend: CheckpointBackend

    def __init__(
        self, plan: WhatIfPlan, program: Program, past: PastCheck, renumbering: Renumbering | None = None
    ) -> None:
        parent = plan.parent
        checkpoint = plan.checkpoint
        assert checkpoint is not None
        omitted = parent.omitted_events  # checkpoints and their programs have the tape's own numbers for events

        later_records = parent.records[checkpoint.event - omitted :]
        programs = read_programs_from_checkpoint(
            parent.tape, plan.config, parent.checkpoints, checkpoint, records=later_records
        )
        programs = programs._replace(
            steps={
                process: [step._replace(event=step.event - omitted) for step in steps]
                for process, steps in programs.steps.items()
            },
        )
        assert programs.start is not None
        self._start = programs.start
        self._unchanged_events = plan.unchanged_events
        # A learner's steps before its part of the checkpoint are not executed, so the change must not reach them.
        if max(self._start.skipped, default=-1) - omitted >= plan.unchanged_events:
            raise lacks("a learner that goes on after the change")

        backend = CheckpointBackend(parent, plan.config, program, self._start)
        super().__init__(parent, plan.config, backend, past, renumbering, programs)
        self._executed_events = {step.event for steps in programs.steps.values() for step in steps}
        for process, part in checkpoint.parts.items():
            if process != SYNCER:
                self._encode_open_contributions(process, part.event - omitted)

    def run(
        self, progress: MergeCallback | None = None, stop_ns: int | None = None, change: ChangePoint | None = None
    ) -> BranchPoint | None:
        """Run as the base class does; `UnusableCheckpoint` if that ends before the syncer has taken the checkpoint."""
        branch = super().run(progress, stop_ns, change)
        if self.backend.is_idle:
            raise UnusableCheckpoint(MISMATCH, "the machines do not make the recorded decisions before it")
        return branch

    def _list_constants(self) -> list[object]:
        return [*super()._list_constants(), self._start, *self._start.states.values(), self._executed_events]

    def _encode_open_contributions(self, process: int, part_event: int) -> None:
        """Make the payloads of a learner's contributions that were undecided at its part of the checkpoint.

        ``part_event`` is the event at which it took that part. A payload is kept only if it has the recorded digest,
        and no fault acted on it.
        """
        state = self._start.states[process, "snapshot", self._start.number]
        learner = learner_of(process)
        missing = {(p, capture.round, capture.n) for p, captures in state.waiting.items() for capture in captures}
        for event in range(part_event, -1, -1):
            if not missing:
                return
            record = self.parent.records[event]
            p = record.fragment
            capture_id = p, record.round, record.step
            if record.process != process or record.kind != Kind.FRAGMENT_CAPTURED or capture_id not in missing:
                continue
            missing.remove(capture_id)
            payload = encode_again(
                self.config,
                self.backend.fragmentation,
                learner,
                state.arrays,
                p,
                n=record.step,
                base_version=record.base_version,
                codec=record.reason,
                time_s=record.detail.get("time_s"),
                elapsed=record.detail.get("elapsed"),
            )
            if payload is None or digest(payload) != record.digest:
                continue
            if (process, p, record.round) not in self._poisoned:
                contribution = InFlightContribution(
                    fragment=p,
                    base_version=record.base_version,
                    codec=record.reason,
                    payload=payload,
                    digest=record.digest,
                    learner=learner,
                )
                self._learners[process].keep_payload(event, contribution)

    @cached_property
    def _poisoned(self) -> set[tuple[int, int, int]]:
        """(process, fragment, round) of the contributions on which a fault acted. A digest does not always show it."""
        faults = self.parent.select(Kind.FAULT_APPLIED)
        return {(fault.process, fault.fragment, fault.detail["round"]) for fault in faults}

    def _is_skipped(self, record_id: RecordId) -> bool:
        """Return whether a learner's record lies before the checkpoint, so that its step is never executed."""
        process, seq = record_id
        if self.origin is not None and seq <= self.origin.last_seqs.get(process, 0):
            return True
        event = self.parent.events_by_id.get(record_id)
        return event is not None and event not in self._executed_events

    def _has_payload(self, message: Fragment) -> bool:
        """Return whether a contribution is captured after the checkpoint, or was encoded again from it."""
        process = process_of(message.learner)
        # A message's ``origin`` is the seq of the record of its capture.
        return not self._is_skipped((process, message.origin)) or message.origin in self._learners[process].handles

    # Up to the checkpoint

    def _recompute_input(self, event: Any) -> Any:
        """Return an input with new values. Up to the checkpoint, merges and written checkpoints keep the tape's."""
        if self.backend.is_idle and isinstance(event, ev.MergeDone) and event.round in self.merge_orders:
            self.backend.note_kept_bases(self.merge_orders.pop(event.round))
            return event
        recomputed = super()._recompute_input(event)
        if isinstance(event, ev.CheckpointWritten) and event.checkpoint <= self._start.number:
            return event  # with the digest of the parent's files
        return recomputed

    def _commit(self, event: ev.CommitDone) -> None:
        if not self.backend.is_idle:
            super()._commit(event)

    def _carry_out_checkpoints(self, now_ns: int, actions: list[Any]) -> None:
        """Carry the actions out as the base class does, and begin the arithmetic if one takes the plan's checkpoint."""
        was_idle = self.backend.is_idle
        super()._carry_out_checkpoints(now_ns, actions)
        if not was_idle or self.backend.is_idle:
            return

        # The backend has just woken up. Contributions that the syncer already holds can only now be decoded.
        self.versions.begin_at_checkpoint(self._start.bases, self._start.syncer.versions)
        for handle in payload_handles(self.machine.state):
            sent = self.backend.payloads.get(handle)
            if isinstance(sent, InFlightContribution) and self.backend.has_base(sent.fragment, sent.base_version):
                self.backend.check_payload(handle)

    def _recompute_message(self, event: ev.Received) -> ev.Received:
        message = event.message
        if isinstance(message, StateCopy) and self._is_skipped(get_copy_id(message)):
            self._set_payload(message.handle, NOT_STORED)
        return super()._recompute_message(event)

    def _recompute_contribution(self, event: ev.Received, message: Fragment) -> ev.Received:
        """Return the arrival of a contribution: recomputed if its payload and its base are there, or else as recorded.

        The recorded values hold only before the change. After it, a missing array raises `UnusableCheckpoint`.
        """
        if self._has_payload(message) and self.backend.has_base(message.fragment, message.base_version):
            return super()._recompute_contribution(event, message)
        if len(self.records) >= self._unchanged_events:
            raise _lacks_contribution(message)

        # Before the change, the tape's check of this contribution still holds. Its payload is kept, if there is one.
        payload = NOT_STORED
        learner = self._learners.get(process_of(message.learner))
        if learner is not None and message.origin in learner.handles:
            payload = self.backend.payloads.pop(learner.handles.pop(message.origin), NOT_STORED)
        self._set_payload(message.handle, payload)
        return replace(event, message=self._renumbering.translate_message(message))

    def _set_payload(self, handle: int, payload: Any) -> None:
        if handle >= 0:  # otherwise its message did not arrive whole
            self.backend.payloads[handle] = payload

    # At a branch

    def require_arrays(self, learner: int) -> None:
        if learner not in self.backend.learners:
            raise lacks(f"the state of L{learner}")

    def get_version(self, p: int, version: int) -> np.ndarray:
        if not self.backend.is_made_here(p, version) and not self.versions.has_version(p, version):
            raise lacks(f"version {version} of fragment {p}")
        return super().get_version(p, version)

    def reload_contribution(self, message: Fragment) -> Fragment | None:
        if not self._has_payload(message):
            raise _lacks_contribution(message)
        return super().reload_contribution(message)

    def get_state_in_flight(self, copy_id: RecordId) -> np.ndarray | None:
        if self._is_skipped(copy_id):
            process, _seq = copy_id
            raise lacks(f"a state that {label_of(process)} was sending")
        return super().get_state_in_flight(copy_id)


def _lacks_contribution(message: Fragment) -> UnusableCheckpoint:
    return lacks(f"the contribution of L{message.learner} to round {message.round}")
