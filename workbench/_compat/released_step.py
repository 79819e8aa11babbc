"""The inner step of earlier releases, on top of `workbench.training.inner_step.step`."""

from collections.abc import Callable
from typing import Any

import jax

from workbench.config import InnerConfig, ModelConfig
from workbench.models.building import Parameters
from workbench.training.inner_step.step import StepOutput, get_train_step
from workbench.training.optim.optimizer_context import OptimizerInputs
from workbench.training.optim.optimizers import delayed, optimizer_of


def get_step_fn(model: ModelConfig, inner: InnerConfig) -> Callable[..., StepOutput]:
    """Return `TrainStep.step` for whole tensors as it was released, with a learning rate in place of the inputs."""
    train_step = get_train_step(model, inner)

    def step(
        params: Parameters, opt_state: Any, batch: Any, learning_rate: Any, frozen: Parameters | None = None
    ) -> StepOutput:
        return train_step.step(params, opt_state, batch, OptimizerInputs(learning_rate), frozen)

    return step


def init_opt_state(inner: InnerConfig, params: Parameters) -> Any:
    """Return the opt_state of a built-in model before its first step with `get_step_fn`."""
    optimizer = delayed(optimizer_of(inner, kinds=None), inner.gradient_delay)
    return jax.jit(optimizer.init)(params)
