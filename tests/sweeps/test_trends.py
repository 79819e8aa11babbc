"""Trends of made-up losses, and what changes along the axes of the stored maps."""

import math

import numpy as np
import pytest
import xarray as xr
from scipy import stats

import workbench as wb
from workbench.analysis.run_sets.points import with_axis
from workbench.errors import ConfigError
from workbench.sweeps.trend_fit import fit_trend
from workbench.sweeps.varied_settings import find_varied_settings

LEARNERS = [2, 4, 8, 16]
# In the stored maps, a loss varies by about 0.02 between seeds, and a paired gap by 0.003 to 0.03. The gaps of one seed
# have correlations of up to 0.7 between regimes.
GAP_NOISE = np.array([0.003, 0.01, 0.02, 0.03])


def draw_gaps(means, draw, noise=GAP_NOISE, correlation=0.5):
    """Return gaps around some means, (point, seed)."""
    rng = np.random.default_rng(draw)
    errors = math.sqrt(correlation) * rng.normal(size=5) + math.sqrt(1 - correlation) * rng.normal(size=(4, 5))
    return np.reshape(means, (-1, 1)) + np.reshape(noise, (-1, 1)) * errors


def make_study(gaps):
    reference = 2.4 + 0.02 * np.random.default_rng(0).normal(size=gaps.shape)
    losses = (("arm", "learners", "seed"), [reference, reference + gaps], {"better": "lower"})
    coords = {"arm": ["reference", "mine"], "learners": ("learners", LEARNERS, {"along": 1}), "seed": range(5)}
    return xr.Dataset({"val_loss": losses}, coords)


def judge(gaps):
    return wb.verdict(make_study(gaps)).trends[0]


def fit(gaps):
    return fit_trend(np.array(LEARNERS), gaps, np.zeros(4), 0.95)


@pytest.fixture
def growing():
    return make_study(draw_gaps([-0.1, -0.2, -0.3, -0.4], 0))


@pytest.mark.parametrize(("gap", "correlation"), [(0.05, 0.0), (0.05, 0.7), (0.0, 0.0)])
def test_at_most_a_tenth_of_200_studies_with_a_constant_gap_get_a_trend(gap, correlation):
    outcomes = [fit(draw_gaps(gap, draw, correlation=correlation)).outcome for draw in range(200)]
    assert outcomes.count("inconclusive") >= 180


def test_a_planted_trend_is_found_and_its_interval_covers_it():
    fits = [fit(draw_gaps(0.02 * np.log2(LEARNERS), draw)) for draw in range(200)]
    assert sum(trend.outcome == "grows" for trend in fits) >= 170
    assert 180 <= sum(trend.slope.low < 0.02 < trend.slope.high for trend in fits) < 200


@pytest.mark.parametrize(
    ("means", "outcome", "better", "is_curved"),
    [
        ([-0.1, -0.2, -0.3, -0.4], "grows", "mine", False),
        ([0.1, 0.2, 0.3, 0.4], "grows", "reference", False),
        ([0.3, 0.2, 0.1, 0.0], "shrinks", None, False),
        ([-0.4, -0.3, -0.2, -0.1], "shrinks", "mine", False),
        ([-0.3, -0.1, 0.1, 0.3], "changes sign", None, False),
        ([0.2, -0.2, -0.2, 0.2], "changes sign", None, True),
        ([0.3, 0.1, 0.1, 0.3], "inconclusive", "reference", True),
    ],
)
def test_the_outcome_follows_the_size_of_the_gap(means, outcome, better, is_curved):
    gaps = np.reshape(means, (4, 1)) + np.outer([1, -1, 2, 1], [-0.01, -0.005, 0, 0.005, 0.01])
    answer = wb.verdict(make_study(gaps))
    assert (answer.trends[0].outcome, answer.better, answer.trends[0].is_curved) == (outcome, better, is_curved)
    assert answer.difference == pytest.approx(np.mean(means))
    if better and outcome != "inconclusive":  # the leader is named first
        assert min(answer.between, key=answer.headline.index) == better


def test_the_interval_is_that_of_the_slopes_of_the_seeds():
    gaps = draw_gaps([0.1, 0.12, 0.15, 0.16], 1)
    slopes = np.polyfit(np.log2(LEARNERS), gaps, 1)[0]
    expected = (slopes.mean(), *stats.ttest_1samp(slopes, 0).confidence_interval())
    for offsets in (0, np.arange(5)):  # what a seed adds at all points is no noise of the trend
        trend = judge(gaps + offsets)
        assert (trend.per_doubling, trend.low, trend.high) == pytest.approx(expected)


def test_neither_rounding_nor_one_seed_makes_a_trend(growing):
    assert judge(np.full((4, 5), 0.1)).outcome == "inconclusive"
    assert judge(draw_gaps([1e-7, 2e-7, 3e-7, 4e-7], 0, noise=0)).per_doubling == 0
    assert wb.verdict(growing.isel(seed=0)).trends[0].outcome == "inconclusive"


def test_a_selection_chooses_the_reference_and_the_range(growing):
    (trend,) = wb.verdict(growing).trends
    assert wb.verdict(growing.sel(learners=[8, 2, 16, 4]).transpose()).trends == (trend,)
    (swapped,) = wb.verdict(growing, between=("reference", "mine")).trends
    assert (swapped.outcome, swapped.per_doubling) == ("grows", -trend.per_doubling)
    assert wb.verdict(growing.rename(learners="M")).trends[0].along == "M"
    assert wb.verdict(growing.sel(learners=4)).trends == wb.verdict(growing, key="learners").trends == ()


def test_a_plain_sweep_is_averaged_unless_an_axis_is_named(growing):
    plain = growing.assign_coords(learners=LEARNERS)
    assert wb.verdict(plain).trends == ()
    assert wb.verdict(plain, along="learners").trends == wb.verdict(growing).trends
    with pytest.raises(ConfigError) as refusal:
        wb.verdict(plain.sel(arm="mine"), along="learners")
    assert refusal.value.key == "along"


def test_new_labels_of_the_axis_keep_its_trend(growing):
    study = with_axis(growing, "learners", xr.full_like(growing["val_loss"], 100).variable)
    relabelled = study.assign_coords(learners=[20, 40, 80, 160])
    assert wb.verdict(relabelled, key="learners").trends == ()
    assert wb.verdict(relabelled).trends[0].per_doubling == pytest.approx(wb.verdict(study).trends[0].per_doubling)


def test_further_arms_widen_the_intervals(growing):
    third = growing.sel(arm=["mine"]).assign_coords(arm=["third"])
    trends = wb.verdict(xr.concat([growing, third], "arm")).trends
    assert [trend.between for trend in trends] == [("mine", "reference"), ("third", "reference")]
    assert trends[0].high == pytest.approx(wb.verdict(growing, level=1 - 0.05 / 3).trends[0].high)


@pytest.mark.parametrize("labels", [[2, 4], ["a", "b", "c"], [0, 1, 2]])
def test_few_points_or_no_order_give_each_gap_and_no_trend(growing, labels):
    study = growing.isel(learners=range(len(labels))).assign_coords(learners=labels)
    answer = wb.verdict(study, along="learners")
    assert answer.trends == ()
    assert [row.outcome for row in answer.finding.table.rows] == ["better"] * len(labels)


def test_a_failed_point_and_one_at_an_edge_are_marked(growing):
    expected = wb.verdict(growing.sel(learners=[2, 4, 8])).trends[0].per_doubling
    growing["at_edge"] = xr.where(growing["learners"] == 4, "inner.learning_rate", "").broadcast_like(
        growing["val_loss"]
    )
    growing["val_loss"].loc["mine", 16, 3] = np.nan
    answer = wb.verdict(growing)
    (trend,) = answer.trends
    assert [point.left_out for point in trend.points] == [None, None, None, "failed_seeds"]
    assert [point.is_at_edge for point in trend.points] == [False, True, False, False]
    assert (trend.per_doubling, answer.failed, answer.better) == (expected, (1, 0), None)
    assert {"failed_seeds", "grid_edge"} <= dict(answer.caveats).keys() and "16" in answer.headline

    for learners in (8, [2, 4]):
        growing["val_loss"].loc["reference", learners] = np.nan
        (trend,) = wb.verdict(growing).trends
        assert trend.outcome == "inconclusive" and math.isnan(trend.per_doubling)


def test_a_point_that_is_not_comparable_says_why(growing):
    is_other = (growing["learners"] == 2) & (growing["arm"] == "mine")
    growing["validation_set"] = xr.where(is_other, "a", "b").broadcast_like(growing["val_loss"])
    answer = wb.verdict(growing)
    assert answer.trends[0].points[0].left_out == "validation_sets" and "validation_sets" in dict(answer.caveats)


def test_the_grace_map_names_its_change_of_quorum():
    varied = {setting.name: setting for setting in find_varied_settings(wb.example_map("grace"), "stragglers")}
    assert set(varied["quorum"].values.values()) == {(3, 3, 1, 1, 1)} and varied["quorum"].is_in_all
    assert {"virtual.slow", "tokens processed"} <= varied.keys() and "grace_s" not in varied


def test_an_inconclusive_trend_says_why(growing):
    # Seeds differ widely in their gaps, and hardly in their slopes.
    unsigned = make_study(draw_gaps([0.0, 0.01, 0.02, 0.03], 0, noise=0.001) + np.linspace(-0.2, 0.2, 5))
    flat = make_study(draw_gaps([0.1] * 4, 0))
    reasons = {"which arm is ahead": unsigned, "includes 0": flat, "one seed": growing.isel(seed=[0])}
    for reason, study in reasons.items():
        verdict = wb.verdict(study)
        assert verdict.trends[0].outcome == "inconclusive"
        assert [words for words in reasons if words in verdict.finding.claim] == [reason]
    assert wb.verdict(unsigned).trends[0].low > 0
