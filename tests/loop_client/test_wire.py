import os
import socket
import struct
import sys
import threading

import numpy as np
import pytest

from tests.loop_client.fake_run import assert_same_arrays
from workbench_loop import wire
from workbench_loop.copying import THREADED_FROM_BYTES


@pytest.fixture
def channels():
    ends = [wire.ScriptChannel(end) for end in socket.socketpair()]
    yield ends
    for end in ends:
        end.close()


@pytest.mark.parametrize("has_memfd", [True, False])
def test_arrays_of_any_shape_and_order_arrive(channels, monkeypatch, has_memfd):
    if not has_memfd:
        monkeypatch.setattr("ctypes.CDLL", lambda name: None)
    sender, receiver = channels
    for rows in (0, 3, 5000, 2):  # the memory grows, and is used again
        params = {"w": np.arange(rows * 4, dtype="f4").reshape(4, rows).T, "scalar": np.array(2, "f4")}
        opt_state = [np.array([True, False]), np.empty((0, 2), "i8"), np.arange(3, dtype="f2")]
        sender.send({"kind": "step", "n": rows}, params, opt_state)
        message = receiver.receive()
        assert message.head == {"kind": "step", "n": rows}
        assert_same_arrays(message.params, params)
        assert_same_arrays(message.opt_state, opt_state)


def test_large_arrays_arrive_and_leave_no_thread(channels):
    sender, receiver = channels
    threads = threading.enumerate()
    large = np.arange(1025 * 2049, dtype="f4").reshape(1025, 2049)
    assert large.nbytes >= THREADED_FROM_BYTES
    params = {"w": large.T, "row": large[:1], "scalar": np.array(2, "f4"), "empty": np.empty((0, 2), "f4")}
    sender.send({"kind": "step"}, params)
    assert_same_arrays(receiver.receive().params, params)
    assert threading.enumerate() == threads


@pytest.mark.skipif(sys.platform != "linux", reason="reads Linux's /proc")
def test_the_shared_memory_is_no_file_on_a_disk_in_a_python_without_memfd_create(monkeypatch):
    monkeypatch.delattr(os, "memfd_create", raising=False)
    with open(wire._create_anonymous_file(), "rb") as file:
        assert os.readlink(f"/proc/self/fd/{file.fileno()}").startswith("/memfd:")
        assert not os.get_inheritable(file.fileno())


def test_tensors_do_not_pass_the_socket(channels):
    sender, receiver = channels
    sender.connection.settimeout(0)  # nobody reads, so 16 MB would not fit
    sender.send({}, {"w": np.ones(1 << 22, "f4")})
    assert receiver.receive().params["w"].sum() == 1 << 22


def test_memory_of_a_large_message_is_given_back(channels):
    sender, receiver = channels
    sizes = []
    for size in [1 << 16] + [16] * wire.SHRINK_AFTER_MESSAGES:
        sender.send({}, {"w": np.full(size, size, "f4")})
        assert receiver.receive().params["w"].tolist() == [size] * size
        sizes.append(len(receiver._incoming[0]))
    assert (sizes[-2], sizes[-1]) == (4 << 16, 64)


def test_a_closed_socket_is_the_end(channels):
    channels[0].close()
    with pytest.raises(EOFError):
        channels[1].receive()


@pytest.mark.parametrize(
    "text",
    [
        b"not json",
        b"[]",
        b'{"head": {}, "names": ["w"], "places": [["<f4", [4], 0]]}',
        b'{"head": {}, "names": ["w"], "places": [["|O", [0], 0]]}',
    ],
    ids=["text", "list", "no memory", "objects"],
)
def test_other_bytes_are_no_message(channels, text):
    channels[0].connection.sendall(struct.pack("<I", len(text)) + text)
    with pytest.raises(ValueError):
        channels[1].receive()


def test_a_slot_is_not_written_while_any_view_of_it_is_held(channels):
    sender, receiver = channels
    held = []
    while slot := receiver.find_free_slot():
        sender.send({"kind": "done", "slot": slot}, {"w": np.full((2, 2), slot, "f4")})
        held.append(receiver.receive().params["w"].reshape(-1)[1:2])
        assert len(held) <= len(wire.KEPT_SLOTS)
    assert tuple(np.concatenate(held)) == wire.KEPT_SLOTS
    del held[1]
    assert receiver.find_free_slot() == wire.KEPT_SLOTS[1]


def test_views_of_a_staged_array_are_sent_from_its_copy_which_the_next_leaves_alone(channels):
    sender, receiver = channels
    flat = np.arange(6, dtype="f4")
    sender.stage(flat)
    sender.send({"kind": "read"}, {"a": flat[:2], "other": np.ones(1, "f4")})
    assert "slot" not in receiver.receive().head
    sender.send({"kind": "read"}, {"b": flat[2:].reshape(2, 2)})
    sender.stage(-flat)
    message = receiver.receive()
    assert message.head["slot"] in wire.STAGING_SLOTS and message.params["b"].tolist() == [[2, 3], [4, 5]]
