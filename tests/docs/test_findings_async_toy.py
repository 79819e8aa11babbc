"""The experiment of arXiv 2401.09135: its stored curves bear out the page, and today's code gives them again."""

import numpy as np
import pytest

from docs.make.findings.async_toy import plain_loop, problem, section, study
from docs.make.findings.async_toy.study import ASYNC, LOOP, NO_GRACE, NO_WAITING, SEEDS, SYNC, Curves

CURVE = {"loss": [1.0], "time_s": [2.0]}


@pytest.mark.parametrize(("arm", "published"), [(SYNC, section.PUBLISHED_SYNC), (LOOP, section.PUBLISHED_ASYNC)])
def test_the_published_losses_lie_among_our_seeds_within_the_error_of_reading_them(arm, published):
    losses = Curves().read(arm)
    assert np.clip(published, losses.min(0), losses.max(0)) == pytest.approx(published, abs=0.01)


def test_the_asynchronous_run_leads_at_every_evaluation():
    assert (Curves().read(ASYNC).mean(0) < Curves().read(SYNC).mean(0)).all()


def test_two_rules_explain_nine_tenths_of_the_early_gap():
    pairs = [(ASYNC, LOOP), (NO_GRACE, LOOP), (NO_WAITING, NO_GRACE), (ASYNC, NO_WAITING)]
    whole, grace, waiting, rest = (section.estimate_early_gap(Curves(), *pair).difference for pair in pairs)
    assert (whole.sign, grace.sign, waiting.sign) == (1, 1, 1)
    assert abs(rest.mean) < 0.1 * whole.mean


def test_the_loop_has_the_notebooks_times_and_with_both_rules_those_of_the_engine():
    times_s = {arm: Curves().read(arm, "time_s")[0] for arm in study.ARMS}
    assert times_s[LOOP] == pytest.approx(section.PUBLISHED_ASYNC_S)
    assert times_s[NO_WAITING][:-1] == pytest.approx(times_s[ASYNC][:-1], abs=1e-3)  # a budget ends the engine's run


def test_the_loop_gives_its_first_stored_loss_again():
    assert plain_loop.train(SEEDS[0], steps=problem.EVAL_STEPS)["loss"] == pytest.approx(
        Curves().read(LOOP)[0, :1], abs=5e-3
    )


def test_the_engine_gives_a_stored_curve_again(tmp_path):
    assert study.train_arm(ASYNC, SEEDS[0], tmp_path)["loss"] == pytest.approx(Curves().read(ASYNC)[0], abs=5e-3)


def test_an_interrupted_study_trains_each_run_once_until_it_is_retrained(tmp_path, monkeypatch):
    path = tmp_path / "findings.json"
    planned = Curves(path).missing
    trained = []

    def train_arm(arm, seed, out):
        trained.append((arm, seed))
        if len(trained) == 3:
            raise KeyboardInterrupt
        return CURVE

    monkeypatch.setattr(study, "train_arm", train_arm)
    with pytest.raises(KeyboardInterrupt):
        study.train(path, tmp_path)
    study.train(path, tmp_path)
    study.train(path, tmp_path, retrain=True)
    assert trained == [*planned[:3], *planned[2:], *planned]


def test_a_changed_experiment_outdates_the_curves(monkeypatch):
    assert Curves().missing == []
    monkeypatch.setitem(study.LOOP_OPTIONS, NO_GRACE, {"grace_s": 0.1})
    assert Curves().runs == {}
