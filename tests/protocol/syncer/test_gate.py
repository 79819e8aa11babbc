"""The gate before a merge, in ordinary rounds (docs/design/protocol.md, "The gate before a merge")."""

import pytest

from tests.protocol.syncer.test_guards import LEARNERS, arrive, guarded, orders, pulled, refusals, whole_round
from workbench.protocol.actions import Release
from workbench.protocol.records import Kind


def skips(talk):
    return [record.reason for record in talk.of(Kind.ROUND_SKIPPED)]


def answer_with_nan_from(talk, corrupt, last_norm=1.0):
    t = pulled(talk)
    for learner in range(LEARNERS):
        norm = last_norm if learner == LEARNERS - 1 else 1.0
        talk.answer(learner, t, finite=learner not in corrupt, norm=norm)


@pytest.mark.parametrize(("corrupt", "merged", "skipped"), [({0}, [[1, 2, 3]], []), ({0, 1}, [], ["too_few"])])
def test_refusals_leave_a_robust_rule_what_it_needs_or_the_round_is_skipped(corrupt, merged, skipped):
    talk = guarded(merge="median")
    answer_with_nan_from(talk, corrupt)
    assert [order.learners for order in orders(talk)] == merged
    assert skips(talk) == skipped


def test_a_contribution_with_weight_zero_does_not_count():
    talk = guarded(merge="median")
    t = pulled(talk)
    for learner in range(LEARNERS):
        talk.says(learner, talk.puppets[learner].fragment(t, tokens=100 * (learner % 2)))
    assert skips(talk) == ["too_few"]
    assert sum(isinstance(order, Release) for order in talk.orders) == LEARNERS


def test_a_merge_that_the_cosine_guard_repeats_passes_the_gate_again():
    talk = guarded(merge="median", guard_cosine=True)
    for _ in range(2):
        whole_round(talk, L3=-0.9)
    arrive(talk, (50.0, 1.0, 1.0, 1.0))
    order = orders(talk)[-1]
    assert order.learners == [1, 2, 3]
    talk.merged(cosines=[0.5, 0.5, -0.9])
    assert refusals(talk) == [(0, "norm"), (3, "cosine")]
    assert skips(talk) == ["too_few"] and orders(talk)[-1] is order


@pytest.mark.parametrize(("norm", "skipped"), [(9.0, []), (11.0, ["guard"])])
def test_the_last_contribution_of_a_thinned_round_is_judged_by_the_others_earlier_norms(norm, skipped):
    talk = guarded()
    whole_round(talk)
    answer_with_nan_from(talk, {0, 1, 2}, last_norm=norm)
    assert skips(talk) == skipped


def test_a_flagged_learner_is_refused_where_its_cosine_cannot_be_judged():
    talk = guarded(guard_cosine=True, quarantine_after=0)
    for _ in range(3):
        whole_round(talk, L3=-0.9)
    answer_with_nan_from(talk, {0, 1})
    assert orders(talk)[-1].learners == [2]
    assert talk.of(Kind.FRAGMENT_DROPPED)[-1].detail == {"guard": "cosine", "rounds": 4}
