"""The guard on norms in rounds with a single contribution."""

import pytest

from tests.protocol.syncer_harness import MS, Talk, begun
from workbench.protocol import events as ev
from workbench.protocol.divergence import DivergenceDetector
from workbench.protocol.records import Kind


def send(talk: Talk, learner: int, norm: float, steps: int = 1, corrected_norm: float | None = None) -> bool:
    """Let a round have only this contribution; return whether it was merged."""
    (t,) = talk.state.rounds
    fragment = talk.round(t).p
    talk.fold(learner, fragment, anew=talk.member(learner).anew[fragment])
    for _ in range(steps - 1):
        talk.step(learner, g=0)
    talk.step(learner, g=t)
    talk.answer(learner, t, fragment, norm=norm)
    if t not in talk.state.rounds:
        return False
    assert talk.round(t).merging == [learner]
    talk.give(ev.MergeDone(t, fragment, True, 1, 2, 1.0, [corrected_norm or norm], [0.0], [1]), MS)
    talk.committed()
    return True


def start(learners: int = 4, **keys: object) -> Talk:
    return begun(learners=learners, quorum=1, grace="none", early_pull=False, eligibility="step", **keys)


def settled(learners: int = 4, **keys: object) -> Talk:
    """A run in which each learner has had a norm of 1 merged into every fragment, twice."""
    talk = start(learners, **keys)
    for learner in [*range(learners)] * 2:
        assert all(send(talk, learner, 1.0) for _ in range(talk.config.fragments))
    return talk


@pytest.mark.parametrize("learners", [1, 2, 4])
def test_an_outlier_is_refused_and_the_skipped_round_names_the_guard(learners):
    talk = settled(learners)
    assert [send(talk, 0, norm) for norm in (1e3, 1.0, 1e3)] == [False, True, False]
    assert [record.reason for record in talk.of(Kind.ROUND_SKIPPED)] == ["guard"] * 2


@pytest.mark.parametrize(("learners", "refusals"), [(1, 1), (2, 1), (3, 1), (4, 2), (5, 2), (24, 12)])
def test_a_jump_of_all_norms_passes_once_most_have_shown_it(learners, refusals):
    talk = settled(learners)
    detector = DivergenceDetector()
    assert not any(send(talk, learner, 500.0) for learner in range(refusals))
    detector.observe(talk.of(Kind.ROUND_SKIPPED))
    assert not detector.has_diverged(talk.state)
    assert all(send(talk, learner % learners, 500.0) for learner in range(refusals, refusals + learners))


def test_a_jump_needs_no_new_majority_in_each_fragment():
    talk = settled(fragments=2, sync_interval=2)
    assert [send(talk, learner, 50.0) for learner in [0, 1, 2, 3] * 2] == [False] * 2 + [True] * 6


def test_a_jump_covers_no_far_larger_norm():
    talk = settled()
    assert [send(talk, learner, norm) for learner, norm in enumerate((20.0, 20.0, 2e4, 20.0))] == [False] * 3 + [True]


def test_half_of_the_learners_cannot_raise_the_level():
    talk = settled(quarantine_after=0)
    assert [send(talk, learner, 1e3 if learner < 2 else 1.0) for learner in [0, 1, 2, 3] * 2] == [0, 0, 1, 1] * 2


@pytest.mark.parametrize(("lost", "merged"), [((2, 3), [False, True]), ((1, 2, 3), [False, False])])
def test_lost_learners_have_no_vote_but_a_survivor_needs_a_witness(lost, merged):
    talk = settled()
    for learner in lost:
        talk.exits(learner)
    survivors = [learner for learner in range(4) if learner not in lost]
    assert [send(talk, learner, 1e3) for learner in (survivors[0], survivors[-1])] == merged


def test_a_restarted_syncer_knows_who_has_shown_a_jump():
    talk = settled()
    send(talk, 1, 50.0)
    assert talk.restarted().member(1).refused_growth == talk.member(1).refused_growth == 50.0


def test_a_single_learner_may_have_a_spike():
    assert send(settled(1), 0, 90.0)


def test_a_learner_that_trained_for_longer_may_send_more():
    assert [send(settled(), 1, norm, steps=30) for norm in (250.0, 1e3)] == [True, False]


def test_outdated_norms_of_slow_learners_do_not_count_against_each_other():
    talk = settled()
    assert all(send(talk, 0, norm) for norm in (8.0, 8.0, 8.0, 40.0)) and send(talk, 1, 40.0)


def test_a_short_first_merge_in_a_warm_up_is_no_measure():
    talk = start()
    assert send(talk, 0, 1.0) and send(talk, 1, 1200.0, steps=48)


def test_norms_are_compared_before_their_correction():
    talk = start(correct="heloco")
    assert all(send(talk, learner, 1.0, corrected_norm=0.01) for learner in [0, 1, 2, 3] * 2)
    assert talk.restarted().member(0).norms == talk.member(0).norms == {0: [1.0, 1.0]}


@pytest.mark.parametrize("is_far_out", [False, True])
def test_a_first_contribution_that_could_ruin_the_params_waits_while_a_witness_can_come(is_far_out):
    talk = start(2)
    (t,) = talk.state.rounds
    talk.step(0, g=t)
    talk.answer(0, t, norm=1e3, is_far_out=is_far_out)
    assert talk.state_of(t) == ("READY" if is_far_out else "MERGING")
    talk.exits(1)
    assert talk.state_of(t) == "MERGING"
