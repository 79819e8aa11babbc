"""Reports about rejected connections, and their timing."""

from collections import Counter

import zmq

from tests.messages import assert_mentions
from workbench.engine.transport.syncer_end import LOG_EVERY_S, MEANINGS, FailedHandshakeCounter, RefusalLog


def test_the_first_refusal_is_reported_at_once_the_next_later_and_together() -> None:
    log = RefusalLog()
    refused = Counter({"key": 1})
    last = "a key, from 10.0.0.7"
    assert_mentions(log.line(refused, last, 0.0), "refused", f" 1 {MEANINGS['key']}", last)
    refused["key"] += 1000
    refused["garbled"] += 5
    assert log.line(refused, "", LOG_EVERY_S / 2) == ""
    assert log.line(refused, "", LOG_EVERY_S) == f"refused: 5 {MEANINGS['garbled']}, 1000 {MEANINGS['key']}"
    assert log.line(refused, "", 9 * LOG_EVERY_S) == ""


def test_a_connection_without_a_handshake_is_counted_when_it_ends() -> None:
    handshakes = FailedHandshakeCounter()
    assert handshakes.take([(zmq.EVENT_ACCEPTED, 5), (zmq.EVENT_ACCEPTED, 6)]) == (False, 0)
    assert handshakes.take([(zmq.EVENT_HANDSHAKE_SUCCEEDED, 0)]) == (False, 0)
    assert handshakes.take([(zmq.EVENT_DISCONNECTED, 6)]) == (True, 0)
    assert handshakes.take([(zmq.EVENT_DISCONNECTED, 5)]) == (True, 1)


def test_a_refused_key_is_counted_by_the_list_alone() -> None:
    handshakes = FailedHandshakeCounter()
    events = [(zmq.EVENT_ACCEPTED, 5), (zmq.EVENT_HANDSHAKE_FAILED_AUTH, 400), (zmq.EVENT_DISCONNECTED, 5)]
    assert handshakes.take(events) == (True, 0)
