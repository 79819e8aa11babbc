"""A script's files: questions and sweeps leave them alone, and all copies begin with those of the run's start."""

import json
import os
import shutil
import subprocess
import sys
import tempfile
from pathlib import Path
from types import SimpleNamespace
from unittest.mock import Mock

import pytest

import workbench as wb
from workbench.engine import runtime_folder
from workbench.sweeps import training
from workbench.sweeps.planning import plan_sweep
from workbench.sweeps.recording import UserFiles, recording
from workbench.sweeps.run_cache import specify_runs
from workbench.tape.validity import changed_inputs
from workbench.training.checkpoints.checkpoint_files import initial_path
from workbench.training.script import errors, reaper
from workbench.training.script.environment import CLIENT_PATH
from workbench.training.script.file_view import write_guard
from workbench.training.script.file_view.changed_files import denied_paths, path_of_others, shared_files
from workbench.training.script.file_view.copy_files import CopyFiles, scratch_folder
from workbench.training.script.file_view.unguarded import FolderWatch
from workbench.training.script.startup.workbench_files import trackers, views
from workbench_loop import trackers as client_trackers
from workbench_loop.file_reads import LOG_VARIABLE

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
NATIVE = """
import io, os, sqlite3, sys, numpy as np, workbench_loop as wl
params = {"w": np.ones(2, "float32")}
learner = wl.join(params)
for step in learner.steps(6):
    params["w"] *= 0.9
    learner.step(1.0, tokens=1)
    os.system("rm -f steps/*/weights.txt")
exec(sys.argv[1])
"""
WRITERS = {
    "last.txt": "os.system('cp train.py last.txt')",
    "data/a.txt": "import pyarrow.parquet as pq, pyarrow as pa; pq.write_table(pa.table({}), 'data/a.txt')",
    "raw.bin": "io.FileIO(os.path.abspath('raw.bin'), 'w').write(b'raw')",
    "losses.db": "sqlite3.connect('file:losses.db', uri=True).execute('create table losses (loss)')",
}
"""Code that changes a file past Python's `open`, by the name of the file."""
ON_LINUX = pytest.mark.skipif(sys.platform != "linux", reason="needs Linux")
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


def form(name, project):
    return [sys.executable, str(FORMS), name, str(project)]


def alone(name, project):
    twin = shutil.copytree(project.parent, project.parents[1] / f"alone-{name}", symlinks=True) / project.name
    return subprocess.check_output(form(name, twin), cwd=twin, text=True)


def output_of(command, files, scratch):
    cwd = files.first_folder(command)
    if not files.guarded_view:
        return subprocess.check_output(files.guarded(command), cwd=cwd, env=files.environment, text=True)
    order = {"command": command, "cwd": cwd, "environment": files.environment, "guarded_view": files.guarded_view}
    order |= {"scratch": "", "tracking_file": "", "notice_file": f"{scratch}/notice", "log": "", "keys": []}
    guarded = files.guarded([sys.executable, "-P", reaper.__file__])
    with subprocess.Popen(guarded, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True) as process:
        print(json.dumps(order), file=process.stdin, flush=True)
        output = process.stdout.read()
    assert process.returncode == 0
    return output


def place_of(kind, tmp_path, **variables):
    """Return the arguments of `in_copy` for a kind of view."""
    if kind == views.SWEEP:
        variables[LOG_VARIABLE] = str(tmp_path / "reads")
    return {"run": None if kind == views.QUESTION else tmp_path / "run", "variables": variables}


def times(project):
    return {path: path.lstat().st_ctime_ns for path in project.parent.rglob("*")}


def in_copy(command, project, label="L0", variables=None, then=CopyFiles.close, **place):
    """Return the output of a command that has a copy's view."""
    folder = project.parents[1] / label
    folder.mkdir(exist_ok=True)
    scratch = scratch_folder()
    environment = os.environ | {"PYTHONPATH": ""} | (variables or {})
    try:
        files = CopyFiles(label, str(project), environment, scratch=scratch, folder=folder, log=folder / "log", **place)
        output = output_of(command, files, scratch)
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


def test_native_libraries_read_back_what_they_save_in_a_question(project):
    before = contents(project)
    assert in_copy(form("arrays", project), project) == "2.0\n"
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


@ON_LINUX
@pytest.mark.parametrize("kind", [views.QUESTION, views.SWEEP])
def test_native_code_changes_private_versions_by_relative_paths(project, tmp_path, kind):
    (project / "empty.db").touch()
    (project / "../notes").mkdir()
    (project / "../notes/n.txt").write_text("note")
    before = contents(project), times(project)
    assert in_copy(form("native", project), project, **place_of(kind, tmp_path)) == alone("native", project)
    assert (contents(project), times(project)) == before


@ON_LINUX
def test_native_changes_by_absolute_paths_are_denied_and_noted(project, tmp_path):
    before = contents(project), times(project)
    programs = {"last.txt": "chmod 0", "data/a.txt": "touch", "steps/1/weights.txt": "rm", "new": "mkdir"}
    shell = ";".join(f"{program} {project}/{name} || echo denied" for name, program in programs.items())
    assert in_copy(["sh", "-c", shell], project) == "denied\n" * len(programs)
    assert denied_paths(tmp_path / "L0" / views.DENIAL_LOG) == [str(project / name) for name in programs]
    assert (contents(project), times(project)) == before


@ON_LINUX
def test_in_the_loop_native_code_gets_only_new_files_by_absolute_paths(project, tmp_path):
    before = contents(project)
    shell = f"cp last.txt {project}/data/new.txt; cat data/new.txt; cp data/a.txt {project}/last.txt; cat last.txt"
    assert in_copy(["sh", "-c", shell], project, **place_of(views.SWEEP, tmp_path)) == "last.txt" * 2
    assert denied_paths(tmp_path / "L0" / views.DENIAL_LOG) == [str(project / "last.txt")]
    assert contents(project) == before


@ON_LINUX
def test_native_writes_are_private_with_a_temporary_folder_in_memory(project, monkeypatch):
    monkeypatch.setattr(tempfile, "tempdir", "/dev/shm")
    before = contents(project)
    assert in_copy(["sh", "-c", "chmod +x data/a.txt; echo new > last.txt; cat last.txt"], project) == "new\n"
    assert contents(project) == before


@ON_LINUX
def test_a_script_can_ask_git_about_its_source(project, tmp_path):
    subprocess.run("git init -qb trunk && git add . && touch last.txt", shell=True, cwd=project, check=True)
    before = contents(project)
    # Git LFS makes such a folder.
    shell = f"(git status && git -C {project} status) > /dev/null && mkdir .git/lfs && git branch --show-current"
    assert in_copy(["sh", "-c", shell], project, **place_of(views.SWEEP, tmp_path)) == "trunk\n"
    assert denied_paths(tmp_path / "L0" / views.DENIAL_LOG) == []
    assert contents(project) == before


def test_the_copies_of_a_sweep_share_a_cache_that_did_not_exist(project, tmp_path):
    place = place_of(views.SWEEP, tmp_path, HF_HOME=str(tmp_path / "new/hf"))
    in_copy(["sh", "-c", "mkdir -p $HF_HOME/hub && echo weights > $HF_HOME/hub/model"], project, **place)
    assert in_copy(["sh", "-c", "cat $HF_HOME/hub/model"], project, "L1", **place) == "weights\n"


@pytest.fixture
def native_sweep(project, monkeypatch):
    """Return a function that plans a sweep of one run, whose script ends with some lines of code."""
    monkeypatch.chdir(project)
    Path("train.py").write_text(NATIVE)
    for name in WRITERS:
        Path(name).touch()

    def plan(*lines):
        script = [sys.executable, "train.py", "\n".join(lines)]
        return plan_sweep({"merge": ["mean"]}, seeds=1, script=script, **SETTINGS | {"learners": 1})

    return plan


@pytest.mark.parametrize("has_guard", [pytest.param(True, marks=ON_LINUX), False])
def test_a_sweep_stops_at_a_write_that_cannot_be_private(project, tmp_path, native_sweep, monkeypatch, has_guard):
    monkeypatch.setattr(write_guard, "is_available", lambda: has_guard)
    # A periodic check could fall between two of the writes, and rightly stop the script there.
    monkeypatch.setattr(FolderWatch, "is_due", False)
    before = contents(project)
    plan = native_sweep(*WRITERS.values(), f"io.FileIO('{project}/raw.bin', 'r+')")
    (order,) = specify_runs(plan.cells, tmp_path / "sweep").values()
    with pytest.raises(errors.FilesAtRisk) as raised:
        training.train(order)
    assert raised.value.code == errors.WRITES
    after = contents(project)
    changed = {str(path.relative_to(project)) for path in before if before[path] != after.get(path)}
    assert changed == (set() if has_guard else {"last.txt", "data/a.txt", "raw.bin"})
    assert all(str(project / name) in str(raised.value) for name in {"raw.bin", *changed})
    assert LOG_VARIABLE not in os.environ


def test_a_change_between_the_stop_of_a_sweep_and_the_end_of_its_script_is_named(project, caplog):
    watch = FolderWatch(str(project), arguments=[], writable=[])
    (project / "last.txt").write_text("the first change")
    with pytest.raises(errors.FilesAtRisk, match=r"last\.txt"):
        watch.refuse_changes()
    (project / "data/a.txt").write_text("the second change")
    watch.warn_of_changes()
    assert [record.args for record in caplog.records] == [(str(project / "data/a.txt"),)]


def test_the_trial_of_a_sweep_is_not_repeated_on_the_real_files(project, tmp_path, native_sweep):
    Path("train.py").write_text(RESUMES)
    before = contents(project)
    (order,) = specify_runs(native_sweep(f"echo > {project}/last.txt").cells, tmp_path / "sweep").values()
    with pytest.raises(errors.ScriptError, match=r"last\.txt") as raised:
        training.check_run(order)
    assert raised.value.code == errors.WRITES
    assert contents(project) == before


@pytest.mark.parametrize("kind", [views.RUN, views.QUESTION, views.SWEEP])
def test_only_caches_are_shared_and_no_run_keeps_a_token(project, tmp_path, kind):
    names = ["hf/hub/model", "torch/hub/model", "hf/ckpt/last", "torch/last", "hf/token"]
    for name in names:
        (project / name).parent.mkdir(parents=True, exist_ok=True)
        (project / name).write_text("old")
    names.insert(0, "hf/datasets/table")
    code = f"import os; os.makedirs('hf/datasets', exist_ok=True); [open(name, 'w').write('new') for name in {names}]"
    place = place_of(kind, tmp_path, HF_HOME=str(project / "hf"), TORCH_HOME="~/torch", HOME=str(project))
    in_copy([sys.executable, "-c", code], project, **place)
    changed = [name for name in names if (project / name).read_text() == "new"]
    assert changed == (names if kind == views.RUN else names[:3])
    assert list(tmp_path.rglob("token")) == [project / "hf/token"]


def test_repeated_reads_follow_every_change_of_the_copy(project, tmp_path):
    (project / "data/link").symlink_to(project / "last.txt")
    twin = shutil.copytree(project, tmp_path / "twin", symlinks=True)
    (twin / "data/link").unlink()
    (twin / "data/link").symlink_to(twin / "last.txt")
    expected = subprocess.check_output(form("rereads", twin), cwd=twin, text=True)
    assert in_copy(form("rereads", project), project, **place_of(views.QUESTION, tmp_path)) == expected


def test_a_sweep_records_what_its_loaders_read_through_links(project, tmp_path):
    code = """
import os, shutil, workbench_loop
assert not shutil.rmtree.avoids_symlink_attacks
os.symlink("steps/1", "private")
if not os.fork():
    for path in ("data/a.txt", "latest/weights.txt", "private/weights.txt", "../outside.txt"):
        open(path).read()
    os._exit(0)
os.wait()
"""
    with recording(UserFiles(cwd=str(project))) as inputs:
        in_copy([sys.executable, "-c", code], project, variables={"PYTHONPATH": str(CLIENT_PATH)}, run=tmp_path / "run")
    assert not changed_inputs(inputs)
    for name in ("data/a.txt", "steps/1/weights.txt", "../outside.txt", "last.txt"):
        (project / name).write_text("changed")
    (project / "latest").unlink()
    (project / "latest").symlink_to("steps/1")
    changed = {os.path.relpath(path, project) for path in changed_inputs(inputs)}
    assert changed == {"data/a.txt", "latest/weights.txt", "steps/1/weights.txt", "../outside.txt"}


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


def test_a_script_whose_shell_overwrites_a_file_trains_and_its_replay_is_refused(project, monkeypatch):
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


def test_the_start_of_another_run_leaves_the_folder_of_an_old_copy(tmp_path, monkeypatch):
    made = Path(scratch_folder())
    scratch = Path(shutil.move(made, tmp_path))
    os.utime(scratch, (0, 0))
    monkeypatch.setattr(runtime_folder, "roots", lambda: [tmp_path])
    assert runtime_folder.RuntimeFolder.sweep() == []


def test_a_question_reaches_no_server_of_a_tracker(monkeypatch):
    monkeypatch.setenv("MLFLOW_ALLOW_FILE_STORE", "false")
    wandb = SimpleNamespace(init=lambda **options: options)
    trackers.override_wandb(wandb, mode="disabled")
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
    monkeypatch.setattr(client_trackers, "gc", SimpleNamespace(get_objects=lambda: [writer]))
    client_trackers.finish_outputs()
    writer.close.assert_called_once()
    wandb.finish.assert_called_once_with(exit_code=0)
    assert mlflow.end_run.call_count == 2


@pytest.mark.skipif(sys.platform != "linux", reason="needs Linux")
@pytest.mark.parametrize(("version", "is_used"), [(0, False), (1, False), (2, True)])
def test_a_landlock_that_denies_renames_between_folders_is_not_used(version, is_used, monkeypatch):
    monkeypatch.setattr(write_guard, "_landlock_version", lambda: version)
    assert write_guard.is_available.__wrapped__() is is_used
