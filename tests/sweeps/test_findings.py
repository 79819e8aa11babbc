"""Findings: which values lead, the tokens that a lead saves, and the figure that shows the same."""

import math

import holoviews as hv
import numpy as np
import pytest
import xarray as xr

import workbench as wb
from tests.analysis.run_sets.made_runs import made
from workbench.analysis.compare.gaps import Contender, measure_gap
from workbench.analysis.compare.standings import report_comparison
from workbench.analysis.reach_costs import TokenCurve
from workbench.sweeps.verdicts import findings, verdicts
from workbench.views.figure_style import FigureStyle
from workbench.views.run_sets import draw_paired_differences, paired_differences

SEEDS = np.array([2.5, 1.7, 2.1, 1.6, 2.2])
NOISE = np.array([1, -1, 2, -2, 0]) / 1000


def windows(*losses):
    column = xr.Variable(("grace_s", "seed"), np.array(losses), {"better": "lower"})
    return xr.Dataset({"val_loss": column}, {"grace_s": [0.0, 0.1, 0.3]})


def test_an_inconclusive_runner_up_does_not_hide_the_lead_over_a_third():
    answer = wb.verdict(windows(SEEDS + 0.028 - NOISE, SEEDS, SEEDS + 0.001 + NOISE))
    assert (answer.better, answer.between) == (None, (0.1, 0.3))
    assert (answer.finding.leading, answer.finding.behind) == ((0.1, 0.3), (0.0,))
    assert answer.finding.table.rows[2].difference_text == "+0.028 ± 0.003" and "ahead" in answer.headline
    assert "95 %" in str(answer) and "98" not in str(answer)
    assert (list(dict(answer.caveats)), answer.finding.caveats) == (["within_seed_noise"], ())


def test_a_value_that_is_inconclusive_against_both_ends_is_not_called_ahead():
    finding = wb.verdict(windows(SEEDS + 0.028 - NOISE, SEEDS, SEEDS + 0.014 + 20 * NOISE)).finding
    assert (finding.leading, finding.behind) == ((0.1, 0.3), (0.0,))
    assert [row.outcome for row in finding.table.rows] == ["reference", "inconclusive", "behind"]


def test_only_parity_is_called_equal():
    runs = windows(SEEDS + 0.014 + 20 * NOISE, SEEDS, SEEDS + 0.001 + NOISE)
    assert "equal" not in str(wb.verdict(runs))
    assert [row.outcome for row in wb.verdict(runs, margin=0.01).finding.table.rows[1:]] == ["equal", "inconclusive"]


@pytest.mark.parametrize(
    ("variable", "text", "code"),
    [
        ("too_short", "20 steps", "too_short"),
        ("exclusions", "guard_norm", "guard_excluded"),
        ("at_edge", "outer_momentum", "grid_edge"),
        ("untuned", "outer_momentum", "untuned"),
        ("emulated", "gossip", "emulated"),
    ],
)
def test_a_caveat_stands_once_and_names_the_sides_that_it_concerns(variable, text, code):
    losses = [SEEDS + behind * (1 + NOISE) for behind in (0, 0.02, 2, 3)]
    runs = xr.Dataset({"val_loss": (("arm", "seed"), losses)}, {"arm": ["A1", "A2", "A3", "A4"]})
    runs["outcome"] = xr.full_like(runs["val_loss"], "finished", object)
    runs[variable] = xr.where(runs["val_loss"] > 3, text, "")
    finding = wb.verdict(runs, better="lower").finding
    (caveat,) = finding.caveats
    assert (caveat.code, finding.proviso, str(finding).count(text)) == (code, "", 1)
    assert [caveat.text.count(name) for name in ("A2", "A3", "A4")] == [0, 1, 1]
    assert wb.verdict(runs, better="higher").finding.proviso == (code if code == "too_short" else "")


def test_a_lead_must_hold_for_all_pairs_at_once():
    runs = windows(SEEDS + 0.0024 + NOISE, SEEDS, SEEDS + 0.001 - NOISE)
    assert wb.verdict(runs, between=(0.1, 0.0)).better == 0.1
    assert wb.verdict(runs).finding.behind == ()


def test_a_value_that_has_only_the_easy_seeds_so_far_does_not_lead():
    runs = windows(np.where(SEEDS < 2.15, SEEDS + 0.05 + NOISE, np.nan), SEEDS, SEEDS + 0.1 - NOISE)
    runs["outcome"] = xr.where(runs["val_loss"].notnull(), "finished", "missing")
    finding = wb.verdict(runs).finding
    assert (finding.leading, finding.behind, list(dict(finding.caveats))) == ((0.1,), (0.0, 0.3), ["missing_seeds"])


def test_a_failed_value_is_not_among_the_leading():
    finding = wb.verdict(windows([*SEEDS[:4] - 0.5, math.nan], SEEDS, SEEDS + 0.1 + NOISE)).finding
    assert (finding.leading, finding.behind, list(dict(finding.caveats))) == ((0.1,), (0.3,), ["failed_seeds"])


def test_the_figure_has_the_intervals_of_the_text():
    parts = [windows(SEEDS + 0.028 - scale * NOISE, SEEDS, SEEDS + 0.001 + NOISE) for scale in (1, 3)]
    runs = xr.concat(parts, "learners").assign_coords(learners=[2, 4])
    figure = draw_paired_differences(runs, "val_loss", "grace_s", FigureStyle.of(None, None, "light"))
    (bars,) = (layer for layer in figure if type(layer) is hv.ErrorBars)
    answers = [answer for answer in verdicts(runs) if answer.key == "grace_s"]
    expected = sorted((answer.between[1], -answer.difference, answer.high - answer.difference) for answer in answers)
    np.testing.assert_allclose(bars.array()[[0, 2]], expected)
    assert len(findings(runs)) == 2


def test_the_figure_has_no_difference_where_the_text_has_none():
    runs = windows(SEEDS + 0.1, SEEDS, SEEDS + 0.2)
    runs["validation_set"] = runs["grace_s"].astype(str).broadcast_like(runs["val_loss"])
    differences, _ = paired_differences(runs, "val_loss", "grace_s")
    assert differences["val_loss"].count("seed").values.tolist() == [0, 5, 0]
    hv.render(draw_paired_differences(runs, "val_loss", "grace_s", FigureStyle.of(None, None, "light")))


def halving(every, evaluations=11):
    """Return a side whose loss halves from 4 in so many of its 1,000 tokens."""
    tokens = np.linspace(0, 1000, evaluations)
    loss = 4 * 0.5 ** (tokens / every)
    return Contender(every, str(every), {0: loss[-1]}, {0: [TokenCurve(loss, tokens)]})


def test_the_token_ratio_is_that_of_the_speeds():
    assert measure_gap(halving(750), halving(1000), paired=True).tokens_saved.ratio == pytest.approx(0.75)
    assert measure_gap(halving(1000), halving(750), paired=True).tokens_saved.ratio == pytest.approx(4 / 3)


def test_no_tokens_are_counted_before_a_fork_or_between_distant_evaluations():
    assert measure_gap(halving(750), halving(1000), paired=True, fork_tokens=800).tokens_saved is None
    assert measure_gap(halving(750, 2), halving(1000, 2), paired=True).tokens_saved is None


def test_a_verdict_and_a_comparison_have_the_same_ratio_and_no_second_figure(tmp_path):
    losses = {"rda": [6, 4, 3.3, 3, 2.8, 2.6, 2.5, 2.45, 2.4], "mean": [6, 4, 3.3, 3, 2.8, 2.7, 2.6, 2.55, 2.5]}
    paths = [made(tmp_path / rule, curve, merge=rule) for rule, curve in losses.items()]
    of_verdict = wb.verdict(paths).finding
    of_comparison = report_comparison(wb.compare(*paths), list(losses))
    assert of_comparison[:2] == of_verdict[:2]
    assert of_comparison.tokens_saved[0].ratio == of_verdict.tokens_saved[0].ratio > 1
    assert of_comparison.notes == of_verdict.notes == ()

    runs = wb.open_runs(paths)
    assert not wb.verdict(runs.assign(val_loss=runs["val_loss"] * 2), better="lower").finding.tokens_saved
