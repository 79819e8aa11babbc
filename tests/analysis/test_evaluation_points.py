"""Runs that differ in how often they were evaluated, and in nothing else."""

import json
import shutil
from pathlib import Path

import numpy as np
import pytest

import workbench as wb
from tests.replay.runs import config_of
from workbench.cli.main import main
from workbench.virtual.train import train_virtual


@pytest.fixture(scope="module")
def runs(tmp_path_factory: pytest.TempPathFactory) -> list[Path]:
    """The same run evaluated after every merge, after every 20, and after every 20 with another merge rule."""
    folder = tmp_path_factory.mktemp("runs")
    corpus_path = folder / "counting.bin"
    corpus_path.write_bytes(np.arange(20_000, dtype=np.int64).astype(np.uint8).tobytes())
    configs = {"fine": {"eval_every": 1}, "coarse": {"eval_every": 20}, "mean": {"eval_every": 20, "merge": "mean"}}
    made = []
    for name, keys in configs.items():
        config = config_of(corpus_path, rounds=40, eval_batches=2, **keys)
        made.append(train_virtual(config, folder / name).path)
    return made


def test_runs_that_differ_in_eval_every_alone_are_not_shown_apart(runs: list[Path]) -> None:
    fine = wb.open_tape(runs[0]).wb.efficiency()
    target = float(fine["loss"][12])
    comparison = wb.compare(*runs[:2], axis="merges", reach=[target])
    assert comparison.settings == {"eval_every": [1, 20]} and np.array_equal(comparison.curves["loss"][0], fine["loss"])
    assert (comparison.curves["difference"] == 0).all()
    assert (comparison.curves["least"] == comparison.curves["most"]).all()
    bracket, other = comparison.reached[0]["brackets"]["merges"]
    assert bracket == other and bracket[1] - bracket[0] == 1
    ratio = wb.efficiency_ratio(runs[0], runs[1], target)
    assert ratio.ratio == 1 and ratio.a == ratio.b


def test_another_method_shares_no_evaluation_behind_the_first_merge_that_differs(runs: list[Path]) -> None:
    comparison = wb.compare(runs[0], runs[2], axis="merges")
    least = comparison.curves["least"][1].values
    most = comparison.curves["most"][1].values
    measured = comparison.curves["merges"].values[least == most].tolist()
    assert {0, 20, 40} <= set(measured) and len(measured) < 10


def test_missing_points_are_computed_afterwards_and_seen_by_every_reader(
    runs: list[Path], tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    run = shutil.copytree(runs[1], tmp_path / "run")
    before = {path: path.read_bytes() for path in run.rglob("*") if path.is_file()}
    fine = wb.open_tape(runs[0]).wb.efficiency()
    target = float(fine["loss"][12])
    curve = wb.evaluate(run, [3, -1], reach=[target])
    merges = curve["merges"].values
    assert {0, 3, 20, 40} < set(merges.tolist()) and len(merges) < 12
    for name in fine:
        assert np.array_equal(curve[name], fine[name][merges]), f"{name} is that of the run that was evaluated there"
    tape = wb.open_tape(run)
    took = tape.wb.tokens_to(target, "merges")
    assert took.by - took.after == 1 and took == wb.open_tape(runs[0]).wb.tokens_to(target, "merges")
    assert all(path.read_bytes() == content for path, content in before.items())
    assert main(["inspect", str(run), "validation", "--json"]) == 0
    assert json.loads(capsys.readouterr().out)["curve"]["merges"] == merges.tolist()
    assert main(["evaluate", str(run), "--at", "41"]) == main(["evaluate", str(run), "--at", "x"]) == 2
    assert main(["evaluate", str(run), "--at", "3", "--json"]) == 0, "a point that is known costs no replay"


def test_a_run_is_evaluated_at_all_merges_or_at_one(runs: list[Path]) -> None:
    assert wb.evaluate(runs[0], at="all")["merges"].values.tolist() == list(range(41))
    assert main(["evaluate", str(runs[0]), "--at", "all"]) == 0
    assert 7 in wb.evaluate(runs[0], at=7)["merges"]
    for wrong in ("every", ["3"], [None], [float("nan")], 2.5):
        with pytest.raises(wb.ConfigError):
            wb.evaluate(runs[0], at=wrong)


def test_a_run_is_measured_again_on_the_validation_set_of_another(runs: list[Path], tmp_path: Path) -> None:
    config = config_of(runs[0].parent / "counting.bin", rounds=40, eval_every=20, eval_batches=1)
    small = train_virtual(config, tmp_path / "small").path
    apart = wb.compare(runs[1], small)
    assert apart.validation_sets[0]["digest"] != apart.validation_sets[1]["digest"]
    assert (wb.open_runs([runs[1], small])["incomparable"] != "").any()
    wb.evaluate(small, like=runs[1])
    together = wb.open_runs([runs[1], small])
    assert (together["incomparable"] == "").all() and len(np.unique(together["val_loss"])) == 1
    comparison = wb.compare(runs[1], small)
    assert comparison.validation_sets[0] == comparison.validation_sets[1]
    assert comparison.differences["val_loss_last"] == [0, 0]
    assert wb.open_tape(small).wb.summary()["val_loss_last"] == apart.figures[1]["val_loss_last"]
