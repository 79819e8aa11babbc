"""`open_runs` against the raw rows of each tape."""

import logging
import shutil
import tarfile
from pathlib import Path
from typing import Any

import holoviews as hv
import numpy as np
import pandas as pd
import pytest
import xarray as xr

import workbench as wb
from tests.analysis.cubics import cubic_loss, cubic_reach
from tests.analysis.run_sets.made_runs import LONG_ENOUGH, UNTIL_A_LOSS, made, manifest
from tests.tapes import DEMO
from workbench.analysis.run_sets import reading
from workbench.analysis.run_sets.grid import layout_of
from workbench.analysis.run_sets.quick_tables import quick_tables
from workbench.analysis.run_sets.records import record_of
from workbench.analysis.run_sets.sweep_files import PLACE, SweepPlace, write_versioned
from workbench.config import from_toml, to_toml
from workbench.tape.run_files import EvaluationRow, add_evaluations

LOSSES = {
    ("rda", 0): [6.0, 3.0, 2.0, 1.9],
    ("rda", 1): [6.0, 3.2, 2.1, 2.0],
    ("mean", 0): [6.0, 4.0, 3.0],
    ("mean", 1): [6.0, 4.1, 3.11],
}
STEP_S = {"rda": 1.0, "mean": 2.0}
TOKENIZED = from_toml(to_toml(LONG_ENOUGH.set(merge="mean")).replace('tokenizer = ""', 'tokenizer = "gone.json"'))


@pytest.fixture(scope="module")
def folder(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """Two merge rules with two seeds; the runs of mean are shorter and slower, and have their own outer rate."""
    root = tmp_path_factory.mktemp("runs")
    for (merge, seed), losses in LOSSES.items():
        rate = {"rda": 0.5, "mean": 0.9}[merge]
        config = UNTIL_A_LOSS.set(merge=merge, seed=seed, outer_learning_rate=rate)
        made(root / f"{merge}-{seed}", losses, step_s=STEP_S[merge], config=config)
    return root


@pytest.fixture(scope="module")
def runs(folder: Path) -> xr.Dataset:
    return wb.open_runs(folder)


def test_settings_that_differ_and_the_seed_are_dimensions(folder: Path, runs: xr.Dataset) -> None:
    assert runs["val_loss"].dims == ("merge", "seed")
    assert runs["outer_learning_rate"].to_series().to_dict() == {"mean": 0.9, "rda": 0.5}
    for (merge, seed), losses in LOSSES.items():
        run = runs.sel(merge=merge, seed=seed)
        assert (run["run"], run["outcome"]) == (str(folder / f"{merge}-{seed}"), "finished")
        assert (run["val_loss"], run["tokens"]) == (pytest.approx(losses[-1]), 100 * (len(losses) - 1))


def test_a_glob_a_list_and_open_tapes_give_the_same(folder: Path, runs: xr.Dataset) -> None:
    paths = sorted(folder.iterdir())
    for source in (f"{folder}/*-[01]", f"{folder}/**", [*paths, paths[0]], list(map(wb.open_tape, paths))):
        xr.testing.assert_identical(wb.open_runs(source), runs)


def test_curves_have_the_measured_losses_and_end_with_their_runs(runs: xr.Dataset) -> None:
    first = runs.sel(seed=0)
    assert first["loss_by_tokens"].to_pandas().loc["rda"].to_dict() == pytest.approx({0: 6, 100: 3, 200: 2, 300: 1.9})
    np.testing.assert_array_equal(first["loss_by_tokens"].sel(merge="mean"), [6, 4, 3, np.nan])
    by_time = first["loss_by_time"].sel(time_s=[10, 20, 40])
    np.testing.assert_allclose(by_time.sel(merge="mean"), [cubic_loss([0, 20, 40], LOSSES["mean", 0], 10), 4, 3])
    np.testing.assert_array_equal(by_time.sel(merge="rda"), [3, 2, np.nan])


def test_the_cost_of_a_loss_is_nan_where_it_was_not_reached(folder: Path, runs: xr.Dataset) -> None:
    costs = runs.sel(target_loss=2.5, seed=0)
    share = cubic_reach(range(4), LOSSES["rda", 0], 2.5) - 1
    assert costs["tokens_to_loss"].sel(merge="rda") == pytest.approx(100 + 100 * share)
    assert costs["time_to_loss"].sel(merge="rda") == pytest.approx(10 + 10 * share)
    assert costs["tokens_to_loss"].sel(merge="mean").isnull()
    assert wb.open_runs(folder, reach=[0.5, 4.05])["target_loss"].values.tolist() == [4.05, 0.5]


@pytest.mark.parametrize(
    ("table", "column"), [("steps", "end_ns"), ("merges", "version"), ("efficiency", "loss"), ("evals", "tokens")]
)
def test_tables_of_runs_of_unequal_length_equal_their_raw_rows(folder: Path, table: str, column: str) -> None:
    raw = {}
    for merge, seed in LOSSES:
        tape = wb.open_tape(folder / f"{merge}-{seed}")
        rows = tape.wb.efficiency() if table == "efficiency" else tape[table]
        raw[merge, seed] = pd.Series(rows[column].values, dtype=float)
    joined = wb.open_runs(folder, table=table)[column].to_series().dropna()
    assert joined.to_dict() == pd.concat(raw).to_dict()


def test_missing_and_diverged_runs_are_nan_with_their_reason(folder: Path, tmp_path: Path) -> None:
    risen = made(tmp_path / "risen", [6.0, 2.0, 40.0], config=UNTIL_A_LOSS.set(seed=2, outer_learning_rate=0.5))
    runs = wb.open_runs([folder, risen])
    third = runs.sel(seed=2)
    assert third["outcome"].to_series().to_dict() == {"mean": "missing", "rda": "diverged"}
    assert (third["failure"] != "").all()
    assert all(third[name].isnull().all() for name in ("val_loss", "loss_by_tokens", "loss_by_time", "tokens_to_loss"))
    assert wb.open_runs([folder, risen], table="steps")["end_ns"].sel(seed=2).isnull().all()


def test_a_damaged_or_absent_run_is_named_beside_the_others(folder: Path, tmp_path: Path, caplog: Any) -> None:
    (tmp_path / "damaged").mkdir()
    (tmp_path / "damaged" / "journal").write_bytes(b"no journal" * 10)
    with caplog.at_level(logging.WARNING):
        runs = wb.open_runs([folder / "rda-0", tmp_path / "damaged", tmp_path / "absent"])
    assert runs["outcome"].values.tolist() == ["finished", "unreadable", "missing"]
    assert str(tmp_path / "damaged") in caplog.text and str(tmp_path / "absent") in caplog.text
    with pytest.raises(wb.TapeError):
        wb.open_runs(tmp_path / "absent")


def test_runs_without_a_grid_lie_along_run_and_a_selection_has_a_verdict(folder: Path, tmp_path: Path) -> None:
    other = made(tmp_path / "other", [6.0, 5.0], config=UNTIL_A_LOSS.set(seed=7, quorum=2), end="stopped")
    runs = wb.open_runs([folder, other])
    assert runs["val_loss"].dims == ("run",)
    assert runs["quorum"].values.tolist() == [1, 1, 1, 1, 2] and runs["seed"].values.tolist() == [0, 1, 0, 1, 7]
    assert (runs["outcome"][-1], runs["val_loss"][-1]) == ("stopped", 5.0)
    with pytest.raises(wb.ConfigError) as error:
        wb.verdict(runs)
    assert error.value.code == "no_grid"
    assert wb.verdict(runs.sel(run=runs["quorum"] == 1)).difference == wb.verdict(folder).difference


@pytest.mark.parametrize(
    ("rows", "dims"),
    [
        ([{"seed": 0}, {"seed": 1}], ("seed",)),
        ([{"seed": 0}, {"seed": 0}], ("run",)),
        ([{"merge": "rda", "seed": 0}, {"merge": "mean", "seed": 1}], ("run",)),
        ([{"rounds": 9 * n, "learners": n, "seed": 0} for n in (2, 4)], ("learners", "seed")),
        ([{"quorum": n // 4, "learners": n, "seed": 0} for n in (2, 3, 4, 8)], ("learners", "seed")),
        (
            [{"inner.learning_rate": a / b, "lead": a, "sync_interval": b, "seed": 0} for a in (1, 2) for b in (3, 5)],
            ("lead", "sync_interval", "seed"),
        ),
        ([{"machine.threads": seed + 1, "seed": seed} for seed in (0, 1)], ("seed",)),
    ],
)
def test_dimensions_are_the_settings_from_which_the_others_follow(rows: list[Any], dims: tuple[str, ...]) -> None:
    assert layout_of([f"run {number}" for number in range(len(rows))], rows).dims == dims


@pytest.mark.parametrize(
    ("header", "settings", "named", "code"),
    [
        (manifest("other", "b"), {}, ["corpus"], "incomparable"),
        (manifest("a", "b"), {"eval_batches": 99}, ["validation set"], "validation_sets"),
        (manifest("c", "d"), {"config": TOKENIZED}, ["corpus", "tokenizer", "validation set"], "validation_sets"),
    ],
)
def test_runs_that_cannot_be_compared_are_named_with_the_difference(
    tmp_path: Path, caplog: Any, header: Any, settings: Any, named: list[str], code: str
) -> None:
    usual = made(tmp_path / "a", [6.0, 3.0], header=manifest("a", "b"))
    odd = made(tmp_path / "b", [6.0, 2.0], header=header, merge="mean", **settings)
    with caplog.at_level(logging.WARNING):
        runs = wb.open_runs([usual, odd])
    same, difference = runs["incomparable"].values.ravel().tolist()
    assert same == "" and [name for name in ("corpus", "tokenizer", "validation set") if name in difference] == named
    assert str(odd) in caplog.text and difference in caplog.text
    assert code in dict(wb.verdict(runs).caveats) and code in dict(wb.compare(usual, odd).caveats)


@pytest.mark.parametrize("source", ["nothing-*", "*.txt", "notes.txt", "empty", [], 3], ids=str)
def test_a_source_without_a_run_is_refused(source: Any, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.chdir(tmp_path)
    Path("notes.txt").touch()
    Path("empty").mkdir()
    with pytest.raises(wb.ConfigError) as error:
        wb.open_runs(source)
    assert (error.value.code == "no_match") == ("*" in str(source))


def test_the_quick_reader_gives_the_record_of_the_whole_tape() -> None:
    quick = quick_tables(DEMO)
    assert quick is not None and record_of(*quick) == record_of(wb.open_tape(DEMO))


def test_a_run_is_read_once_until_it_changes(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    run = Path(shutil.copytree(DEMO, tmp_path / "run"))
    before = wb.open_runs(run)
    with monkeypatch.context() as patch:
        patch.delattr(reading, "_computed")
        xr.testing.assert_identical(wb.open_runs(run), before)
    tape = wb.open_tape(run)
    merges = min(set(range(41, 80)) - set(tape["evals"]["merges"].values.tolist()))
    row = EvaluationRow(merges, merges, 1, 5.25, tape.attrs["yardstick"]["digest"])
    add_evaluations(run, tape.attrs["run_id"], [row], tape.attrs["yardstick"])
    assert 5.25 in wb.open_runs(run)["loss_by_tokens"] and 5.25 not in before["loss_by_tokens"]


def test_a_side_that_never_reached_the_loss_cannot_win(runs: xr.Dataset) -> None:
    answer = wb.verdict(runs.sel(target_loss=3.1), "tokens_to_loss")
    assert (answer.between, answer.failed, answer.better) == (("rda", "mean"), (0, 1), None)
    assert "unequal_tokens" not in dict(answer.caveats) and "untuned" in dict(answer.caveats)
    assert wb.verdict(runs.sel(tokens_processed=200), "loss_by_tokens").better == "rda"
    with pytest.raises(wb.ConfigError, match="target_loss"):
        wb.verdict(runs, "tokens_to_loss")


def drawn(figure: Any, kind: type) -> dict[str, Any]:
    return {layer.label: layer for layer in figure if type(layer) is kind}


def test_figures_draw_the_means_of_the_seeds(runs: xr.Dataset) -> None:
    loss = wb.views.loss(runs)
    assert drawn(loss, hv.Curve)["merge=mean (n=2)"].dimension_values(1) == pytest.approx([6, 4.05, 3.055])
    effect = wb.views.effect(runs)
    _, means, halves = drawn(effect, hv.ErrorBars)[""].array().T
    assert means == pytest.approx([3.055, 1.95]) and halves == pytest.approx([12.706 * 0.055, 12.706 * 0.05], 1e-4)
    assert all(hv.render(figure) is not None for figure in (loss, effect))


def test_a_figure_of_one_run_takes_a_selection(runs: xr.Dataset) -> None:
    (curve,) = drawn(wb.views.loss(runs.sel(merge="mean", seed=0)), hv.Curve).values()
    assert curve.dimension_values(1).tolist() == LOSSES["mean", 0]
    with pytest.raises(wb.ConfigError, match=r"runs\.sel"):
        wb.views.swimlanes(runs)


def test_a_setting_that_changed_during_a_run_is_labelled_with_its_history(tmp_path: Path) -> None:
    with tarfile.open(Path(__file__).parents[2] / "released" / "runs.tar.xz") as archive:
        members = [member for member in archive if Path(member.name).parts[:1] in (("child",), ("plain",))]
        archive.extractall(tmp_path, members, filter="data")
    runs = wb.open_runs([tmp_path / "plain", tmp_path / "child"])
    assert runs["merge"].values.tolist() == ["rda", "rda, mean from round 20"]
    assert wb.verdict(runs, "goodput").pairs == 1


def test_a_run_and_the_tape_inside_it_are_one_run() -> None:
    assert wb.open_runs([DEMO, DEMO / "tape"])["run"].values.tolist() == [str(DEMO)]


def test_a_verdict_names_a_setting_that_changed_with_the_compared_one(folder: Path, tmp_path: Path) -> None:
    others = [made(tmp_path / f"b{seed}", LOSSES["mean", seed], merge="mean", quorum=2, seed=seed) for seed in (0, 1)]
    runs = wb.open_runs([f"{folder}/rda-*", *others])
    (caveat,) = [caveat for caveat in wb.verdict(runs).caveats if caveat.code == "confounded"]
    assert "merge" in caveat.text and "quorum" in caveat.text
    assert "confounded" not in [caveat.code for caveat in wb.verdict(folder).caveats]
    for run in map(Path, runs["run"].values.ravel()):
        copy = shutil.copytree(run, tmp_path / "sweep" / run.name)
        config = from_toml(wb.open_tape(run).attrs["config"])
        write_versioned(copy / PLACE, SweepPlace({"merge": config.merge}, config.seed, [], [])._asdict())
    assert "confounded" not in dict(wb.verdict(tmp_path / "sweep").caveats)
