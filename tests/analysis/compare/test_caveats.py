"""The same caveats in a verdict and in a comparison, on every surface."""

import json
from pathlib import Path
from typing import Any

import numpy as np
import pytest

import workbench as wb
from tests.analysis.run_sets.made_runs import made
from workbench.analysis.compare.standings import report_comparison
from workbench.analysis.run_sets.run_length import still_falling, too_few_steps
from workbench.cli.main import main
from workbench.config import RunConfig
from workbench.dashboard.study.results import answers_html
from workbench.views import cards

LAST = {"rda_all": (3.0, 3.1), "mean": (2.0, 2.1), "rda": (2.1, 2.05)}
"""Last losses by seed: the first rule is clearly the worst, the others are alike."""


@pytest.fixture(scope="module")
def paths(tmp_path_factory: pytest.TempPathFactory) -> list[Path]:
    root = tmp_path_factory.mktemp("runs")
    return [
        made(root / f"{merge}-{seed}", [6.0, loss], merge=merge, seed=seed, **{"inner.warmup_steps": 30})
        for merge, losses in LAST.items()
        for seed, loss in enumerate(losses)
    ]


def test_a_comparison_sets_the_best_against_the_runner_up_as_a_verdict_does(paths: list[Path]) -> None:
    answer = wb.verdict(paths)
    comparison = wb.compare(*paths)
    assert answer.between == ("mean", "rda") and comparison.contest[:2] == (1, 2)
    assert comparison.contest.difference[:3] == pytest.approx((answer.difference, answer.low, answer.high))
    assert [caveat.code for caveat in answer.caveats] == ["too_short", "within_seed_noise", "coarse_curves", "untuned"]
    assert comparison.caveats == answer.caveats
    finding = report_comparison(comparison, cards.name_compared_runs(comparison, list(map(str, paths))))
    assert (finding.claim, finding.details) == (answer.headline, answer.finding.details)
    assert (finding.leading, finding.behind) == (("mean", "rda"), ("rda_all",))


def test_every_surface_has_the_caveats_that_its_finding_does_not_state(
    paths: list[Path], capsys: pytest.CaptureFixture[str]
) -> None:
    comparison = wb.compare(*paths)
    assert main(["compare", *map(str, paths), "--json"]) == 0
    assert json.loads(capsys.readouterr().out)["caveats"] == [caveat._asdict() for caveat in comparison.caveats]
    assert main(["compare", *map(str, paths)]) == 0
    surfaces = [
        " ".join(capsys.readouterr().out.split()),
        comparison._repr_html_(),
        str(comparison),
        str(wb.verdict(paths)),
        answers_html([wb.verdict(paths).finding]),
    ]
    for surface in surfaces:
        assert [code for code, text in comparison.caveats if text[:30] in surface] == [
            "too_short",
            "coarse_curves",
            "untuned",
        ]
        assert wb.verdict(paths).headline in surface


def test_one_seed_cannot_rule_out_noise(paths: list[Path]) -> None:
    assert "within_seed_noise" in dict(wb.compare(paths[0], paths[2]).caveats)
    assert "within_seed_noise" in dict(wb.verdict(wb.open_runs(paths).sel(seed=0)).caveats)
    assert "within_seed_noise" not in dict(wb.compare(*paths[:4]).caveats)
    assert wb.compare(paths[0], paths[0]).caveats == ()


def test_only_a_verdict_on_the_loss_is_too_short(paths: list[Path]) -> None:
    assert "too_short" not in dict(wb.verdict(paths, "goodput").caveats)


def test_a_grid_of_learning_rates_counts_as_tuning_in_a_comparison(tmp_path: Path) -> None:
    losses = {0.1: 3.0, 0.2: 2.0, 0.4: 2.5}
    runs = [made(tmp_path / f"r{rate}", [6.0, loss], outer_learning_rate=rate) for rate, loss in losses.items()]
    for some, codes in ((runs, {"within_seed_noise"}), (runs[:2], {"within_seed_noise", "grid_edge"})):
        assert set(dict(wb.compare(*some).caveats)) == set(dict(wb.verdict(some).caveats)) == {*codes, "coarse_curves"}


@pytest.mark.parametrize(
    ("settings", "steps", "merges", "is_short"),
    [
        ({}, 59, 999, True),
        ({}, 60, 999, False),
        ({"inner.lr_schedule": "constant"}, 20, 999, False),
        ({"fragments": 4}, 999, 39, True),
        ({"fragments": 4}, 999, 40, False),
        ({}, np.nan, np.nan, False),
    ],
)
def test_a_run_is_too_short_by_its_warmup_or_its_merges(settings: Any, steps: int, merges: int, is_short: bool) -> None:
    assert bool(too_few_steps(RunConfig().set(settings), steps, merges)) == is_short


@pytest.mark.parametrize(
    ("tokens", "losses", "is_short"),
    [
        ([0, 70, 100], [6, 4, 3], True),
        ([0, 70, 100], [6, 3.1, 3], False),
        ([0, 100], [6, 2], False),
        ([], [], False),
        ([0, 7, 10, 70, 100], [6, 4, 3, -2, -2.01], False),
        ([0, 70, 100], [1, -2, -3], True),
        ([0, 75, 100], [1, 0, 0], False),
    ],
)
def test_a_run_is_too_short_if_its_loss_is_seen_to_fall_steeply_at_the_end(
    tokens: Any, losses: Any, is_short: bool
) -> None:
    assert bool(still_falling(np.array(tokens, float), np.array(losses, float))) == is_short
