"""``elastic_data_parallel``: learners send gradients, and the syncer has the one opt_state."""

from pathlib import Path

import numpy as np
import optax
import pytest

from tests.replay.runs import SECOND, config_of, live, replayed
from tests.virtual.worlds import contributors, finished, of_kind, world_of
from workbench.algorithms.flat_tensors import flatten, unflatten
from workbench.config import ConfigError, RunConfig
from workbench.datasets import open_text
from workbench.faults.kinds import Fault
from workbench.protocol.records import Kind
from workbench.training.inner_step.gradients import PendingGradient, SyncerOptimizer
from workbench.training.program import TrainingProgram
from workbench.virtual.jax_backend import JaxBackend

ELASTIC = "elastic_data_parallel"


@pytest.fixture(scope="module")
def elastic(corpus_path: Path) -> RunConfig:
    return config_of(corpus_path, rounds=40).set(method=ELASTIC)


def trained(config, faults=()):
    """Return the final params, the validation loss and the world of a run."""
    program = TrainingProgram(config, open_text(config.data))
    numbers = JaxBackend(config, program)
    world = finished(world_of(config, faults, numbers))
    return numbers.current[0], program.scores(numbers.current).loss, world


def test_without_faults_it_equals_data_parallel_with_adamw(elastic):
    params, loss, world = trained(elastic)
    joint_params, joint_loss, _ = trained(elastic.set(method="data_parallel"))
    assert contributors(world) == [[0, 1, 2]] * 40, "steps of unequal length, yet every gradient is merged"
    assert loss == pytest.approx(joint_loss, abs=1e-5)
    assert np.abs(params - joint_params).max() < 1e-4
    assert abs(trained(elastic.set(method="local_adam"))[1] - joint_loss) > 1e-3


def test_the_syncers_step_is_that_of_optax(elastic):
    config = elastic.set({"inner.lr_schedule": "constant", "inner.max_grad_norm": 0.5})
    fragmentation = TrainingProgram(config, open_text(config.data)).fragmentation
    layout = fragmentation.layout(0)
    rng = np.random.default_rng(0)
    theta = rng.normal(size=layout.size).astype(np.float32)
    params = unflatten(theta, layout)
    matrices = {name: value.ndim >= 2 for name, value in params.items()}
    adamw = optax.adamw(0.5 * config.inner.learning_rate, b2=0.95, weight_decay=0.1, mask=matrices)
    reference = optax.chain(optax.clip_by_global_norm(0.5), adamw)
    step = SyncerOptimizer(config, fragmentation)
    state = None
    opt_state = reference.init(params)
    for g, scale in enumerate((1.0, 1e-4, 0.1)):
        gradient = rng.normal(scale=scale, size=layout.size).astype(np.float32)
        theta, state = step(theta, gradient, state, g, 0.5)
        updates, opt_state = reference.update(unflatten(gradient, layout), opt_state, params)
        params = optax.apply_updates(params, updates)
    np.testing.assert_allclose(theta, flatten(params, layout), atol=1e-6)


def test_gradients_of_several_steps_are_averaged_by_tokens_also_across_a_checkpoint():
    pending = PendingGradient(["w"])
    restored = PendingGradient(["w"])
    pending.add({"w": np.float32([4, 0])}, 30)
    restored.restore(pending.leaves())
    restored.add({"w": np.float32([0, 8])}, 10)
    assert restored.tensors["w"].tolist() == [3, 2]


def test_the_others_go_on_without_a_killed_learner_and_wait_for_it_once_it_is_back(elastic):
    _, _, world = trained(elastic, [Fault("kill", SECOND, learner=1, for_ns=SECOND)])
    groups = contributors(world)
    assert [group for at, group in enumerate(groups) if not at or group != groups[at - 1]] == [
        [0, 1, 2],
        [0, 2],
        [0, 1, 2],
    ]
    assert max(np.diff([record.time_ns for record in of_kind(world, Kind.MERGED)])) < 0.3 * SECOND


@pytest.mark.parametrize("to_checkpoint", [False, True])
def test_a_run_that_is_lost_and_resumed_ends_with_the_same_bits(elastic, tmp_path, to_checkpoint):
    config = elastic.set(rounds=24)
    resumed = live(config, checkpoints=tmp_path, wanted=[1.25], losses=[(2.0, 0.5, to_checkpoint)])
    assert replayed(resumed).bit_exact
    if to_checkpoint:  # without one, a learner's interrupted step is made with its next batch
        assert resumed.digest == live(config).digest


@pytest.mark.parametrize(
    ("key", "value"), [("fragments", 2), ("lead", None), ("fold", "delay_corrected"), ("correct", "mixing")]
)
def test_settings_that_need_params_are_refused(elastic, key, value):
    with pytest.raises(ConfigError) as error:
        elastic.set({"sync_interval": 2, key: value})
    assert (error.value.code, error.value.key) == ("conflict", key)
