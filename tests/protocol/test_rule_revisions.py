"""The revision of the protocol's rules: recorded with a run, kept over restarts, told to learners."""

from tests.protocol.syncer_harness import Talk, config_of, fixed_of, settings_book_of
from workbench.protocol import messages as msg
from workbench.protocol.records import Kind
from workbench.protocol.rules import NEWEST, recorded_rules
from workbench.protocol.syncer import restart
from workbench.protocol.syncer.machine import SyncerMachine, new_state

EARLIER = NEWEST - 1


def talk_of(rules: int) -> Talk:
    config = config_of()
    return Talk(SyncerMachine(new_state(fixed_of(config), settings_book_of(config), rules))).start()


def test_a_run_keeps_its_rules_over_a_restart_and_tells_its_learners() -> None:
    talk = talk_of(EARLIER)
    talk.join(0)
    again = talk.restarted()
    again.join(0)
    assert [r.detail["rules"] for r in again.of(Kind.SYNCER_STARTED)] == [EARLIER, EARLIER]
    assert recorded_rules(again.records) == again.state.rules == EARLIER
    assert [m.rules for m in again.to(0, msg.Welcome)] == [EARLIER]


def test_a_journal_without_a_number_is_of_the_first_rules_and_stays_so() -> None:
    talk = talk_of(0)
    (started,) = talk.records
    assert started.detail == {}, "as the first release wrote it"
    config = config_of()
    assert restart.restore(fixed_of(config), settings_book_of(config), talk.records).state.rules == 0
    assert talk.restarted().records[-1].detail == {}
