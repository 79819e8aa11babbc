"""The page says what the results hold, and what these lack is trained through sweeps."""

import math
import re
from copy import replace

import numpy as np
import pytest

import workbench as wb
from docs.make.findings import design, folds, inner_momentum, main_study, maps, neighbours, page, staleness
from docs.make.findings.estimates import Estimate, Gap, mean_of
from docs.make.findings.results import Results
from docs.make.findings.section import DIFFERS, HOLDS, INCONCLUSIVE, if_lower, if_no_cost
from workbench.config import RunConfig


def test_a_seed_that_diverged_leaves_no_verdict():
    assert Estimate.of(np.array([-0.10, -0.11, -0.12])).sign == -1
    diverged = Gap.of(np.array([1.90, 1.89, 1.88, math.nan]), np.full(4, 2.0))
    assert (diverged.verdict, if_lower(diverged)) == (INCONCLUSIVE, INCONCLUSIVE)


@pytest.mark.parametrize(
    ("mean", "half", "is_parity", "lower", "no_cost"),
    [
        (-0.05, 0.01, False, HOLDS, HOLDS),
        (0.010, 0.009, True, DIFFERS, HOLDS),
        (0.0, 0.03, False, INCONCLUSIVE, INCONCLUSIVE),
        (0.025, 0.01, False, DIFFERS, INCONCLUSIVE),
        (0.05, 0.01, False, DIFFERS, DIFFERS),
    ],
)
def test_verdicts_follow_the_interval_and_the_margin(mean, half, is_parity, lower, no_cost):
    spread = np.array([-1.0, 1.0])
    cost = Gap.of(2.0 + mean + spread * half / Estimate.of(spread).half, np.full(2, 2.0))
    assert cost.difference == pytest.approx((mean, half))
    assert (cost.is_parity, if_lower(cost).split(":")[0], if_no_cost(cost).split(":")[0]) == (is_parity, lower, no_cost)


def test_the_gap_in_tokens_follows_a_power_law():
    def losses(tokens):
        return np.array([1.6, 1.7]) + 40 * tokens**-0.35

    scale = {tokens: losses(tokens) for tokens in (2e5, 4e5, 8e5, 16e5, 32e5)}
    assert main_study.token_ratios(8e5, losses(8e5 / 1.5), scale) == pytest.approx([1.5, 1.5], rel=0.01)


def test_the_page_and_its_figures_are_those_of_the_results(tmp_path):
    (tmp_path / "results").mkdir()
    page.write_page(Results(), tmp_path / "results" / "findings.md", tmp_path / "pictures")
    made = [tmp_path / "results" / "findings.md", *(tmp_path / "pictures").iterdir()]
    for path in made:
        kept = page.DOCS / path.relative_to(tmp_path)
        assert kept.read_bytes() == path.read_bytes(), f"{kept} is old: make science"
    assert {path.name for path in page.DOCS.glob("pictures/findings-*")} == {path.name for path in made[1:]}


def test_a_page_has_only_the_sections_of_studies_that_are_complete(tmp_path):
    published = Results()
    results = Results(tmp_path / "findings.json")
    for side in [*design.STUDIES["staleness"], *design.STUDIES["papers-pace"][1:]]:
        results.keep(side, published.runs(side))
    page.write_page(Results(results.path), tmp_path / "findings.md", tmp_path)
    assert (tmp_path / "findings.md").read_text(encoding="utf-8").count("\n## ") == 2
    assert results.of(replace(design.DROPPED, steps=13)) == []


def test_the_curves_of_the_methods_notebook_are_those_of_the_results():
    assert page.CURVES.read_text("utf-8") == neighbours.curves_of(Results()).to_csv(index=False, lineterminator="\n")


def test_the_default_bound_is_the_last_staleness_that_pays():
    assert RunConfig().max_staleness == staleness.last_that_pays(Results())


def test_the_default_fold_is_beaten_in_no_row():
    gaps = [
        folds.against_overwriting(Results(), steps, larger) for larger in (False, True) for steps in design.ROUND_STEPS
    ]
    assert (RunConfig().fold, [row.difference.sign for row in gaps]) == ("overwrite", [0, 0, 0, 1])


def test_momentum_changes_the_cost_of_overwritten_steps_but_not_the_merged_share():
    results = Results()
    shares = [mean_of(results, side, "merged_share") for side in design.STUDIES["inner-momentum"]]
    assert shares[:2] == shares[2:]
    assert inner_momentum.estimate_interaction(results).sign == 1


@pytest.mark.parametrize(
    ("name", "regime", "choice", "sign"),
    [
        ("grace", {"stragglers": "3 of 4, 1.25x slower"}, "five steps", -1),
        ("merge", {"corruption": "scaled by -2"}, "rda with guard_cosine", -1),
        ("staleness", {"sync_interval": 8}, "staleness 1", -1),
    ],
)
def test_the_readme_quotes_the_maps(name, regime, choice, sign):
    readme = (page.DOCS.parent / "README.md").read_text("utf-8")
    difference = maps.estimate_difference(wb.example_map(name).sel(regime), choice)
    assert difference.sign == sign
    assert f"{abs(difference.mean):.3f} ± {difference.half:.3f}" in readme


def test_very_stale_updates_raise_the_loss_as_the_readme_says():
    assert maps.estimate_difference(wb.example_map("staleness").sel(sync_interval=8), "staleness 4").sign == 1


def test_the_page_is_made_through_the_public_names_alone():
    imported = set()
    for path in page.DOCS.glob("make/findings/**/*.py"):
        imported |= set(re.findall(r"^\s*(?:from|import) (workbench\S*)", path.read_text("utf-8"), re.MULTILINE))
    assert imported == {"workbench"}
