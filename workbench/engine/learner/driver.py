"""Driver of a learner's machine in real time: one thread trains, one serves the network, and a lock guards the machine.

A thread that brings the machine an input carries out the returned actions, in order, before it releases the lock. Only
new states and inner steps are left to the training thread. So host copies and folds are always as the machine believes
when a PULL is answered, and the training thread waits for no socket.

The network thread sends the heartbeats, so it never waits for a device. Where params are not in host memory, a third
thread brings the machine what has arrived, in order, since a message may make it read them. Under an all-gather
one more thread takes the bulk channel, since repeating a merge may take longer than the syncer waits for a heartbeat.
While the network thread encodes or decodes a fragment, or waits for the lock, `BusyHeartbeats` stands in for it.
"""

from __future__ import annotations

import logging
import queue
import signal
import threading
import time
from collections import deque
from collections.abc import Callable, Sequence
from functools import partial
from pathlib import Path
from typing import Any, NamedTuple

import msgspec
import numpy as np

from workbench.algorithms.custom_parts import RuleFailed
from workbench.config import registry
from workbench.config.requirements import ALL_GATHER
from workbench.engine.learner.busy_heartbeats import BusyHeartbeats
from workbench.engine.learner.state_copy import SerializedState, StateCopier, StateProvider
from workbench.engine.processes import child
from workbench.engine.remote.checkpoint_download import PartDownloader
from workbench.engine.transport.blocks import BlockDescriptor
from workbench.engine.transport.link_faults import LinkFilter
from workbench.engine.transport.sockets import wait_ms
from workbench.faults.active import TO_LEARNER, ActiveFault, Corruptions
from workbench.protocol import actions as act
from workbench.protocol import events as ev
from workbench.protocol.learner.machine import LearnerMachine
from workbench.protocol.messages import (
    BULK,
    Change,
    Fragment,
    Marker,
    PeerState,
    Pull,
    StateCopy,
    SyncerMessage,
    Update,
    Welcome,
)
from workbench.protocol.settings import LIMITS_MAX
from workbench.training.learner_arithmetic import IncomingFragment, LearnerArithmetic
from workbench.training.script.trainer import ScriptTrainer

logger = logging.getLogger(__name__)

OWN_HANDLES = 1 << 48
"""First handle of outgoing copies; those of received payloads are lower."""
POLL_MAX_MS = 250
STOP_WAIT_NS = 2_000_000_000
"""Time in which a learner hears of the end of the run, if the syncer has had the same notice."""
POLL_EVERY_S = 0.05
"""Interval at which a sleeping thread checks whether to go on [s]."""
SOURCE_LIMIT_S = 2.0
"""Longest wait for the source file of a custom codec, which may arrive after the PULL that names it [s]."""

TrainingJob = act.Adopt | act.StartStep | Callable[[], None]


class NetworkWorkQueue:
    """Work that the training thread leaves to the network thread."""

    def __init__(self) -> None:
        self.messages: deque[tuple[int, int, Any, np.ndarray | BlockDescriptor | None] | act.CancelState] = deque()
        self.released: deque[int] = deque()
        self.connect = False
        self.needs_wake = False
        """Whether the training thread has left work here without waking the network thread."""


class LearnerDriver:
    """Driver that passes events to the machine and carries out its actions in order.

    ``wire`` belongs to the thread that calls `turn`. ``arithmetic`` has the initial weights and a compiled step. The
    run began at the monotonic time ``origin_ns``. ``checkpoint_dir`` is None if this process cannot read it. The
    training thread stays on ``step_cores``, or on those of the thread that calls `begin`. On another machine than the
    syncer's, ``downloader`` brings its parts of checkpoints.

    ``links`` applies link faults to received messages, ``poisons`` holds numeric faults that wait for this process.
    ``left`` is the reason that the machine has left, empty before. ``has_stepped`` is true after the first step.
    """

    def __init__(
        self,
        machine: LearnerMachine,
        wire: Any,
        arithmetic: LearnerArithmetic,
        origin_ns: int,
        checkpoint_dir: Path | None = None,
        step_cores: Sequence[int] = (),
        downloader: PartDownloader | None = None,
    ) -> None:
        self.machine = machine
        self.wire = wire
        self.arithmetic = arithmetic
        self.origin_ns = origin_ns
        self.left = ""
        self.has_stepped = False
        self._signal = 0
        self._signalled_at = 0
        self._halted = False
        self._step_cores = step_cores
        self.links = LinkFilter(TO_LEARNER, wire, machine.state.learner)
        self.poisons = Corruptions()
        self._lock = threading.Lock()
        self._jobs: queue.SimpleQueue[TrainingJob | None] = queue.SimpleQueue()
        self._out = NetworkWorkQueue()
        self._updates: dict[int, IncomingFragment] = {}
        self._differences: dict[int, np.ndarray] = {}  # payloads of UPDATEs that are not decoded yet
        self._has_warned_of_decoding = False
        self._copies: dict[int, np.ndarray | BlockDescriptor] = {}
        self._peers: dict[int, np.ndarray] = {}
        self._copier = StateCopier(
            arithmetic.fragmentation, arithmetic.is_sound, wire.stage, self._state_copied, self._failed
        )
        download = None
        if downloader is not None:
            download = partial(downloader.download, is_cancelled=lambda: self._halted)
        self._state_provider = StateProvider(arithmetic, machine.state, checkpoint_dir, download)
        self._checkpoints = checkpoint_dir
        self._next_copy = OWN_HANDLES
        self._flows_due_at = 0
        self._error: BaseException | None = None
        self._trainer = threading.Thread(target=self._train, name="train", daemon=True)
        self._arrivals: queue.SimpleQueue[Any] = queue.SimpleQueue()
        self._gathers = arithmetic.config.topology == ALL_GATHER
        self._bulk: queue.SimpleQueue[ev.Received | None] = queue.SimpleQueue()
        self._is_decoding = False
        self._busy_heartbeats = BusyHeartbeats(self._send_busy_heartbeat)

    def now(self) -> int:
        """Return the time since the run began [ns]."""
        return time.monotonic_ns() - self.origin_ns

    def begin(self) -> None:
        """Start training thread and machine."""
        self._trainer.start()
        fixed = self.machine.state.fixed
        self._busy_heartbeats.start(fixed.heartbeat_ns / 1e9, LIMITS_MAX * fixed.state_limit_ns / 1e9)
        if not self.arithmetic.trainer.in_host_memory:
            threading.Thread(target=self._receive, name="receive", daemon=True).start()
        if self._gathers:
            threading.Thread(target=self._receive_bulk, name="decode", daemon=True).start()
        with self._lock:
            self._do_all(self.machine.start(self.now()))
        self._flush()

    def halt(self) -> None:
        """Stop training after the current step, without notifying the syncer; the caller then owns ``arithmetic``."""
        self._halted = True
        self._end_threads()
        self._trainer.join()
        with self._lock:  # the thread that receives may still be in the machine
            self._updates.clear()
            self._differences.clear()
            self._peers.clear()
            self._copies.clear()

    def between_steps(self, job: Callable[[], None]) -> None:
        """Let the training thread call a function when the device is free."""
        self._jobs.put(job)

    def _end_threads(self) -> None:
        self._jobs.put(None)
        self._arrivals.put(None)
        self._bulk.put(None)
        self._busy_heartbeats.stop()

    def signalled(self, number: int) -> None:
        """Let the learner leave, from the handler of a signal: after its step for Ctrl-C, else with its work merged."""
        # Only a flag and a wake-up: the handler may have interrupted this thread while it holds the lock.
        if not self._signal:
            self._signalled_at = self.now()
        self._signal = number
        self.wire.wake()

    # the network's side

    def turn(self) -> None:
        """Wait until something arrives or is due; send what waits."""
        due_at = (self.machine.wake_at, self.links.next_at, self._flows_due_at)
        messages = self.wire.poll(wait_ms(self.now(), POLL_MAX_MS, *due_at))
        with self._busy_heartbeats.covering():
            self._handle_signal()
            self._handle_arrivals(messages)
        self._flush()
        if self._error is not None:
            raise self._error

    def _handle_signal(self) -> None:
        if not self._signal:
            return
        number = signal.Signals(self._signal)
        if number == signal.SIGINT:
            self._signal = 0
            self.give(ev.LeaveRequested("interrupted"))
            return
        if self.machine.state.stopping and self.machine.state.welcomed:
            return  # the syncer decides how long the checkpoint of a stop waits for this learner
        notice_ns = int(self.arithmetic.config.machine.notice_s * 1e9)
        waited_ns = self.now() - self._signalled_at
        # A learner with nothing to hand in would leave at once, and be missing from the checkpoint of a stop.
        if waited_ns >= min(STOP_WAIT_NS, notice_ns // 2):
            self._signal = 0
            self.give(ev.LeaveRequested(number.name, max(notice_ns - waited_ns, 1) if notice_ns else 0))

    def _handle_arrivals(self, messages: list[tuple[int, SyncerMessage]]) -> None:
        self._report_flows()
        if self._is_decoding and 0 <= self.machine.wake_at <= self.now():
            self.give(ev.StillDecoding())
        # In this order, the machine knows a connection before its messages, and gets them before its end.
        for connection in self.wire.opened():
            self._arrived(ev.Connected(connection))
        for connection, message in self.links.passing(self.now(), messages):
            if isinstance(message, Update) and message.nbytes:
                self._differences[message.handle] = self.wire.payload(message.handle)
            elif isinstance(message, Update):
                theta = self.wire.payload(message.handle).view(np.float32)
                theta.flags.writeable = True  # nobody writes it, but folds are compiled for such arrays
                self._updates[message.handle] = IncomingFragment(theta)
            elif isinstance(message, PeerState) and message.handle >= 0:
                self._peers[message.handle] = self.wire.payload(message.handle)
            self._arrived(ev.Received(connection, message))
        for connection in self.wire.closed():
            self.links.cancel_state(self.now(), connection)
            self._arrived(ev.Disconnected(connection))
        if 0 <= self.machine.wake_at <= self.now():
            self.give(ev.Woken())

    def _send_busy_heartbeat(self) -> None:
        if (order := self.machine.busy_heartbeat()) is not None:
            self.wire.send(order.connection, order.channel, order.message)

    def _report_flows(self) -> None:
        """Tell the machine of a payload that is still arriving, if that is due."""
        state = self.machine.state
        now = self.now()
        if now < self._flows_due_at:
            return
        self._flows_due_at = now + state.fixed.flow_report_ns
        if state.flags.waits_while_bytes_flow:
            for flow in self.links.flows(now):
                self.give(flow)

    def _arrived(self, event: Any) -> None:
        # A PULL reads params, which may wait for the device; the network thread must go on sending heartbeats.
        if self.arithmetic.trainer.in_host_memory:
            self._route(event)
        else:
            self._arrivals.put(event)

    def _route(self, event: Any) -> None:
        """Pass an event on; under an all-gather a message of the bulk channel waits for the UPDATEs before it."""
        if self._gathers and _is_bulk(getattr(event, "message", None)):
            self._bulk.put(event)
        else:
            self._pass_on(event)

    def _pass_on(self, event: Any) -> None:
        """Give the machine what has arrived; an UPDATE that cannot be decoded counts as lost, and is sent again."""
        message = getattr(event, "message", None)
        if isinstance(message, Update) and message.nbytes and not self._decode(message):
            self._release(message.handle)
            return
        incoming = self._updates.get(message.handle) if isinstance(message, Update) else None
        self.give(event)
        trainer = self.arithmetic.trainer
        state = self.machine.state
        if incoming is None or not isinstance(trainer, ScriptTrainer):
            return
        if len(state.inbox) == 1 and state.settings.fold == "overwrite":  # then it is the next thing written
            trainer.stage(incoming.theta)

    def _decode(self, message: Update) -> bool:
        """Make the version of an UPDATE from its differences; return whether that succeeded."""
        payload = self._differences.pop(message.handle, None)
        with self._lock:  # a fold replaces the base and its number one after the other
            base = self.arithmetic.base(message.fragment)
        if payload is None or base is None:  # the learner has halted, or is still restoring its state
            return False
        try:
            self._updates[message.handle] = self.arithmetic.updated(message.fragment, base, payload, message.version)
        except ValueError as error:
            if not self._has_warned_of_decoding:
                logger.warning("an update is dropped, and will come whole if that goes on: %s", error)
            self._has_warned_of_decoding = True
            return False
        return True

    def _receive(self) -> None:
        try:
            while (event := self._arrivals.get()) is not None:
                if isinstance(event, ev.Received) and isinstance(event.message, Pull):
                    self.arithmetic.fetch(event.message.fragment)  # before the lock, which heartbeats need
                self._route(event)
                self.wire.wake()
        except BaseException as error:
            self._failed(error)

    def _receive_bulk(self) -> None:
        try:
            while (event := self._bulk.get()) is not None:
                self._is_decoding = isinstance(event.message, Update) and event.message.nbytes > 0
                self._pass_on(event)
                self._is_decoding = False
                self.wire.wake()
        except BaseException as error:
            self._failed(error)

    def _flush(self) -> None:
        if self._out.connect:
            self._out.connect = False
            if not self.links.is_cut():  # a cut link reaches nobody; the machine will ask again
                self.wire.connect()
        while self._out.messages:
            order = self._out.messages.popleft()
            if isinstance(order, act.CancelState):
                self.wire.cancel_state(order.connection, order.number)
            else:
                self.wire.send(*order)
        while self._out.released:
            self.wire.release(self._out.released.popleft())

    def inject(self, acting: ActiveFault) -> None:
        """Arm a numeric fault; one on gradients waits until the step that it needs is compiled."""
        if acting.fault.part == "gradient":
            threading.Thread(target=self._inject_when_compiled, args=(acting,), name="compile", daemon=True).start()
        else:
            self.poisons.add(acting)

    def _inject_when_compiled(self, acting: ActiveFault) -> None:
        try:
            self.arithmetic.trainer.compile_poisoned_step()
            self.poisons.add(acting)
        except BaseException as error:
            self._failed(error)

    # both sides

    def give(self, event: Any) -> None:
        """Pass an event to the machine, and the events that follow from it at once."""
        message = getattr(event, "message", None)
        if isinstance(message, Welcome | Change) and self._checkpoints is not None:
            load_part_source(message.settings["fold"], self._checkpoints.parent)
        with self._lock:
            if not self._halted:
                self._do_all(self.machine.handle(self.now(), event))

    def _do_all(self, todo: list[act.Action]) -> None:
        events: deque[Any] = deque()
        actions = deque(todo)
        # All actions of an input are done before the next input, so that the machine never sees them half done.
        while actions or events:
            if actions:
                self._do(actions.popleft(), events)
            else:
                actions.extend(self.machine.handle(self.now(), events.popleft()))

    def _do(self, action: Any, events: deque[Any]) -> None:
        kind = type(action)
        if kind is act.Send:
            self._send(action)
        elif kind is act.StartStep or kind is act.Adopt:
            self._jobs.put(action)
        elif kind is act.Publish:
            if action.fragment < 0:  # a fold renews the host copy of its fragment itself
                self.arithmetic.publish()
        elif kind is act.CopyToHost:
            self.arithmetic.copy_to_host(action.fragments)
        elif kind is act.Capture:
            events.extend(self._capture(action))
        elif kind is act.Fold:
            self._fold(action)
        elif kind is act.CopyState:
            self._copier.put(action.number, self.arithmetic.hold(action.captured if action.snapshot else None))
        elif kind is act.CancelState:
            self._out.messages.append(action)  # behind its state, which may still wait here
        elif kind is act.ForgetCapture:
            self.arithmetic.forget(action.fragment, action.step, action.taken)
        elif kind is act.Release:
            self._release(action.handle)
        elif kind is act.Connect:
            self._out.connect = True
        elif kind is act.Leave:
            self.left = action.reason
            self._end_threads()
            self.wire.wake()

    def _send(self, action: act.Send) -> None:
        message = action.message
        payload = self._copies.pop(message.handle) if isinstance(message, Fragment | StateCopy) else None
        # Queued, not sent: any thread may get here, but the sockets belong to the network thread.
        self._out.messages.append((action.connection, action.channel, message, payload))
        if threading.current_thread() is self._trainer:
            self._out.needs_wake = True

    def _capture(self, order: act.Capture) -> list[Any]:
        poisoning = self.poisons.on_capture(order.fragment, order.round)
        poison, faults = (poisoning[0], [poisoning[1]]) if poisoning is not None else (None, [])
        if self._checkpoints is not None:
            load_part_source(order.codec, self._checkpoints.parent)
        try:
            captured = self.arithmetic.capture(order.fragment, order.step, order.codec, poison, order.time_s)
        except RuleFailed as error:
            return [*faults, ev.Captured(order.round, order.fragment, 0, 0, -1, trouble=str(error))]
        self._next_copy += 1
        self._copies[self._next_copy] = captured.payload
        where = (order.round, order.fragment, captured.digest, captured.nbytes, self._next_copy)
        return [
            *faults,
            ev.Captured(*where, captured.sound, error=captured.error, logged=captured.logged or msgspec.UNSET),
        ]

    def _fold(self, order: act.Fold) -> None:
        reference = order.reference if order.reference >= 0 else None
        self.arithmetic.fold(
            order.fragment,
            self._updates[order.handle],
            order.version,
            order.rule,
            order.alpha,
            reference,
            order.global_step,
            order.time_s,
        )

    def _release(self, handle: int) -> None:
        if handle >= OWN_HANDLES:
            self._copies.pop(handle, None)
        else:
            self._updates.pop(handle, None)
            self._peers.pop(handle, None)
            self._out.released.append(handle)

    def _state_copied(self, serialized: SerializedState) -> None:
        """Handle a finished copy of the state (in the copier's thread)."""
        if self._halted:
            return
        with self._lock:
            self._next_copy += 1
            self._copies[self._next_copy] = serialized.payload
            event = ev.StateCopied(
                serialized.number, serialized.digest, serialized.nbytes, self._next_copy, serialized.sound
            )
            self._do_all(self.machine.handle(self.now(), event))
        self.wire.wake()

    def _failed(self, error: BaseException) -> None:
        """Keep the error of a thread for `turn` to raise."""
        self._error = error
        self.wire.wake()

    # the training's side

    def _train(self) -> None:
        child.stay_on(self._step_cores)
        try:
            while (job := self._next_job()) is not None:
                if isinstance(job, act.Adopt):
                    self.give(self._state_provider.take(job, self._peers.get(job.handle)))
                    self._wake_network()
                elif isinstance(job, act.StartStep):
                    self._step(job)
                else:
                    job()
                    self.wire.wake()
        except BaseException as error:
            self._failed(error)

    def _next_job(self) -> TrainingJob | None:
        try:
            return self._jobs.get_nowait()
        except queue.Empty:
            self._wake_network()
            return self._jobs.get()

    def _wake_network(self) -> None:
        """Wake the network thread. Called while the device computes or no job waits, as both threads need the GIL."""
        if self._out.needs_wake:
            self._out.needs_wake = False
            self.wire.wake()

    def _step(self, order: act.StartStep) -> None:
        for part, fragment, poison, event in self.poisons.before_step(self.machine.state.fixed.fragments, order.step):
            self.give(event)
            self.arithmetic.poison(fragment, poison, part)
        start = self.now()
        if not self.arithmetic.config.data.own:  # a custom batch has the size that its function gives it
            order = msgspec.structs.replace(order, batch=self.links.sequences(order.batch, order.step))
        done = self.arithmetic.make_step(order, self._wake_network)
        self.has_stepped = True
        # The sleep counts as the step's own time, which a slow-down multiplies.
        if (rest_s := self.arithmetic.config.machine.min_step_s - (self.now() - start) / 1e9) > 0:
            time.sleep(rest_s)
        timing = last_as_ordered(order, start + self.origin_ns, self.links.slow_factor, self._is_ending)
        counted = (done.loss, done.tokens, done.batch, done.accumulation)
        self.give(ev.StepEnded(*counted, start, timing.injected_ns, done.measures, timing.progress, timing.time_factor))

    def _is_ending(self) -> bool:
        return bool(self.machine.state.ending) or self.machine.state.stopping


def _is_bulk(message: Any) -> bool:
    """Return whether a message of the syncer takes the bulk channel."""
    return isinstance(message, Update | PeerState) or (isinstance(message, Marker) and message.channel == BULK)


class StepTiming(NamedTuple):
    """The fields of these names in `workbench.protocol.events.StepEnded`."""

    injected_ns: int
    progress: float = 1.0
    time_factor: float = 1.0


def last_as_ordered(
    order: act.StartStep, began_ns: int, slow_factor: Callable[[], float], in_a_hurry: Callable[[], bool]
) -> StepTiming:
    """Stretch a computed step by its slowdown and by faults, up to its deadline; see `stretch` for the arguments.

    A real step cannot be shortened, so its ``time_factor`` is measured: it may be above the ordered one.
    """
    computed_ns = max(time.monotonic_ns() - began_ns, 1)
    slowdown = max(order.slowdown, 1.0)

    def whole() -> float:
        return slowdown * max(slow_factor(), 1.0)

    added_ns = stretch(began_ns, lambda: whole() * order.progress(computed_ns * whole()), in_a_hurry)
    fault = max(slow_factor(), 1.0)
    progress = order.progress(computed_ns * slowdown * fault)
    if slowdown == progress == 1.0:
        return StepTiming(added_ns)
    lasted_ns = computed_ns + added_ns
    return StepTiming(int(lasted_ns * (1 - 1 / fault)), progress, lasted_ns / fault / computed_ns)


def load_part_source(value: str, run: Path) -> None:
    """Read the source of a part that was set while the run goes on; on another machine it may still be on its way."""
    until = time.monotonic() + SOURCE_LIMIT_S
    while not registry.known(value):
        registry.trust(registry.stored(run))
        if registry.known(value) or time.monotonic() > until:
            return
        time.sleep(POLL_EVERY_S)


def stretch(began_ns: int, factor: Callable[[], float], in_a_hurry: Callable[[], bool]) -> int:
    """Make a step last ``factor()`` times as long; return the time that was added [ns].

    It began at ``began_ns`` (of `time.monotonic_ns`) and ends now. The factor is re-read while sleeping, since the
    fault may end. ``in_a_hurry`` says whether the process is about to leave.
    """
    if factor() <= 1.0:
        return 0
    ended_ns = time.monotonic_ns()
    while not in_a_hurry():
        left_s = (ended_ns - began_ns) * (factor() - 1.0) / 1e9 - (time.monotonic_ns() - ended_ns) / 1e9
        if left_s <= 0.0:
            break
        time.sleep(min(left_s, POLL_EVERY_S))
    return time.monotonic_ns() - ended_ns
