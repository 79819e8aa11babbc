"""Sides that are equal only in distribution, and are evaluated at different intervals."""

import re
from types import SimpleNamespace

import numpy as np
import pytest
import xarray as xr

from tests.analysis.cubics import cubic_loss
from workbench.analysis.compare.finding_table import Wording
from workbench.analysis.compare.findings import report_ranking
from workbench.analysis.compare.judge import Criterion, Judge
from workbench.analysis.compare.reading_errors import EVALUATIONS_ADVISED, advise_evaluations
from workbench.analysis.compare.sides import Side, SideRun
from workbench.analysis.interpolation import first_reach, loss_at
from workbench.analysis.run_sets.records import RunRecord

MERGES = 96
TOKENS = 100.0 * np.arange(MERGES + 1)
TARGET = 2.6
PLACE = 3000.0


def side(name, rng, every, noise=0.001, speed=1.0, lag=0):
    """Return four runs whose convex curves each have a speed and noise of their own, with the variables of a sweep."""
    tokens = np.union1d(TOKENS[::every], TOKENS[-1])
    progress = tokens - lag * (tokens / 100 % 2)  # the first of two fragments gains less
    runs = []
    rows = []
    for seed in range(4):
        loss = 2 + 3 / (1 + speed * rng.normal(1, 0.002) * progress / 1000) + rng.normal(0, noise, len(tokens))
        curve = {"tokens_processed": tokens, "loss": loss}
        record = RunRecord("finished", settings={"eval_every": every}, figures={"merges": MERGES}, curve=curve)
        runs.append(SideRun(seed, loss[-1], record))
        rows.append([loss[-1], first_reach(loss, tokens, TARGET), loss_at(np.array([PLACE]), tokens, loss).item()])
    columns = zip(("val_loss", "tokens_to_loss", "loss_by_tokens"), np.transpose(rows), strict=True)
    coords = {"target_loss": TARGET, "tokens_processed": PLACE}
    return Side(name, name, xr.Dataset({key: ("seed", values) for key, values in columns}, coords), runs)


def judge(first, second, variable="val_loss"):
    for each in (first, second):
        for run, value in zip(each.runs, each.table[variable].values, strict=True):
            run.value = value
    return Judge([first, second], Criterion(variable))


@pytest.mark.parametrize(("noise", "speed"), [(0.001, 1.0), (0.03, 1.0), (0.001, 1.1)], ids=["bend", "dips", "saving"])
def test_the_token_ratio_covers_the_truth_at_any_cadence(noise, speed):
    rng = np.random.default_rng(0)
    intervals = []
    for mine, theirs in [(1, 12), (1, 8), (2, 12), (5, 7)] * 5:
        sides = side("a", rng, mine, noise, speed), side("b", rng, theirs, noise)
        saved = judge(*sides).rule("a", "b").gap.tokens_saved
        intervals.append([saved.ratio_low, saved.ratio, saved.ratio_high])
    low, ratio, high = np.transpose(intervals) * speed
    assert np.mean((low > 1) | (high < 1)) <= 0.1
    assert ratio.mean() == pytest.approx(1, abs=0.002 + noise / 2)
    assert (high < speed).all() == (speed > 1)


@pytest.mark.parametrize("variable", ["tokens_to_loss", "loss_by_tokens"])
@pytest.mark.parametrize("every", [12, 24, 48])
def test_a_figure_between_evaluations_makes_no_winner(variable, every):
    rng = np.random.default_rng(0)
    assert report_ranking(judge(side("a", rng, 1), side("b", rng, every), variable), Wording()).behind == ()


@pytest.mark.parametrize("variable", ["tokens_to_loss", "loss_by_tokens"])
def test_a_true_lead_between_evaluations_is_found(variable):
    rng = np.random.default_rng(0)
    assert report_ranking(judge(side("a", rng, 1), side("b", rng, 8, speed=1.2), variable), Wording()).behind == ("a",)


@pytest.mark.parametrize("intervals", [(1, 2), (2, 3), (3, 4), (4, 5)])
def test_the_turns_of_fragments_make_no_saving(intervals):
    rng = np.random.default_rng(0)
    sides = [side(every, rng, every, noise=0, lag=60) for every in intervals]
    saved = judge(*sides).rule(*intervals).gap.tokens_saved
    assert saved.ratio_low < 1 < saved.ratio_high


def test_coarse_curves_give_no_ratio_and_the_advice_gives_one():
    rng = np.random.default_rng(0)
    finding = report_ranking(judge(side("a", rng, 1, speed=1.2), side("b", rng, 32)), Wording())
    assert (finding.behind, finding.tokens_saved) == (("b",), ())
    assert "eval_every=6" in dict(finding.caveats)["coarse_curves"]
    finding = report_ranking(judge(side("a", rng, 6, speed=1.2), side("b", rng, 6)), Wording())
    assert finding.tokens_saved and not finding.caveats


def test_the_cubic_is_scipys_and_a_missing_loss_spoils_only_its_neighbourhood():
    rng = np.random.default_rng(0)
    for count in [2, 3, 4, 12] * 5:
        places = rng.uniform(1, 9, count).cumsum()
        losses = rng.uniform(1, 5, count)
        points = np.linspace(places[0], places[-1], 50)
        expected = cubic_loss(places, losses, points)
        np.testing.assert_allclose(loss_at(points, places, losses), expected)
        broken = loss_at(np.r_[points, 250], np.r_[places, 200, 300], np.r_[losses, np.inf, 1])
        np.testing.assert_allclose(broken, np.r_[expected, np.nan])


@pytest.mark.parametrize(("eval_every", "advised"), [(0, 1000 // EVALUATIONS_ADVISED), (8, 4)])
def test_the_advised_interval_does_not_take_never_for_the_shortest_one(eval_every, advised):
    run = SimpleNamespace(settings={"eval_every": eval_every}, record=SimpleNamespace(figures={"merges": 1000}))
    advice = advise_evaluations([SimpleNamespace(counted=[run])])
    assert int(re.search(r"eval_every=(\d+)", advice)[1]) == advised
