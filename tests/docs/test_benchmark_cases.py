"""The configurations of the grid's runs fit its questions."""

import pytest

from tests.benchmarks.cases import CASES, STEPS, Case, chosen, config_of


def case_of(mode: str, label: str) -> Case:
    """The case with this label."""
    (case,) = chosen(mode, label)
    return case


def test_labels_are_unique_and_all_modes_hold_every_case() -> None:
    assert len({(case.mode, case.label) for case in CASES}) == len(CASES)
    assert list(chosen("all")) == list(CASES)
    assert [case.label for case in chosen("decoupled")] == ["H 12", "H 24", "H 8"]


@pytest.mark.parametrize("case", CASES, ids=lambda case: f"{case.mode} {case.label}")
def test_a_run_takes_as_many_steps_as_asked_for_to_the_nearest_round(case: Case) -> None:
    config = config_of(case, STEPS, 0)
    steps = config.rounds * config.sync_interval / config.fragments
    assert abs(steps - STEPS) <= config.sync_interval / config.fragments / 2
    assert config.inner.decay_steps == STEPS


def test_joint_batch_is_that_of_all_learners_together() -> None:
    joint = config_of(case_of("joint", "batch 32"), STEPS, 0)
    apart = config_of(case_of("decoupled", "H 12"), STEPS, 0)
    assert joint.inner.batch_size == apart.learners * apart.inner.batch_size
