"""With keys, each learner's bulk connection has a thread of its own at the syncer."""

import re
import sys
from contextlib import ExitStack, closing, suppress
from pathlib import Path

import pytest

from tests.engine.transport.transport_helpers import RUN, SIZES, until
from workbench.engine.remote.auth import ClientKeys, ServerKeys, make_keys
from workbench.engine.transport.learner_end import LearnerWire
from workbench.engine.transport.syncer_end import SyncerWire
from workbench.protocol.messages import BULK, Heartbeat

LEARNERS = 5


def polled_together() -> list[set[int]]:
    """Return the descriptors in each epoll set of this process; ZeroMQ has one for each of its threads."""
    sets = []
    for path in Path("/proc/self/fdinfo").iterdir():
        with suppress(OSError):  # the descriptor of the listing itself
            sets.append(set(map(int, re.findall(r"^tfd:\s+(\d+)", path.read_text(), re.MULTILINE))))
    return sets


def greet(syncer: SyncerWire, wire: LearnerWire, learner: int) -> None:
    wire.connect()
    until(lambda: syncer.poll(1) or wire.poll(1) or wire.opened())
    wire.send(wire.connection, BULK, Heartbeat(learner=learner, incarnation=1, clock=(1,)))
    until(lambda: wire.poll(1) or syncer.poll(1))


@pytest.mark.skipif(sys.platform != "linux", reason="reads Linux's /proc")
def test_no_two_learners_share_a_cipher_thread() -> None:
    own = make_keys()
    client = make_keys()
    server_keys = ServerKeys(own, frozenset([client.public]))
    client_keys = ClientKeys(client, own.public)
    with ExitStack() as stack:
        syncer = SyncerWire(RUN, SIZES, listen="tcp://127.0.0.1:0", keys=server_keys, learners=LEARNERS)
        stack.enter_context(closing(syncer))
        for learner in range(LEARNERS):
            wire = LearnerWire(RUN, SIZES, learner, 0, syncer.address, keys=client_keys)
            greet(syncer, stack.enter_context(closing(wire)), learner)
        bulk = {link.receiver.fd for link in syncer._connections.numbers.values()}
        threads = [polled for polled in polled_together() if polled & bulk]
        assert [len(polled) for polled in threads] == [2] * LEARNERS, "its mailbox and one connection"
