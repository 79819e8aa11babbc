"""The measured length of the outer step, and the remarks beside a cost."""

from copy import replace
from types import SimpleNamespace

import numpy as np
import pytest
import xarray as xr

import workbench as wb
from tests.replay.runs import config_of, live, tape_of
from workbench.algorithms.fragments import Fragmentation, TensorSpec
from workbench.dashboard.folders import DEMO
from workbench.effects import idle_workers, workers
from workbench.effects.findings import read_findings
from workbench.effects.gravest_caveat import HARMLESS, LABELS, label_gravest_caveat
from workbench.effects.outer_steps import OuterStepMeter, compare_outer_steps
from workbench.reporting.caveat import CODES, OF_EFFECTS, OF_WHAT_IFS, Caveat
from workbench.reporting.side_effects import format_step_ratio
from workbench.views.timeline import timeline_data
from workbench.views.timeline.effects import build_effect_track

CHANGES = [(0.8, {"merge": "mean"}), (2.5, {"grace": "fixed", "grace_s": 0.5})]


@pytest.fixture(autouse=True)
def in_this_process(monkeypatch):
    monkeypatch.setattr(workers, "usable_cores", lambda: 1)
    yield
    idle_workers.close_idle_workers()


@pytest.fixture(scope="module")
def run(tmp_path_factory):
    """A run whose outer step is its merged outer gradient times the outer learning rate."""
    folder = tmp_path_factory.mktemp("outer_steps")
    corpus = folder / "counting.bin"
    corpus.write_bytes(np.arange(20_000).astype(np.uint8).tobytes())
    config = config_of(corpus, rounds=20, eval_every=4, outer="sgd", outer_learning_rate=0.5)
    tape_of(live(config, [], CHANGES), folder / "run")
    return folder / "run"


def test_statistics_take_no_outer_step():
    tensors = (TensorSpec("mean", (2,), "float32", "statistic"), TensorSpec("w", (2,), "float32", "vector"))
    backend = SimpleNamespace(fragmentation=Fragmentation(tensors, (0, 0), 1), current=[np.zeros(4, np.float32)])
    meter = OuterStepMeter(backend)
    backend.current[0] = np.array([100, 100, 3, 4], np.float32)
    assert [meter.measure_step(), meter.measure_step()] == [5.0, 0.0]


def test_on_the_recorded_data_an_arm_has_the_outer_steps_of_the_tape(run, monkeypatch, tmp_path):
    same_draws = SimpleNamespace(fresh_data=None, reseed_at_fork=lambda world: None)
    monkeypatch.setattr("workbench.effects.arms.PairDraws", lambda fork, design, pair: same_draws)
    monkeypatch.setattr("workbench.effects.comparison.write_pair", lambda *arguments: None)
    effect = wb.effect(run, without="merge", pairs=1, horizon=4)
    last_merge = effect["last_merge"].sel(arm="unchanged").item()
    merges = wb.open_tape(run)["merges"]
    is_changed_rule = (merges["setting"].values > 0) & (np.arange(merges.sizes["merge"]) < last_merge)
    norms = merges["norm"].values[is_changed_rule]
    assert effect["outer_step_norm"].sel(arm="unchanged").item() == pytest.approx(0.5 * norms.mean(), rel=1e-4)


def test_the_ratio_is_that_of_the_subject_whether_it_is_left_out_or_proposed(run):
    left_out = wb.effect(run, without="merge", pairs=2, horizon=4)
    shortened = compare_outer_steps(left_out)
    lengthened = compare_outer_steps(wb.effect(run, merge="rda", from_round=xr.DataArray(16), pairs=2, horizon=4))
    assert shortened < 0.98 and lengthened > 1.02
    assert format_step_ratio(shortened) in left_out.sentence

    tracks = {track["name"]: track for track in timeline_data(wb.open_tape(run), explained=0)["effects"]}
    step, caveat = tracks["change to merge = mean"]["remarks"]
    assert format_step_ratio(shortened) in step and LABELS["untuned"] in caveat


def test_a_rule_with_a_learning_rate_of_its_own_still_reports_its_step(run):
    effects = [
        wb.effect(run, merge="rda", outer_learning_rate=rate, from_round=16, pairs=1, horizon=2) for rate in (0.25, 1.0)
    ]
    short, long = map(compare_outer_steps, effects)
    assert long / short == pytest.approx(4, rel=1e-3)
    assert format_step_ratio(short) in effects[0].sentence and "untuned" not in dict(effects[0].caveats)


def test_a_grace_window_is_listed_as_it_was_chosen_and_reports_no_step(run):
    effect = wb.effect(run, without="grace", pairs=1, horizon=2)
    assert effect["side_effects"].item() == ""
    data = timeline_data(wb.open_tape(run), explained=0)
    change = data["changes"][-1]
    (track,) = [track for track in data["effects"] if track["incident"] == change["incident"]]
    assert change["name"] == "grace = 500 ms" and change["name"] in track["sentence"]


def test_every_caveat_of_an_effect_has_a_rank():
    assert {*OF_WHAT_IFS, *OF_EFFECTS} <= {*LABELS, *HARMLESS} <= set(CODES)
    assert label_gravest_caveat([Caveat(code, "text") for code in HARMLESS]) == ""
    assert label_gravest_caveat([Caveat("no_effect", "text")]) == "text"


def test_a_finding_of_an_earlier_release_shows_its_first_caveat():
    finding = replace(read_findings(DEMO, 0)[0], gravest_caveat=None, caveats=["first", "second"])
    assert build_effect_track(finding)["remarks"] == ["caveat: first"]
