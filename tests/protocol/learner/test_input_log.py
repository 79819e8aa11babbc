"""A learner's inputs travel with the records that they led to (docs/design/protocol.md, "Log before effect")."""

from typing import Any

import pytest

from tests.protocol.fake_learners import STEP_NS
from tests.protocol.learner_harness import Alone
from workbench.protocol import events as ev
from workbench.protocol import messages as msg
from workbench.protocol.learner import input_log
from workbench.protocol.learner.input_log import JournalledLearner, read, rows_with, stored, taken_out
from workbench.protocol.records import Kind


def journalled() -> Alone:
    alone = Alone()
    alone.machine = JournalledLearner(alone.machine.state)
    return alone.healed()


def names(message: Any) -> list[tuple[int, str]]:
    """Inputs in a message: the record that each goes with, and what it was."""
    inputs = []
    for noted in message.inputs:
        inputs.append((noted.seq, type(stored(noted.data)).__name__))
    return inputs


def test_inputs_go_with_the_next_record_and_are_dropped_with_it() -> None:
    alone = journalled()
    last = alone.state.seq
    alone.hears(alone.beat(acked=last))
    alone.step()
    metadata = alone.of(msg.Metadata)[-1]
    assert names(metadata) == [(last + 1, "int"), (last + 1, "NoneType")], "the heartbeat, then the end of the step"
    alone.contribute(4)
    fragment = alone.of(msg.Fragment)[-1]
    assert names(fragment)[:2] == names(metadata), "another channel, and nothing was acknowledged"
    assert names(fragment)[2:] == [(last + 2, "int"), (last + 2, "tuple")], "the PULL, and the contribution"
    alone.hears(alone.beat(acked=last + 1))
    alone.step()
    assert {seq for seq, _ in names(alone.of(msg.Metadata)[-1])} == {last + 2, last + 3}


def test_the_journal_gets_them_apart_from_the_syncers_own_input() -> None:
    alone = journalled()
    alone.step()
    received = ev.Received(1, alone.of(msg.Metadata)[-1])
    records = received.message.records
    noted = taken_out(received)
    assert noted and not received.message.inputs and taken_out(received) == []
    rows = rows_with(records[-1:], noted)
    assert rows == [(3, 1, alone.now, noted[-1].data)], "only what goes with records that are new there"
    step = read(stored(rows[0][3]), records[-1], lambda serial: (0, None))
    assert records[-1].kind == Kind.STEP_ENDED
    assert step == ev.StepEnded(2.0, records[-1].tokens, 8, 1, alone.now - STEP_NS)


def test_a_learner_that_waits_for_ever_keeps_no_endless_list(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(input_log, "ALONE_MAX", 5)
    alone = journalled()
    for _ in range(9):
        alone.hears(alone.beat(acked=alone.state.seq))
    alone.step()
    alone.step()
    assert alone.of(msg.Metadata)[-1].records and not alone.of(msg.Metadata)[-1].inputs
