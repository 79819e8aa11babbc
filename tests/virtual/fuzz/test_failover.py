"""Random schedules with two syncers alive: the lease machines on a modelled store, under all invariants."""

import pytest

from tests.virtual.fuzz.failover import run_failover
from workbench.protocol.syncer import unrecorded_steps
from workbench.supervisor.lease import Lease


def check(seeds):
    outcomes = [run_failover(seed) for seed in seeds]
    assert [(outcome.seed, outcome.failure) for outcome in outcomes if outcome.failure] == []
    cases = ("takeovers", "fenced", "lost_claims", "unanswered_writes", "overlap_merges", "rolled_back_tokens")
    cases += ("unrecorded_tokens", "lost_reports")
    covered = {case: sum(getattr(outcome, case) > 0 for outcome in outcomes) for case in cases}
    print(f"{len(outcomes)} schedules; with each case: {covered}")
    assert min(covered.values()) >= len(outcomes) // 20


def test_failover_keeps_invariants_in_40_schedules():
    check(range(40))


def silent(former, state):
    """Report nothing."""


def forgetful(former, state, carry_over=unrecorded_steps.carry_over):
    """Report the last life alone."""
    carry_over(former, state)
    state.steps_made = state.tokens_made = 0


@pytest.mark.parametrize("faulty", [silent, forgetful])
def test_the_invariants_catch_a_faulty_report_of_unrecorded_steps(faulty, monkeypatch):
    monkeypatch.setattr(unrecorded_steps, "carry_over", faulty)
    assert any("the ledger lacks steps" in run_failover(seed).failure for seed in range(40))


class NeverFenced(Lease):
    def entry_read(self, now, entry):
        role = self.role
        super().entry_read(now, entry)
        self.role = role if role == "holding" else self.role


class Impatient(Lease):
    @property
    def expired(self):
        return True


class SkipsConflicts(Lease):
    def conflict(self):
        self.number += 2


@pytest.mark.parametrize("faulty", [NeverFenced, Impatient, SkipsConflicts])
def test_the_invariants_catch_a_faulty_lease(faulty):
    assert any("InvariantBroken" in run_failover(seed, faulty).failure for seed in range(10))
