"""Frozen tensors keep their bits and do not travel, yet every reader of a run has the whole model."""

import shutil

import jax
import numpy as np
import optax
import pytest
from safetensors.numpy import load_file

import workbench as wb
from tests.engine.real_runs import tiny
from workbench.algorithms.rng import sub_seed
from workbench.config import ConfigError
from workbench.datasets import open_text
from workbench.engine.remote.orphaned_state import save_orphan
from workbench.models.building import initial_values, measured_loss
from workbench.tape.errors import TapeError
from workbench.training.checkpoints.frozen_file import frozen_path, save_frozen
from workbench.training.learner_arithmetic import LearnerArithmetic
from workbench.training.optim.optimizer_context import OptimizerInputs
from workbench.training.program import TrainingProgram
from workbench.training.tensors.initial_weights import all_tensors, frozen_values, initial_weights
from workbench.training.tensors.run_tensors import frozen_tensors

FROZEN = ["embedding", "layers.0.mlp.down", "layers.0.mlp.gate", "layers.0.mlp.up"]
SETTINGS = {"model.frozen": "embedding,*.mlp.*", "data": "workbench_manual", "eval_every": 6, "checkpoint_every": 6}
KILL = [{"kind": "kill", "learner": 1, "at_merge": 3, "down_s": 0.1}]


def initial_model(config):
    return initial_values(config.model, sub_seed(config.seed, "weights"))


def unchanged_names(params, initial):
    assert list(params) == list(initial)
    return [name for name in params if params[name].tobytes() == initial[name].tobytes()]


@pytest.fixture(scope="module")
def config():
    return tiny(2, rounds=12, **SETTINGS)


@pytest.fixture(scope="module")
def run(config, tmp_path_factory):
    path = tmp_path_factory.mktemp("frozen") / "run"
    wb.train_virtual(config, path, faults=KILL)
    return path


@pytest.mark.parametrize(
    ("patterns", "names"),
    [
        ("embedding, layers.[0,5].mlp.*", FROZEN),
        (["embedding", "*.mlp.*"], FROZEN),
        ("*.mlp.* !*.up !*.gate", ["layers.0.mlp.down"]),
    ],
)
def test_patterns_select_tensors_by_name(config, patterns, names):
    assert [tensor.name for tensor in frozen_tensors(config.set({"model.frozen": patterns}).model)] == names


@pytest.mark.parametrize("patterns", ["embed", "embedding,haed", "*,!lora", "!embedding", "head,!head", "*"])
def test_patterns_that_freeze_nothing_or_everything_are_refused_before_training(config, patterns, tmp_path):
    with pytest.raises(ConfigError, match=r"embedding, .*layers\.0\.mlp\.up") as refusal:
        wb.train_virtual(config.set({"model.frozen": patterns}), tmp_path / "run")
    assert refusal.value.key == "model.frozen" and not (tmp_path / "run").exists()


def test_a_step_equals_optax_with_frozen_tensors_masked(config):
    program = TrainingProgram(config, open_text(config.data))
    params = initial_model(config)
    batch = program.batch(0, 1)
    inner = config.inner
    trained = all_tensors(initial_weights(config), program.fragmentation)
    stepped, opt_state, *_ = program.step(
        trained, program.fresh_state(trained), batch, OptimizerInputs(np.float32(0.01))
    )

    def decays(tree):
        return jax.tree.map(lambda tensor: tensor.ndim > 1, tree)

    adamw = optax.adamw(0.01, inner.beta1, inner.beta2, inner.eps, weight_decay=inner.weight_decay, mask=decays)
    reference = optax.selective_transform(
        optax.chain(optax.clip_by_global_norm(inner.max_grad_norm), adamw),
        freeze_mask={name: name in FROZEN for name in params},
    )

    @jax.jit
    def reference_step(params):
        grads, _ = jax.grad(measured_loss(config.model), has_aux=True)(params, batch)
        return optax.apply_updates(params, reference.update(grads, reference.init(params), params)[0])

    expected = reference_step(params)
    assert sorted([*stepped, *FROZEN]) == list(params)
    for name, tensor in stepped.items():
        np.testing.assert_allclose(tensor, expected[name], atol=1e-5)
    size = sum(tensor.size for tensor in stepped.values())
    assert sum(leaf.size for leaf in jax.tree.leaves(opt_state)) == 2 * size + 1  # two moments and a count


def test_contributions_hold_only_the_trained_tensors(config, run):
    tape = wb.open_tape(run)
    trained_bytes = sum(tensor.nbytes for name, tensor in initial_model(config).items() if name not in FROZEN)
    contributions = tape["contributions"]
    bytes_by_fragment = set(zip(contributions["fragment"].values, contributions["bytes"].values, strict=True))
    assert sum(size for _, size in bytes_by_fragment) == trained_bytes
    assert list(tape.attrs["frozen"]["shapes"]) == FROZEN and not set(FROZEN) & set(tape.attrs["manifest"])


def test_every_reader_has_the_whole_model(config, run, tmp_path):
    initial = initial_model(config)
    stored = wb.load_weights(run).params
    replayed = wb.replay(run)
    assert replayed.bit_exact
    assert unchanged_names(stored, initial) == FROZEN
    assert unchanged_names(wb.load_weights(run, checkpoint=1).params, initial) == FROZEN
    assert unchanged_names(replayed.weights(5), initial) == FROZEN
    exported = load_file(wb.export(run, "safetensors", tmp_path / "model.safetensors"))
    for params in (replayed.report.weights(), wb.load_weights(run, recompute=True).params, exported):
        assert unchanged_names(dict(sorted(params.items())), stored) == list(stored)
    assert wb.sample(run, "The", max_new_tokens=2).startswith("The")


def test_what_if_keeps_the_frozen_tensors(config, run, tmp_path):
    wb.what_if(run, {"outer_learning_rate": 0.9}, out=tmp_path / "fork")
    params = wb.load_weights(tmp_path / "fork", recompute=True).params
    assert unchanged_names(params, initial_model(config)) == FROZEN


@pytest.mark.parametrize("damage", ["missing", "flipped", "other run"])
def test_a_damaged_file_of_frozen_tensors_is_refused(config, run, damage, tmp_path):
    copy = shutil.copytree(run, tmp_path / "copy")
    path = frozen_path(copy)
    if damage == "missing":
        path.unlink()
    elif damage == "flipped":
        content = path.read_bytes()
        path.write_bytes(content[:-1] + bytes([content[-1] ^ 1]))
    else:
        save_frozen(copy, frozen_values(config.set(seed=1)))
    with pytest.raises(TapeError, match=r"frozen\.safetensors"):
        wb.load_weights(copy)


def test_an_orphan_saves_the_whole_model(config, tmp_path):
    program = TrainingProgram(config, open_text(config.data))
    arithmetic = LearnerArithmetic(config, 0, program, program.fragmentation)
    arithmetic.state.load(initial_weights(config))
    arithmetic.step(1, 1)
    params = load_file(save_orphan(arithmetic, "run", 1, tmp_path))
    assert unchanged_names(dict(sorted(params.items())), initial_model(config)) == FROZEN
