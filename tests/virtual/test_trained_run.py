"""The result of `wb.train_virtual` goes wherever its folder does, and a part that failed can be debugged."""

import sys
import traceback

import pytest

import workbench as wb
from tests.engine.real_runs import tiny
from workbench.virtual.results import RunLost


def failing(v, w, state, ctx, *, every=3):
    culprit = ctx.round
    if culprit % every == 0:
        raise ArithmeticError
    return w @ v


def innermost_variables(frames):
    return list(traceback.walk_tb(frames))[-1][0].f_locals


def test_functions_take_the_result_for_its_folder(tmp_path):
    run = wb.train_virtual(tiny(2, rounds=8, eval_every=4, checkpoint_every=4), tmp_path / "run")
    assert wb.open_tape(run).attrs["run_id"] == run.tape.attrs["run_id"]
    assert wb.replay(run).verify().bit_exact
    assert wb.baseline(run) == wb.baseline(run.path)
    assert wb.load_weights(run).params.keys() == wb.load_weights(run.path).params.keys()
    child = wb.what_if(run, merge="mean", out=tmp_path / "child")
    assert list(wb.compare(run, child).labels) == [str(run.path), str(child.path)]
    assert wb.open_runs([run, child])["run"].size == 2


def test_a_run_that_a_part_has_ended_has_the_frame_of_that_part(tmp_path):
    with pytest.raises(RunLost) as lost:
        wb.train_virtual(tiny(2, rounds=8).set(merge=failing).set({"merge.every": 1}), tmp_path / "run")
    assert "culprit" in innermost_variables(lost.tb)


def test_a_run_that_survives_reports_the_failures_and_leaves_the_last_frame(tmp_path, monkeypatch):
    for name in ("ps1", "last_exc", "last_type", "last_value", "last_traceback"):
        monkeypatch.setattr(sys, name, None, raising=False)
    with pytest.warns(wb.PartFailedWarning, match="ArithmeticError") as warned:
        wb.train_virtual(tiny(2, rounds=8).set(merge=failing), tmp_path / "run")
    assert innermost_variables(sys.last_traceback)["culprit"] % 3 == 0
    assert len(warned) == 1


def test_a_fault_that_came_too_late_is_reported(tmp_path, caplog):
    late = [{"kind": "kill", "learner": 1, "at_s": 4321.0}]
    run = wb.train_virtual(tiny(2, rounds=8), tmp_path / "run", late)
    assert sum("4321" in message for message in caplog.messages) == 1
    assert run._repr_html_() == run.tape.wb._repr_html_()


def test_resume_takes_a_run_in_virtual_time(tmp_path):
    run = wb.train_virtual(tiny(2, rounds=24, checkpoint_every=8), tmp_path / "run")
    with pytest.raises(wb.ConfigError, match="detach"):
        wb.resume(run, checkpoint=1, detach=True)
    resumed = wb.resume(run, checkpoint=1, merge="mean")
    assert resumed.merges == 24
    assert resumed.digest != run.digest
    assert wb.replay(resumed).verify().bit_exact
