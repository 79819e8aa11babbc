"""A script's run in virtual time: training, rejoin, replay, resume, what-if, and its end."""

import re
import shutil

import numpy as np
import pytest

import workbench as wb
from tests.scripts.runs import DILOCO, SCRIPT, SMALL, assert_ended_once_on_final_weights, command, copies, steps_of
from workbench.algorithms.rng import sub_seed
from workbench.cli.main import main
from workbench.config.script_folder import MOVED_VARIABLE
from workbench.protocol.records import Kind, learner_of
from workbench.tape.checkpoints.weights import stored_weights
from workbench.training.script.start import stored_params

KILL = [{"kind": "kill", "learner": 1, "at_merge": 9, "down_s": 0.3}]


@pytest.fixture(scope="module")
def killed(tmp_path_factory):
    out = tmp_path_factory.mktemp("script") / "run"
    return wb.train_virtual(out=out, faults=KILL, script=command("--unseeded"), checkpoint_every=12, **SMALL)


def test_a_script_learns_and_leaves_no_process(killed):
    losses = killed.tape["evals"]["loss"].values
    assert killed.merges == SMALL["rounds"]
    assert losses[-1] < 0.5 * losses[0]
    assert not copies()


def test_the_code_after_the_loop_runs_once_on_the_final_weights(killed):
    assert_ended_once_on_final_weights(killed.path)
    assert (killed.path / "script" / "final").is_symlink()


def test_a_joiner_has_a_peers_opt_state_and_the_global_step(killed):
    peer = steps_of(killed.path, "L0")
    steps = steps_of(killed.path, "L1")
    rejoined = next(step for step in steps if step["pid"] != steps[0]["pid"])
    assert rejoined["before"] in {step["after"] for step in peer}
    assert rejoined["step"] > rejoined["n"]
    records = [r for r in killed.tape.wb.records() if r.kind == Kind.STEP_ENDED]
    for record in records:
        assert record.detail["measures"]["learning_rate"] == 0.05 / (1 + 0.01 * record.global_step)
    made = [(learner_of(record.process), record.step) for record in records]
    assert len(made) == len(set(made))


def test_a_replay_is_bit_exact_and_leaves_the_scripts_files_alone(killed):
    before = {path: path.read_bytes() for path in killed.path.glob("script/*/*")}
    assert wb.replay(killed.path).bit_exact
    assert before == {path: path.read_bytes() for path in killed.path.glob("script/*/*")}
    assert not copies()


def test_a_what_if_without_the_kill_leaves_no_copy_and_replays(killed, tmp_path):
    answer = wb.what_if(killed.path, without=["kill"], seeds=2, out=tmp_path / "answer")
    assert not copies()
    assert not list(tmp_path.rglob("final.npz"))
    assert wb.replay(answer.runs[0]).bit_exact


def test_a_what_if_on_the_learning_rate_reaches_the_script(killed, tmp_path):
    child = wb.what_if(killed.path, {"inner.learning_rate": 0.5}, out=tmp_path / "answer").runs[0]
    rates = [wb.open_tape(run)["steps"]["learning_rate"].values for run in (child, killed.path)]
    np.testing.assert_allclose(rates[0], 0.5 * rates[1], rtol=1e-6)


def test_diloco_equals_a_plain_implementation(tmp_path):
    outer = {"outer_learning_rate": 0.7, "outer_momentum": 0.9}
    run = wb.train_virtual(out=tmp_path / "run", script=command("--blind"), **DILOCO, **outer)
    assert not run.tape["evals"].sizes["eval"]
    assert not (run.path / "script" / "evaluator").exists()

    def as_matrix(params):
        return np.vstack([params["first"], params["second"], params["bias"]]).astype(np.float64)

    theta = as_matrix(stored_params(run.path))
    truth = np.linspace(-1, 1, 24).reshape(8, 3)
    velocity = np.zeros_like(theta)
    momenta = np.zeros((2, *theta.shape))
    for first in range(0, 30, 5):
        local = np.stack([theta, theta])
        for learner, step in np.ndindex(2, 5):
            seed = sub_seed(0, "script", learner, first + step + 1) % 2**32
            x = np.random.default_rng(seed).standard_normal((16, 8), np.float32)
            inputs = np.c_[x, np.ones(16)]
            momenta[learner] = 0.5 * momenta[learner] + inputs.T @ (inputs @ local[learner] - x @ truth) / 16
            local[learner] -= 0.05 / (1 + 0.01 * (first + step)) * momenta[learner]
        outer_gradient = theta - local.mean(axis=0)
        velocity = 0.9 * velocity + outer_gradient
        theta = theta - 0.7 * (outer_gradient + 0.9 * velocity)
    np.testing.assert_allclose(as_matrix(stored_weights(run.path).params), theta, atol=1e-6, rtol=0)


def test_a_replay_names_the_first_step_that_differs_and_a_changed_file(tmp_path):
    script = shutil.copy(SCRIPT, tmp_path / "train.py")
    run = wb.train_virtual(out=tmp_path / "run", script=command("--flaw", "random", "--blind", script=script), **DILOCO)
    script.write_text(script.read_text() + "# edited\n")
    report = wb.replay(run.path).report
    assert not report.bit_exact
    assert report.difference.what == "loss of local step 3"
    assert str(script) in report.environment[0]


def test_a_run_with_a_budget_shows_its_tokens_and_replays_after_its_script_has_moved(tmp_path, monkeypatch, capsys):
    before = tmp_path / "before"
    after = tmp_path / "after"
    run = tmp_path / "run"
    before.mkdir()
    script = command("--blind", script=shutil.copy(SCRIPT, before / "train.py"))
    settings = [f"--set={key}={value}" for key, value in {"learners": 1, "fragments": 3, "script.cwd": before}.items()]
    monkeypatch.setattr("workbench.utils.progress.LINE_S", 0.0)
    assert main(["train", "--clock=virtual", "--until=tokens=400", f"--out={run}", *settings, "--", *script]) == 0
    assert set(re.findall(r"tokens \d+/(\S+)", capsys.readouterr().err)) == {"400"}

    before.rename(after)
    for folder in ("", str(tmp_path / "nowhere")):
        monkeypatch.setenv(MOVED_VARIABLE, folder)
        with pytest.raises(wb.ConfigError, match=MOVED_VARIABLE) as refusal:
            wb.replay(run)
        assert refusal.value.code == "script_moved"
    monkeypatch.setenv(MOVED_VARIABLE, str(after))
    report = wb.replay(run).report
    assert report.bit_exact
    assert not [line for line in report.environment if "train.py" in line]
