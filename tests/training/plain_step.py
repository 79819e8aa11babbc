"""The compiled inner step of a built-in model, on whole tensors and without a learner."""

import jax
import numpy as np

from workbench.training.inner_step.step import get_train_step
from workbench.training.optim.optimizer_context import OptimizerInputs
from workbench.training.optim.optimizers import optimizer_of


def take_first_step(model, inner, params, batch, learning_rate):
    """Return the params and the loss of one step from a fresh opt_state."""
    opt_state = jax.jit(optimizer_of(inner, kinds=None).init)(params)
    inputs = OptimizerInputs(np.float32(learning_rate))
    params, _opt_state, loss, _metrics = get_train_step(model, inner).step(params, opt_state, batch, inputs, None)
    return params, loss
