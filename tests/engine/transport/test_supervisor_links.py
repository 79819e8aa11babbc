"""Framed messages between a supervisor and its processes."""

import socket
import struct
import threading
import time
import weakref
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from functools import partial

import pytest

from tests.engine.real_runs import GUARD_S
from workbench.engine.transport.control_link import ProcessLink, pair
from workbench.utils.limits import PLANNED_FAULTS_MAX

FAULT_BYTES = 240
"""Size of a planned fault in the answer of a resume's preparation."""


def both() -> tuple[ProcessLink, ProcessLink]:
    ours, theirs = pair()
    return ours, ProcessLink(theirs)


def test_messages_come_whole_and_in_order() -> None:
    a, b = both()
    sent = [{"number": n, "text": "x" * n, "raw": bytes(n)} for n in (0, 1, 5000, 300_000)]
    for message in sent:
        assert a.send(message)
    received = []
    for _ in sent:
        while (came := b.receive(0.01)) is None:
            a.flush()
        received.append(came)
    assert received == sent
    a.close()
    assert b.receive(1.0) is None and b.closed


def test_receive_honors_its_timeout() -> None:
    a, b = both()
    began = time.monotonic()
    assert b.receive(0.05) is None
    assert 0.04 < time.monotonic() - began < 5.0
    assert not b.closed
    a.close()
    b.close()


@pytest.mark.parametrize("data", [struct.pack("<I", 1 << 31), struct.pack("<I", 3) + b"\xc1\xc1\xc1"])
def test_an_invalid_frame_closes_the_link_and_allocates_nothing(data: bytes) -> None:
    ours, theirs = socket.socketpair()
    link = ProcessLink(ours, frame_bytes_max=1 << 16)
    theirs.sendall(data)
    assert link.receive(1.0) is None
    assert link.closed
    theirs.close()


def test_on_close_is_called_once_before_the_link_closes() -> None:
    a, b = both()
    closed_fds: list[int] = []
    a.on_close = lambda: closed_fds.append(a.fileno())
    a.close()
    a.close()
    assert len(closed_fds) == 1 and closed_fds[0] >= 0
    assert not a.send({"late": True})
    b.close()


def test_a_peer_that_is_gone_is_found_out() -> None:
    a, b = both()
    b.close()
    while a.send({"text": "x" * 1000}):
        pass
    assert a.closed


def test_last_messages_of_a_peer_that_is_gone_are_read_after_a_failed_send() -> None:
    supervisor, child = both()
    assert supervisor.send({"records": []}) and child.send({"failed": "the port is in use"})
    child.close()
    assert not supervisor.send({"records": []}) and not supervisor.waiting
    assert supervisor.read() == [{"failed": "the port is in use"}] and supervisor.closed


def test_a_message_is_not_too_large_for_the_queue_or_the_reader(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("workbench.engine.transport.control_link.WAITING_BYTES_MAX", 1000)
    child, supervisor = both()
    answer = {"prepared": bytes(PLANNED_FAULTS_MAX * FAULT_BYTES)}
    with closing(child), closing(supervisor), ThreadPoolExecutor(1) as pool:
        assert child.send(answer)
        pool.submit(child.drain, GUARD_S)
        is_whole = supervisor.receive(GUARD_S) == answer  # not in the assertion, which would print both
    assert is_whole


def test_a_drain_ends_at_its_timeout_or_when_the_peer_is_gone() -> None:
    child, supervisor = both()
    child.send({"prepared": bytes(1 << 22)})
    child.drain(timeout_s=0.01)
    assert child.waiting
    threading.Timer(0.01, supervisor.close).start()
    child.drain()
    assert child.closed


def test_a_closed_link_is_freed_although_its_callback_refers_to_it():
    link, other_end = pair()
    other_end.close()
    link.on_close = partial(id, link)
    reference = weakref.ref(link)
    link.close()
    del link
    assert reference() is None
