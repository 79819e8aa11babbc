"""The runs of a sweep get equal tokens by every entry, and nothing draws advice from runs that did not."""

import json
from pathlib import Path

import numpy as np
import pytest
import xarray as xr

import workbench as wb
from tests.sweeps.test_like_with_like import line, sites
from workbench.analysis.run_sets.sweep_files import INPUTS, read_inputs, write_versioned
from workbench.cluster_sim.learner_trend import read_learner_trend
from workbench.config.length import RunLength
from workbench.dashboard.new.experiment import form_of, read
from workbench.dashboard.new.questions import QUESTIONS
from workbench.sweeps.maps import judge_map
from workbench.sweeps.planning import plan_sweep
from workbench.tape.validity import ARITHMETIC

BASE_TOKENS = 245_760
"""Tokens of ``lab-4``: 160 merges are 480 steps of 512 tokens."""
STUDY = Path(__file__).parents[2] / "data/maps/learners.nc"


def plan_lengths(settings=None, **options):
    return [RunLength.of(cell.config) for cell in plan_sweep(settings, preset="lab-4", seeds=1, **options).cells]


@pytest.mark.parametrize(
    "options",
    [
        {"settings": {"fragments": [4, 12]}},
        {"settings": {"H": [12, 48]}},
        {"settings": {"batch_size": [2, 8]}},
        {"settings": {"model.seq_len": [16, 64]}},
        {"settings": {"quorum": [1, 4]}, "slow": [1, 2, 2, 2]},
        {"settings": {"method": ["diloco", "data_parallel"]}, "chaos": "mtbf=40s,kinds=kill"},
        {"settings": {"learners": [2, 8]}, "cluster": "paper"},
        {"settings": {"learners": [2, 8]}, "rounds": 160},
        {"along": {"learners": [1, 8]}},
        {"along": {"scale": {1: {"learners": 2}, 2: {}}}},
        {"arms": {"base": {}, "rare": {"sync_interval": 24}}},
    ],
    ids=str,
)
def test_all_runs_get_the_tokens_of_the_base(options):
    assert plan_lengths(**options) == [RunLength(tokens=BASE_TOKENS)] * 2


@pytest.mark.parametrize(
    ("options", "lengths"),
    [
        ({"settings": {"merge": ["rda", "mean"]}}, [RunLength(rounds=160)] * 2),
        ({"settings": {"chaos": ["", "mtbf=40s"]}}, [RunLength(rounds=160)] * 2),
        ({"settings": {"quorum": [1, 4]}, "rounds": 40}, [RunLength(rounds=40)] * 2),
        ({"settings": {"rounds": [40, 80]}}, [RunLength(rounds=40), RunLength(rounds=80)]),
        ({"arms": {"a": {"rounds": 9}, "b": {"H": 24, "rounds": 9}}}, [RunLength(rounds=9)] * 2),
        ({"settings": {"learners": [2, 8]}, "total_steps": 10}, [RunLength(tokens=2560), RunLength(tokens=10_240)]),
        ({"settings": {"fragments": [4, 12]}, "budget": "time"}, [RunLength(seconds=48.0)] * 2),
    ],
    ids=str,
)
def test_a_length_that_is_fair_or_chosen_stays(options, lengths):
    assert plan_lengths(**options) == lengths


def test_the_rounds_of_a_script_hold_equal_batches():
    plan = plan_sweep({"sync_interval": [12, 24], "learners": [2, 4]}, script=["python", "a.py"], rounds=48, seeds=1)
    assert [cell.config.rounds for cell in plan.cells] == [96, 48, 48, 24]


def test_rounds_that_would_cut_a_budget_short_are_refused():
    with pytest.raises(wb.ConfigError) as refusal:
        plan_sweep({"fragments": [4, 12]}, preset="lab-4", rounds=160, until_tokens=BASE_TOKENS).check_cells()
    assert refusal.value.key == "rounds"


def test_the_merges_of_a_question_become_tokens_in_the_form_and_its_file(tmp_path):
    base = QUESTIONS["grace"].config
    experiment, _ = read(form_of(base)[1] | {"vary": "method", "values of vary": "decoupled, diloco"}, base)
    (tmp_path / "sweep.toml").write_text(experiment.sweep)
    configs = [*experiment.configs(), *(cell.config for cell in plan_sweep(tmp_path / "sweep.toml").cells)]
    assert set(map(RunLength.of, configs)) == {RunLength(tokens=98_304)}


@pytest.mark.usefixtures("one_worker")
def test_a_stored_sweep_keeps_its_merges_and_has_no_winner_until_it_is_trained_again(tmp_path):
    small = {"model": line, "data": sites, "learners": 2, "fragments": 1, "overlap": 1, "eval_batches": 1}
    plan = plan_sweep({"sync_interval": [4, 12]}, seeds=2, rounds=6, eval_every=1, **small)
    stored = plan.unequal.run(tmp_path)
    for index, folder in enumerate(map(Path, stored["run"].values.flat)):
        write_versioned(folder / INPUTS, read_inputs(folder) | {ARITHMETIC: "earlier"})
        folder.rename(folder.with_name(f"{folder.name.rpartition('_')[0]}_{index}"))
    opened = plan.read_results(tmp_path)
    assert (opened["merges"] == 6).all() and opened.attrs["outdated_by"] == [ARITHMETIC]
    unfair = wb.verdict(opened)
    assert (unfair.better, unfair.finding.unfair[0], unfair.table) == (None, "unequal_tokens", ())

    again = plan.run(tmp_path)
    np.testing.assert_allclose(again["tokens"], stored["tokens"].sel(sync_interval=12).mean(), rtol=0.03)
    assert not wb.verdict(again).finding.unfair
    assert set(wb.open_runs(tmp_path)["run"].values.flat) == set(again["run"].values.flat)


@pytest.fixture(scope="module")
def unfair_study():
    """A stored trend in which the runs of one arm at one point ended after half of their tokens."""
    study = xr.load_dataset(STUDY).isel(seed=[0, 1, 2])
    place = {"arm": 1, "learners": 1}
    study["tokens"][place] = study["tokens"][place] / 2
    for seed, text in enumerate(study["run_record"][place].values):
        entry = json.loads(text)
        record = entry["record"]
        record["figures"]["tokens"] /= 2
        record["curve"]["tokens_processed"] = [tokens / 2 for tokens in record["curve"]["tokens_processed"]]
        study["run_record"][place | {"seed": seed}] = json.dumps(entry, separators=(",", ":"))
    return study


def test_one_unfair_point_leaves_no_trend_no_tile_and_no_plan(unfair_study):
    answer = wb.verdict(unfair_study)
    assert "unequal_tokens" in answer.finding.unfair and answer.better is None
    assert np.isnan(answer.trends[0].per_doubling)
    tiles = [regime.cells[1] for regime in judge_map(unfair_study).regimes]
    assert [bool(np.isnan(tile.difference)) for tile in tiles] == [False, True, False, False]
    with pytest.raises(wb.ConfigError) as refusal:
        read_learner_trend(unfair_study)
    assert (refusal.value.code, refusal.value.key) == ("conflict", "trend")
