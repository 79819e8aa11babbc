"""Counterfactuals of a run of real processes."""

import tarfile
from pathlib import Path

import pytest
import xarray as xr

import workbench as wb
from tests.replay.what_if.real_parent import ARCHIVE, has_adopted, train
from workbench.protocol.records import Kind, Record
from workbench.tape import open_tape


@pytest.fixture(scope="module")
def parent(corpus_path: Path, tmp_path_factory: pytest.TempPathFactory, real_processes: None) -> xr.DataTree:
    folder = tmp_path_factory.mktemp("real") / "run"
    train(folder, corpus_path)
    return open_tape(folder)


@pytest.fixture
def stored(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> xr.DataTree:
    """A stored run, for bounds on errors that depend on the times that a machine gave, and so on its load."""
    with tarfile.open(ARCHIVE) as archive:
        archive.extractall(tmp_path, filter="data")
    monkeypatch.chdir(tmp_path)  # the run names its corpus by a relative path
    return open_tape("run")


def merges_of(records: list[Record]) -> list[Record]:
    return [r for r in records if r.kind == Kind.MERGED]


def merged_of(records: list[Record], learner: int) -> int:
    """Tokens of a learner that were merged, of all fragments."""
    rows = (zip(r.detail["learners"], r.detail["c_tokens"], strict=True) for r in merges_of(records))
    return sum(tokens for row in rows for m, tokens in row if m == learner)


def test_without_a_change_the_parent_comes_out_bit_for_bit(parent: xr.DataTree, tmp_path: Path) -> None:
    result = wb.what_if(parent, out=tmp_path / "same")
    assert result.kind == "arithmetic"
    assert result.tape.wb.records() == parent.wb.records()
    assert result.tape.wb.inputs() == parent.wb.inputs()


def test_simulated_again_the_victim_takes_a_peers_state(parent: xr.DataTree, tmp_path: Path) -> None:
    answer = wb.what_if(parent, resimulate=True, out=tmp_path / "child")
    assert answer.calibration is not None
    print(f"{answer.calibration.text()}; merges {answer.calibration.merges}; drawn {answer.drawn}")
    assert has_adopted(answer.tape.wb.records())


def test_the_timing_model_gives_the_merges_of_a_stored_real_run(stored: xr.DataTree, tmp_path: Path) -> None:
    calibration = wb.what_if(stored, resimulate=True, out=tmp_path / "resimulated").calibration
    assert calibration is not None
    print(f"{calibration.text()}; merges {calibration.merges}")
    assert calibration.same_set >= 0.9
    assert calibration.interval_error <= 0.1


def test_without_the_kill_more_is_merged(parent: xr.DataTree, tmp_path: Path) -> None:
    result = wb.what_if(parent, without=["kill"], out=tmp_path / "child")
    assert result.kind == "schedule"
    at = result.branch_event
    assert at is not None
    assert parent.wb.records()[at].kind == Kind.FAULT_INJECTED
    before = merged_of(parent.wb.records(), 1)
    assert min(merged_of(open_tape(path).wb.records(), 1) for path in result.runs) > before
    assert min(child["goodput"] for child in result.children) > result.parent["goodput"]
    assert result.rebuilt > 0
    assert result.differing <= 0.05 * result.rebuilt
    assert result.drawn["step"] > 0
    assert result.learners_per_core is not None
    assert wb.replay(result.tape).verify().bit_exact
