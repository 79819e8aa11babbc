"""A learner whose own numbers are spoilt: how it begins anew, who takes its state, how its quarantine ends."""

import math
from typing import Any

import pytest

from tests.protocol.syncer.test_guards import LEARNERS, guarded, poison, whole_round
from tests.protocol.syncer_harness import Alone, Talk, begun
from tests.protocol.test_state_transfer import asked, state_of
from workbench.protocol import actions as act
from workbench.protocol import events as ev
from workbench.protocol import messages as msg
from workbench.protocol.messages import PeerState
from workbench.protocol.records import RENEWED, Kind, process_of


def spoilt(**keys: Any) -> Alone:
    """A healed learner with two fragments whose last step had a loss that is not finite."""
    alone = Alone(fragments=2, sync_interval=2, **keys).healed()
    alone.step(loss=math.nan)
    return alone


# the learner


def test_a_corrupted_learner_replaces_all_fragments_and_its_opt_state_before_another_step() -> None:
    alone = spoilt(recovery="fresh")
    steps = len(alone.did(act.StartStep))
    assert alone.did(act.Adopt)[-1] == act.Adopt(RENEWED)
    assert not alone.of(msg.Metadata)[-1].healed, "nobody asks it for anything"
    alone.give(ev.Adopted(11))
    (renewed,) = (r for r in alone.records(Kind.STATE_ADOPTED) if r.reason == RENEWED)
    thrown_away = 2 * alone.state.total_tokens - 2 * 100  # the step before the folds counts for none of them
    assert (renewed.digest, renewed.step, renewed.tokens) == (11, alone.state.n, thrown_away)
    assert renewed.detail == {"fragments": [0, 1]}
    assert alone.state.c_steps == [0, 0] and alone.state.base == [0, 0]
    assert len(alone.did(act.StartStep)) == steps + 1
    alone.step()
    assert alone.of(msg.Metadata)[-1].healed


def test_with_recovery_from_peers_it_waits_for_the_opt_state_of_one() -> None:
    alone = spoilt(recovery="peer")
    steps = len(alone.did(act.StartStep))
    alone.give(ev.Adopted(11))
    assert alone.of(msg.Metadata)[-1].awaiting and len(alone.did(act.StartStep)) == steps
    fields: dict[str, Any] = {"acked": 0, "closed_below": 1, "origin": 3, "clock": (), "handle": 9}
    alone.hears(
        PeerState(
            incarnation=alone.state.incarnation, number=1, donor=process_of(1), copied=4, digest=5, nbytes=400, **fields
        )
    )
    assert alone.did(act.Adopt)[-1].source == "peer"
    alone.give(ev.Adopted(5))
    assert len(alone.did(act.StartStep)) == steps + 1


@pytest.mark.parametrize("finds", ["capture", "copy", "syncer"])
def test_a_corrupted_learner_resets_whoever_detects_it(finds: str) -> None:
    alone = Alone(recovery="fresh").healed()
    if finds == "capture":
        alone.hears(alone.pull(2))
        alone.give(ev.Captured(2, 0, 9, 400, 52, sound=False))
    elif finds == "copy":
        alone.hears(
            msg.CopyAsked(incarnation=1, number=7, joiner=1, stamp=[0], acked=0, closed_below=1, origin=3, clock=())
        )
        alone.step()
        alone.give(ev.StateCopied(7, 5, 400, 60, sound=False))
        assert [m.number for m in alone.of(msg.StateUnusable)] == [7] and not alone.of(msg.StateCopy)
    else:
        alone.hears(alone.update(0, anew=1, renewal=5))
        alone.hears(alone.update(0, anew=1, renewal=5))
    assert not alone.did(act.Adopt)[1:], "not in the middle of a step"
    alone.step()
    alone.give(ev.Adopted(11))
    alone.step()
    alone.step()
    assert [order.source for order in alone.did(act.Adopt)] == ["initial", RENEWED]


def test_no_fold_counts_from_a_copy_of_the_time_before() -> None:
    alone = Alone(fold="delay_corrected", recovery="fresh").healed()
    sent = alone.contribute(2)
    alone.step(loss=math.inf)
    alone.give(ev.Adopted(11))
    alone.step()
    alone.hears(alone.update(1, t=2, last_merged=1, last_merged_step=sent.step))
    alone.step()
    (fold,) = (o for o in alone.did(act.Fold) if o.version == 1)
    assert fold.reference == -1 and alone.state.c_steps == [2], "what it has trained since stays"


# whose state is taken


def refused_once(**keys: Any) -> Talk:
    """Four learners of which L0's last contribution was refused; L3 comes as a new process."""
    talk = guarded(recovery="peer", **keys)
    whole_round(talk)
    poison(talk, 0)
    return talk


def test_a_learner_whose_last_contribution_was_refused_is_no_donor() -> None:
    talk = refused_once()
    talk.join(3, number=2)
    for _ in range(2):
        donor, number = asked(talk)[-1]
        assert donor != 0
        talk.says(3, msg.StateUnusable(learner=3, incarnation=2, number=number, clock=(), records=[]))
    assert talk.of(Kind.STATE_UNAVAILABLE), "rather none than that"


def test_a_learner_is_a_donor_again_once_it_is_merged() -> None:
    talk = refused_once()
    whole_round(talk)
    assert not talk.member(0).suspect
    again = talk.restarted()
    assert not again.member(0).suspect and not again.member(0).poisonings


def test_a_donor_that_reports_a_corrupted_state_is_skipped_at_once() -> None:
    talk = begun(learners=3, recovery="peer")
    talk.state.merges = 1
    talk.join(2, number=2)
    ((first, number),) = asked(talk)
    puppet = talk.puppets[first]
    talk.says(
        first,
        msg.StateUnusable(
            learner=first, incarnation=puppet.incarnation, number=number, clock=puppet.clock, records=puppet.attach()
        ),
    )
    ((_, _), (second, _)) = asked(talk)
    assert second == 1 - first
    talk.says(second, talk.puppets[second].metadata(healed=False))
    assert talk.of(Kind.STATE_UNAVAILABLE), "the other one says that it is not healed any more"


def test_a_renewed_learner_gets_the_opt_state_of_a_peer() -> None:
    talk = begun(learners=3, recovery="peer")
    talk.state.merges = 1
    sick = talk.puppets[1]
    talk.says(1, sick.metadata(healed=False))
    sick.record(Kind.STATE_ADOPTED, reason=RENEWED, step=sick.n, detail={"fragments": [0]})
    talk.says(1, sick.metadata(healed=False, awaiting=True))
    ((donor, number),) = asked(talk)
    assert donor != 1 and not talk.to(1, msg.Begin)
    talk.says(donor, state_of(talk.puppets[donor], number))
    assert [m.number for m in talk.to(1, msg.PeerState)] == [number]


# quarantine


def renew(talk: Talk, learner: int) -> None:
    """The learner has replaced its state, and has made a step."""
    puppet = talk.puppets[learner]
    puppet.record(Kind.STATE_ADOPTED, reason=RENEWED, step=puppet.n, detail={"fragments": [0]})
    talk.says(learner, puppet.metadata(healed=False))
    talk.step(learner)


def quarantined(talk: Talk) -> list[bool]:
    return [r.detail["values"]["quarantined"] for r in talk.of(Kind.SETTING_CHANGED)]


def test_a_quarantined_learner_comes_back_by_itself_once_it_has_replaced_its_state() -> None:
    talk = guarded(quarantine_after=1, recovery="fresh")
    poison(talk, 2)
    assert quarantined(talk) == [True]
    assert talk.to(2, msg.Update)[-1].renewal == talk.of(Kind.SETTING_CHANGED)[0].seq
    talk.step(2)
    assert quarantined(talk) == [True], "a step alone says nothing of its state"
    renew(talk, 2)
    assert quarantined(talk) == [True, False] and talk.of(Kind.SETTING_CHANGED)[-1].detail["who"] == "guard"
    whole_round(talk)
    assert talk.of(Kind.MERGED)[-1].detail["learners"] == list(range(LEARNERS))


def test_after_each_relapse_it_makes_more_steps_before_it_comes_back() -> None:
    talk = guarded(quarantine_after=3, recovery="fresh", sync_interval=2)
    waited = []
    for turn in range(4):
        while not talk.member(2).quarantined:
            poison(talk, 2)
        since = talk.member(2).kept_since
        renew(talk, 2)
        while talk.member(2).quarantined:
            talk.step(2)
        waited.append(talk.puppets[2].n - since)
        assert talk.member(2).relapses == turn + 1
    assert waited == [2, 2, 6, 14], "the first two are how long it takes to begin anew"
    refused = [r for r in talk.of(Kind.FRAGMENT_DROPPED) if r.peer == process_of(2)]
    assert len(refused) == 3 + 1 + 1 + 1, "one more after each return"


def test_another_process_of_it_is_let_in_when_it_is_healed() -> None:
    talk = guarded(quarantine_after=1, recovery="fresh")
    poison(talk, 2)
    talk.join(2, number=2)
    assert talk.member(2).quarantined
    talk.heal(2)
    assert not talk.member(2).quarantined


def test_a_manual_quarantine_lasts_until_a_manual_release() -> None:
    talk = guarded(recovery="fresh")
    talk.give(ev.QuarantineRequested(2, True, "cli"))
    renew(talk, 2)
    assert talk.member(2).quarantined
    talk.give(ev.QuarantineRequested(2, False, "cli"))
    assert not talk.member(2).quarantined


def test_a_restarted_syncer_goes_on_with_the_quarantine() -> None:
    talk = guarded(quarantine_after=1, recovery="fresh")
    poison(talk, 2)
    fields = ("quarantined", "kept_since", "renewal", "relapses", "suspect", "anew")
    again = talk.restarted()
    assert [getattr(again.member(2), f) for f in fields] == [getattr(talk.member(2), f) for f in fields]
    again.join(2)
    renew(again, 2)
    assert not again.member(2).quarantined
