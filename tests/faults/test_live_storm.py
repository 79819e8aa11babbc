import pytest

from workbench.faults.chaos import RATE_MAX, STORM_KINDS, Storm, StormFault
from workbench.faults.kinds import NUMBER_KINDS
from workbench.faults.tables import parse_fault

STEP_S = 0.05


def test_a_storm_injects_faults_as_often_as_its_rate_says_whoever_and_whatever_is_allowed() -> None:
    storm = Storm(learners=3, seed=1)
    storm.rate = 30.0
    storm.kinds = ("nan", "stall")
    injected = [injection for _ in range(40_000) for injection in storm.advance(STEP_S)]
    expected = 40_000 * STEP_S / 60 * 30
    assert abs(len(injected) - expected) < 4 * expected**0.5 and storm.count == len(injected)
    assert {fault.learner for fault in injected} == {0, 1, 2} and {fault.kind for fault in injected} == {"nan", "stall"}


def test_a_rate_acts_at_once_and_none_is_calm() -> None:
    calm = Storm(2)
    storm = Storm(2)
    assert [calm.advance(STEP_S) for _ in range(1000)] == [[]] * 1000
    for rate in (0.0, RATE_MAX):
        storm.rate = rate
        injections = sum(len(storm.advance(STEP_S)) for _ in range(2400))
        assert (injections > 60) == (rate > 0)


def test_the_same_seed_is_the_same_storm() -> None:
    storms = [Storm(4, seed) for seed in (5, 5, 6)]
    for storm in storms:
        storm.rate = 60.0
        storm.kinds = STORM_KINDS
    first, again, other = ([injection for _ in range(500) for injection in storm.advance(1.0)] for storm in storms)
    assert first == again != other


def test_every_kind_of_a_storm_is_a_fault_with_usual_numbers() -> None:
    for kind in STORM_KINDS:
        fault = parse_fault(StormFault(kind, 1).table, kind, 2, now=True)
        assert (fault.kind, fault.for_ns) == (kind, 0 if kind in NUMBER_KINDS else 3 * 10**9)


@pytest.mark.parametrize("seed", range(3))
def test_a_storm_of_any_seed_waits_before_its_first_fault(seed: int) -> None:
    storm = Storm(2, seed)
    storm.rate = 1.0
    assert len(storm.advance(1e-6)) == 0


def test_a_storm_targets_whoever_is_there_now() -> None:
    storm = Storm(2)
    storm.rate = RATE_MAX
    storm.learners = (1, 4)
    assert {fault.learner for _ in range(100) for fault in storm.advance(1.0)} == {1, 4}
    injected = storm.count
    storm.learners = ()
    assert [storm.advance(10.0) for _ in range(10)] == [[]] * 10 and storm.count == injected
