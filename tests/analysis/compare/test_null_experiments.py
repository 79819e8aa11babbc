"""Two spellings of one algorithm get no winner from any entry, and all entries agree about a real change."""

import json
import math

import numpy as np
import pytest

import workbench as wb
from tests.dashboard.test_comparison_html import linked
from workbench.cli.main import main
from workbench.config import ConfigError, load

PARTS = """
import numpy as np

def linear(shift=0.0):
    def loss(params, batch):
        return ((batch @ params["w"] - batch.sum(axis=1)) ** 2).mean() + shift

    return lambda key: {"w": np.zeros(4, np.float32)}, loss

def shifted():
    return linear(-5.0)

def batches(seed, learner, n):
    return np.random.default_rng([0 if learner == -1 else seed, learner + 1, n]).standard_normal((64, 4), np.float32)

def mean_by_hand(v, w, state):
    return (w / w.sum()) @ v
"""
SMALL = {
    "learners": 3,
    "quorum": 3,
    "rounds": 8,
    "sync_interval": 3,
    "fragments": 1,
    "eval_every": 2,
    "eval_batches": 1,
}
SEEDS = (0, 1)
REFUSALS = {"by_hand": "", "validation_size": "validation_sets", "shifted": "loss_functions", "longer": "before_fork"}


@pytest.fixture(scope="module")
def parts(tmp_path_factory):
    path = tmp_path_factory.mktemp("null") / "parts.py"
    path.write_text(PARTS, encoding="utf-8")
    return path


@pytest.fixture(scope="module")
def changes(parts):
    return {
        "base": {},
        "by_hand": {"merge": f"{parts}:mean_by_hand"},
        "validation_size": {"eval_batches": 8},
        "shifted": {"model.custom": f"{parts}:shifted"},
        "longer": {"rounds": 12},
        "slower": {"outer_learning_rate": 0.1},
    }


@pytest.fixture(scope="module")
def runs(parts, changes):
    """Folders by arm and seed."""
    common = SMALL | {"merge": "mean", "model.custom": f"{parts}:linear", "data": f"{parts}:batches"}
    common |= {"inner.lr_schedule": "constant", "inner.learning_rate": 0.01}
    configs = {arm: load(**common | values) for arm, values in changes.items()}
    return {
        arm: [wb.train_virtual(config.set(seed=seed), parts.parent / f"{arm}-{seed}").path for seed in SEEDS]
        for arm, config in configs.items()
    }


@pytest.mark.parametrize(("arm", "refusal"), REFUSALS.items())
def test_no_winner_between_runs(runs, arm, refusal, capsys):
    paths = [*runs["base"], *runs[arm]]
    answer = wb.verdict(paths, margin=0.01)
    assert (answer.better, answer.parity) == (None, None if refusal else True)
    assert math.isnan(answer.difference) if refusal else answer.difference == 0
    assert str(wb.verdict(wb.open_runs(paths).drop_vars("run"), margin=0.01)) == str(answer)
    assert main(["compare", *map(str, paths), "--json"]) == 0
    printed = json.loads(capsys.readouterr().out)["finding"]
    page = linked(runs[arm][0], runs["base"][0]).finding
    for finding in (answer.finding.to_json(), printed, page.to_json()):
        assert (finding["not_comparable"], list(finding["behind"])) == (refusal, [])
        assert "ahead" not in finding["claim"]


@pytest.mark.usefixtures("one_worker")
@pytest.mark.parametrize("arm", ["by_hand", "longer"])
def test_no_winner_in_a_what_if_or_an_effect(runs, changes, arm, tmp_path):
    parent = runs["base"][0]
    answer = wb.what_if(parent, changes[arm], out=tmp_path / "answer", trust=True)
    assert answer.to_json()["finding"]["not_comparable"] == REFUSALS[arm]
    assert not {"higher", "lower"} & set(answer.finding.claim.split())
    assert wb.effect(parent, changes[arm], pairs=2, trust=True).verdict == "no_difference"


@pytest.mark.parametrize("arm", ["validation_size", "shifted"])
@pytest.mark.parametrize("ask", [wb.what_if, wb.effect])
def test_a_question_cannot_change_how_the_loss_is_measured(runs, changes, arm, ask):
    with pytest.raises(ConfigError, match=next(iter(changes[arm]))):
        ask(runs["base"][0], changes[arm], trust=True)


@pytest.mark.usefixtures("one_worker")
@pytest.mark.parametrize(("first", "second", "sign"), [("base", "slower", 1), ("slower", "base", -1)])
def test_all_entries_agree_and_swapping_the_arms_flips_the_sign(runs, first, second, sign, tmp_path):
    rates = {"base": load().outer_learning_rate, "slower": 0.1}
    paths = [*runs[first], *runs[second]]
    answer = wb.verdict(paths, between=(rates[second], rates[first]))
    assert (answer.better, np.sign(answer.difference)) == (rates["base"], sign)
    contest = wb.compare(*paths).contest
    assert (first, second)[contest.best] == "base"
    assert contest.difference[1:3] == pytest.approx(sorted([-sign * answer.low, -sign * answer.high]))

    what_if = wb.what_if(paths[0], outer_learning_rate=rates[second], out=tmp_path / "answer", trust=True)
    assert ("higher" if sign > 0 else "lower") in what_if.finding.claim
    assert wb.verdict([paths[0], what_if]).difference == pytest.approx(wb.verdict(paths[::2]).difference)
    effect = wb.effect(paths[0], outer_learning_rate=rates[second], pairs=2, trust=True)
    assert effect.verdict == ("worse" if sign > 0 else "better")
    assert effect.interval[0] == pytest.approx(answer.difference, rel=0.1)


def test_a_decaying_learning_rate_wins_nothing_for_a_length_or_at_any_other_cut(parts, tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    config = load(**SMALL | {"model.custom": f"{parts}:linear", "data": f"{parts}:batches", "eval_every": 1})
    config = config.set({"inner.lr_schedule": "cosine", "inner.warmup_steps": 1, "inner.learning_rate": 0.05})
    for name, values in {"base": {}, "longer": {"rounds": 12}, "rarer": {"sync_interval": 6}}.items():
        wb.train_virtual(config.set(values), name)
    assert wb.verdict(["base", "longer"]).finding.not_comparable == "other_lengths"
    assert wb.compare("base", "longer").contest is None
    dataset = wb.open_runs(["base", "rarer"])
    assert wb.verdict(dataset).finding.unfair == ("unequal_tokens", "schedule_stages")
    assert wb.compare("base", "rarer").contest is None
    monkeypatch.chdir(parts.parent)
    assert wb.verdict(dataset).finding.unfair == ("unequal_tokens", "schedule_stages")
    assert wb.verdict(dataset.drop_vars("run_record")).finding.not_comparable == "uncut"


@pytest.mark.parametrize("arm", ["validation_size", "shifted"])
def test_losses_of_different_measures_have_no_difference_in_the_tables(runs, arm):
    comparison = wb.compare(*runs["base"], *runs[arm])
    assert comparison.differences["val_loss_last"][2:] == [None, None]
    assert comparison.groups[1]["figures"]["val_loss_last"]["difference"] is None


@pytest.mark.usefixtures("one_worker")
def test_an_effect_names_the_tokens_that_a_setting_adds(runs):
    assert "unequal_tokens" in dict(wb.effect(runs["base"][0], learners=2, quorum=2, pairs=1, trust=True).caveats)
