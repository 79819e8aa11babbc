"""Calls that a user would guess: they work, or are refused before anything is written."""

from datetime import timedelta

import numpy as np
import pandas as pd
import pytest
import xarray as xr

import workbench as wb
from workbench.config import load, to_toml
from workbench.config.arguments import resolve_config
from workbench.config.typed_settings import parse_sets, read_settings
from workbench.faults.scenario import build_fault_plan, build_faults
from workbench.sweeps.planning import plan_sweep

LAB = wb.preset("lab-4")
WINDOW = {"grace": "fixed", "grace_s": 0.2}


@pytest.mark.parametrize(
    "duration",
    [0.2, "200ms", "0.2 s", ".2", np.float64(0.2), timedelta(milliseconds=200), np.timedelta64(200_000_000, "ns")],
)
def test_a_duration_as_grace_is_stored_as_a_fixed_window(duration):
    assert to_toml(LAB.set(grace=duration)) == to_toml(LAB.set(WINDOW))
    assert wb.preset("lab-4", grace_window=duration) == LAB.set(WINDOW)
    assert wb.RunConfig(grace=duration) == load(grace=duration) == wb.RunConfig(**WINDOW)
    assert read_settings({"grace": duration}) == WINDOW


def test_a_duration_as_grace_works_in_a_shell_a_file_and_a_sweep(tmp_path):
    assert parse_sets(["grace=200ms quorum=2"]) == {**WINDOW, "quorum": 2}
    (tmp_path / "run.toml").write_text('preset = "lab-4"\ngrace = "200ms"', encoding="utf-8")
    assert resolve_config(tmp_path / "run.toml") == LAB.set(WINDOW)
    plan = plan_sweep({"grace": ["100ms", "200ms", "all"]}, config="lab-4", seeds=1)
    assert plan.axes[0].labels == ("100ms", "200ms", "all")
    assert plan_sweep({"grace": [0, 0.2]}, seeds=1).axes[0].labels == (0, 0.2)
    cells = plan.cells
    assert [(cell.config.grace, cell.config.grace_s) for cell in cells] == [("fixed", 0.1), ("fixed", 0.2), ("all", 0)]


def test_values_of_array_libraries_count_as_their_python_values():
    config = LAB.set(pd.Series({"seed": 3}), slow=np.array([1, 2]), guard_cosine=np.True_, quorum=xr.DataArray(2))
    assert to_toml(config) == to_toml(LAB.set(seed=3, slow=[1, 2], guard_cosine=True, quorum=2))


def test_one_fault_needs_no_list_and_none_means_no_fault():
    kill = {"kind": "kill", "learner": 1, "at_s": 4, "down_s": 2}
    assert build_fault_plan(kill, LAB) == build_fault_plan([kill], LAB)
    assert len(build_faults(kill, LAB)) == 1
    assert build_fault_plan(None, LAB).faults == build_faults(None, LAB) == ()


@pytest.mark.parametrize(
    ("call", "code", "key"),
    [
        (lambda: LAB.set(grace=-1), "out_of_range", "grace"),
        (lambda: LAB.set(grace=float("nan")), "out_of_range", "grace"),
        (lambda: LAB.set(grace="200mz"), "wrong_type", "grace"),
        (lambda: LAB.set(grace=True), "wrong_type", "grace"),
        (lambda: LAB.set(grace=0.2, grace_s=0.5), "conflict", "grace"),
        (lambda: wb.RunConfig(grace=0.2, grace_s=0.5), "conflict", "grace"),
        (lambda: plan_sweep({"grace_s": [1, 2]}, arms={"a": {"grace": 0.2}}), "", "grace_s"),
        (lambda: LAB.set(grace="1,500ms"), "wrong_type", "grace"),
        (lambda: LAB.set("grace=none"), "wrong_type", "changes"),
        (lambda: LAB.set({1: 2}), "wrong_type", "changes"),
        (lambda: wb.RunConfig(model={"width": 64}), "wrong_type", "model"),
        (lambda: wb.launch("lab4"), "unknown_word", "preset"),
        (lambda: wb.launch(4), "wrong_type", "config"),
        (lambda: wb.launch("runs/first"), "wrong_type", "config"),
        (lambda: wb.launch(LAB, {"quorum": 2}), "wrong_type", ""),
        (lambda: wb.train_virtual(LAB, progress=True), "wrong_type", "progress"),
        (lambda: wb.train_virtual(LAB, faults=3), "wrong_type", "faults"),
        (lambda: wb.effect("runs/first", "kill"), "wrong_type", "changes"),
        (lambda: wb.open_tape(LAB), "wrong_type", ""),
        (lambda: wb.sweep(LAB), "wrong_type", ""),
    ],
)
def test_a_wrong_call_is_refused_with_its_code(call, code, key, tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    with pytest.raises(wb.ConfigError) as refusal:
        call()
    assert (refusal.value.code, refusal.value.key) == (code, key)
    assert list(tmp_path.iterdir()) == []


@pytest.mark.parametrize(
    ("key", "typo", "meant"),
    [("grace", "fixd", "fixed"), ("merge", "meen", "mean"), ("model", "mow", "moe"), ("preset", "lab4", "lab-4")],
)
def test_a_misspelt_value_gets_the_nearest_one(key, typo, meant):
    with pytest.raises(wb.ConfigError, match=f"^{key} = .*nearest: {meant};"):
        load(**{key: typo})


def test_an_option_as_a_keyword_gets_its_dotted_key():
    with pytest.raises(wb.ConfigError, match=r"'merge\.trim'"):
        LAB.set(merge="trimmed_mean", quorum=3, merge_trim=0.1)


def test_a_preset_that_would_only_rename_a_configuration_is_refused():
    assert LAB.set(preset="lab-4") == resolve_config("lab-4") == LAB
    for rename in (LAB.set, wb.RunConfig, lambda preset: resolve_config("lab-4", {"preset": preset})):
        with pytest.raises(wb.ConfigError) as refusal:
            rename(preset="storm")
        assert refusal.value.key == "preset"
