"""Sweeps along an axis with real gradients, on very small models."""

import re
import runpy
from pathlib import Path

import numpy as np
import pytest
from flax import nnx

import workbench as wb
from workbench.config.sizes import recorded_sizes
from workbench.sweeps.maps import judge_map

pytestmark = [pytest.mark.slow, pytest.mark.usefixtures("one_worker"), pytest.mark.timeout(1200)]

MODEL = {"width": 16, "heads": 2, "kv_heads": 1, "mlp": 32, "seq_len": 16}
SMALL = {"preset": "lab-4", "sync_interval": 4, "fragments": 1}
METHODS = {"parallel": {"method": "data_parallel"}, "decoupled": {}}
LEARNERS = {"learners": [2, 4, 8]}


def salted(v, w, state, ctx, *, salt=0):
    mean = np.average(v, axis=0, weights=w)
    noise = np.random.default_rng([salt, ctx.seed]).standard_normal(mean.shape)
    return (mean * (1 + noise)).astype(v.dtype), state


def bigram(rngs, *, width=4):
    layers = [nnx.Embed(256, width, rngs=rngs), nnx.BatchNorm(width, rngs=rngs), nnx.Linear(width, 256, rngs=rngs)]
    return nnx.Sequential(*layers)


def test_arms_that_differ_only_by_a_salt_get_no_trend(tmp_path):
    arms = {f"salt {salt}": {"merge": salted, "merge.salt": salt} for salt in (1, 2)}
    results = wb.sweep(
        arms=arms, along=LEARNERS, keep_global_batch=True, total_steps=48, model=MODEL, out=tmp_path, **SMALL
    )
    (trend,) = wb.verdict(results).trends
    assert trend.outcome == "inconclusive" and trend.low < 0 < trend.high and trend.seeds == 5


def test_a_point_equals_a_plain_sweep_and_folders_and_files_keep_the_trend(tmp_path):
    shared = {"arms": METHODS, "total_steps": 48, "seeds": 2, "model": MODEL, **SMALL}
    results = wb.sweep(along=LEARNERS, keep_global_batch=True, out=tmp_path / "crossed", **shared)
    plain = wb.sweep(learners=8, batch_size=2, out=tmp_path / "plain", **shared)
    np.testing.assert_array_equal(results["val_loss"].sel(learners=8), plain["val_loss"])
    answer = wb.verdict(results)
    point = answer.trends[0].points[-1]
    alone = wb.verdict(plain, between=("decoupled", "parallel"))
    assert (point.difference, point.low, point.high) == (alone.difference, alone.low, alone.high)

    results.drop_vars("run").to_netcdf(tmp_path / "saved.nc")
    parameters = recorded_sizes(wb.open_tape(plain["run"][0, 0].item()).attrs).params
    for source in (tmp_path / "crossed", tmp_path / "saved.nc"):
        assert wb.verdict(source) == answer
        assert (wb.open_runs(source)["parameter_count"] == parameters).all()


def test_custom_models_are_counted_without_their_statistics(tmp_path):
    sizes = [{"model": bigram, "model.custom.width": width} for width in (2, 4, 8)]
    results = wb.sweep(
        {"merge": ["rda", "mean"]}, along={"model_size": sizes}, tokens_per_parameter=8, seeds=2, out=tmp_path, **SMALL
    )
    assert results["model_size"].values.tolist() == [514 * width + 256 for width in (2, 4, 8)]
    assert (abs(results["tokens"] - 8 * results["parameter_count"]) <= 2 * 512).all()  # two steps
    (trend,) = wb.verdict(tmp_path).trends
    assert trend == wb.verdict(results).trends[0] and np.isfinite(trend.high)


@pytest.mark.parametrize("name", ["grace", "staleness"])
def test_a_miniature_of_a_stored_map_trains_and_opens(name, tmp_path, monkeypatch):
    script = runpy.run_path(str(Path(__file__).parents[2] / "data" / "make_maps.py"))
    sweep = wb.sweep
    miniature = {"seeds": 2, "total_steps": 16, "model": MODEL, "tune": False}
    monkeypatch.setattr(wb, "sweep", lambda **options: sweep(**options | miniature))
    design = script["DESIGNS"][name]
    design = design._replace(arms=dict(list(design.arms.items())[:2]))
    script["save_map"](design, script["train_map"](design, tmp_path / "runs"), tmp_path / "map.nc")

    runs = wb.open_runs(tmp_path / "map.nc")
    assert runs["val_loss"].dims == wb.example_map(name)["val_loss"].dims and runs["val_loss"].notnull().all()
    assert [regime.label for regime in judge_map(runs).regimes] == list(design.points)


def test_the_guides_ten_lines_give_a_tuned_trend(tmp_path, monkeypatch):
    guide = (Path(__file__).parents[2] / "docs" / "analyse" / "sweeps.md").read_text(encoding="utf-8")
    example, plot = re.findall(r"```py\n(.*?)```", guide.partition("## Trends")[2], re.DOTALL)[:2]
    assert len(example.splitlines()) <= 10
    sweep = wb.sweep
    miniature = SMALL | {
        "seeds": 2,
        "total_steps": 8,
        "model": MODEL,
        "tune": ["lr"],
        "lr": 0.08,
        "out": tmp_path / "runs",
    }
    monkeypatch.setattr(wb, "sweep", lambda settings, **options: sweep(settings, **options | miniature))
    (tmp_path / "example.py").write_text(example + plot, encoding="utf-8")
    results = runpy.run_path(str(tmp_path / "example.py"), {"wb": wb})["results"]

    answer = wb.verdict(results)
    assert answer.between == ("median", "rda") and np.isfinite(answer.trends[0].high)
    starts = results["trial inner.learning_rate"].isel(trial=0, learners=[1, 2])
    np.testing.assert_array_equal(starts, results["tuned inner.learning_rate"].isel(seed=0, learners=[0, 1]))
    results.to_netcdf(tmp_path / "saved.nc")
    assert wb.verdict(tmp_path / "saved.nc").trends == wb.verdict(tmp_path / "runs").trends == answer.trends
    assert answer.headline in wb.views.share(tmp_path / "saved.nc", tmp_path / "shared.html").read_text(
        encoding="utf-8"
    )
