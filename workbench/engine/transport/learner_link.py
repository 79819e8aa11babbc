"""A learner's pair of channels to the syncer or to one shard, with all that is on its way over them."""

import secrets
from collections import Counter
from collections.abc import Callable, Sequence
from contextlib import suppress
from functools import partial
from pathlib import Path
from typing import Any, NamedTuple

import zmq

from workbench.algorithms.jit import aligned
from workbench.engine.remote.auth import ClientKeys
from workbench.engine.transport.blocks import BlockDescriptor
from workbench.engine.transport.connection_attempt import ConnectionAttempt
from workbench.engine.transport.frames import (
    Buffer,
    FrameError,
    FrameKind,
    Hello,
    PeerCard,
    body_of,
    check_syncer_message,
    decode_syncer_message,
    frame,
    kind_of,
)
from workbench.engine.transport.receiver import ReceivedPayloads, Receiver
from workbench.engine.transport.shared_memory import MappedCaptures, MappedUpdates, StateBlocks, map_state
from workbench.engine.transport.sockets import ReceivedFrame, endpoints, nowhere, receive, transmit
from workbench.engine.transport.transfers import BufferPool, ChannelFull, PeerUnreachable, SendQueue
from workbench.protocol.messages import BULK, PeerState
from workbench.training.script.buffers import RecycledBuffers

FRAMES_A_POLL = 512


class LinkCommons(NamedTuple):
    """Settings and state that all links of a learner share."""

    context: zmq.Context[Any]
    payloads: ReceivedPayloads
    pool: BufferPool
    recycled: RecycledBuffers | None  # for updates from mapped memory
    slots: int  # captures that may be in mapped memory at once, on each link
    refused: Counter[str]  # dropped frames by reason


class LearnerLink(ConnectionAttempt):
    """One connection, which begins with a greeting.

    Parameters
    ----------
    address
        A runtime folder, or ``tcp://HOST:PORT``.
    sizes
        Parameters of each fragment, as the other end has them.
    state_folder
        For the files of states, on one machine.

    Attributes
    ----------
    peer_cards
        The newest news of the learner's peers; the owner resets it to None.
    """

    def __init__(
        self,
        commons: LinkCommons,
        address: str,
        keys: ClientKeys | None,
        hello: Hello,
        sizes: Sequence[int],
        state_folder: Path | None = None,
    ) -> None:
        # New for each connection: a ROUTER ignores a second peer with the identity of one that it still holds. The
        # prefix avoids a leading zero byte, which ZeroMQ reserves.
        identity = b"L" + secrets.token_bytes(12)
        super().__init__(commons.context, identity, endpoints(address), keys)
        self.address = address
        self._commons = commons
        self._sizes = sizes
        self._state_folder = state_folder
        self.peer_cards: dict[int, PeerCard] | None = None
        self.queue = SendQueue(256)
        check = partial(check_syncer_message, sizes=sizes)
        self.receiver = Receiver(decode_syncer_message, check, sizes, self._mapped, commons.payloads, commons.pool)
        blocks = None if "://" in address else Path(address, self.block_name)
        self.captures = MappedCaptures(blocks, commons.slots, 4 * max(sizes))
        self.states = StateBlocks(state_folder and state_folder / self.block_name)
        self._updates = MappedUpdates(sizes)
        with suppress(ChannelFull, PeerUnreachable):  # refused already: the next poll sees it
            for socket in self.sockets:
                transmit(socket, (frame(FrameKind.HELLO, hello),))

    def read(self, readable: set[Any], on_message: Callable[[int, Any], None]) -> None:
        """Call ``on_message(channel, message)`` for what has arrived; invalid input never raises."""
        self.check_channels(readable)
        for channel, sock in enumerate(self.sockets):
            if self.gone or sock in readable:
                self._read_channel(channel, on_message)

    def _read_channel(self, channel: int, on_message: Callable[[int, Any], None]) -> None:
        count = 0
        while self.gone or count < FRAMES_A_POLL:  # of an ended connection all that came is still read
            part = receive(self.sockets[channel], self._place if channel == BULK else nowhere)
            if part is None:
                return
            count += 1
            try:
                message = self._dispatch(part, channel)
            except FrameError as error:
                self._commons.refused[str(error)] += 1
                continue
            if message is not None:
                on_message(channel, message)

    def _place(self, identity: bytes, head: Buffer) -> memoryview | None:
        return self.receiver.find_destination(head)

    def _dispatch(self, part: ReceivedFrame, channel: int) -> Any:
        try:
            kind = kind_of(part.head)
        except FrameError as error:
            if str(error) == "version" and self.number < 0:
                self.fail("the syncer speaks another version of the wire: use the same release on both sides")
            raise
        if self.handle_frame(kind, part.head, channel):
            return None
        if kind is FrameKind.PEERS:
            self.peer_cards = body_of(kind, part.head)
        elif kind is FrameKind.FREE:
            freed = body_of(kind, part.head)
            if freed.file:
                self.states.free(freed.file)
            else:
                self.captures.free(freed)
        else:
            return self.receiver.take_frame(kind, part, channel)
        return None

    def _mapped(self, message: Any, descriptor: BlockDescriptor) -> int:
        payloads = self._commons.payloads
        if isinstance(message, PeerState):
            return payloads.keep(map_state(self._state_folder, descriptor), lambda: None)
        if message.nbytes:  # the file has whole versions only
            raise FrameError("reference")
        size = self._sizes[message.fragment]
        recycled = self._commons.recycled
        theta = aligned((size,), is_zeroed=False) if recycled is None else recycled.take(size)
        self._updates.read(self.committed, message.fragment, descriptor, theta)
        return payloads.keep(theta.view(), lambda: None)

    def pump(self) -> None:
        """Hand over the waiting frames, as far as the bulk channel takes them."""
        if len(self.queue):
            with suppress(PeerUnreachable):
                self.queue.pump(partial(transmit, self.sockets[BULK]))

    def close(self) -> None:
        """Close the sockets and forget everything except received payloads."""
        super().close()
        self.queue.clear()
        self.receiver.abandon()
        self.captures.close()
        self.states.close()
