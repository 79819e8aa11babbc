"""A run of a training script beside runs of the built-in trainer."""

import numpy as np
import pytest

import workbench as wb
from tests.analysis.run_sets.made_runs import LONG_ENOUGH, made, manifest
from tests.analysis.runs import began, ended, joined, merged, step
from tests.analysis.tapes import taped
from tests.dashboard.test_comparison_html import linked
from workbench.analysis.run_sets.grid import BUILT_IN
from workbench.analysis.tables import ValidationSet
from workbench.cli.main import main
from workbench.config import RunConfig
from workbench.dashboard.compare.tables import settings_html


@pytest.fixture(scope="module")
def runs(tmp_path_factory):
    root = tmp_path_factory.mktemp("runs")
    config = RunConfig().set({"fragments": 1, "script.command": ("python", "loop.py")})
    header = {"yardstick": ValidationSet("f" * 16, 0, 0, 0)._asdict()}
    runs = [made(root / "script", [4.0, 1.0], config=config, header=header)]
    for layers, loss in ((1, 3.0), (3, 2.5)):
        config = LONG_ENOUGH.set({"model.layers": layers})
        runs.append(made(root / f"layers-{layers}", [6.0, loss], config=config, header=manifest("a", "b")))
    return runs


def test_their_losses_get_no_difference_and_no_verdict(runs, capsys):
    pair = runs[:2]
    comparison = wb.compare(*pair)
    assert comparison.settings["script.command"] == ["python loop.py", None]
    assert not [key for key in comparison.settings if key.startswith(("model.", "data.", "inner."))]
    assert comparison.contest is None and "validation_sets" in dict(comparison.caveats)
    assert comparison.differences["val_loss_last"][1] is None
    assert comparison.to_json()["curves"]["difference"][1] == [None, None]
    assert main(["compare", *map(str, pair)]) == 0
    printed = capsys.readouterr().out
    assert "6.0000" in printed and "4.0000" in printed and "2.0000" not in printed
    assert "python loop.py" in settings_html(linked(*pair))
    verdict = wb.verdict(pair)
    assert verdict.better is None and np.isnan(verdict.difference)
    assert wb.open_runs(pair)["val_loss"].sel({"script.command": BUILT_IN}).item() == 3.0


def test_built_in_runs_beside_a_script_still_compare_with_each_other(runs):
    comparison = wb.compare(*runs[::-1])
    assert comparison.settings["model.layers"] == [3, 1, None]
    assert comparison.differences["val_loss_last"] == [0.0, 0.5, None]
    assert wb.open_runs(runs)["model.layers"].values.tolist() == ["none", "1", "3"]


def test_a_script_without_a_validation_loss_gets_no_verdict(runs, tmp_path):
    records = [joined(0), began(), step(0, 0, 1), merged(0, 1.5, 1, (0,)), ended(2.0)]
    taped(tmp_path / "script", records, RunConfig().set({"fragments": 1, "script.command": ("python", "loop.py")}))
    pair = [tmp_path / "script", runs[1]]
    comparison = wb.compare(*pair)
    assert comparison.contest is None and comparison.differences["val_loss_last"] == [None, None]
    assert wb.verdict(pair).better is None


def test_the_copy_of_a_run_that_does_not_compare_gets_no_difference(runs):
    script, built_in, _ = runs
    comparison = wb.compare(script, built_in, built_in)
    assert comparison.copies == [2]
    assert comparison.differences["val_loss_last"] == [0.0, None, None]
    assert np.isnan(comparison.curves["difference"].values[2]).all()
