"""A decoupled run, its data-parallel baseline, and what `compare` says of the two."""

from pathlib import Path

import numpy as np
import optax
import pytest

import workbench as wb
from tests.analysis.runs import began, ended, joined, step
from tests.analysis.tapes import taped
from tests.messages import assert_mentions
from tests.replay.runs import config_of
from workbench.analysis.compare.cautions import list_cautions
from workbench.analysis.tables import config_of as recorded
from workbench.cli.main import main
from workbench.config import RunConfig
from workbench.config.idle_settings import idle_in
from workbench.config.keys import flatten
from workbench.datasets import open_text
from workbench.training.optim.optimizer_context import OptimizerInputs
from workbench.training.optim.schedules import schedule_of
from workbench.training.program import TrainingProgram
from workbench.training.tensors.initial_weights import all_tensors, initial_weights
from workbench.virtual.train import train_virtual

STEP_TOKENS = 3 * 2 * 16


def bare_losses(program: TrainingProgram, count: int) -> list[float]:
    """Losses of a loop of steps, without learner, syncer or merge."""
    parameters = all_tensors(initial_weights(program.config), program.fragmentation)
    state = program.fresh_state(parameters)
    losses = []
    for n in range(1, count + 1):
        rate = np.float32(schedule_of(program.config.inner, program.horizon)(n - 1))
        parameters, state, loss, _ = program.step(parameters, state, program.batch(0, n), OptimizerInputs(rate))
        losses.append(float(loss))
    return losses


@pytest.fixture(scope="module")
def runs(tmp_path_factory: pytest.TempPathFactory) -> tuple[Path, Path]:
    """A run of three learners with a batch of 2 each, and its baseline."""
    folder = tmp_path_factory.mktemp("runs")
    text = folder / "counting.bin"
    text.write_bytes(np.random.default_rng(0).choice([32, 97, 101, 116], 20_000).astype(np.uint8).tobytes())
    train_virtual(config_of(text, rounds=24, eval_every=8), folder / "run")
    assert main(["train", "--baseline", str(folder / "run"), "--out", str(folder / "baseline"), "--json"]) == 0
    return folder / "run", folder / "baseline"


def test_a_baseline_has_the_joint_batch_the_tokens_and_the_validation_set_of_its_run(runs: tuple[Path, Path]) -> None:
    comparison = wb.compare(*runs)
    assert {name: row["equal"] for name, row in comparison.held.items() if name != "time_s"} == {
        "tokens": True,
        "joint_batch": True,
        "steps": True,
        "yardstick": True,
    }
    assert comparison.held["joint_batch"]["values"] == [STEP_TOKENS, STEP_TOKENS]
    assert comparison.cautions == []
    assert comparison.figures[0]["val_loss_first"] == comparison.figures[1]["val_loss_first"]
    assert wb.open_tape(runs[1]).attrs["clock"] == "virtual"


def test_the_joint_batch_of_a_baseline_does_not_confound_a_verdict(runs: tuple[Path, Path]) -> None:
    assert "inner.batch_size" not in dict(wb.verdict(runs).caveats).get("confounded", "")


def test_a_baseline_steps_on_the_batches_of_all_learners(runs: tuple[Path, Path]) -> None:
    config = recorded(wb.open_tape(runs[0]))
    own = recorded(wb.open_tape(runs[1]))
    corpus = open_text(config.data)
    apart = TrainingProgram(config, corpus)
    joint = TrainingProgram(own, corpus)
    for n in (1, 7):
        assert np.array_equal(joint.batch(0, n), np.concatenate([apart.batch(learner, n) for learner in range(3)]))


def test_a_baseline_is_the_bare_loop_on_the_joint_batch(runs: tuple[Path, Path]) -> None:
    """No merge changes anything: the losses are those of steps without any syncer."""
    tape = wb.open_tape(runs[1])
    config = recorded(tape)
    recorded_losses = tape["steps"].dataset["loss"].values
    losses = bare_losses(TrainingProgram(config, open_text(config.data)), len(recorded_losses))
    assert recorded_losses == pytest.approx(losses, rel=1e-5)


def test_a_baseline_takes_no_other_preset(runs: tuple[Path, Path], capsys: pytest.CaptureFixture[str]) -> None:
    assert main(["train", "--baseline", str(runs[0]), "--preset", "tiny-4"]) == 2
    assert_mentions(capsys.readouterr().err, "--baseline RUN", "--set KEY=VALUE")


def test_rates_that_were_not_tuned_and_one_learner_alone_are_named() -> None:
    def cautions_of(*configs: RunConfig) -> list[str]:
        equal = {"joint_batch": {"equal": len({c.learners for c in configs}) == 1}}
        return list_cautions([flatten(config) for config in configs], equal)

    run = RunConfig()
    [untuned] = cautions_of(run, run.set(merge="mean"))
    assert "(mean: 0.5; rda: 0.5)" in untuned
    both = [config.set(outer_learning_rate=rate) for config in (run, run.set(merge="mean")) for rate in (0.5, 0.75)]
    assert cautions_of(*both) == cautions_of(run, run.set(outer_learning_rate=0.7)) == []
    assert cautions_of(*(config.set(outer="optax") for config in (run, run.set(merge="mean")))) == []
    [alone] = cautions_of(run, run.set(learners=1))
    assert "--baseline" in alone


@pytest.mark.parametrize(
    "settings", [{"method": "streaming_diloco", "update_codec": "int4"}, {"method": "demo"}], ids=str
)
def test_a_baseline_keeps_nothing_of_how_fragments_were_sent(settings: dict[str, str], tmp_path: Path) -> None:
    config = RunConfig(learners=1).set({"inner.batch_size": 1, "model.seq_len": 8, **settings})
    baseline = wb.baseline(taped(tmp_path / "run", [joined(0), began(), step(0, 0, 1), ended(1)], config))
    assert (baseline.codec, baseline.update_codec) == ("f32", "f32")
    assert (baseline.capture_at, baseline.inner.scale_at) == ("pull", "syncer")


@pytest.mark.parametrize(
    ("inner", "is_fitted"), [({}, True), ({"optimizer": optax.sgd(0.1)}, False), ({"lr_schedule": "constant"}, False)]
)
def test_a_baseline_fits_only_a_warmup_that_has_an_effect(inner: dict, is_fitted: bool, tmp_path: Path) -> None:
    config = RunConfig(learners=2).set({"inner.batch_size": 1, "model.seq_len": 8, "inner": inner})
    records = [joined(0), joined(1), began(), *(step(0, n - 1, n) for n in range(1, 5)), ended(4)]
    baseline = wb.baseline(taped(tmp_path / "run", records, config))
    assert (baseline.inner.warmup_steps != config.inner.warmup_steps) == is_fitted
    assert idle_in(baseline, "virtual") == []
