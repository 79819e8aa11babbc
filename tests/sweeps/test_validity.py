"""A run of a sweep is trained again exactly if one of its inputs has changed. A counter stands for the training."""

import itertools
import json
import os
import shutil
import subprocess
import sys
from contextlib import closing
from pathlib import Path

import numpy as np
import pytest

from tests.stored_inputs import HITS, changes  # noqa: F401
from tests.training.devices.test_process_setup import host  # noqa: F401
from workbench.analysis.run_sets.finding import runs_in
from workbench.analysis.run_sets.sweep_files import INPUTS, is_outdated, read_inputs, write_versioned
from workbench.config import load
from workbench.config.registry import function_of, read_part
from workbench.errors import ConfigError
from workbench.host.worker_pool import WorkerPool
from workbench.sweeps import inputs, recording, training
from workbench.sweeps.on_ray import train_on_node
from workbench.sweeps.outdated import forget_outputs
from workbench.sweeps.planning import plan_sweep
from workbench.sweeps.recording import ReadTracker, UserFiles
from workbench.sweeps.run_cache import find_uncached, specify_runs
from workbench.tape.validity import ARITHMETIC, UNKNOWN, changed_inputs, without_remarks
from workbench.training.script.file_view.copy_files import CopyFiles
from workbench.utils.environ import caller_environment, child_environment

OUT = Path("runs")


def scaled(v, w, state):
    return float(Path("helper.txt").read_text()) * (w @ v), state


def plan_of(seeds=2, **settings):
    return plan_sweep({"merge": [scaled]}, seeds=seeds, **{"data.path": "text.txt"}, **settings)


def losses(plan):
    return plan.run(OUT)["val_loss"].values.ravel().tolist()


@pytest.fixture
def change(changes, tmp_path, monkeypatch):  # noqa: F811
    """The changes of a sweep whose n-th trained run has the loss n."""
    counter = itertools.count(1)

    def trained(order, config):
        Path(order.folder).mkdir(parents=True)
        return {"val_loss": next(counter)}

    def train_runs(cells, store, *_, **options):
        for order in cells:
            monkeypatch.setattr(recording, "read_tracker", itertools.repeat(ReadTracker()).__next__)
            store(order, training.train(order))
            changes.between_runs()
        return False

    monkeypatch.chdir(tmp_path)
    monkeypatch.setattr(training, "_trained", trained)
    monkeypatch.setattr("workbench.sweeps.run_cache.train_runs", train_runs)
    monkeypatch.setattr("workbench.sweeps.plan.workload_text", lambda *_: "")
    Path("text.txt").write_text("one two three " * 900)
    changes.data = lambda: Path("text.txt").write_text("four five six " * 901)
    changes.between_runs = changes.nothing
    return changes


@pytest.mark.parametrize("name", ["comment", "arithmetic", "library", "file", "data", "devices"])
def test_each_input_in_turn(change, name):
    assert losses(plan_of()) == [1, 2]
    getattr(change, name)()
    shown = plan_of().read_results(OUT)
    assert shown["val_loss"].sum() == 3
    assert ("outdated_by" in shown.attrs) == (name not in (*HITS, "devices"))
    assert losses(plan_of(seeds=1)) == ([1] if name in HITS else [3])
    if name not in HITS:  # the other seed is kept, and no longer counts
        assert sorted(map(is_outdated, OUT.iterdir())) == [False, True, True]
        assert len(runs_in(OUT)) == plan_of().read_results(OUT)["val_loss"].count() == 1


def gained(v, w, state):
    import gain_helper

    shutil.get_terminal_size()  # a library that reads COLUMNS
    return gain_helper.GAIN * float(os.getenv("SCALE", "1")) * (w @ v), state


def test_variables_that_a_part_or_its_module_reads_are_inputs(change, monkeypatch):
    counted = training._trained

    def trained(order, config):
        function_of("aggregators", read_part(config.merge))(np.ones((1, 1)), np.ones(1), None)
        del sys.modules["gain_helper"]  # as in a new worker
        return counted(order, config)

    Path("gain_helper.py").write_text("from os import environ\nGAIN = len(environ['GAIN'])")
    monkeypatch.syspath_prepend(Path.cwd())
    monkeypatch.setattr(training, "_trained", trained)
    monkeypatch.delenv("SCALE", raising=False)
    attributes = dict(vars(os.environ))
    results = []
    for name, value in [("GAIN", "a secret"), ("COLUMNS", "7"), ("GAIN", "another secret"), ("SCALE", "1")]:
        monkeypatch.setenv(name, value)
        results += losses(plan_sweep({"merge": [gained]}, seeds=1, **{"data.path": "text.txt"}))
    assert results == [1, 1, 2, 3]
    assert vars(os.environ) == attributes
    assert not any(b"secret" in path.read_bytes() for path in OUT.rglob("*") if path.is_file())


def test_a_worker_knows_its_callers_variables(monkeypatch):
    monkeypatch.setenv("GAIN", "1")
    with closing(WorkerPool({"GAIN": "2", "ONLY_FOR_WORKERS": "3"})) as pool:
        seen = pool.run(caller_environment)
    assert (seen["GAIN"], seen.get("ONLY_FOR_WORKERS")) == ("1", None)


def test_a_scripts_variables_are_inputs_and_those_of_its_launcher_are_not(tmp_path, monkeypatch):
    code = "import os, shutil; os.environ['RANK'], 'LR' in os.environ, os.path.expandvars('$DATA'), shutil.which('sh')"
    for name in ("scratch", "folder"):
        (tmp_path / name).mkdir()
    places = {name: tmp_path / name for name in ("folder", "log")}
    with recording.recording(UserFiles(cwd=str(tmp_path))) as recorded:
        environment = child_environment() | {"RANK": "3", "PYTHONPATH": ""}
        files = CopyFiles("L0", str(tmp_path), environment, scratch=str(tmp_path / "scratch"), run=None, **places)
        with closing(files):
            subprocess.run([sys.executable, "-c", code], cwd=tmp_path, env=files.environment, check=True)
    assert {name for name in recorded if name.startswith("$")} == {"$RANK", "$LR", "$DATA"}
    monkeypatch.setenv("LR", "")
    assert changed_inputs(recorded) == ["$LR"]


def test_other_settings_faults_and_conditions_are_other_runs(change):
    losses(plan_of())
    for settings in ({"rounds": 7}, {"chaos": "mtbi=40s"}, {"faults": [{"kind": "kill", "learner": 1, "at_s": 1}]}):
        assert len(find_uncached(plan_of(**settings).cells, OUT)) == 2


def test_an_edit_that_is_taken_back_makes_its_runs_valid_again(change):
    for edit, expected in ((change.nothing, [1, 2]), (change.arithmetic, [3, 4]), (change.comment, [1, 2])):
        edit()
        assert losses(plan_of()) == expected and len(runs_in(OUT)) == 2


def test_an_edit_during_a_sweep_never_gives_mixed_results(change):
    change.between_runs = change.file
    with pytest.raises(ConfigError) as refusal:
        losses(plan_of())
    assert refusal.value.code == "conflict" and 1 not in losses(plan_of())


def test_a_copy_of_the_project_has_hits_until_its_own_file_is_edited(change, tmp_path, tmp_path_factory, monkeypatch):
    def plan(seeds):
        return plan_sweep({"merge": [scaled]}, seeds=seeds, **{"data.path": str(tmp_path / "text.txt")})

    assert losses(plan(1)) == [1]
    monkeypatch.chdir(shutil.copytree(tmp_path, tmp_path_factory.mktemp("copy") / "project"))
    assert losses(plan(2)) == [1, 2]
    Path("helper.txt").write_text("0.125")
    assert losses(plan(2)) == [3, 4]


def test_runs_of_an_earlier_release_are_kept_and_marked_once_they_are_replaced(change):
    losses(plan_of())
    for folder in list(OUT.iterdir()):
        (folder / INPUTS).unlink()
        folder.rename(f"{folder}0")  # another release has another digest
    assert losses(plan_of(seeds=1)) == [3]
    assert sorted(map(is_outdated, OUT.iterdir())) == [False, True, True]


@pytest.mark.parametrize("text", ["{", '{"format": 1, "other": []}'])
def test_a_damaged_record_is_a_miss(change, text):
    losses(plan_of())
    next(OUT.glob(f"*/{INPUTS}")).write_text(text)
    assert len(find_uncached(plan_of().cells, OUT)) == 1


@pytest.mark.parametrize("name", ["arithmetic", "data"])
def test_a_node_of_ray_must_have_the_callers_inputs(change, name, monkeypatch):
    monkeypatch.setattr(inputs, "joined_ray", lambda: None)
    cells = plan_of(seeds=1, **{"machine.accelerator": "cpu"}).cells
    assert specify_runs(cells, OUT, "ray") == specify_runs(cells, OUT)
    (order,) = specify_runs(cells, OUT, "ray").values()
    assert train_on_node(order)[0] == {"val_loss": 1}
    getattr(change, name)()
    with pytest.raises(ConfigError):
        train_on_node(order)


def test_the_number_of_devices_is_an_input_of_a_script(host):  # noqa: F811
    host("cuda", 8)
    config = load(script=["train"], learners=4)
    assert json.loads(inputs.identities_of([config])[config])["devices"].endswith(" 2 2 2 2")


SCRIPT = """
import os, early, workbench_loop, late
for name in os.listdir("shards"):
    open(os.path.join("shards", name)).read()
os.system("echo weights > best.bin")
open("best.bin").read()
open("log.txt", "a").write("step")
"""


def test_a_scripts_modules_and_data_are_inputs_and_its_outputs_are_not(tmp_path):
    (tmp_path / "shards").mkdir()
    texts = {"train.py": SCRIPT, "early.py": "DATA = 'native.h5'", "late.py": "", "native.h5": "", "shards/0": ""}
    for name, text in (texts | {"log.txt": "", "unused.txt": ""}).items():
        (tmp_path / name).write_text(text)
    with recording.recording(UserFiles(cwd=str(tmp_path))) as recorded:
        subprocess.run([sys.executable, "train.py"], cwd=tmp_path, env=child_environment(), check=True)
        (tmp_path / "late.py").write_text("EDITED = 'during the run'")
    assert changed_inputs(recorded) == [str(tmp_path / "late.py")]
    assert any(Path(path).match("numpy-*.dist-info") for path in recorded)
    for name in (*texts, "shards/1", "best.bin", "log.txt", "unused.txt"):
        (tmp_path / name).write_text("changed")
    assert {os.path.relpath(path, tmp_path) for path in changed_inputs(recorded)} == {*texts, "shards"}


def test_a_file_that_only_finished_runs_write_is_no_input_of_a_failed_one(tmp_path):
    data = {str(tmp_path / "data.h5"): "earlier"}
    results = {}
    for outcome, recorded in (("finished", data), ("diverged", data | {str(tmp_path / "model.pt"): "earlier"})):
        (tmp_path / outcome).mkdir()
        write_versioned(tmp_path / outcome / INPUTS, recorded)
        results[training.RunSpec(str(tmp_path / outcome), "", ())] = {"outcome": outcome}
    forget_outputs(results)
    assert read_inputs(tmp_path / "diverged") == data


def test_a_process_does_not_vouch_for_code_that_was_edited_since_its_start(tmp_path, monkeypatch):
    module = tmp_path / "loaded_helper.py"
    module.write_text("FACTOR = 1")
    monkeypatch.syspath_prepend(tmp_path)
    import loaded_helper  # noqa: F401

    tracker = ReadTracker()
    tracker.add_named_in("from loaded_helper import FACTOR")
    assert tracker.digests() == {str(module): UNKNOWN}
    monkeypatch.setattr(recording, "source_files", lambda: [str(module)])
    assert recording.loaded_software.__wrapped__()[ARITHMETIC] == UNKNOWN


@pytest.mark.parametrize("code", ['x = "a # b"', "x = '\"' + '#'", 'x = """\na # b\n"""', 'f(\n    """text"""\n)'])
def test_strings_are_code(code):
    assert without_remarks(f'"""It\'s a "module"."""\n{code}  # it\'s\n') == code
