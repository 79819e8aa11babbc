"""Situations: their faults, and the runs that get their advice."""

import pytest

import workbench as wb
from workbench.faults.scenario import build_fault_plan
from workbench.faults.situations import ADVICE, find_advice


@pytest.mark.parametrize("name", ADVICE)
@pytest.mark.parametrize("learners", [4, 7])
def test_a_run_is_known_by_its_config_and_scenario(name, learners):
    situation = wb.situation(name, learners=learners, rounds=50)
    scenario = build_fault_plan(situation.faults, situation.config).scenario
    assert find_advice(situation.config, scenario) == situation.advice
    afflicted = {"calm": [], "corrupt_learner": [learners - 1]}.get(name, list(range(1, learners)))
    assert [fault["learner"] for fault in situation.faults] == afflicted


@pytest.mark.parametrize("name", ["stragglers", "far_site", "corrupt_learner"])
def test_a_run_that_follows_the_advice_from_the_start_does_not_get_it(name):
    situation = wb.situation(name)
    scenario = build_fault_plan(situation.faults, situation.config).scenario
    assert find_advice(situation.config.set(situation.change), scenario) is None


def test_other_runs_get_no_advice():
    config = wb.preset("lab-4")
    assert find_advice(wb.preset("tiny-4"), "") is find_advice(config, "") is None
    assert find_advice(config, build_fault_plan([{"kind": "kill", "learner": 1, "at_s": 1}], config).scenario) is None


@pytest.mark.parametrize("name", ["straggler", "", None, ["calm"]])
def test_an_unknown_name_is_refused(name):
    with pytest.raises(wb.ConfigError) as refusal:
        wb.situation(name)
    assert refusal.value.code == "unknown_word"


@pytest.mark.parametrize("name", ["stragglers", "far_site", "corrupt_learner"])
def test_a_situation_needs_healthy_learners_and_others(name):
    with pytest.raises(wb.ConfigError) as refusal:
        wb.situation(name, learners=1, quorum=1)
    assert refusal.value.key == "learners"


def test_a_whole_situation_is_refused_with_the_parts_to_give(tmp_path):
    with pytest.raises(wb.ConfigError, match=r"situation\.faults"):
        wb.train_virtual(wb.situation("stragglers"), tmp_path / "run")


def test_a_situation_shares_nothing_with_the_next():
    first = wb.situation("stragglers")
    first.faults[0]["factor"] = 9.0
    first.change.clear()
    second = wb.situation("stragglers")
    assert second.faults[0]["factor"] == 1.25 and second.change
