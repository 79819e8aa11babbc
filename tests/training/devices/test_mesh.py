"""A learner on several devices: the same results within rounding, and the same bits again."""

import json
import os
import subprocess
import sys
from pathlib import Path

import pytest

from workbench.config import ConfigError, RunConfig

SOON = "--xla_backend_optimization_level=0"
"""Compiles in a third of the time; the results agree all the same."""
SCRIPT = """
import json, sys
import jax
import workbench as wb
from workbench.datasets import open_text
from workbench.virtual.train import train_virtual
from workbench.training.learner_arithmetic import LearnerArithmetic
from workbench.training.tensors.initial_weights import initial_weights
from workbench.training.program import TrainingProgram

small = {"model.layers": 1, "model.width": 16, "model.heads": 2, "model.kv_heads": 2, "model.mlp": 32,
         "model.seq_len": 16, "inner.batch_size": 4, "fragments": 2, "sync_interval": 4, "learners": 2, "rounds": 6,
         "eval_every": 0}
report = {}
compilations = []
def count(event, seconds, fun_name="", **_):
    if event.endswith("jaxpr_to_mlir_module_duration") and "inner_step" in fun_name:
        compilations.append(fun_name)
jax.monitoring.register_event_duration_secs_listener(count)
for mesh in ("data=4", "", "data=2,model=2"):  # the first makes four devices
    config = wb.RunConfig().set({**small, "inner.mesh": mesh})
    program = TrainingProgram(config, open_text(config.data))
    learner = LearnerArithmetic(config, 0, program, program.fragmentation)
    learner.state.load(initial_weights(config))
    losses = [learner.step(n, n).loss for n in range(1, 5)]
    learner.folds.fold(0, learner.params.read_fragments()[0], 1, "blend", 0.5, None)
    losses += [learner.step(n, n).loss for n in range(5, 9)]
    leaves = jax.tree.leaves(learner.trainer._opt_state)
    parts = max(leaf.size // leaf.addressable_shards[0].data.size for leaf in leaves)
    report[mesh] = {"losses": losses, "parts": parts, "compilations": len(compilations)}
    compilations.clear()
from unittest import mock
from workbench.training import validation
report["validation"] = [program.scores(learner.params.read_fragments()).loss]
with mock.patch.object(validation, "work_platform", lambda: "tpu"):
    assert validation.evaluation_mesh(config.inner.mesh).size == 4
    report["validation"].append(program.scores(learner.params.read_fragments()).loss)
run = train_virtual(config, sys.argv[1])
report["replay"] = wb.replay(sys.argv[1]).bit_exact
from tests.training.test_custom_models import config_of, learner_of, points
report["custom"] = []
for mesh in ("", "data=4"):
    settings = {"inner.mesh": mesh, "inner.gradient_accumulation_steps": 2, "inner.donate": "always"}
    learner, program = learner_of(config_of("with_nnx", data=points, **settings))
    shard = program.train_step.put_batch(program.batch(0, 1)).data["x"].addressable_shards[0].data.shape
    report["custom"].append({"shard": shard, "losses": [learner.step(n, n).loss for n in range(1, 4)]})
from tests.training.devices import test_logical_axes as sharded
models = sharded.constrained, sharded.explicit
report["constrained"] = [[sharded.losses_of(model, mesh) for mesh in ("", "data=2,model=2")] for model in models]
print(json.dumps(report))
"""


@pytest.mark.usefixtures("real_processes")
def test_one_and_four_devices_agree_and_a_run_on_a_mesh_replays_bit_for_bit(tmp_path: Path) -> None:
    done = subprocess.run(
        [sys.executable, "-c", SCRIPT, str(tmp_path / "run")],
        capture_output=True,
        text=True,
        check=False,
        env={**os.environ, "XLA_FLAGS": SOON},
    )
    assert done.returncode == 0, done.stderr[-2000:]
    report = json.loads(done.stdout.splitlines()[-1])
    assert report["replay"] is True
    assert [report[mesh]["compilations"] for mesh in ("data=4", "data=2,model=2")] == [1, 1]
    assert report["validation"][1] == pytest.approx(report["validation"][0], rel=1e-5)
    whole, sharded = report["custom"]
    assert (whole["shard"], sharded["shard"]) == ([2, 64, 4], [2, 16, 4])
    assert sharded["losses"] == pytest.approx(whole["losses"], rel=1e-3)
    for on_one_device, on_mesh in report["constrained"]:  # with padding, which the shards have in unequal amounts
        assert on_mesh == pytest.approx(on_one_device, rel=1e-5)
    assert [report[mesh]["parts"] for mesh in ("", "data=4", "data=2,model=2")] == [1, 4, 4]
    for mesh in ("data=4", "data=2,model=2"):
        assert report[mesh]["losses"] == pytest.approx(report[""]["losses"], rel=1e-5)


@pytest.mark.parametrize(
    ("mesh", "line"),
    [
        ("data=3", r"data=3 .*inner.batch_size = 8.*--mesh data=1$"),
        ("data=2,model=8", r"model=8 .*model.heads = 4.*--mesh data=2,model=2$"),
        ("rows=2", r"not a mesh.*data=4 or data=2,model=2"),
    ],
)
def test_a_mesh_that_divides_nothing_is_refused_with_one_that_does(mesh: str, line: str) -> None:
    with pytest.raises(ConfigError, match=line) as refused:
        RunConfig().set({"inner.mesh": mesh})
    assert refused.value.key == "inner.mesh"
