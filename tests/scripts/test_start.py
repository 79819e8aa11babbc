"""All copies of a script, and all runs of a sweep, begin where the first copy began."""

import json
import logging
import subprocess
import sys
import tempfile
from copy import replace
from pathlib import Path

import numpy as np
import pytest

import workbench as wb
from tests.loop_client.fake_run import environment
from workbench.analysis.run_sets.sweep_files import RESULT
from workbench.config import load
from workbench.engine.remote.script_comparison import ScriptFacts, require_same_start, script_differences
from workbench.protocol.records import Kind
from workbench.sweeps.starts import SharedStarts
from workbench.tape.checkpoints.weights import stored_weights
from workbench.training.script.errors import ScriptError
from workbench.virtual.train import prepare_program
from workbench_loop.plan import SECOND_REVISION, CopyPlan, LoopShape, LoopStart, StartState
from workbench_loop.rank_states import require_rank_count, select_rank_state
from workbench_loop.state import LoopRefusal

SCRIPT = Path(__file__).with_name("resuming.py")
ALONE = {"learners": 1, "method": "local_sgd", "sync_interval": 2}
START = StartState("moments", "others", [0], {})
FACTS = ScriptFacts(["python", "/a/train.py", "--lr", "1"], {"/a/train.py": "1"}, LoopShape(9), LoopStart(), START)


@pytest.fixture(autouse=True)
def _in_tmp_path(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    monkeypatch.setattr(tempfile, "tempdir", str(tmp_path))  # the log of a failure stays


def command(words):
    return [sys.executable, str(SCRIPT), *words.split()]


def save(done):
    np.savez("last.npz", done=done, w=np.full(4, done, np.float32), momentum=done * np.arange(4, dtype=np.float32))


def first_copy(words, **settings):
    return prepare_program(load(script=command(words), **ALONE | settings))


def steps_in(run):
    return [record for record in run.tape.wb.records() if record.kind == Kind.STEP_ENDED and record.tokens]


def test_a_resumed_script_goes_on_as_it_does_alone():
    save(4)
    subprocess.run(command("steps 10"), check=True, env=environment())
    with np.load("last.npz") as checkpoint:
        expected = checkpoint["w"]
    save(4)
    run = wb.train_virtual(out="run", script=command("steps 10"), **ALONE)
    for name in ("number", "shown"):
        assert [step.detail["measures"][name] for step in steps_in(run)] == list(range(4, 10))
    start = run.tape.attrs["script"]["start"]  # later releases compare their copies with these digests
    assert (start["moments"], start["others"]) == ("e95c81d0bed92d0c", "c5d15a986035438c")
    np.testing.assert_allclose(stored_weights(run.path).params["w"], expected, atol=1e-6)
    assert not run.tape.attrs["script"]["warnings"]
    with pytest.raises(ScriptError, match=r"last\.npz"):  # nothing is left
        first_copy("steps 10")


def test_a_resumed_script_that_counts_from_0_again_is_refused():
    save(4)
    with pytest.raises(ScriptError, match=r"range\(done, 10\)"):
        first_copy("count 10")


def test_the_runs_of_a_seed_share_their_weights_or_the_sweep_names_the_file(caplog):
    starts = SharedStarts()

    def check(name, **settings):
        program = first_copy("steps 10", **settings)
        program.keep_start(Path(name))
        Path(name, RESULT).touch()
        starts.check(program.config, Path(name))
        return program.description.weights_digest

    assert check("first") == check("arm", sync_interval=5) != check("seed", seed=1)
    assert not [record for record in caplog.records if record.levelno == logging.WARNING]
    save(4)
    with pytest.raises(wb.ConfigError, match=r"last\.npz"):
        check("later")
    assert {path.parent.name for path in Path().glob(f"*/{RESULT}")} == {"arm", "seed"}


@pytest.mark.parametrize(
    ("changes", "kinds"),
    [
        ({"command": ["env/python", "train.py", "--lr", "1"], "modules": {"/b/train.py": "1"}}, []),
        ({"loop": None, "start": None}, []),
        ({"modules": {"/a/train.py": "2"}}, ["code"]),
        ({"command": ["python", "/a/train.py"], "shape": LoopShape(8)}, ["arguments", "length"]),
        ({"start": replace(START, moments="loaded")}, ["opt_state"]),
    ],
)
def test_differences_of_a_standalone_learners_script(changes, kinds):
    learner = replace(FACTS, **changes)
    require_same_start(FACTS, learner)
    assert list(script_differences(FACTS, learner)) == kinds


@pytest.mark.parametrize(("first", "schedule"), [(4, 0), (0, 4)])
def test_a_standalone_learner_that_has_resumed_from_elsewhere_is_refused(first, schedule):
    start = replace(START, schedules=[schedule], files={"/b/last.pt": "1"})
    with pytest.raises(wb.ConfigError, match=r"/b/last\.pt"):
        require_same_start(FACTS, replace(FACTS, loop=LoopStart(first), start=start))


def test_only_a_divided_optimiser_needs_the_same_number_of_ranks():
    own = {"optimizer": {}, "leaves": 1, "carried": {}}
    carried_apart = {"ranks": [[own, [0, 1]], [own, [0, 2]]]}
    require_rank_count(carried_apart, 3)
    assert [select_rank_state(carried_apart, [7, 8, 9], rank)[1] for rank in range(3)] == [[7, 8], [7, 9], [7, 8]]
    with pytest.raises(LoopRefusal) as refusal:
        require_rank_count({"ranks": [[own, [0, 1]], [own, [2, 1]]]}, 3)
    assert refusal.value.code == "other_optimizer"


def test_an_older_client_gets_no_field_that_it_lacks():
    assert json.loads(CopyPlan(is_trial=True).to_json()).keys() == {"revision", "shape", "is_trial"}
    assert json.loads(CopyPlan(SECOND_REVISION).to_json()).keys() == {"revision", "shape"}
