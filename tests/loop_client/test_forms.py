"""Each form of a PyTorch script in a run, held against the same script alone."""

import json
import logging
import subprocess
import tempfile

import numpy as np
import pytest

import workbench as wb
from tests.loop_client.fake_run import SCRIPTS, write_script
from tests.scripts.runs import steps_of
from workbench.protocol.records import Kind, learner_of
from workbench.tape.checkpoints.weights import stored_weights
from workbench.training.script import errors

pytestmark = pytest.mark.usefixtures("real_processes")

LOCAL_SGD = {"method": "local_sgd", "sync_interval": 4}
DECOUPLED = {"learners": 2, "quorum": 1, "fragments": 2, "sync_interval": 2, "overlap": 1}
KILL = [{"kind": "kill", "learner": 1, "at_merge": 2, "down_s": 0.1}]


@pytest.fixture(scope="module")
def command(forked_python):
    """A function that returns the command of a form with its words."""
    return lambda form: [forked_python, str(SCRIPTS / "forms.py"), *form.split()]


@pytest.fixture(autouse=True)
def _in_tmp_path(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("OMP_NUM_THREADS", "1")


def alone(script, folder):
    subprocess.run(script, check=True)
    return [json.loads(line) for line in (folder / "steps.jsonl").read_text().splitlines()]


def saved(folder):
    with np.load(folder / "final.npz") as file:
        return dict(file)


def recorded_steps(run):
    return [record for record in run.tape.wb.records() if record.kind == Kind.STEP_ENDED]


def assert_saved_is_the_export(run):
    tensors = saved(run.path / "script/final")
    exported = {name.removeprefix("model."): values for name, values in stored_weights(run.path).params.items()}
    assert exported["balance"].any()
    assert exported["passes"] == tensors["passes"] > 0
    for name in exported.keys() - {"passes"}:
        np.testing.assert_array_equal(tensors[name], exported[name].astype(np.float32))


@pytest.mark.parametrize(
    "form",
    [
        "epoch_loop",
        "epoch_loop one_cycle generator workers",
        "by_hand",
        "accelerate_loop accumulate ranks",
        "hugging_face accumulate",
        "lightning_module accumulate",
    ],
)
def test_one_learner_has_the_rates_batches_and_tensors_of_the_script_alone(command, tmp_path, form):
    expected = alone(command(form), tmp_path)
    run = wb.train_virtual(out=tmp_path / "run", script=command(form), learners=1, **LOCAL_SGD)
    assert steps_of(run.path, "L0") == expected
    steps = run.tape["steps"]
    assert steps["learning_rate"].values[steps["tokens"].values > 0].tolist() == [step["rate"] for step in expected]
    tensors = saved(run.path / "script/final")
    for name, values in saved(tmp_path).items():
        np.testing.assert_allclose(tensors[name], values, atol=1e-6, rtol=0, err_msg=name)
    assert_saved_is_the_export(run)


@pytest.mark.parametrize(
    ("form", "checkpoint", "done"),
    [
        ("hugging_face", "checkpoint-12", 12),
        ("lightning_module", "step=12.ckpt", 12),
    ],
)
def test_a_resumed_trainer_goes_on_as_if_it_had_not_stopped(command, tmp_path, form, checkpoint, done):
    expected = alone(command(f"{form} saves"), tmp_path)
    run = wb.train_virtual(out="run", script=command(f"{form} from=out/{checkpoint}"), learners=1, **LOCAL_SGD)
    assert steps_of(run.path, "L0") == expected[done:]
    tensors = saved(run.path / "script/final")
    for name, values in saved(tmp_path).items():
        np.testing.assert_allclose(tensors[name], values, atol=1e-6, rtol=0, err_msg=name)


def test_two_learners_have_the_batches_and_rates_of_two_ranks(command, tmp_path):
    first_rank = alone(command("accelerate_loop generator ranks"), tmp_path)
    run = wb.train_virtual(out=tmp_path / "run", script=command("accelerate_loop generator"), learners=2, **LOCAL_SGD)
    assert steps_of(run.path, "L0") == first_rank
    examples = np.array([[step["examples"] for step in steps_of(run.path, label)] for label in ("L0", "L1")])
    for epoch in np.split(examples, 3, axis=1):
        assert sorted(epoch.flat) == list(range(40))


def test_after_a_kill_and_at_unequal_speeds_data_and_rate_follow_the_global_step(command, tmp_path, caplog):
    batches = [step["examples"] for step in alone(command("epoch_loop"), tmp_path)]
    faults = [*KILL, {"kind": "slow", "learner": 0, "at_merge": 7, "factor": 2.0, "for_s": 3}]
    run = wb.train_virtual(out=tmp_path / "run", script=command("epoch_loop"), faults=faults, **DECOUPLED)
    assert max(record.global_step for record in recorded_steps(run)) == 14
    for learner in (0, 1):
        records = [record for record in recorded_steps(run) if learner_of(record.process) == learner]
        assert records[-1].global_step >= records[-1].step
        for record, step in zip(records, steps_of(run.path, f"L{learner}"), strict=True):
            assert step["rate"] == pytest.approx(0.1 * 0.5 ** (record.global_step // 5))
            assert step["examples"] == batches[2 * record.global_step + learner]
    read = sum(len(steps_of(run.path, label)) for label in ("L0", "L1"))
    assert sum(line.startswith(f"{100 * (1 - read / 30):.0f} % ") for line in warnings_in(caplog)) == 1
    assert saved(run.path / "script/final").get("updates", 15) == 15
    assert_saved_is_the_export(run)
    assert wb.replay(run.path).bit_exact


@pytest.mark.parametrize(
    ("form", "named"),
    [
        ("epoch_loop range", "StepLR.*learner.epochs"),
        ("epoch_loop anchored", "AnchoredSGD"),
        ("epoch_loop stream", "length="),
        ("epoch_loop break", "length="),
        ("step_loop no_optimizer", "SGD"),
    ],
)
def test_what_the_client_cannot_carry_stops_the_run_by_name(command, tmp_path, monkeypatch, form, named):
    monkeypatch.setattr(tempfile, "tempdir", str(tmp_path))  # the log of a failure stays
    with pytest.raises(errors.ScriptError, match=named) as refusal:
        wb.train_virtual(out=tmp_path / "run", script=command(form), **DECOUPLED)
    assert refusal.value.code == errors.REFUSED


LINEAR = """
    import torch
    model = torch.nn.Linear(1, 1)
    optimizer = torch.optim.SGD(model.parameters(), 0.1)

    def update(**measures):
        optimizer.zero_grad()
        loss = model(torch.randn(1)).square().sum()
        loss.backward()
        optimizer.step()
        learner.step(loss, 1, **measures)
"""


@pytest.fixture
def train(command, tmp_path, monkeypatch):
    """A function that trains `LINEAR` with further lines."""
    monkeypatch.setattr(tempfile, "tempdir", str(tmp_path))

    def run(source, out="run", **settings):
        script = [*command("")[:-1], str(write_script(tmp_path, LINEAR + source))]
        return wb.train_virtual(out=tmp_path / out, script=script, **settings)

    return run


def warnings_in(caplog):
    return [record.getMessage() for record in caplog.records if record.levelno == logging.WARNING]


def test_an_optimiser_that_replaces_that_of_join_is_named(train, caplog):
    source = """
    learner = wl.join(model, optimizer)
    for epoch in learner.epochs(2):
        for _ in learner.batches(range(4)):
            update()
        optimizer = torch.optim.Adam(model.parameters(), 0.01)
    """
    train(source, learners=1, **LOCAL_SGD)
    assert ["Adam" in line for line in warnings_in(caplog)] == [True]
