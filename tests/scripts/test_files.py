"""A script's files: questions leave them alone, and all copies begin with those of the run's start."""

import os
import shutil
import subprocess
import sys
from pathlib import Path
from types import SimpleNamespace
from unittest.mock import Mock

import pytest

import workbench as wb
from tests.loop_client.fake_run import require_package
from tests.reference_libraries import PYTHON
from workbench.engine import runtime_folder
from workbench.training.checkpoint_files import initial_path
from workbench.training.script import errors, write_guard
from workbench.training.script.changed_files import path_of_others, shared_files
from workbench.training.script.copy_files import CopyFiles, scratch_folder
from workbench.training.script.run_warnings import final_warnings
from workbench.training.script.startup.workbench_files import trackers
from workbench_loop import outputs
from workbench_loop.reads import LOG_VARIABLE

FORMS = Path(__file__).with_name("file_forms.py")
RESUMES = """
import os, subprocess, sys, numpy as np, workbench_loop as wl
subprocess.run(sys.argv[1], shell=True, check=True)
sums = np.load("sums.npy") if os.path.exists("sums.npy") else np.ones(2, "float32")
print("begins with", sums.sum())
params = {"w": np.ones(2, "float32")}
learner = wl.join(params, {"w": sums})
for step in learner.steps(16):
    grads = params["w"] + np.random.normal(size=2)
    sums += grads**2
    params["w"] -= 0.1 * grads / np.sqrt(sums)
    np.save("sums.npy", sums)
    learner.step((grads**2).sum(), tokens=1)
"""
SETTINGS = {"learners": 2, "fragments": 1, "sync_interval": 3}


@pytest.fixture
def project(tmp_path):
    folder = tmp_path / "home" / "project"
    for name in ("last.txt", "../outside.txt", "data/a.txt", "steps/1/weights.txt", "steps/2/weights.txt"):
        (folder / name).parent.mkdir(parents=True, exist_ok=True)
        (folder / name).write_text(name)
    (folder / "latest").symlink_to("steps/2")
    return folder


def contents(project):
    return {path: (path.lstat().st_mode, path.is_file() and path.read_bytes()) for path in project.parent.rglob("*")}


def form(name, project, python=sys.executable):
    return [python, str(FORMS), name, str(project)]


def alone(name, project):
    twin = shutil.copytree(project.parent, project.parents[1] / f"alone-{name}", symlinks=True) / project.name
    return subprocess.check_output(form(name, twin), cwd=twin, text=True)


def in_copy(command, project, label="L0", variables=None, then=CopyFiles.close, **place):
    """Return the output of a command that has a copy's view."""
    folder = project.parents[1] / label
    folder.mkdir(exist_ok=True)
    scratch = scratch_folder()
    environment = os.environ | {"PYTHONPATH": ""} | (variables or {})
    try:
        files = CopyFiles(label, str(project), environment, scratch=scratch, folder=folder, log=folder / "log", **place)
        cwd = files.first_folder(command)
        output = subprocess.check_output(files.guarded(command), cwd=cwd, env=files.environment, text=True)
        then(files)
        return output
    finally:
        shutil.rmtree(scratch)


@pytest.mark.parametrize("has_guard", [True, False])
@pytest.mark.parametrize("name", ["saves", "edits", "cleans", "workers"])
def test_a_question_sees_what_the_script_alone_does_and_changes_nothing(project, name, has_guard, monkeypatch):
    if not has_guard:
        monkeypatch.setattr(write_guard, "is_available", lambda: False)
    before = contents(project)
    assert in_copy(form(name, project), project) == alone(name, project)
    assert contents(project) == before


@pytest.mark.usefixtures("real_processes")
@pytest.mark.parametrize("name", ["arrays", "orbax", "pytorch"])
def test_native_libraries_read_back_what_they_save_in_a_question(project, name):
    python = sys.executable
    if name == "pytorch":
        require_package(PYTHON, "tensorboard")
        python = PYTHON
    before = contents(project)
    assert in_copy(form(name, project, python), project) == "2.0\n"
    assert contents(project) == before


@pytest.mark.parametrize("name", ["saves", "cleans"])
def test_a_run_writes_in_place_but_later_copies_and_questions_see_its_start(project, name, tmp_path):
    run = tmp_path / "run"
    start = alone("look", project)
    end = alone(name, project)
    assert in_copy(form(name, project), project, run=run) == end
    assert end.endswith(subprocess.check_output(form("look", project), cwd=project, text=True))
    assert in_copy(form("look", project), project, run=run) == start
    after_run = contents(project)
    assert in_copy(form("look", project), project, source=run) == start
    assert in_copy(form(name, project), project, source=run) == end
    assert contents(project) == after_run
    assert not shared_files(run)


def test_a_second_copy_gets_through_the_same_start_and_the_file_that_both_write_is_named(project, tmp_path):
    run = tmp_path / "run"
    end = alone("cleans", project)
    assert [in_copy(form("cleans", project), project, label, run=run) for label in ("L0", "L1")] == [end, end]
    assert shared_files(run) == [str(project / "steps/9/weights.txt")]
    assert path_of_others(run, "L1", "File exists: 'steps/9'", str(project)) == str(project / "steps/9")


def test_a_copy_of_a_sweep_keeps_its_files_in_its_own_folder(project, tmp_path):
    before = contents(project)
    variables = {LOG_VARIABLE: str(tmp_path / "reads")}
    output = in_copy(form("saves", project), project, variables=variables, run=tmp_path / "run")
    assert output == alone("saves", project)
    assert contents(project) == before
    assert (tmp_path / "L0/files/last.txt").read_text() == "last.txt+"


def test_a_run_keeps_the_data_that_its_first_copy_has_prepared_and_replaces_nothing(project):
    before = contents(project)
    in_copy(form("downloads", project), project, then=CopyFiles.keep_prepared_data)
    assert contents(project).items() >= before.items()
    assert {path.name for path in contents(project).keys() - before} == {"corpus", "train.txt", "valid.txt"}


def test_without_a_guard_a_runs_outputs_are_private_and_another_change_is_named(project, tmp_path, monkeypatch, caplog):
    monkeypatch.setattr(write_guard, "is_available", lambda: False)
    initial_path(tmp_path).parent.mkdir(parents=True)
    initial_path(tmp_path).touch()
    os.utime(project / "data/a.txt", (0, 0))
    (project / "last.txt").write_text("of the run")
    in_copy(["/bin/sh", "-c", "echo > last.txt; echo > data/a.txt"], project, source=tmp_path)
    assert (project / "last.txt").read_text() == "of the run"
    assert [record.args for record in caplog.records] == [(str(project / "data/a.txt"),)]


def test_a_script_that_resumes_restarts_and_replays_from_the_runs_start(project, tmp_path, monkeypatch):
    monkeypatch.chdir(project)
    Path("train.py").write_text(RESUMES)
    kill = [{"kind": "kill", "learner": 1, "at_merge": 2, "down_s": 0.2}]
    run = wb.train_virtual(out=tmp_path / "run", faults=kill, script=[sys.executable, "train.py", "true"], **SETTINGS)
    assert (run.path / "logs/script-L1.log").read_text().count("begins with 2.0\n") == 2
    assert any(str(project / "sums.npy") in line for line in final_warnings(run.path, run.tape))
    before = contents(project)
    assert wb.replay(run.path).bit_exact
    assert contents(project) == before


@pytest.mark.parametrize("has_guard", [True, False])
def test_a_script_whose_shell_overwrites_a_file_trains_and_its_replay_is_refused(project, monkeypatch, has_guard):
    if not has_guard:
        monkeypatch.setattr(write_guard, "is_available", lambda: False)
    monkeypatch.chdir(project)
    Path("train.py").write_text(RESUMES)
    script = [sys.executable, "train.py", f"echo $$ > {project}/last.txt"]
    run = wb.train_virtual(out=project.parents[1] / "run", script=script, **SETTINGS)
    assert "begins with 2.0\n" in (run.path / "logs/script-L0.log").read_text()
    before = contents(project)
    with pytest.raises(errors.ScriptError, match=r"last\.txt") as raised:
        wb.replay(run.path).verify()
    assert raised.value.code == errors.WRITES
    assert contents(project) == before


def test_a_script_whose_shell_needs_a_folder_that_python_has_made_trains(project, tmp_path, monkeypatch):
    monkeypatch.chdir(project)
    Path("train.py").write_text(f"import os; os.makedirs('new', exist_ok=True){RESUMES}")
    script = [sys.executable, "train.py", f"cp last.txt {project}/new/copy.txt"]
    wb.train_virtual(out=tmp_path / "run", script=script, **SETTINGS)
    assert Path("new/copy.txt").read_text() == "last.txt"


def test_the_start_of_another_run_leaves_the_folder_of_an_old_copy(tmp_path, monkeypatch):
    made = Path(scratch_folder())
    scratch = Path(shutil.move(made, tmp_path))
    os.utime(scratch, (0, 0))
    monkeypatch.setattr(runtime_folder, "roots", lambda: [tmp_path])
    assert runtime_folder.RuntimeFolder.sweep() == []


def test_a_question_reaches_no_server_of_a_tracker(monkeypatch):
    monkeypatch.setenv("MLFLOW_ALLOW_FILE_STORE", "false")
    wandb = SimpleNamespace(init=lambda **options: options)
    trackers.disable_wandb(wandb)
    assert wandb.init(mode="online", project="p") == {"mode": "disabled", "project": "p"}
    utils = SimpleNamespace(_resolve_tracking_uri=str)
    trackers.keep_mlflow_local("/scratch", utils)
    assert set(map(utils._resolve_tracking_uri, ["http://localhost", "databricks"])) == {"file:///scratch/mlruns"}
    assert utils._resolve_tracking_uri("sqlite:///mlflow.db") == "sqlite:///mlflow.db"


def test_a_copy_that_exits_finishes_all_trackers_even_if_one_fails(monkeypatch):
    wandb = Mock()
    mlflow = Mock(active_run=Mock(side_effect=["nested", "parent", None]))
    writer = type("SummaryWriter", (), {"close": Mock(side_effect=RuntimeError)})()
    monkeypatch.setitem(sys.modules, "wandb", wandb)
    monkeypatch.setitem(sys.modules, "mlflow", mlflow)
    monkeypatch.setattr(outputs, "gc", SimpleNamespace(get_objects=lambda: [writer]))
    outputs.finish_outputs()
    writer.close.assert_called_once()
    wandb.finish.assert_called_once_with(exit_code=0)
    assert mlflow.end_run.call_count == 2
