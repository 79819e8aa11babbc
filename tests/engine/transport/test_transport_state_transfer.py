"""States of learners on the wire: by file on one machine, in pieces between other messages across machines."""

import socket
import sys
from collections import Counter
from copy import replace
from pathlib import Path

import numpy as np
import pytest

from tests.engine.transport.transport_helpers import (
    LARGE,
    LEARNER,
    SIZES,
    TRANSPORTS,
    Pair,
    fragment,
    pair,
    until,
    values,
)
from workbench.algorithms.digest import digest
from workbench.engine.transport.blocks import BlockDescriptor
from workbench.engine.transport.frames import (
    PIECE_BYTES,
    Chunked,
    FrameError,
    FrameKind,
    Peer,
    check_learner_message,
    kind_of,
)
from workbench.engine.transport.shared_memory import StateBlocks, map_state
from workbench.engine.transport.tcp_info import received_bytes
from workbench.engine.transport.transfers import ChannelFull, QueuedFrame, QueuedState, SendQueue, StagedBuffer
from workbench.protocol.events import BytesArrived
from workbench.protocol.messages import BULK, Fragment, Heartbeat, LoggedInput, PeerState, StateCopy, Update
from workbench.protocol.records import Kind, Record, process_of

NBYTES = 9 * PIECE_BYTES + 12345
BEYOND_BUFFERS_BYTES = 48 << 20
"""More than an unread connection takes: up to 36 MiB in Linux's socket buffers, and 5 MiB in ZeroMQ's queues."""


def state_of(seed: int, nbytes: int = NBYTES) -> np.ndarray:
    return np.random.default_rng(seed).integers(0, 256, nbytes, np.uint8)


def copy_of(data: np.ndarray, number: int = 1) -> StateCopy:
    base = [0] * len(SIZES)
    return StateCopy(
        number, False, 3, 4, base, digest(data), data.nbytes, 5, learner=LEARNER, incarnation=1, clock=(1, 2)
    )


def passed_on(copy: StateCopy) -> PeerState:
    return PeerState(
        copy.number,
        6,
        copy.copied,
        copy.digest,
        copy.nbytes,
        7,
        copy.handle,
        incarnation=1,
        acked=5,
        closed_below=2,
        clock=(1, 2),
    )


def send_up(both: Pair, number: int, data: np.ndarray) -> None:
    assert both.learner.send(number, BULK, copy_of(data), both.learner.stage(data))


@pytest.mark.parametrize("transport", TRANSPORTS)
def test_records_arrive_once_with_the_inputs_that_led_to_them(transport: str) -> None:
    data = state_of(1)
    record = Record(Kind.STATE_LEFT, process_of(LEARNER), 1, 7, 0)
    noted = LoggedInput(7, 0, b"input")
    copy = replace(copy_of(data), records=[record], inputs=[noted])
    with pair(transport) as both:
        number = both.connect()
        assert both.learner.send(number, BULK, copy, both.learner.stage(data))
        until(lambda: copies(both.turn()))
        came = [(message.records, message.inputs) for _, message in both.up if message.records or message.inputs]
        assert came == [([record], [noted])]


def copies(both: Pair) -> list[StateCopy]:
    return [message for _, message in both.up if isinstance(message, StateCopy)]


@pytest.mark.parametrize("transport", TRANSPORTS)
def test_a_state_goes_up_and_on_to_a_learner_to_the_last_byte(transport: str) -> None:
    data = state_of(1)
    with pair(transport) as both:
        number = both.connect()
        send_up(both, number, data)
        until(lambda: both.turn().up)
        until(lambda: copies(both.turn()))
        (came,) = copies(both)
        np.testing.assert_array_equal(both.syncer.payload(came.handle), data)
        assert (both.syncer.place(came.handle) is not None) == (transport == "mapped")
        assert both.syncer.send(number, BULK, passed_on(came))
        until(lambda: both.turn().down)
        ((_, state),) = both.down
        np.testing.assert_array_equal(both.learner.payload(state.handle), data)
        both.learner.release(state.handle)
        both.syncer.release(came.handle)
        assert not both.syncer.refused and not both.learner.refused


def test_a_file_is_gone_when_nobody_needs_it() -> None:
    with pair("mapped") as both:
        number = both.connect()
        send_up(both, number, state_of(1))
        until(lambda: both.turn().up)
        (came,) = copies(both)
        descriptor = both.syncer.place(came.handle)
        assert descriptor is not None and (both.folder.path / descriptor.file).exists()
        both.syncer.release(came.handle)
        until(lambda: both.turn() and not (both.folder.path / descriptor.file).exists())


def test_a_state_survives_its_connection_and_leaves_no_file() -> None:
    data = state_of(2)
    with pair("mapped") as both:
        number = both.connect()
        send_up(both, number, data)
        until(lambda: both.turn().up)
        (came,) = copies(both)
        both.syncer.disconnect(number)
        np.testing.assert_array_equal(both.syncer.payload(came.handle), data)
        assert not list(both.folder.path.glob("*.s*"))
        both.syncer.release(came.handle)


def test_queued_fragments_go_before_the_pieces_of_a_state() -> None:
    data = state_of(3, BEYOND_BUFFERS_BYTES)
    with pair("tcp") as both:
        number = both.connect()
        send_up(both, number, data)
        for k in range(3):
            assert both.learner.send(number, BULK, fragment(LARGE, k), values(LARGE, k))
            assert both.send_update(number, LARGE, k + 1, values(LARGE, k))
        until(lambda: copies(both.turn()) and len(both.up) == 5 and len(both.down) == 3)
        kinds = [type(message) for _, message in both.up]
        assert kinds == [Heartbeat, Fragment, Fragment, Fragment, StateCopy], "its records go ahead of a state"
        for k, (_, message) in enumerate(both.up[1:4]):
            np.testing.assert_array_equal(both.syncer.payload(message.handle), values(LARGE, k))
        np.testing.assert_array_equal(both.syncer.payload(both.up[4][1].handle), data)
        both.down.clear()
        assert both.syncer.send(number, BULK, passed_on(both.up[4][1]))
        assert both.send_update(number, 0, 9, values(0))
        until(lambda: len(both.turn().down) >= 2)
        assert [type(message) for _, message in both.down[-2:]] == [Update, PeerState]


def test_states_follow_one_another() -> None:
    with pair("tcp") as both:
        number = both.connect()
        send_up(both, number, state_of(4))
        send_up(both, number, state_of(5))
        until(lambda: len(copies(both.turn())) == 2)
        for seed, message in zip((4, 5), copies(both), strict=True):
            np.testing.assert_array_equal(both.syncer.payload(message.handle), state_of(seed))
            both.syncer.release(message.handle)
        both.up.clear()
        send_up(both, number, state_of(6))
        until(lambda: copies(both.turn()))
        np.testing.assert_array_equal(both.syncer.payload(copies(both)[0].handle), state_of(6))


def test_a_state_of_absurd_size_is_refused_before_anything_is_allocated() -> None:
    data = state_of(1)
    message = copy_of(data)
    message.nbytes = 1 << 50
    with pytest.raises(FrameError, match="size"):
        check_learner_message(message, Peer(LEARNER, 7), SIZES)


@pytest.mark.parametrize("name", ["../secret", "l-1.s", "l-1.sx", "u-1.s1", "l-1.b", "l-1.s1/../../x"])
def test_no_other_file_is_read_for_a_state(tmp_path: Path, name: str) -> None:
    with pytest.raises(FrameError, match="reference"):
        map_state(tmp_path, BlockDescriptor(name, 0, 1, 100))


def test_a_state_of_another_connection_is_none_of_this_one(tmp_path: Path) -> None:
    blocks = StateBlocks(tmp_path / "l-1")
    laid = blocks.put(state_of(1, 100))
    assert laid is not None
    np.testing.assert_array_equal(map_state(tmp_path, laid, "l-1"), state_of(1, 100))
    with pytest.raises(FrameError, match="reference"):
        map_state(tmp_path, laid, "l-2")
    blocks.close()
    with pytest.raises(FrameError, match="late"):
        map_state(tmp_path, laid, "l-1")
    assert blocks.put(state_of(1, 100)) is None


def test_a_part_of_a_checkpoint_shows_its_progress_and_replaces_an_earlier_one() -> None:
    data = state_of(4, BEYOND_BUFFERS_BYTES)
    with pair("tcp") as both:
        number = both.connect()
        for checkpoint in (1, 2, 3):
            part = replace(copy_of(data, checkpoint), is_checkpoint=True)
            assert both.learner.send(number, BULK, part, data)
        # The learner hands over no further piece while only the syncer is polled.
        until(lambda: both.syncer.poll(10) is not None and both.syncer.arriving_parts().get(number, (0, 0))[1])
        assert both.syncer.arriving_parts()[number][1] < data.nbytes
        until(lambda: copies(both.turn()))
        (came,) = copies(both)
        assert came.number == 3 and not both.syncer.arriving_parts()
        np.testing.assert_array_equal(both.syncer.payload(came.handle), data)


def test_a_cancelled_state_stops_flowing_and_the_next_one_arrives() -> None:
    data = state_of(4, BEYOND_BUFFERS_BYTES)
    with pair("tcp") as both:
        number = both.connect()
        send_up(both, number, data)
        # The learner hands over no further piece while only the syncer is polled.
        until(lambda: both.syncer.poll(10) is not None and both.syncer.flows() == [BytesArrived(number, LEARNER, True)])
        both.learner.cancel_state(number, 1)
        assert both.learner.send(number, BULK, fragment(0, 1), values(0, 1))
        until(lambda: any(isinstance(message, Fragment) for _, message in both.turn().up))
        assert not copies(both) and not both.syncer._connections.numbers[number].receiver.is_receiving_state
        assert both.learner.send(number, BULK, copy_of(data, 2), data)
        until(lambda: copies(both.turn()))
        assert [message.number for message in copies(both)] == [2] and not both.syncer.refused


@pytest.mark.parametrize(("is_checkpoint", "share"), [(False, 0.5), (True, 0.0)])
@pytest.mark.parametrize("fragment_bytes", [PIECE_BYTES // 8, 3 * PIECE_BYTES])
def test_a_peers_state_gets_half_of_a_channel_that_fragments_would_fill(is_checkpoint, share, fragment_bytes) -> None:
    queue = SendQueue(1000)
    sent_bytes = Counter()
    state = np.zeros(40 * PIECE_BYTES, np.uint8)
    payload = np.zeros(fragment_bytes, np.uint8)
    queue.put_state(QueuedState((b"",), Chunked(0, state.nbytes), StagedBuffer(state), 1, is_checkpoint))
    for transfer in range(1, 500):
        queue.put(QueuedFrame((b"",), Chunked(transfer, fragment_bytes), StagedBuffer(payload)))

    def send(parts, zero_copy):
        if sent_bytes.total() >= 30 * PIECE_BYTES:
            raise ChannelFull
        if zero_copy:
            sent_bytes[kind_of(parts[0])] += len(parts[1])

    queue.pump(send)
    assert sent_bytes[FrameKind.PIECE] / sent_bytes.total() == pytest.approx(share, abs=0.04)


@pytest.mark.skipif(sys.platform != "linux", reason="only Linux has TCP_INFO")
def test_the_kernel_counts_the_bytes_that_nobody_has_read_yet() -> None:
    with socket.create_server(("127.0.0.1", 0)) as server, socket.create_connection(server.getsockname()) as sender:
        receiver, _ = server.accept()
        with receiver:
            sender.sendall(bytes(12345))
            until(lambda: received_bytes(receiver.fileno()) == 12345)
