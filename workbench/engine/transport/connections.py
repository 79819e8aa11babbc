"""Connections of a syncer: opened by greetings, read, written, and dropped."""

import math
import time
from collections import Counter, OrderedDict
from collections.abc import Callable, Sequence
from contextlib import suppress
from functools import partial
from pathlib import Path
from typing import Any

from workbench.algorithms.codecs import CODECS
from workbench.engine.transport.awaited_payloads import AwaitedPayloads, Header
from workbench.engine.transport.blocks import BlockDescriptor, BlockError, BlockReader
from workbench.engine.transport.frames import (
    WIRE_VERSION,
    Buffer,
    FrameError,
    FrameKind,
    FreeSlot,
    Hello,
    Opened,
    PartChunk,
    PartRequest,
    Peer,
    Refusal,
    RunInfo,
    RunInfoRequest,
    ShardRoutes,
    body_of,
    check_learner_message,
    decode_learner_message,
    frame,
    kind_of,
    sizes_digest,
)
from workbench.engine.transport.incoming_states import StateFolder
from workbench.engine.transport.receiver import ReceivedPayloads, Receiver, view_as_elements
from workbench.engine.transport.shared_memory import map_state, remove_states
from workbench.engine.transport.sockets import ReceivedFrame, Socket, block_name, nowhere, receive, transmit
from workbench.engine.transport.transfers import BufferPool, ChannelFull, PeerUnreachable, QueuedFrame, SendQueue
from workbench.protocol.messages import BULK, CONTROL, LearnerMessage, StateCopy

PENDING_MAX = 64
LEARNERS_MAX = 1 << 16
CHANNELS = frozenset((0, 1))
type PartServer = Callable[[PartRequest], tuple[PartChunk, Buffer] | str]
"""Function that returns a chunk of a checkpoint, or the reason for a refusal."""


class OpenConnection:
    """An open connection, with the bulk frames on their way out.

    ``blocks`` is the learner's block file, None across machines.
    """

    def __init__(self, number: int, identity: bytes, hello: Hello, queue: SendQueue, blocks: Path | None) -> None:
        self.number = number
        self.identity = identity
        self.peer = Peer(hello.learner, hello.process_number)
        self.card = hello.card
        self.queue = queue
        self.blocks = blocks
        self.open = True
        self.half_since = 0.0
        """Time at which one of its channels was first found closed."""
        self.receiver: Receiver
        self.awaited: AwaitedPayloads | None = None  # its bulk channel, if payloads go through shards
        self.flows_at_shard = False  # whether a shard has reported arriving bytes since the last sample
        self._reader: BlockReader | None = None

    def reader(self, descriptor: BlockDescriptor, slot_bytes: int) -> BlockReader:
        """Return the learner's blocks; `FrameError` ``reference`` if the descriptor names others, or they are
        invalid.
        """
        if self.blocks is None or descriptor.file != self.blocks.name:
            raise FrameError("reference")
        if self._reader is None:
            try:
                self._reader = BlockReader(self.blocks, slot_bytes)
            except OSError, BlockError:
                raise FrameError("reference") from None
        return self._reader


class PendingConnections:
    """Half-open connections, with a HELLO on only one of two channels; beyond `PENDING_MAX` the oldest is evicted."""

    def __init__(self) -> None:
        self._waiting: OrderedDict[bytes, tuple[Hello, set[int]]] = OrderedDict()

    def __len__(self) -> int:
        return len(self._waiting)

    def greet(self, identity: bytes, hello: Hello, channel: int) -> bool:
        """Note a HELLO; return whether both channels have brought the same one."""
        held = self._waiting.get(identity)
        if held is None or held[0] != hello:
            held = self._waiting[identity] = (hello, set())
        held[1].add(channel)
        if held[1] == CHANNELS:
            del self._waiting[identity]
            return True
        while len(self._waiting) > PENDING_MAX:
            self._waiting.popitem(last=False)
        return False


class KeepAliveSchedule:
    """Schedule of keep-alive probes to all peers: for a second after a connection ended, with growing intervals.

    ZeroMQ's disconnect event does not name the peer, and a send to that peer starts to fail only a moment later.
    """

    def __init__(self) -> None:
        self._at = self._pause = 0.0

    def begin(self) -> None:
        """Start the schedule after the end of a connection."""
        self._at = time.monotonic()
        self._pause = 0.001

    @property
    def left_ms(self) -> float:
        """Time until the next probe; infinite if none is planned."""
        return max(0.0, (self._at - time.monotonic()) * 1e3) if self._pause else float("inf")

    def due(self) -> bool:
        """Return whether to probe now, and plan the next time."""
        if not self._pause or time.monotonic() < self._at:
            return False
        self._at += self._pause
        self._pause = self._pause * 2 if self._pause < 0.5 else 0.0
        return True


FRAMES_A_POLL = 512
RETRY_MS = (2.0, 50.0)
"""Interval between tries of a full channel: the first and the last [ms]."""
CONNECTIONS_MAX = 8192
ASK_BYTES_MAX = 1 << 16
LAST_WORDS_S = 0.2
"""Time for which control is still read after bulk has closed [s]."""


class Connections:
    """Connections over a syncer's two sockets, control and bulk.

    ``folder`` is where learners' blocks are, None across machines; ``committed`` the file of the committed fragments,
    empty there. ``states`` is for the files of states.

    The owner empties ``messages``, ``closed`` (ended connections) and ``handed`` (sent updates). ``answer`` answers a
    learner's question before its greeting, with facts of the run or the reason for a refusal; ``learners`` is the most
    that the run has. ``suspect`` is set when a peer could not be reached, and `ask_all` finds out which.
    ``last_refusal`` is the last answer to a rejected peer. With shards, ``take_shard_frame`` gets their frames, and
    ``routes`` lead to them, or say for which of them learners must wait.
    """

    def __init__(
        self,
        sockets: Sequence[Socket],
        run_id: str,
        sizes: Sequence[int],
        folder: Path | None,
        committed: str,
        states: StateFolder | None = None,
    ) -> None:
        self._sockets = sockets
        self._run_id = run_id
        self._sizes = list(sizes)
        self._sizes_digest = sizes_digest(sizes)
        self._folder = folder
        self._committed = committed
        self._states = states
        self._links: dict[bytes, OpenConnection] = {}
        self._last_number = 0
        self._pending_connections = PendingConnections()
        self._pool = BufferPool()
        self._retry_ms = RETRY_MS[0]
        self._are_cards_due = False
        self.numbers: dict[int, OpenConnection] = {}
        self.messages: list[tuple[int, LearnerMessage]] = []
        self.closed: list[int] = []
        self.handed: list[tuple[int, int, int]] = []
        self.refused: Counter[str] = Counter()
        self.payloads = ReceivedPayloads()
        self.answer: Callable[[RunInfoRequest], RunInfo | str] | None = None
        self.part_server: PartServer | None = None
        self.take_shard_frame: Callable[[ReceivedFrame, int], None] | None = None
        self.routes: ShardRoutes | str | None = None
        self.learners = LEARNERS_MAX
        self.last_refusal = ""
        self.suspect = False

    def read(self, channel: int) -> None:
        """Read a channel; invalid input never raises."""
        socket = self._sockets[channel]
        # Bounded, so that a flood on one channel starves neither the other channel nor the machine's timers.
        for _ in range(FRAMES_A_POLL):
            part = receive(socket, self._place if channel == BULK else nowhere)
            if part is None:
                return
            try:
                self._dispatch(part, channel)
            except FrameError as error:
                self.refused[str(error)] += 1

    def _place(self, identity: bytes, head: Buffer) -> memoryview | None:
        link = self._links.get(identity)
        return None if link is None else link.receiver.find_destination(head)

    def _dispatch(self, part: ReceivedFrame, channel: int) -> None:
        link = self._links.get(part.identity)
        try:
            kind = kind_of(part.head)
        except FrameError as error:
            if link is None and str(error) == "version":
                self._refuse(part.identity, channel, f"the syncer speaks version {WIRE_VERSION} of the wire")
            raise
        if kind is FrameKind.HELLO and link is None:
            self._greet(part, channel)
        elif kind is FrameKind.ASK and link is None and self.answer is not None:
            self._asked(part, channel)
        elif kind is FrameKind.FETCH and link is None and self.part_server is not None:
            self._fetched(part, channel)
        elif kind is FrameKind.SHARD and link is None and self.take_shard_frame is not None:
            self.take_shard_frame(part, channel)
        elif link is None:
            raise FrameError("stranger")
        elif kind is FrameKind.GOODBYE:
            self.drop(link)
        else:
            message = link.receiver.take_frame(kind, part, channel)
            while link.receiver.payload_errors:
                self.refused[link.receiver.payload_errors.pop()] += 1
            if message is None:
                return
            if link.awaited is not None and channel == BULK:
                link.awaited.put_message(message)
                self.pass_on_ready(link)
            elif isinstance(message, Header):
                raise FrameError("reference")
            else:
                self.messages.append((link.number, message))

    def pass_on_ready(self, link: OpenConnection) -> None:
        """Pass on the messages of a learner's bulk channel that no longer wait for a payload at a shard."""
        assert link.awaited is not None
        self.messages += [(link.number, message) for message in link.awaited.take_ready()]

    def drop_broken(self) -> None:
        """End the connections whose link to a shard has ended, or carries nothing."""
        for link in list(self._links.values()):
            if link.awaited is not None and link.awaited.is_broken():
                self.drop(link)

    def _asked(self, part: ReceivedFrame, channel: int) -> None:
        if len(part.head) > ASK_BYTES_MAX:
            raise FrameError("huge")
        assert self.answer is not None
        answer = self.answer(body_of(FrameKind.ASK, part.head))
        if isinstance(answer, str):
            self._refuse(part.identity, channel, answer)
            raise FrameError("differs")
        with suppress(ChannelFull, PeerUnreachable):
            transmit(self._sockets[channel], (part.identity, frame(FrameKind.FACTS, answer)))

    def _fetched(self, part: ReceivedFrame, channel: int) -> None:
        if channel != BULK:  # only its short queue bounds what a peer that reads nothing can hold
            raise FrameError("garbled")
        assert self.part_server is not None
        request: PartRequest = body_of(FrameKind.FETCH, part.head)
        answer = self.part_server(request) if request.run_id == self._run_id else "this is the syncer of another run"
        if isinstance(answer, str):
            self._refuse(part.identity, channel, answer)
            return
        chunk, data = answer
        with suppress(ChannelFull, PeerUnreachable):
            transmit(self._sockets[BULK], (part.identity, frame(FrameKind.FETCHED, chunk), data), zero_copy=True)

    def _greet(self, part: ReceivedFrame, channel: int) -> None:
        hello: Hello = body_of(FrameKind.HELLO, part.head)
        objection = self._refusal_reason(hello)
        if objection:
            self._refuse(part.identity, channel, objection[1])
            raise FrameError(objection[0])
        if isinstance(self.routes, str):  # nothing is wrong with it, so it is not counted
            self._refuse(part.identity, channel, self.routes)
            return
        # A ROUTER can reach a peer only once that has connected to it, so both channels must have greeted.
        if self._pending_connections.greet(part.identity, hello, channel):
            self._open(part.identity, hello)

    def _refusal_reason(self, hello: Hello) -> tuple[str, str] | None:
        """Return a counter's key and a message if the HELLO must be refused, else None."""
        if hello.run_id != self._run_id:
            return "run", f"this is the syncer of run {self._run_id}, not of {hello.run_id[:100]}"
        if hello.sizes != self._sizes_digest:
            return "manifest", "the fragments have other sizes here: start the learner with the run's own config"
        if not 0 <= hello.learner < self.learners or not 0 <= hello.process_number < 1 << 53:
            return "learner", f"no such learner: {hello.learner}, process {hello.process_number}"
        if hello.mapped != (self._folder is not None):
            return "hello", "learners on the syncer's machine must share memory with it, and others cannot"
        if len(self._links) >= CONNECTIONS_MAX:
            return "many", f"{CONNECTIONS_MAX} connections are open"
        return None

    def _open(self, identity: bytes, hello: Hello) -> None:
        self._last_number += 1
        blocks = self._folder / block_name(identity) if self._folder is not None else None
        link = OpenConnection(self._last_number, identity, hello, SendQueue(2 * len(self._sizes) + 8), blocks)
        link.receiver = Receiver(
            decode_learner_message,
            partial(check_learner_message, peer=link.peer, sizes=self._sizes),
            self._sizes,
            partial(self._mapped, link),
            self.payloads,
            self._pool,
            self._states,
        )
        self._links[identity] = self.numbers[link.number] = link
        self._are_cards_due |= link.card is not None
        routes = self.routes if isinstance(self.routes, ShardRoutes) else None
        if routes is not None:
            link.awaited = AwaitedPayloads(routes.limit_s)
        opened = frame(FrameKind.OPENED, Opened(link.number, self._committed, routes))
        for channel in (CONTROL, BULK):
            self.give(link, channel, (opened,))

    def send_cards(self) -> None:
        """Tell the learners that exchange contributions of each other, if one has come or gone since the last call."""
        if not self._are_cards_due:
            return
        links = [link for link in self._links.values() if link.card is not None]
        # A learner's earlier process may still be connected. The newest comes last, and so its card counts.
        links.sort(key=lambda link: link.peer.process_number)
        cards = frame(FrameKind.PEERS, {link.peer.learner: link.card for link in links})
        for link in links:
            self.give(link, CONTROL, (cards,))
        self._are_cards_due = False

    def _refuse(self, identity: bytes, channel: int, reason: str) -> None:
        self.last_refusal = reason
        with suppress(ChannelFull, PeerUnreachable):
            transmit(self._sockets[channel], (identity, frame(FrameKind.REFUSAL, Refusal(reason))))

    def _mapped(self, link: OpenConnection, message: Any, descriptor: BlockDescriptor) -> int:
        if isinstance(message, StateCopy):
            if link.blocks is None or self._states is None:
                raise FrameError("reference")
            state = map_state(self._states.path, descriptor, link.blocks.name)
            free = partial(self._free, link, descriptor, descriptor.file)
            return self.payloads.keep(state, free, descriptor, self._states.path / descriptor.file)
        view = link.reader(descriptor, 4 * max(self._sizes)).view(descriptor)
        if view is None:
            self._free(link, descriptor)
            raise FrameError("late")
        if message.codec in CODECS and view.nbytes % 2:
            self._free(link, descriptor)
            raise FrameError("size")
        return self.payloads.keep(view_as_elements(message, view), partial(self._free, link, descriptor), descriptor)

    def _free(self, link: OpenConnection, descriptor: BlockDescriptor, file: str = "") -> None:
        """Tell the owner of a block that its slot may be written again, with the next message or the next poll."""
        if link.open:
            link.queue.put(
                QueuedFrame((frame(FrameKind.FREE, FreeSlot(descriptor.slot, descriptor.generation, file)),))
            )

    def give(self, link: OpenConnection, channel: int, parts: Sequence[Any], zero_copy: bool = False) -> bool:
        """Hand a frame to the transport; return False if its queue is full or the peer is gone."""
        try:
            transmit(self._sockets[channel], (link.identity, *parts), zero_copy)
        except ChannelFull:
            return False
        except PeerUnreachable:
            self.suspect = True
            return False
        return True

    def pump(self, link: OpenConnection) -> None:
        """Hand over the waiting frames of a learner, as far as its channel takes them."""

        def send(parts: tuple[Any, ...], zero_copy: bool) -> Any:
            return transmit(self._sockets[BULK], (link.identity, *parts), zero_copy)

        try:
            through = link.queue.pump(send)
        except PeerUnreachable:
            self.suspect = True
            link.queue.clear()
            return
        self.handed += [(link.number, fragment, version) for fragment, version in through]

    def pump_all(self) -> None:
        """Hand over the waiting frames of all learners."""
        waiting = [link for link in self._links.values() if len(link.queue)]
        before = [link.queue.progress for link in waiting]
        for link in waiting:
            self.pump(link)
        # A ROUTER cannot be polled for room in one peer's queue, so a full one is retried with exponential back-off.
        stuck = bool(waiting) and before == [link.queue.progress for link in waiting]
        self._retry_ms = min(2 * self._retry_ms, RETRY_MS[1]) if stuck else RETRY_MS[0]

    @property
    def until_retry_ms(self) -> float:
        """Time until a full channel is tried again; infinite if none is."""
        return self._retry_ms if any(len(link.queue) for link in self._links.values()) else math.inf

    def ask_all(self) -> None:
        """Send a keep-alive probe to every peer; drop those that are gone, after reading their last messages."""
        self.suspect = False
        gone = [link for link in self._links.values() if not self._is_there(link)]
        if gone:
            for channel in (CONTROL, BULK):
                self.read(channel)
        for link in gone:
            self.drop(link)

    def _is_there(self, link: OpenConnection) -> bool:
        """Return False once control is closed, or bulk has been for `LAST_WORDS_S`: they close one after the other."""
        reachable = [self._reaches(link, channel) for channel in (CONTROL, BULK)]
        if all(reachable):
            return True
        now = time.monotonic()
        link.half_since = link.half_since or now
        return reachable[CONTROL] and now - link.half_since < LAST_WORDS_S

    def _reaches(self, link: OpenConnection, channel: int) -> bool:
        try:
            # A full queue shows that the peer is still connected.
            with suppress(ChannelFull):
                transmit(self._sockets[channel], (link.identity, frame(FrameKind.PING)))
        except PeerUnreachable:
            return False
        return True

    def drop(self, link: OpenConnection) -> None:
        """End a connection, and tell the peer if possible."""
        if not link.open:
            return
        link.open = False
        del self._links[link.identity], self.numbers[link.number]
        self._are_cards_due |= link.card is not None
        link.queue.clear()
        link.receiver.abandon()
        for handle in link.awaited.drain_handles() if link.awaited else ():
            self.payloads.release(handle)
        if link.blocks is not None:
            # A killed learner cannot remove its own files. Payloads that are still mapped stay valid.
            link.blocks.unlink(missing_ok=True)
            if self._states is not None:
                remove_states(self._states.path, link.blocks.name)
        self.closed.append(link.number)
        for socket in self._sockets:
            with suppress(ChannelFull, PeerUnreachable):
                transmit(socket, (link.identity, frame(FrameKind.GOODBYE)))
