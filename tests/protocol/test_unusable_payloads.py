"""Payloads that come too late, damaged or without their records: real runs meet these only by chance."""

from tests.protocol.learner_harness import Alone
from tests.protocol.syncer_harness import begun
from tests.protocol.test_state_transfer import asked, state_of, with_a_joiner
from workbench.protocol import actions as act
from workbench.protocol import events as ev
from workbench.protocol import messages as msg
from workbench.protocol.records import Kind
from workbench.protocol.syncer.state import Reservation


def peer_state(learner):
    header = {"incarnation": 1, "clock": learner.clock, "acked": 0, "closed_below": 1}
    return msg.PeerState(number=7, donor=4, copied=3, digest=5, nbytes=400, origin=1, handle=77, **header)


def test_a_learner_that_trains_already_releases_a_peer_state():
    learner = Alone().healed()
    learner.hears(peer_state(learner))
    assert learner.last == [act.Release(77)]


def test_a_joiner_reports_a_damaged_peer_state_and_waits_for_another():
    learner = Alone(recovery="peer")
    learner.machine.start(0)
    learner.give(ev.Connected(1))
    learner.hears(learner.welcome(source="peer"))
    learner.give(ev.Adopted(5))
    learner.hears(peer_state(learner))
    assert learner.did(act.Adopt)[-1].source == "peer"
    learner.give(ev.Adopted(0, whole=False))
    assert [message.number for message in learner.of(msg.StateUnusable)] == [7]
    assert act.Release(77) in learner.last and learner.state.awaiting and not learner.state.stepping


def test_a_state_whose_records_were_lost_is_released_and_not_passed_on():
    talk = with_a_joiner()
    ((donor, number),) = asked(talk)
    talk.puppets[donor].record(Kind.STEP_ENDED)
    talk.puppets[donor].attach()  # sent, and lost
    actions = talk.says(donor, state_of(talk.puppets[donor], number))
    assert act.Release(77) in actions and not talk.to(2, msg.PeerState)


def test_a_quarantined_learner_loses_its_reservations():
    talk = begun(learners=3, quorum=1, max_staleness=4)
    for learner in (1, 2):
        talk.member(learner).reserved[0] = Reservation(round=0, base_version=0, codec="f32", sent_at=talk.now)
    talk.member(2).quarantined = True
    talk.says(0, talk.puppets[0].heartbeat())
    assert list(talk.member(1).reserved) == [0] and talk.member(2).reserved == {}
