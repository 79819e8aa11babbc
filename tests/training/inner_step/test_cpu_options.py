"""The order of a CPU step's operations that saves memory."""

import jax
import numpy as np
import pytest

from tests.training.test_custom_models import DECODER, config_of
from workbench.models.building import initial_values
from workbench.training.inner_step.cpu_options import IN_PLACE, LEAST_MEMORY, memory_options
from workbench.training.inner_step.step import TrainStep
from workbench.training.optim.optimizer_context import OptimizerInputs
from workbench.training.tensors.run_tensors import trained_tensors

BATCH = np.random.default_rng(0).integers(0, 256, (4, 9), np.int32)


@pytest.mark.parametrize(
    ("flags", "has_mesh", "order"),
    [
        ("--xla_backend_optimization_level=0", False, LEAST_MEMORY),
        ("", True, {}),
        ("--xla_cpu_scheduler_type=CPU_SCHEDULER_TYPE_CONCURRENCY_OPTIMIZED", False, {}),
    ],
)
def test_the_order_saves_memory_unless_the_user_chose(monkeypatch, flags, has_mesh, order):
    monkeypatch.setenv("XLA_FLAGS", flags)
    assert memory_options(has_mesh) == IN_PLACE | order


def after_two_steps(config):
    """Return the bytes of all results, and the compiler's count of the temporaries."""
    step = TrainStep(config.model, config.inner, trained_tensors(config.model))
    params = initial_values(config.model, 0)
    opt_state = step.init(params)
    inputs = OptimizerInputs(np.float32(0.01))
    compiled = step.jitted.lower(params, opt_state, BATCH, inputs, {}).compile()
    for _ in range(2):
        params, opt_state, *reported = compiled(params, opt_state, BATCH, inputs, {})
    results = [np.asarray(leaf).tobytes() for leaf in jax.tree.leaves((params, opt_state, reported))]
    return results, compiled.memory_analysis().temp_size_in_bytes


@pytest.mark.slow
def test_the_order_changes_no_bit(monkeypatch):
    config = config_of(DECODER, **{"inner.donate": "always"})
    results, temporaries = after_two_steps(config)
    monkeypatch.setattr("workbench.training.inner_step.step.memory_options", lambda has_mesh, remat: IN_PLACE)
    default_results, default_temporaries = after_two_steps(config)
    assert results == default_results
    assert temporaries != default_temporaries, "another order was compiled; it pays only in large models"


@pytest.mark.slow
def test_a_step_with_remat_keeps_the_order_that_takes_less_memory(monkeypatch):
    sizes = {"model.layers": 4, "model.seq_len": 256, "model.remat": True}
    config = config_of(DECODER, **{"inner.donate": "always"}).set(sizes)

    def memory():
        step = TrainStep(config.model, config.inner, trained_tensors(config.model))
        return step.measure_memory(np.zeros((4, 257), np.int32))

    chosen = memory()
    monkeypatch.setattr(
        "workbench.training.inner_step.step.memory_options", lambda has_mesh, remat: memory_options(has_mesh)
    )
    assert chosen < memory()
