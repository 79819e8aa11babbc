"""Reports of incomplete payloads at both machines (docs/design/protocol.md, "Slow transfers")."""

import pytest

from tests.protocol.syncer_harness import SECOND, Alone, begun
from workbench.protocol import actions as act
from workbench.protocol import events as ev
from workbench.protocol import messages as msg
from workbench.protocol.records import Kind
from workbench.protocol.syncer import updates
from workbench.protocol.syncer.state import SentUpdate

QUARTER = SECOND // 4


@pytest.mark.parametrize("is_own_connection", [True, False])
def test_a_learner_whose_bytes_arrive_is_not_lost_for_its_heartbeats(is_own_connection):
    talk = begun(learners=1)
    connection = talk.member(0).connection if is_own_connection else 99
    for _ in range(20):
        talk.give(ev.BytesArrived(connection, 0, False), after=QUARTER)
    assert talk.member(0).connected == is_own_connection
    talk.pass_time(2.5)
    assert [record.reason for record in talk.of(Kind.LEARNER_LOST)] == ["heartbeat"]


def test_a_learner_keeps_a_connection_on_which_bytes_arrive_and_reports_them():
    learner = Alone().live()
    connects = len(learner.did(act.Connect))
    for _ in range(20):
        learner.give(ev.BytesArrived(1, 0, True), after=QUARTER)
    assert len(learner.did(act.Connect)) == connects
    assert [message.is_state for message in learner.of(msg.Receiving)] == [True] * 20
    for _ in range(12):
        learner.give(ev.Woken(), after=QUARTER)
    assert len(learner.did(act.Connect)) > connects


@pytest.mark.parametrize("send_ema", [-1.0, SECOND / 100], ids=["first weights", "a link that was fast"])
def test_an_update_is_not_sent_again_while_its_learner_is_receiving(send_ema):
    talk = begun(learners=1)
    member = talk.member(0)
    puppet = talk.puppets[0]
    member.base = [-1]
    member.sent = {0: SentUpdate(0, talk.now)}
    member.send_ema = send_ema

    def is_sent_again():
        talk.machine.core.out = []
        updates.on_bases_reported(talk.machine.core, member)
        return bool(talk.machine.core.out)

    for _ in range(40):
        talk.says(0, msg.Receiving(False, learner=0, incarnation=puppet.incarnation), after=QUARTER)
    talk.pass_time(0.5, alive=(0,))
    assert not is_sent_again()
    talk.pass_time(2.5, alive=(0,))
    assert is_sent_again()


def test_a_cancelled_request_is_not_copied():
    learner = Alone().healed()
    header = {"incarnation": 1, "acked": 0, "closed_below": 1, "clock": ()}
    learner.hears(msg.CopyAsked(number=7, joiner=1, stamp=[0], origin=3, **header))
    assert act.CancelState(1, 7) in learner.hears(msg.CopyCancelled(7, **header))
    learner.step()
    assert not learner.did(act.CopyState)
