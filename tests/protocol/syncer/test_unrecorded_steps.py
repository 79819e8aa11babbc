"""Steps that reached no journal: a learner's next life reports them, and the ledger has each once."""

from copy import replace

import pytest

from tests.protocol.fake_learners import TOKENS, Puppet
from tests.protocol.syncer_harness import Talk, begun
from workbench.engine.transport.frames import FrameError, Peer, check_learner_message
from workbench.protocol import events as ev
from workbench.protocol.records import Kind, process_of
from workbench.tape.ledger.incremental import Ledger


def report(first_number, steps):
    return {"first_number": first_number, "steps_made": steps, "tokens_made": steps * TOKENS}


def joins(talk: Talk, number, identity):
    """Let a life of L0 join; return the steps and tokens of its record."""
    talk.connections += 1
    message = replace(Puppet(0, talk.connections, 1, number).join(), identity=identity)
    talk.give(ev.Received(talk.connections, message))
    record = talk.of(Kind.LEARNER_JOINED)[-1]
    assert (record.peer, record.value) == (process_of(0), number)
    return record.steps, record.tokens


def with_three_steps():
    talk = begun(healed=False)
    talk.step(0, count=3)
    return talk


def test_the_syncer_records_what_its_journal_lacks_and_the_ledger_rolls_it_back():
    talk = with_three_steps().restarted()
    assert joins(talk, 5, report(1, steps=10)) == (7, 7 * TOKENS)
    ledger = Ledger(2, [4])
    for record in talk.records:
        ledger.apply(record)
    ledger.check()
    totals = ledger.totals()
    assert [totals[f"tokens_{fate}"] / TOKENS for fate in ("processed", "rolled_back", "lost")] == [10, 7, 3]


@pytest.mark.parametrize("restarts", [False, True])
def test_a_report_counts_once_however_often_it_is_repeated(restarts):
    talk = with_three_steps()
    joins(talk, 5, report(1, steps=10))
    talk = talk.restarted() if restarts else talk
    assert joins(talk, 5, report(1, steps=10)) == (0, 0)
    assert joins(talk, 6, report(1, steps=12)) == (2, 2 * TOKENS)


def test_steps_of_other_processes_of_the_learner_are_not_subtracted():
    talk = with_three_steps()
    assert joins(talk, 5, report(4, steps=2)) == (2, 2 * TOKENS), "the journal never heard of process 4"
    assert joins(talk, 6, report(1, steps=4)) == (1, TOKENS)
    assert joins(talk, 7, {}) == (0, 0)


@pytest.mark.parametrize("key", ["first_number", "steps_made", "tokens_made"])
def test_the_wire_refuses_a_report_that_is_no_number(key):
    join = Puppet(0, 1, 1).join()
    peer = Peer(learner=0, process_number=1)
    check_learner_message(replace(join, identity=report(1, 2)), peer, [4])
    with pytest.raises(FrameError):
        check_learner_message(replace(join, identity=report(1, 2) | {key: "2"}), peer, [4])
