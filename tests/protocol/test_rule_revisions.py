"""The revision of the protocol's rules: recorded at each start of a syncer, and told to learners."""

import pytest

from tests.protocol.syncer_harness import Talk
from workbench.errors import NewerRelease
from workbench.protocol import messages as msg
from workbench.protocol.records import Kind
from workbench.protocol.rules import FIRST, NEWEST, recorded_rules


@pytest.mark.parametrize(("detail", "revision"), [({}, FIRST), ({"rules": NEWEST - 1}, NEWEST - 1)])
def test_a_run_of_earlier_rules_goes_on_under_todays_and_tells_its_learners(detail, revision):
    talk = Talk().start()
    talk.records[0].detail.clear()
    talk.records[0].detail.update(detail)
    again = talk.restarted()
    again.join(0)
    assert [start.detail for start in again.of(Kind.SYNCER_STARTED)] == [detail, {"rules": NEWEST}]
    assert [welcome.rules for welcome in again.to(0, msg.Welcome)] == [NEWEST]
    assert recorded_rules(again.records) == revision


def test_no_syncer_goes_on_from_a_later_part_of_newer_rules():
    talk = Talk().start().restarted()
    talk.of(Kind.SYNCER_STARTED)[1].detail["rules"] = NEWEST + 1
    with pytest.raises(NewerRelease) as refusal:
        talk.restarted()
    assert (refusal.value.stored, refusal.value.newest) == (NEWEST + 1, NEWEST)
