"""Orders of any size reach a learner's other hosts, however slow the link, while the leader goes on polling."""

import socket
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing, contextmanager

import jax.numpy as jnp
import msgspec
import numpy as np
import pytest

from tests.engine.mirror.slow_link import slow_link
from tests.engine.real_runs import GUARD_S, until
from tests.engine.remote.test_learner_across_hosts import LATER
from workbench.engine.remote import host_messages, multihost
from workbench.engine.remote.auth import client_keys, make_key_folder
from workbench.engine.remote.host_messages import FrameReader, HostExit, Ping, frames_of
from workbench.engine.remote.multihost import FollowerHost, LeaderHost
from workbench.engine.transport.transfers import PeerUnreachable
from workbench.training.devices.multihost import GatherOptState, InitOptState, StepInputs


def order_of(nbytes, seed=0):
    return InitOptState({"embedding": np.random.default_rng(seed).random(nbytes // 4, np.float32)})


@contextmanager
def hosts(port, count, keys=None, through=""):
    """Yield a leader, its followers, and threads; the followers connect ``through`` another address if one is given."""
    address = f"tcp://127.0.0.1:{port}"
    with ThreadPoolExecutor() as threads, ExitStack() as stack:
        leader = LeaderHost(count, address, keys, {"--learner": "0"})
        stack.callback(leader.close, 0, "")
        followers = [FollowerHost(0, number, count, through or address, keys) for number in range(1, count)]
        for follower in followers:
            stack.enter_context(closing(follower))
        agreements = [threads.submit(follower.agree, {"--learner": "0"}, LATER) for follower in followers]
        leader.gather(LATER)
        for agreement in agreements:
            agreement.result()
        yield leader, followers, threads


def next_order(follower):
    """Return the next order that arrives, or None if the connection ends before."""
    while not follower._monitor.events():
        if isinstance(message := follower._receive_all(), InitOptState):
            return message
    return None


def test_an_order_is_cut_into_small_frames_and_other_messages_pass_between_them(monkeypatch):
    monkeypatch.setattr(host_messages, "PIECE_BYTES", 100)
    matrix = np.arange(600, dtype=np.float32).reshape(20, 30)
    arrays = [matrix[:, 10:20], np.array(7, np.int32), np.zeros((0, 3), bool), matrix.astype(jnp.bfloat16)]
    frames = list(frames_of(StepInputs({"w": matrix}, {3: arrays[:2]}, arrays[2:], 0.5)))
    assert max(map(len, frames[1:])) < 120
    reader = FrameReader()
    for frame in frames[:-1]:
        assert reader.read(frame) == Ping()
        assert reader.read(msgspec.msgpack.encode(HostExit(3, "gone"))) == HostExit(3, "gone")
    order = reader.read(frames[-1])
    for array, sent in zip([order.parameters["w"], *order.opt_state[3], *order.batch], [matrix, *arrays], strict=True):
        assert (array.dtype, array.shape, array.tobytes()) == (sent.dtype, sent.shape, sent.tobytes())
    assert [reader.read(frame) for frame in frames_of(GatherOptState(4))] == [GatherOptState(4)]


@pytest.mark.parametrize(("piece_bytes", "arrives"), [(8 << 10, True), (8 << 20, False)])
def test_only_in_pieces_may_a_state_take_longer_than_a_host_may_be_silent(
    port, monkeypatch, tmp_path, piece_bytes, arrives
):
    monkeypatch.setattr(host_messages, "PIECE_BYTES", piece_bytes)
    monkeypatch.setattr(multihost, "BEAT_MS", 200)
    monkeypatch.setattr(multihost, "SILENCE_MS", 3000)
    make_key_folder(tmp_path / "keys", 1)
    order = order_of(600_000)
    with slow_link(100_000) as link:
        link.target_port = port
        with hosts(port, 2, client_keys(tmp_path / "keys", 0), link.address) as (leader, [follower], _):
            leader.send({1: order})
            received = next_order(follower)
            assert (received is not None) == arrives
            if arrives:
                assert leader.poll() == ""
                np.testing.assert_array_equal(received.parameters["embedding"], order.parameters["embedding"])


def test_a_host_that_takes_nothing_holds_up_no_other_and_is_named_when_it_goes(port, monkeypatch):
    monkeypatch.setattr(host_messages, "PIECE_BYTES", 8 << 10)
    orders = {1: order_of(64 << 20, 1), 2: order_of(16 << 20, 2)}  # the first is more than all buffers hold
    with hosts(port, 3) as (leader, [stalled, reading], threads):
        sent = threads.submit(leader.send, orders)
        np.testing.assert_array_equal(next_order(reading).parameters["embedding"], orders[2].parameters["embedding"])
        assert leader.poll() == "" and not sent.done()
        stalled.close()
        monkeypatch.setattr(stalled, "close", lambda: None)
        with pytest.raises(PeerUnreachable):
            sent.result(GUARD_S)
        until(lambda: f"host 1 ({socket.gethostname()})" in leader.poll(), "the host is missed")


def test_a_host_is_lost_when_its_link_stands_still_within_a_frame(port, monkeypatch):
    monkeypatch.setattr(multihost, "SILENCE_MS", 10**7)
    monkeypatch.setattr(multihost, "STUCK_MS", 500)
    with slow_link(10**6) as link:
        link.target_port = port
        with hosts(port, 2, through=link.address) as (leader, _, threads):
            link.bytes_per_s = 500
            with pytest.raises(PeerUnreachable):
                threads.submit(leader.send, {1: order_of(64 << 20)}).result(GUARD_S)
        link.bytes_per_s = 10**9  # so that the relay's threads end
