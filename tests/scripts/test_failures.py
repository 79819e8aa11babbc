"""Scripts that cannot train, in virtual time: one line with the cause and a log, and no process left."""

import sys
import tempfile
from pathlib import Path

import pytest

import workbench as wb
from tests.loop_client.fake_run import write_script
from tests.scripts.runs import SMALL, command, copies
from workbench.protocol.same_data import SAME_DATA
from workbench.training.script import errors
from workbench.virtual.results import RunFailed


@pytest.fixture(autouse=True)
def _kept_logs_in_tmp_path(tmp_path, monkeypatch):
    scratch = tmp_path / ("too long for the path of a socket" * 3)
    scratch.mkdir()
    monkeypatch.setattr(tempfile, "tempdir", str(scratch))


def failure_of(tmp_path, script, **settings):
    with pytest.raises(errors.ScriptError) as raised:
        wb.train_virtual(out=tmp_path / "run", script=script, **SMALL, **settings)
    line = str(raised.value)
    assert "\n" not in line
    assert Path(line.rpartition("its log: ")[2]).is_file()
    assert not copies()
    return raised.value


@pytest.mark.parametrize(
    ("flaw", "code", "named"),
    [
        ("exits_before_join", errors.NEVER_JOINED, "workbench_loop.join"),
        ("raises", errors.RAISED, "ZeroDivisionError: in step 4"),
        ("ends", errors.ENDED, "learner.steps"),
        ("evaluate_raises", errors.RAISED, "OSError: no validation set"),
    ],
)
def test_a_script_that_fails_is_named_with_its_cause(tmp_path, flaw, code, named):
    words = [] if flaw == "evaluate_raises" else ["--blind"]
    error = failure_of(tmp_path, command("--flaw", flaw, *words))
    assert error.code == code
    assert named in str(error)
    assert "never returns from join" not in str(error)


def test_an_evaluation_that_uses_a_name_from_after_join_is_told_to_define_it_earlier(tmp_path):
    source = """
        params = {name: np.ones(2, np.float32) for name in "abcd"}
        learner = wl.join(params, evaluate=lambda _: defined_later)
        defined_later = 1.0
        for _ in learner.steps(20):
            learner.step(np.random.rand(), 1)
    """
    error = failure_of(tmp_path, [sys.executable, str(write_script(tmp_path, source))])
    assert "'defined_later' is not defined; this copy never returns from join" in str(error)


def test_a_copy_with_other_tensors_is_refused_by_the_tensors_name(tmp_path):
    error = failure_of(tmp_path, command("--flaw", "other_shape", "--only", "L0", "--blind"))
    assert error.code == errors.DIFFERS
    assert "second" in str(error)


def test_a_command_that_does_not_exist_makes_no_run(tmp_path):
    error = failure_of(tmp_path, ["no-such-python", "train.py"])
    assert error.code == errors.NEVER_JOINED
    assert "no-such-python" in str(error)
    assert not (tmp_path / "run").exists()


def test_a_script_that_never_joins_is_ended_at_its_limit(tmp_path):
    error = failure_of(tmp_path, command("--flaw", "never_joins"), **{"script.startup_limit_s": 0.25})
    assert error.code == errors.NEVER_JOINED


def test_a_script_that_hangs_is_ended_at_its_limit(tmp_path):
    error = failure_of(tmp_path, command("--flaw", "hangs", "--blind"), **{"script.step_limit_s": 1.0})
    assert error.code == errors.HUNG


@pytest.mark.parametrize("words", [[], ["--no-batch"]], ids=["batches", "losses"])
def test_learners_with_the_same_data_stop_the_run(tmp_path, monkeypatch, words):
    monkeypatch.setattr("workbench.training.programs.check_distinct_inputs", lambda program: None)
    with pytest.raises(RunFailed) as raised:
        wb.train_virtual(out=tmp_path / "run", script=command("--flaw", "same", "--blind", *words), **SMALL)
    assert raised.value.outcome == SAME_DATA
    assert raised.value.run.merges < 5
    assert not list(tmp_path.rglob("final.npz"))
    assert not copies()
