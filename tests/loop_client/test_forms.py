"""Each form of a PyTorch script in a run, held against the same script alone."""

import json
import logging
import subprocess
import tempfile

import jax.numpy as jnp
import numpy as np
import pytest

import workbench as wb
from tests.loop_client.fake_run import SCRIPTS, write_script
from tests.scripts.runs import steps_of
from workbench.protocol.records import Kind, learner_of
from workbench.tape.checkpoints.weights import stored_weights
from workbench.training.script import errors
from workbench.virtual.resume import resume_virtual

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


def assert_saved_is_the_export(run, form):
    tensors = saved(run.path / "script/final")
    exported = {name.removeprefix("model."): values for name, values in stored_weights(run.path).params.items()}
    assert exported["balance"].any()
    assert exported["passes"] == tensors["passes"] > 0
    for name in exported.keys() - {"passes"}:
        rounded = exported[name].astype(jnp.bfloat16 if "bfloat16" in form else np.float32)
        np.testing.assert_array_equal(tensors[name], rounded.astype(np.float32))


@pytest.mark.slow_except("epoch_loop", "hugging_face accumulate", "lightning_module accumulate")
@pytest.mark.parametrize(
    "form",
    [
        "epoch_loop",
        "epoch_loop one_cycle generator workers",
        "epoch_loop stream length bfloat16",
        "epoch_loop late statistics",
        "step_loop irregular",
        "by_hand",
        "accelerate_loop accumulate ranks",
        "hugging_face accumulate",
        "accelerate_loop stop ranks",
        "hugging_face groups",
        "hugging_face patience",
        "hugging_face stop",
        "hugging_face stream bfloat16",
        "lightning_module accumulate",
        "lightning_module patience",
        "lightning_module stop",
        "lightning_module stream each_step",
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
    assert_saved_is_the_export(run, form)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("form", "checkpoint", "done"),
    [
        ("hugging_face", "checkpoint-12", 12),
        ("lightning_module", "step=12.ckpt", 12),
        ("hugging_face accumulate", "checkpoint-4", 4),
        ("hugging_face stream", "checkpoint-8", 8),
        ("lightning_module", "step=20.ckpt", 20),
        ("lightning_module each_step accumulate", "epoch=0.ckpt", 4),
    ],
)
def test_a_resumed_trainer_goes_on_as_if_it_had_not_stopped(command, tmp_path, form, checkpoint, done):
    expected = alone(command(f"{form} saves"), tmp_path)
    run = wb.train_virtual(out="run", script=command(f"{form} from=out/{checkpoint}"), learners=1, **LOCAL_SGD)
    assert steps_of(run.path, "L0") == expected[done:]
    tensors = saved(run.path / "script/final")
    for name, values in saved(tmp_path).items():
        np.testing.assert_allclose(tensors[name], values, atol=1e-6, rtol=0, err_msg=name)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("form", "checkpoint", "rates"),
    [
        ("hugging_face max_steps", "checkpoint-4", slice(4, None)),
        ("lightning_module", "epoch=0.ckpt", slice(10, None, 2)),
        ("lightning_module max_steps each_step", "step=4.ckpt", slice(4, None)),
    ],
)
def test_two_learners_keep_a_resumed_trainers_schedule_through_a_kill(command, tmp_path, form, checkpoint, rates):
    expected = np.array([step["rate"] for step in alone(command(f"{form} saves"), tmp_path)[rates]])
    run = wb.train_virtual(out="run", script=command(f"{form} from=out/{checkpoint}"), faults=KILL, **DECOUPLED)
    steps = run.tape["steps"]
    assert (steps["g"].values.max() + 1, len(set(steps["incarnation"].values))) == (len(expected), 2)
    np.testing.assert_allclose(steps["learning_rate"].values, expected[steps["g"].values])
    assert wb.replay(run.path).bit_exact


@pytest.mark.slow
@pytest.mark.parametrize(
    ("form", "checkpoint"), [("hugging_face", "checkpoint-12"), ("lightning_module each_step", "epoch=0.ckpt")]
)
def test_a_schedule_for_longer_epochs_is_refused(command, tmp_path, monkeypatch, form, checkpoint):
    monkeypatch.setattr(tempfile, "tempdir", str(tmp_path))
    alone(command(f"{form} saves"), tmp_path)
    with pytest.raises(errors.ScriptError, match="max_steps"):
        wb.train_virtual(out="run", script=command(f"{form} from=out/{checkpoint}"), **DECOUPLED)


@pytest.mark.slow
def test_two_learners_have_the_batches_and_rates_of_two_ranks(command, tmp_path):
    first_rank = alone(command("accelerate_loop generator ranks"), tmp_path)
    run = wb.train_virtual(out=tmp_path / "run", script=command("accelerate_loop generator"), learners=2, **LOCAL_SGD)
    assert steps_of(run.path, "L0") == first_rank
    examples = np.array([[step["examples"] for step in steps_of(run.path, label)] for label in ("L0", "L1")])
    for epoch in np.split(examples, 3, axis=1):
        assert sorted(epoch.flat) == list(range(40))


RATES = {
    "epoch_loop": lambda step: 0.1 * 0.5 ** (step // 5),
    "by_hand": lambda step: 0.1 / (1 + step // 5),
    "accelerate_loop": lambda step: 0.1 * (1 - 0.9 * step / 15),
    "hugging_face bfloat16": lambda step: 0.02 * (1 - step / 15),
    "lightning_module": lambda step: 0.1 * 0.5 ** (step // 5),
}


@pytest.mark.slow_except("epoch_loop")
@pytest.mark.parametrize("form", RATES)
def test_after_a_kill_and_at_unequal_speeds_data_and_rate_follow_the_global_step(command, tmp_path, caplog, form):
    batches = [step["examples"] for step in alone(command(form), tmp_path)]
    faults = [*KILL, {"kind": "slow", "learner": 0, "at_merge": 7, "factor": 2.0}]
    run = wb.train_virtual(out=tmp_path / "run", script=command(form), faults=faults, **DECOUPLED)
    assert max(record.global_step for record in recorded_steps(run)) == 14
    for learner in (0, 1):
        records = [record for record in recorded_steps(run) if learner_of(record.process) == learner]
        assert records[-1].global_step >= records[-1].step
        for record, step in zip(records, steps_of(run.path, f"L{learner}"), strict=True):
            assert step["rate"] == pytest.approx(RATES[form](record.global_step))
            assert step["examples"] == batches[2 * record.global_step + learner]
    read = sum(len(steps_of(run.path, label)) for label in ("L0", "L1"))
    assert sum(line.startswith(f"{100 * (1 - read / 30):.0f} % ") for line in warnings_in(caplog)) == 1
    assert saved(run.path / "script/final").get("updates", 15) == 15
    assert_saved_is_the_export(run, form)
    assert wb.replay(run.path).bit_exact


@pytest.mark.slow
def test_a_slow_learner_leaves_out_nothing_of_a_stream(command, tmp_path, caplog):
    faults = [{"kind": "slow", "learner": 0, "at_merge": 1, "factor": 3.0}]
    run = wb.train_virtual(out=tmp_path / "run", script=command("lightning_module stream"), faults=faults, **DECOUPLED)
    assert len(recorded_steps(run)) < 27
    assert not [line for line in warnings_in(caplog) if "%" in line]


@pytest.mark.slow
def test_a_stream_and_carried_state_go_on_after_a_kill_and_in_a_branch(command, tmp_path):
    run = wb.train_virtual(
        out=tmp_path / "run", script=command("step_loop stream bfloat16 overlap"), faults=KILL, **DECOUPLED
    )
    firsts = [step["examples"][0] for step in steps_of(run.path, "L1")]
    assert firsts == list(range(4, 8 * len(firsts), 8))
    records = [record for record in recorded_steps(run) if learner_of(record.process) == 1]
    assert records[-1].incarnation > records[0].incarnation
    for record in records:
        measures = record.detail["measures"]
        assert measures["averaged"] == measures["updates"] >= record.step
        assert measures["learning_rate"] == pytest.approx(0.1 * 0.81 ** min(record.global_step, 14))
    answer = wb.what_if(run.path, without=["kill"], seeds=2, out=tmp_path / "answer")
    assert wb.replay(answer.runs[0]).bit_exact


@pytest.mark.slow_except("epoch_loop range-StepLR.*learner.epochs")
@pytest.mark.parametrize(
    ("form", "named"),
    [  # The forms that follow each advice are among those above.
        ("epoch_loop range", "StepLR.*learner.epochs"),
        ("step_loop irregular", "ExponentialLR"),
        ("epoch_loop anchored", "AnchoredSGD"),
        ("epoch_loop late", r"statistics=\['balance'\]"),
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


@pytest.mark.slow
def test_copies_that_overlap_the_step_give_the_same_weights(command, tmp_path):
    runs = [
        wb.train_virtual(out=tmp_path / form, script=command(form), **DECOUPLED)
        for form in ("by_hand", "by_hand overlap")
    ]
    assert runs[0].digest == runs[1].digest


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


@pytest.mark.slow
@pytest.mark.parametrize("trainer", ["hugging_face", "lightning_module"])
def test_a_trainers_patience_is_named_and_in_carry_it_survives_a_resume(command, tmp_path, caplog, trainer):
    settings = {"learners": 1, "checkpoint_every": 6, **LOCAL_SGD}
    wb.train_virtual(out=tmp_path / "lost", script=command(f"{trainer} patience"), **settings)
    run = wb.train_virtual(out=tmp_path / "run", script=command(f"{trainer} patience long carry"), **settings)
    assert saved(run.path / "script/final")["updates"] == 40  # the first epoch sets the best loss
    resume_virtual(run.path, checkpoint=1)
    assert saved(run.path / "script/final")["updates"] == 40
    assert ["EarlyStopping" in line for line in warnings_in(caplog) if "carry=" in line] == [True]


@pytest.mark.slow
@pytest.mark.parametrize(("form", "warnings"), [("lightning_module sequences", 1), ("lightning_module", 0)])
def test_lightning_says_that_it_counts_sequences_as_tokens(command, tmp_path, caplog, form, warnings):
    run = wb.train_virtual(out=tmp_path / "run", script=command(form), learners=1, **LOCAL_SGD)
    assert run.tape["steps"]["tokens"].values.max() == 4
    assert sum("until.tokens" in line for line in warnings_in(caplog)) == warnings


@pytest.mark.slow
def test_a_rate_that_is_lowered_in_the_param_groups_survives_a_kill(train):
    source = """
    learner = wl.join(model, optimizer)
    for epoch in learner.epochs(8):
        for _ in learner.batches(range(4)):
            update()
        for group in optimizer.param_groups:
            group["lr"] *= 0.5
    """
    steps = train(source, faults=[{**KILL[0], "at_merge": 5}], **DECOUPLED).tape["steps"]
    assert len(set(steps["incarnation"].values)) == 2
    np.testing.assert_allclose(steps["learning_rate"].values, 0.1 * 0.5 ** (np.minimum(steps["g"].values, 15) // 2))


@pytest.mark.slow
def test_an_average_and_a_stream_that_a_restart_would_set_back_are_named(train, caplog):
    # The form "step_loop stream" follows both advices.
    source = """
    ema, numbers = torch.optim.swa_utils.AveragedModel(model), iter(range(99))
    learner = wl.join(model, optimizer)
    for _ in learner.steps(4):
        loss = model(torch.ones(1) * next(numbers)).sum()
        loss.backward()
        optimizer.step()
        ema.update_parameters(model)
        learner.step(loss, 1)
    """
    train(source, learners=1, **LOCAL_SGD)
    assert [(" ema " in line, " numbers " in line) for line in warnings_in(caplog)] == [(True, False), (False, True)]


@pytest.mark.slow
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


@pytest.mark.slow
def test_a_scheduler_that_the_script_never_steps_follows_the_global_step(train):
    source = """
    learner = wl.join(model, optimizer, scheduler=torch.optim.lr_scheduler.ExponentialLR(optimizer, 0.5))
    for _ in learner.steps(10):
        update()
    """
    steps = train(source, faults=KILL, **DECOUPLED).tape["steps"]
    np.testing.assert_allclose(steps["learning_rate"].values, 0.1 * 0.5 ** np.minimum(steps["g"].values, 9))


@pytest.mark.slow
def test_an_unseeded_split_is_refused_and_a_seeded_one_trains(train):
    source = """
    torch.seed()
    parts = torch.utils.data.random_split(range(200), [100, 100], {})
    learner = wl.join(model, optimizer)
    for _ in learner.steps(4):
        update()
    """
    with pytest.raises(errors.ScriptError, match="random_split") as refusal:
        train(source.format(""), "unseeded", learners=2, **LOCAL_SGD)
    assert refusal.value.code == errors.DIFFERS
    assert train(source.format("generator=torch.Generator().manual_seed(0)"), learners=2, **LOCAL_SGD).merges == 1


@pytest.mark.slow
def test_a_recurrent_state_gets_adjacent_batches_and_an_unsaved_buffer_is_named(train, caplog):
    source = """
    model.cell, hidden = torch.nn.GRUCell(1, 2), torch.zeros(2)
    model.register_buffer("usage", torch.zeros(2), persistent=False)
    learner = wl.join(model, optimizer)
    for position in learner.batches(range(8)):
        hidden = model.cell(torch.ones(1), hidden.detach())
        model.usage += 1
        update(position=position)
    """
    records = sorted(recorded_steps(train(source, learners=2, **LOCAL_SGD)), key=lambda record: record.process)
    assert [record.detail["measures"]["position"] for record in records] == list(range(8))
    assert ["usage" in line for line in warnings_in(caplog)] == [True, False]
