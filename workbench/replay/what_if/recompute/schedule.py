"""A tape recomputed on its own schedule: the syncer's state machine runs on its recorded inputs.

Before the machine takes an input, the values in it are replaced by recomputed ones: the learners' records and payloads,
the results of merges, and the evaluations. The machine then makes the new journal. The first record that differs from
the tape in more than values is a branch. From there on the tape no longer says what would have happened.
"""

from collections.abc import Callable, Sequence
from copy import deepcopy, replace
from functools import cached_property
from itertools import zip_longest
from typing import Any, NamedTuple

import msgspec
import numpy as np

from workbench.config import RunConfig
from workbench.protocol import actions as act
from workbench.protocol import events as ev
from workbench.protocol.details import CheckpointCut
from workbench.protocol.messages import Fragment, Join, Metadata, StateCopy
from workbench.protocol.records import FIRST_LEARNER, SYNCER, Kind, Record, entry, first_unlike, learner_of, process_of
from workbench.protocol.settings import learner_settings_of
from workbench.protocol.syncer import restart
from workbench.protocol.syncer.late_contributions import payload_handles
from workbench.replay.machines import SyncerRerun
from workbench.replay.program import Programs, read_programs
from workbench.replay.what_if.change_point import ChangePoint
from workbench.replay.what_if.parent import ParentRun
from workbench.replay.what_if.plan import WHO
from workbench.replay.what_if.recompute.backend_copies import copy_backend, park_backend
from workbench.replay.what_if.recompute.learners import RecomputedLearner
from workbench.replay.what_if.recompute.past import PastCheck
from workbench.replay.what_if.recompute.renumbering import AcceptedChange, InsertedChange, Renumbering
from workbench.replay.what_if.recompute.stores import TransferredStates, VersionStore, get_copy_id
from workbench.replay.what_if.records import RecordId, get_record_id, has_other_schedule, select_records
from workbench.tape import Input
from workbench.virtual.jax_backend import JaxBackend

HANDLES_PER_GENERATION = 1 << 52
"""Recorded inputs keep the handles of their payloads, so each generation of answers needs a range of its own."""

type MergeCallback = Callable[[int], None]
"""Function that takes the number of merges that are done."""

_encode = msgspec.msgpack.Encoder().encode
_decode_record = msgspec.msgpack.Decoder(Record).decode


class BranchPoint(NamedTuple):
    """The place at which an answer leaves the tape: just before an input of the syncer, or in the reaction to it."""

    event: int  # the first of the tape that does not happen as recorded
    time_ns: int  # on the syncer's clock
    input_number: int
    is_before_input: bool  # it is at a changed incident or an effect's fork, and the syncer has not taken the input
    actions: Sequence[Any] = ()  # the syncer's reaction to the input, which is still to be carried out

    @property
    def past_ns(self) -> int:
        """The last time that is as on the tape. A changed fault at ``time_ns`` itself has not acted yet."""
        return self.time_ns - self.is_before_input

    @property
    def first_unhandled(self) -> int:
        """Number of the first recorded input that the syncer has not taken."""
        if self.is_before_input:
            return self.input_number
        return self.input_number + 1


class SentMessage(NamedTuple):
    """A message of the syncer to a learner."""

    time_ns: int
    connection: int
    channel: int
    message: Any

    @classmethod
    def from_action(cls, time_ns: int, send: act.Send) -> SentMessage:
        return cls(time_ns, send.connection, send.channel, send.message)


class ScheduleReplay(SyncerRerun):
    """A parent's journal, made again under another configuration.

    Parameters
    ----------
    parent : ParentRun
    config : RunConfig
        The configuration with which the answer starts.
    backend : JaxBackend
        The arrays of the syncer and of all learners, under that configuration.
    past : PastCheck
        It compares each step and merge with the tape.
    renumbering : Renumbering, optional
        Records to remove or to add. No simulation can go on from a journal that is renumbered.
    programs : Programs, optional
        The learners' programs; by default those of the whole tape.

    Attributes
    ----------
    records : list of Record
        The new journal so far.
    frames : list of (list of Input, list of Record)
        The same from the parent's origin on, with the inputs, as a journal file holds it.
    sent : list of SentMessage
        All messages of the syncer. Some may be in flight at a branch.
    merge_orders : dict of int to Merge
        Merges in progress, by round.
    write_orders : dict of int to (int, WriteCheckpoint)
        Checkpoints that are being written, by number, each with the time at which that began [ns].
    free_handle : int
        The first handle that a simulation can give to a payload.
    """

    def __init__(
        self,
        parent: ParentRun,
        config: RunConfig,
        backend: JaxBackend,
        past: PastCheck,
        renumbering: Renumbering | None = None,
        programs: Programs | None = None,
    ) -> None:
        super().__init__(config, parent.records, parent.origin, backend.layouts)
        self.parent = parent
        self.backend = backend
        self._past = past
        self._renumbering = renumbering or Renumbering()
        self._keeps_sent = renumbering is None  # only a branch needs them, and none follows a renumbering
        self._next_input = parent.first_input

        self.records = parent.records[: parent.first_event]
        self.frames: list[tuple[list[Input], list[Record]]] = []
        self.sent: list[SentMessage] = []
        self.merge_orders: dict[int, act.Merge] = {}
        self.write_orders: dict[int, tuple[int, act.WriteCheckpoint]] = {}
        self._recomputed: dict[RecordId, Record] = {}  # of learners and of the evaluator, by their ids on the tape
        self._settings = {0: learner_settings_of(config)}  # by revision
        if parent.origin is not None:
            self._settings |= parent.origin.learner_settings
            self.sent = [SentMessage.from_action(*pending) for pending in deepcopy(parent.origin.mail).values()]

        # Before these events the syncer may have been killed, with only some records of its last input written.
        self._torn_ends = set(parent.syncer_starts)
        if not parent.is_closed:
            self._torn_ends.add(len(parent.records))

        # The first range has a handle for each event's capture, the second for the backend's other payloads.
        tape_events = parent.omitted_events + len(parent.records)
        first_handle = HANDLES_PER_GENERATION * (parent.generation + 1)
        backend.next_handle = first_handle + tape_events
        self.free_handle = backend.next_handle + tape_events

        programs = programs or read_programs(parent.records, parent.meshes)
        self.starting_point = programs.starting_point
        self.transfers = TransferredStates(programs)
        self.versions = VersionStore(parent, programs, backend)
        self._learners = {
            process: RecomputedLearner(
                process,
                programs.steps.get(process, ()),
                parent=parent,
                backend=backend,
                versions=self.versions,
                transfers=self.transfers,
                settings=self._settings,
                renumbering=self._renumbering,
                first_handle=first_handle + parent.omitted_events,
                past=past,
            )
            for process in {record.process for record in parent.records}
            if process >= FIRST_LEARNER
        }

    def run(
        self, progress: MergeCallback | None = None, stop_ns: int | None = None, change: ChangePoint | None = None
    ) -> BranchPoint | None:
        """Handle the recorded inputs until the schedule leaves the tape.

        Parameters
        ----------
        progress : callable, optional
            Called after each input.
        stop_ns : int, optional
            Branch at this time at the latest, before any input of that time.
        change : ChangePoint, optional
            Request its settings, and branch at the input that follows.

        Returns
        -------
        BranchPoint or None
            None if the whole tape kept its schedule.
        """
        inserted = self._renumbering.inserted
        for number in range(self._next_input, len(self.parent.inputs)):
            self._next_input = number  # from where a copy goes on, if this is the branch
            item = self.parent.inputs[number]
            if stop_ns is not None and item.time_ns >= stop_ns:
                self.start_up_to(sum(start.time_ns < stop_ns for start in self.parent.select(Kind.SYNCER_STARTED)))
                return BranchPoint(len(self.records), stop_ns, input_number=number, is_before_input=True)

            self.start_up_to(item.incarnation)
            if inserted is not None and inserted.point.input_number == number:
                self._insert_change(inserted)
            if change is not None and change.input_number == number:
                return self._branch_with_change(change)

            actions, differing_event = self._replay_input(number)
            if differing_event is not None:
                return BranchPoint(differing_event, item.time_ns, number, is_before_input=False, actions=actions)
            if progress is not None:
                progress(self.machine.state.merges)

        self.start_up_to(len(self.starts))
        return None

    def copy(self, past: PastCheck) -> ScheduleReplay:
        """Return a copy with its own arrays and another check, whose `run` follows the tape beyond the branch."""
        park_backend(self.backend)
        memo: dict[int, Any] = {id(constant): constant for constant in self._list_constants()}
        memo[id(self.backend)] = copy_backend(self.backend)
        memo[id(self._past)] = past
        for history in (self.frames, self.records, self.sent, self._recomputed):
            memo[id(history)] = history.copy()  # their items never change
        return deepcopy(self, memo)

    def _list_constants(self) -> list[object]:
        """Return the large members that never change, so that a deep copy can share them."""
        constants = [self.parent, self.recorded, self.origin, self.config, *self.versions.list_constants()]
        for learner in self._learners.values():
            constants += learner.list_constants()
        return constants

    # The syncer's machine

    def on_started(self, now: int, actions: list[Any]) -> None:
        self._append_frame(inputs=[], records=self._collect_records(now, actions))
        self._carry_out_checkpoints(now, actions)

    def recover_syncer(
        self, event: int, cut: CheckpointCut | None
    ) -> tuple[CheckpointCut | None, restart.RecoveredSyncer]:
        """Recover a restarted syncer from the new journal, and return the ``cut`` with new digests and that syncer.

        ``cut`` describes the checkpoint to which the run returns.
        If it is None, the arrays are the last committed ones.
        """
        self._drop_work_in_progress()
        if cut:
            cut = restart.cut_of(self.records, cut["snapshot"])  # with the digests of the new journal
        recovered = restart.finish(self.build_recovery(self.records), cut)
        state = recovered.state
        if cut is None:
            self.backend.recover(state.versions)
        else:
            self.backend.go_back(cut["snapshot"])
            self.versions.roll_back(state.versions)
            for revision in list(self._settings):  # in place, since the learners read this dict
                if revision > state.book.revision:
                    del self._settings[revision]
        for p, version in enumerate(state.versions):
            self.versions.keep_current(p, version)
        return cut, recovered

    def _drop_work_in_progress(self) -> None:
        """Forget what a syncer loses with its process: the payloads that it holds, its merges and its checkpoints."""
        state = self.machine.state
        handles = payload_handles(state) + [transfer.handle for transfer in state.transfers.values()]
        if state.checkpoint is not None:
            handles += state.checkpoint.handles
        for handle in handles:
            self.backend.release(handle)
        self.backend.incomplete.clear()
        self.write_orders.clear()
        self.merge_orders.clear()

    def _insert_change(self, inserted: InsertedChange) -> None:
        """Request settings that keep the schedule, so that the recomputation can go on behind them."""
        state = self.machine.state
        revision = state.book.revision
        self._request_settings(inserted.point)
        inserted.accepted = AcceptedChange(revision, settings=self._settings[revision + 1], fixed=state.fixed)

    def _branch_with_change(self, change: ChangePoint) -> BranchPoint:
        """Request other settings, let the next input open its round with them, and branch there."""
        event = len(self.records)
        request_actions = self._request_settings(change)
        actions, _differing_event = self._replay_input(change.input_number)
        return BranchPoint(
            event, change.time_ns, change.input_number, is_before_input=False, actions=request_actions + actions
        )

    def _request_settings(self, change: ChangePoint) -> list[Any]:
        """Give the machine a request that the tape lacks, and return its actions."""
        request = ev.SettingsRequested(dict(change.values), WHO)
        actions = self._handle(change.time_ns, request)
        item = Input(SYNCER, self.incarnation, change.time_ns, _encode(request))
        self._append_frame([item], self._collect_records(change.time_ns, actions))
        return actions

    def _handle(self, now_ns: int, event: Any) -> list[Any]:
        """Return the machine's actions for an event, and keep the learners' settings of any new revision."""
        actions = self.machine.handle(now_ns, event)
        book = self.machine.state.book
        if book.revision not in self._settings:
            self._settings[book.revision] = replace(book.learner)  # a copy: it is changed in place
        return actions

    def _replay_input(self, number: int) -> tuple[list[Any], int | None]:
        """Give the machine a recorded input with new values, and journal its records.

        Returns
        -------
        actions : list
            The machine's reaction.
        differing_event : int or None
            The first event of the tape whose schedule this reaction does not repeat.
        """
        parent = self.parent
        item = parent.inputs[number]
        start = parent.input_positions[number]
        stop = parent.input_ends[number]
        event = self._recompute_input(parent.decode_input(number))
        if isinstance(event, ev.MergeDone):
            self._past.compare_merge(range(start, stop), event)

        actions = self._handle(item.time_ns, event)
        recomputed = self._collect_records(item.time_ns, actions)
        recorded = self._renumbering.translate_records(parent.records[start:stop])
        if stop in self._torn_ends:
            recomputed = recomputed[: len(recorded)]

        data = _encode(event)
        if data != item.data:  # else the tape's object serves, so that a long past is held once
            item = replace(item, data=data)
        learner_inputs = self._renumbering.translate_inputs(parent.learner_inputs[number])
        self._append_frame([item, *learner_inputs], _share_equal_records(recorded, recomputed))

        if isinstance(event, ev.CommitDone):
            self._commit(event)
        self._carry_out_checkpoints(item.time_ns, actions)

        index = _find_first_difference(recorded, recomputed)
        if index is not None:  # the simulated world carries these actions out, and releases their payloads
            return actions, start + index
        for action in actions:
            if isinstance(action, act.Release):
                self.backend.release(action.handle)
        return actions, None

    def _commit(self, event: ev.CommitDone) -> None:
        """Make a merged version the current one, and keep it for the folds and evaluations that will use it."""
        self.backend.commit(event.fragment, event.version)
        self.versions.keep_current(event.fragment, event.version)

    def _collect_records(self, now_ns: int, actions: list[Any]) -> list[Record]:
        """Return the records among the machine's actions, and note its messages and the merges that it orders."""
        records: list[Record] = []
        for action in actions:
            if isinstance(action, act.Append):
                records += map(_pass_through_journal, action.records)
            elif isinstance(action, act.Send):
                self.number_message(action.message)
                if self._keeps_sent:
                    self.sent.append(SentMessage.from_action(now_ns, action))
            elif isinstance(action, act.Merge):
                self.merge_orders[action.round] = action
        for merge in select_records(records, Kind.MERGED):
            self.versions.note_merge(merge)
        return records

    def _carry_out_checkpoints(self, now_ns: int, actions: list[Any]) -> None:
        """Take and assemble checkpoints as the machine orders. Each is written only when the tape says that it was."""
        for action in actions:
            if isinstance(action, act.TakeCheckpoint):
                self.backend.take_checkpoint(action.checkpoint, action.versions, action.previous)
            elif isinstance(action, act.KeepCheckpointPart):
                self.backend.keep_part(action.checkpoint, action.learner, action.handle)
            elif isinstance(action, act.WriteCheckpoint):
                self.write_orders[action.checkpoint] = now_ns, action
            elif isinstance(action, act.DropCheckpoint):
                self.backend.drop_checkpoint(action.checkpoint)
                self.write_orders.pop(action.checkpoint, None)

    def _append_frame(self, inputs: list[Input], records: list[Record]) -> None:
        """Add some inputs, and the records that they led to, to the new journal."""
        self.frames.append((inputs, records))
        self.records += records

    # New values for the inputs

    def _recompute_input(self, event: Any) -> Any:
        """Return an input of the syncer with new values. This is where merges, evaluations and learners compute."""
        if isinstance(event, ev.Received):
            return self._recompute_message(event)
        if isinstance(event, ev.RecordsReceived):  # from the supervisor or the evaluator
            records = self._renumbering.translate_records(event.records)
            return ev.RecordsReceived(event.process, list(map(self._recompute_evaluation, records)))
        if isinstance(event, ev.MergeDone) and event.round in self.merge_orders:
            return self.backend.merge(self.merge_orders.pop(event.round))
        # A ``reason`` says why the parent could not write it, and that failure is repeated.
        if isinstance(event, ev.CheckpointWritten) and not event.reason and event.checkpoint in self.write_orders:
            _since_ns, order = self.write_orders.pop(event.checkpoint)
            return ev.CheckpointWritten(event.checkpoint, *self.backend.write_checkpoint(order))
        return event

    def _recompute_evaluation(self, record: Record) -> Record:
        """Return an evaluation with the scores of the new weights, and any other record as it is."""
        if record.kind != Kind.EVALUATED:
            return record
        record_id = get_record_id(record)
        if record_id not in self._recomputed:
            self._recomputed[record_id] = self.versions.evaluate(record)
        return self._recomputed[record_id]

    def _recompute_message(self, event: ev.Received) -> ev.Received:
        """Return the arrival of a learner's message, with new records, counters and payload."""
        message: Any = event.message
        records = []
        for record in message.records:
            if get_record_id(record) not in self._renumbering.removed_ids:
                records += self._recompute_learner_record(record)
        message = replace(message, records=records)

        if isinstance(message, Fragment):
            return self._recompute_contribution(event, message)
        if isinstance(message, Metadata | Join):
            self._update_counters(message)
        elif isinstance(message, StateCopy):
            data = self.transfers.deliver(get_copy_id(message))
            if data is not None and message.handle >= 0:  # without a handle it did not arrive whole
                self.backend.payloads[message.handle] = data
            message = self.transfers.update_message(message)
        return replace(event, message=self._renumbering.translate_message(message))

    def _find_event(self, record: Record) -> int | None:
        """Return the event of a learner's record; None if it never entered the journal, or did before the origin."""
        event = self.parent.events_by_id.get(get_record_id(record))
        if event is None or event < self.parent.first_event:
            return None
        if has_other_schedule(self.parent.records[event], record):  # it was lost, and a later process reused its seq
            return None
        return event

    def _recompute_learner_record(self, record: Record) -> list[Record]:
        """Return a learner's record with new values, after any that is added before it."""
        event = self._find_event(record)
        if event is None:
            return [record]

        record_id = get_record_id(record)
        if record_id not in self._recomputed:  # a record comes on both channels, but its step is executed once
            recomputed = self._renumbering.translate_record(self._learners[record.process].recompute_record(event))
            if first_unlike(record, recomputed):  # some column differs
                self._recomputed[record_id] = _pass_through_journal(recomputed)
            else:  # it keeps the bytes with which it was sent: the tape has the keys of a detail in another order
                self._recomputed[record_id] = record
        return [*self._renumbering.list_added_before(record), self._recomputed[record_id]]

    def _update_counters(self, message: Metadata | Join) -> None:
        """Put the learner's new counters into a message. They differ if a fold keeps other steps than before."""
        process = process_of(message.learner)
        seq = entry(message.clock, process)
        if (process, seq) not in self.parent.events_by_id:  # it was sent after the learner's last journalled record
            return
        counters = self._learners[process].find_counters(seq)
        if counters is not None:
            message.c_steps = counters.steps.copy()
            message.c_tokens = counters.tokens.copy()

    def _recompute_contribution(self, event: ev.Received, message: Fragment) -> ev.Received:
        """Return the arrival of a contribution, whose new payload is moved to the handle that it has on the tape.

        The syncer's check of the payload is made again. Without a new payload, the recorded values stay.
        """
        process = process_of(message.learner)
        capture = self._recomputed.get((process, message.origin))  # ``origin`` is the seq of the capture's record
        new_handle = None
        if capture is not None:
            new_handle = self._learners[process].handles.pop(message.origin, None)
        message = self._renumbering.translate_message(message)

        # Without a handle it did not arrive whole. It may now, if a fault is removed.
        is_still_damaged = message.handle < 0 and not self._renumbering.removed_ids
        if capture is None or new_handle is None or is_still_damaged:
            return replace(event, message=message)

        handle = message.handle
        if handle < 0:
            handle = new_handle
        self.backend.payloads[handle] = self.backend.payloads.pop(new_handle)
        message = _with_capture(message, capture, handle)
        message.nbytes = capture.detail["bytes"]
        return ev.Received(event.connection, message, *self.backend.check_payload(handle))

    # At a branch

    @cached_property
    def recovery(self) -> restart.RecoveryState:
        """The state of a syncer that restarts at the branch. Read it only after `run`."""
        return self.build_recovery(self.records)

    def advance_learner(self, process: int, records: Sequence[Record]) -> None:
        """Bring a learner's arrays up to the ``records`` that it has made by a branch, journalled or not.

        The last ones may never have reached the journal, because a kill after the branch took them with it.
        """
        for record in records:
            if self._find_event(record) is not None:
                self._recompute_learner_record(record)
            elif record.kind == Kind.CONTRIBUTION_ACKNOWLEDGED and process in self._learners:
                self._learners[process].captures.acknowledge(record)
            elif record.kind == Kind.UPDATE_FOLDED and learner_of(process) in self.backend.learners:
                self._learners[process].fold(record, self.get_version(record.fragment, record.version))

    def update_records(self, records: Sequence[Record]) -> list[Record]:
        """Return a learner's records with their new values, as far as they have been recomputed."""
        return [self._recomputed.get(get_record_id(record), record) for record in records]

    def require_arrays(self, learner: int) -> None:
        """Do nothing, since a recomputation from the start has the arrays of every learner that trains at the branch.

        One from a checkpoint may lack them, and then raises `UnusableCheckpoint`.
        """

    def get_version(self, p: int, version: int) -> np.ndarray:
        """Return a version (size,) of fragment ``p`` that is on its way to a learner; the current one if it is gone."""
        return self.versions.get_or_current(p, version)

    def get_state_in_flight(self, copy_id: RecordId) -> np.ndarray | None:
        """Return the bytes of a learner's copied state that has not reached the syncer; None if they are gone."""
        return self.transfers.get_in_flight(copy_id)

    def reload_contribution(self, message: Fragment) -> Fragment | None:
        """Return a contribution in flight with its new payload; None if that is gone."""
        process = process_of(message.learner)
        capture = self._recomputed.get((process, message.origin))
        handle = self._learners[process].handles.get(message.origin)
        if capture is None or handle is None:
            return None
        return _with_capture(message, capture, handle)


def _with_capture(message: Fragment, capture: Record, handle: int) -> Fragment:
    """Return a contribution with the values of a recomputed capture, and the handle of its payload."""
    return replace(message, steps=capture.steps, tokens=capture.tokens, digest=capture.digest, handle=handle)


def _pass_through_journal(record: Record) -> Record:
    """Return a record as it would be read from a journal, which has lists for tuples, for example."""
    return _decode_record(_encode(record))


def _share_equal_records(recorded: list[Record], recomputed: list[Record]) -> list[Record]:
    """Return the new records, with the tape's objects for those that have the same bytes: a long past is held once."""
    shared = recomputed.copy()
    for index, (old, new) in enumerate(zip(recorded, recomputed, strict=False)):
        if _encode(old) == _encode(new):
            shared[index] = old
    return shared


def _find_first_difference(recorded: list[Record], recomputed: list[Record]) -> int | None:
    """Return the index of the first record that has another schedule, or that only one of the lists has."""
    for index, (old, new) in enumerate(zip_longest(recorded, recomputed)):
        if old is None or new is None or has_other_schedule(old, new):
            return index
    return None
