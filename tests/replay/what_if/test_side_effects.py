"""A change is credited only with itself: resets of a state, and outer steps of another length."""

import pytest

import workbench as wb
from tests.replay.runs import config_of
from tests.replay.what_if.conftest import train_parent
from workbench.algorithms.part_state import keeps_state
from workbench.analysis.compare.standings import report_comparison
from workbench.config import RunConfig, flatten
from workbench.config.outer_step import LONGER, SHORTER, UNKNOWN, step_length_change
from workbench.replay.what_if.plan import WhatIfQuestion
from workbench.replay.what_if.planner import Planner
from workbench.replay.what_if.side_effects import find_side_effects


def plain_step(theta, delta, state):
    return theta - delta


def smoothed(v, w, state):
    delta = w @ v if state is None else (state + w @ v) / 2
    return delta, delta


@pytest.mark.parametrize(
    ("key", "without_state", "with_state"),
    [
        ("outer", plain_step, "delayed_nesterov"),
        ("outer", "sgd", "optax"),
        ("merge", "nonzero_mean", smoothed),
        ("codec", "f32", "int8"),
        ("codec", "int4", "topk"),
    ],
)
def test_a_trial_shows_which_parts_have_a_state(key, without_state, with_state):
    values = [getattr(RunConfig().set({key: part}), key) for part in (without_state, with_state)]
    assert [keeps_state(key, value) for value in values] == [False, True]


@pytest.mark.parametrize(
    ("change", "forth", "back"),
    [
        ({"merge": "mean"}, SHORTER, LONGER),
        ({"outer_momentum": 0.95}, LONGER, SHORTER),
        ({"outer": "sgd"}, SHORTER, LONGER),
        ({"outer": plain_step}, UNKNOWN, UNKNOWN),
        ({"merge": "mean", "outer_momentum": 0.95}, UNKNOWN, UNKNOWN),
        ({"merge": "mean", "outer_learning_rate": 0.9}, "", ""),
        ({"outer": "heavy_ball"}, "", ""),
        ({"grace": "none"}, "", ""),
    ],
)
def test_the_length_of_the_outer_step(change, forth, back):
    before, after = map(flatten, (RunConfig(), RunConfig().set(change)))
    for text, direction in ((step_length_change(before, after), forth), (step_length_change(after, before), back)):
        assert text.startswith(direction) and bool(text) == bool(direction)


def test_only_a_part_that_has_a_state_by_then_is_reset(corpus_path, tmp_path):
    changes = [(0.8, {"outer": "sgd"}), (1.2, {"outer": "delayed_nesterov"}), (1.5, {"outer.every": 2})]
    planner = Planner(train_parent(corpus_path, tmp_path / "run", changes=changes).tape, "run")

    def reset(*arguments, **keywords):
        return find_side_effects(planner.choose_plan(WhatIfQuestion(*arguments, **keywords))).reset

    assert [reset(without=[f"change:{number}"]) for number in (1, 2, 3)] == [("outer",), (), ()]
    assert [reset({"outer": "heavy_ball"}, from_round) for from_round in (None, 1, 3)] == [(), (), ("outer",)]
    assert reset({"outer_momentum": 0.1, "merge": "mean", "codec": "int8"}, 3) == ()


@pytest.mark.usefixtures("one_worker")
def test_findings_name_the_side_effects(corpus_path, tmp_path):
    run = wb.train_virtual(config_of(corpus_path, rounds=12, eval_every=6), out=tmp_path / "run")
    effect = wb.effect(run.path, outer="sgd", from_round=8, pairs=1)
    answer = wb.what_if(run.path, outer="sgd", from_round=8, out=tmp_path / "answer")
    words = effect["side_effects"].item()
    assert words and words in effect.sentence
    compared = report_comparison(wb.compare(run.path, answer), ["a", "b"])
    for finding in (answer.finding, compared, wb.verdict([run.path, answer]).finding):
        assert SHORTER in dict(finding.caveats)["untuned"]
        assert "the outer optimiser" in dict(finding.caveats)["state_reset"]
    for caveats in (effect.caveats, answer.caveats):
        codes = [caveat.code for caveat in caveats]
        assert codes.count("state_reset") == codes.count("untuned") == 1
