"""Driver of the syncer's machine in real time: sockets, journal, merges and mapped slots, without protocol logic."""

from __future__ import annotations

import math
import time
from collections import deque
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from typing import Any

import msgspec

from workbench.algorithms.buffer_size import staleness_ceiling
from workbench.algorithms.codecs import CODECS
from workbench.algorithms.gathered_updates import build_update_payload
from workbench.algorithms.merge_orders import PayloadCheck
from workbench.algorithms.recent_differences import RecentDifferences
from workbench.algorithms.syncer_arithmetic import SyncerArithmetic
from workbench.engine.processes.checkpoint_writer import CheckpointCollector
from workbench.engine.syncer.mergers import MergeProcesses, MergeThread
from workbench.engine.transport.incoming_states import StateFolder
from workbench.engine.transport.link_faults import LinkFilter, SendPacer
from workbench.engine.transport.sockets import wait_ms
from workbench.faults.active import TO_SYNCER
from workbench.protocol import actions as act
from workbench.protocol import events as ev
from workbench.protocol.details import CheckpointCut
from workbench.protocol.divergence import DIVERGED, DivergenceDetector
from workbench.protocol.learner import input_log
from workbench.protocol.messages import CopyCancelled, Fragment, LoggedInput, Update
from workbench.protocol.records import SYNCER, Record
from workbench.protocol.same_data import SAME_DATA, SameDataDetector
from workbench.protocol.settings import PROGRESS_REPORTS
from workbench.protocol.syncer.guards import expected_learners
from workbench.protocol.syncer.late_contributions import requested_codec
from workbench.protocol.syncer.machine import SyncerMachine
from workbench.protocol.syncer.status import StatusTracker
from workbench.tape.errors import StorageFull
from workbench.tape.journal.file import Input, JournalWriter

PLAIN = PayloadCheck(True, True, 0.0, None)
"""Facts about a message without a payload."""


@dataclass
class _InboxEntry:
    """A message, or None for the end of its connection; ``check`` is None until its payload has been checked."""

    connection: int
    message: Any
    check: PayloadCheck | None


class Inbox:
    """FIFO for each connection: payloads are checked asynchronously, and later messages must not overtake them.

    ``pass_on(connection, message, check)`` takes the messages in order.
    """

    def __init__(self, pass_on: Callable[[int, Any, PayloadCheck], None]) -> None:
        self._pass_on = pass_on
        self._queues: dict[int, deque[_InboxEntry]] = {}
        self._pending: dict[int, _InboxEntry] = {}

    def put(self, connection: int, message: Any, check: PayloadCheck | None = PLAIN) -> None:
        """Take a message; with ``check`` None its payload is still being checked, and `checked` follows."""
        entry = _InboxEntry(connection, message, check)
        if check is None:
            self._pending[message.handle] = entry
        self._queues.setdefault(connection, deque()).append(entry)
        self._flush(connection)

    def checked(self, handle: int, check: PayloadCheck) -> None:
        """Take the result of the check of a payload."""
        entry = self._pending.pop(handle)
        entry.check = check
        self._flush(entry.connection)

    def _flush(self, connection: int) -> None:
        queue = self._queues[connection]
        while queue and (check := queue[0].check) is not None:
            self._pass_on(connection, queue.popleft().message, check)
        if not queue:
            del self._queues[connection]


STORAGE_RETRY_S = 0.5
POLL_MAX_MS = 250

_encode = msgspec.msgpack.Encoder().encode


class FatalSyncerError(RuntimeError):
    """The run cannot continue."""


class SyncerDriver:
    """Driver that passes events to the machine and carries out its actions in order.

    ``mergers`` check and merge contributions with this arithmetic. The run began at the monotonic time ``origin_ns``.
    ``no_room`` is called with the reason while the journal cannot be written; it raises `FatalSyncerError` to end the
    run. ``states`` is for the parts of a checkpoint.

    ``links`` applies link faults to received messages. ``finished`` says why the run is over, empty while it goes on.
    ``committed`` lists commits (fragment, version) since they were last taken. ``on_journalled`` is called with
    records once they are in the journal.
    """

    def __init__(
        self,
        machine: SyncerMachine,
        wire: Any,
        arithmetic: SyncerArithmetic,
        mergers: MergeThread | MergeProcesses,
        journal: JournalWriter,
        book: StatusTracker,
        origin_ns: int,
        no_room: Callable[[str], None],
        states: StateFolder,
    ) -> None:
        self.machine = machine
        self.wire = wire
        self.arithmetic = arithmetic
        self.journal = journal
        self.book = book
        self.origin_ns = origin_ns
        self.no_room = no_room
        self.links = LinkFilter(TO_SYNCER, wire)
        self._pacer = SendPacer(self.links.faults)
        self._differences = RecentDifferences()
        self._bytes_in_hand: dict[int, int] = {}  # of the differences that the wire has, by connection
        self.mergers = mergers
        mergers.begin(wire)
        self.inbox = Inbox(self._passed)
        self.checkpoints = CheckpointCollector(arithmetic, wire, states, wire.wake)
        self.events: deque[Any] = deque()
        self.inputs: list[Input] = []
        self.noted: list[LoggedInput] = []
        self.sent = 0
        self._arriving_parts: dict[int, tuple[int, int]] = {}
        self._parts_checked_at = self._flows_due_at = 0
        self.finished = ""
        self.divergence = DivergenceDetector()
        self.same_data = SameDataDetector()
        self.committed: list[tuple[int, int]] = []
        self.on_journalled: Callable[[list[Record]], None] | None = None

    def now(self) -> int:
        """Return the time since the run began [ns]."""
        return time.monotonic_ns() - self.origin_ns

    def begin(
        self,
        reason: str,
        uncommitted: list[tuple[int, int, int]],
        cut: CheckpointCut | None = None,
        aborted: Sequence[tuple[int, int]] = (),
    ) -> None:
        """Carry out the first actions of this process."""
        ceiling = staleness_ceiling(len(expected_learners(self.machine.state)), self.machine.num_params)
        self._do_all(self.machine.start(self.now(), reason, uncommitted, cut, aborted, ceiling))
        self._drain()

    def turn(self, most_ms: float = POLL_MAX_MS) -> None:
        """Wait until something happens or is due, at most ``most_ms``, and handle it."""
        # Inputs that led to neither a record nor a message are still buffered: write them before the wait.
        self._journal_inputs()
        most = math.ceil(min(most_ms, POLL_MAX_MS))
        if self.machine.state.snapshot is not None:
            most = min(most, math.ceil(self.machine.state.fixed.state_limit_ns / PROGRESS_REPORTS / 1e6))
        due_at = (self.machine.wake_at, self.links.next_at, self._pacer.next_at, self._flows_due_at)
        messages = self.wire.poll(wait_ms(self.now(), most, *due_at))
        self._report_flows()
        for connection, message in self.links.passing(self.now(), messages):
            self.inbox.put(connection, message, self._check_payload(message))
        # Through the inbox, so that a disconnect cannot overtake a payload that is still being checked.
        for connection in self.wire.closed():
            self._bytes_in_hand.pop(connection, None)
            self.links.cancel_state(self.now(), connection)
            self.inbox.put(connection, None)
        for done in self.mergers.take():
            if isinstance(done, ev.MergeDone):
                self.give(done)
            else:
                self.inbox.checked(*done)
        self._report_handed()
        self._report_arriving_parts()
        for gone in self.checkpoints.failed():
            self.give(gone)
        wake = self.machine.wake_at
        if 0 <= wake <= self.now():
            self.give(ev.Woken())
        if self.divergence.has_diverged(self.machine.state):
            self.give(ev.StopRequested(DIVERGED))
        elif self.same_data.has_found and not self.machine.state.ending:
            self.give(ev.StopRequested(SAME_DATA))

    def _report_handed(self) -> None:
        """Tell the machine of the UPDATEs that have left, which takes time on a narrow link."""
        for connection, fragment, version in self.wire.handed():
            members = self.machine.state.members.values()
            learner = next((member.learner for member in members if member.connection == connection), -1)
            nbytes = self._bytes_in_hand.pop(connection, 0) or self.arithmetic.theta(fragment).nbytes
            self._pacer.put(self.now(), learner, nbytes, (connection, fragment, version))
        for handed in self._pacer.left(self.now()):
            self.give(ev.UpdateHandedOff(*handed))

    def _report_flows(self) -> None:
        """Tell the machine of the payloads that are still arriving, if that is due."""
        state = self.machine.state
        now = self.now()
        if now < self._flows_due_at:
            return
        self._flows_due_at = now + state.fixed.flow_report_ns
        if state.flags.waits_while_bytes_flow:
            for flow in self.links.flows(now):
                self.give(flow)

    def _report_arriving_parts(self) -> None:
        """Tell the machine whose part of the checkpoint has made progress since the last check."""
        state = self.machine.state
        now = self.now()
        if state.snapshot is None or not state.flags.checkpoint_outlasts_late:
            return
        if now - self._parts_checked_at < state.fixed.state_limit_ns // PROGRESS_REPORTS:
            return
        before = self._arriving_parts
        self._parts_checked_at = now
        self._arriving_parts = self.links.arriving_parts(now) | self.wire.arriving_parts()
        for connection, (number, nbytes) in self._arriving_parts.items():
            if (number, nbytes) != before.get(connection):
                self.give(ev.CheckpointPartProgressed(connection, number))

    def give(self, event: Any) -> None:
        """Pass an event to the machine, and the events that follow from it in this process."""
        self.events.append(event)
        self._drain()

    def _drain(self) -> None:
        while self.events:
            event = self.events.popleft()
            now = self.now()
            self.noted = input_log.taken_out(event)
            self.inputs.append(Input(SYNCER, self.machine.state.incarnation, now, _encode(event)))
            self._do_all(self.machine.handle(now, event))

    def _check_payload(self, message: Any) -> PayloadCheck | None:
        """Check a payload for the machine, which holds no arrays: whether it is finite and fits, and its norm.

        None if the mergers deliver them later.
        """
        if not isinstance(message, Fragment):
            return PLAIN
        if message.handle < 0:  # the wire found a payload of a wrong size, or none
            return PayloadCheck(True, False, 0.0, None)
        if message.codec not in CODECS and message.codec != requested_codec(self.machine.state, message):
            # a learner must not make the syncer execute a function that the run does not use
            return PayloadCheck(True, False, 0.0, None)
        return self.mergers.check_payload(message, self.wire.payload(message.handle))

    def _passed(self, connection: int, message: Any, check: PayloadCheck) -> None:
        """Give a message to the machine, or the end of its connection."""
        if message is None:
            self.give(ev.Disconnected(connection))
        else:
            self.give(ev.Received(connection, message, check.finite, check.fits, check.norm, check.trouble))

    def _do_all(self, todo: list[act.Action]) -> None:
        """Carry out actions in order, after one write of all their records."""
        records = []
        for action in todo:
            if isinstance(action, act.Append):
                self.inputs += [Input(*row) for row in input_log.rows_with(action.records, self.noted)]
                records += action.records
        # Log before effect: no message leaves and no slot is committed before its record is in the journal. So a
        # SIGKILL at any point loses nothing that another process has seen.
        if records:
            self._journal(records)
        for action in todo:
            self._do(action)

    def _do(self, action: Any) -> None:
        kind = type(action)
        if kind is act.Send:
            # An input can lead to a message without a record, and must be in the journal before that message too.
            self._journal_inputs()
            self._send(action)
        elif kind is act.Merge:
            self.mergers.merge(action)
        elif kind is act.Commit:
            self._commit(action)
        elif kind is act.TakeCheckpoint:
            self.checkpoints.take(action)
        elif kind is act.KeepCheckpointPart:
            self.checkpoints.keep(action)
        elif kind is act.WriteCheckpoint:
            self.checkpoints.write(action)
        elif kind is act.DropCheckpoint:
            self.checkpoints.drop(action.snapshot)
        elif kind is act.Release:
            self.mergers.release(action.handle)
            self.wire.release(action.handle)
        elif kind is act.CancelState:
            self.wire.cancel_state(action.connection, action.number)
        elif kind is act.Finish:
            self.finished = action.reason
        elif kind is act.Fail:
            self._journal_inputs()
            raise FatalSyncerError(action.reason)

    def _commit(self, order: act.Commit) -> None:
        p = order.fragment
        arithmetic = self.arithmetic
        self.mergers.commit(p, order.version)
        if arithmetic.has_differences:
            self._differences.add(p, order.version, arithmetic.difference(p), arithmetic.theta(p).nbytes)
        self.committed.append((p, order.version))
        self.events.append(ev.CommitDone(order.round, p, order.version))

    def _send(self, action: act.Send) -> None:
        message: Any = action.message
        self.sent += 1
        # A learner journals this number in place of the message. It is unique over all incarnations of the syncer.
        message.serial = input_log.first_number(self.machine.state.incarnation) + self.sent
        if isinstance(message, CopyCancelled):
            self.links.cancel_state(self.now(), action.connection, message.number)
        if not isinstance(message, Update):
            self.wire.send(action.connection, action.channel, message)
            return
        if not self._send_update(action, message):
            # The send queue is full or the peer is gone. The learner reconnects, and missing versions are sent again.
            self.wire.disconnect(action.connection)
            self.events.append(ev.Disconnected(action.connection))

    def _send_update(self, action: act.Send, message: Update) -> bool:
        """Send the committed version, its differences, or the addressee's own row; return whether the link took it."""
        where = (action.connection, action.channel, message)
        if message.nbytes:
            versions = (message.base_version, message.version)
            payload = build_update_payload(
                self._differences, message.fragment, *versions, message.nbytes, message.without
            )
            if payload is None:
                raise FatalSyncerError(
                    f"the difference to version {message.version} of fragment {message.fragment} is not in the run's "
                    "folder any more; resume the run"
                )
            self._bytes_in_hand[action.connection] = message.nbytes
            return bool(self.wire.send(*where, payload))
        for learner, row in self.arithmetic.rows(message.fragment).items():
            member = self.machine.state.members.get(learner)
            if member is not None and member.connection == action.connection:
                return bool(self.wire.send(*where, row, is_shared=False))
        return bool(self.wire.send(*where, self.arithmetic.theta(message.fragment)))

    def _journal(self, records: list[Record]) -> None:
        """Append the buffered inputs and then their records, in one write; retry while the disk is full."""
        items: list[Record | Input] = [*self.inputs, *records]
        self.inputs = []
        # Nothing may be sent before this write, so a full disk pauses the whole syncer.
        while True:
            try:
                self.journal.append(items)
                break
            except StorageFull as error:
                self.book.storage_full = str(error)
                self.no_room(str(error))
                time.sleep(STORAGE_RETRY_S)
        self.book.storage_full = ""
        self.book.note(records)
        self.divergence.observe(records)
        if self.machine.state.fixed.scripted:
            self.same_data.observe(records)
        if self.on_journalled is not None:
            self.on_journalled(records)

    def _journal_inputs(self) -> None:
        if self.inputs:
            self._journal([])

    def close(self) -> None:
        """End the merging, release the journal."""
        self.mergers.close()
        self._journal_inputs()
        self.journal.close()
