"""An optimiser of optax, or a custom one, on tensors by name."""

from collections.abc import Callable, Collection
from dataclasses import dataclass, field
from functools import partial
from typing import Any

import jax
import jax.numpy as jnp
import optax

from workbench.algorithms.eval_params import compute_eval_params
from workbench.algorithms.logged.collector import LogCollector, suspend_logging
from workbench.config.calling import CTX
from workbench.config.inner_optimizers import OPTIMIZER, has_own_learning_rate, optax_optimizers
from workbench.config.registry import function_of, read_part, takes_context
from workbench.errors import ConfigError
from workbench.models.building import Parameters
from workbench.models.dataflow import depends_on, trace
from workbench.training.optim.optimizer_context import NO_POSITION, OptimizerContext, OptimizerInputs
from workbench.training.optim.run_schedules import ScheduledState, has_schedule, update_at_step
from workbench.training.optim.unsupported_optimizers import MISREADING_STATES, refuse_states

type TreeForm = Callable[[Collection[str]], Any]
"""Function from the names of some params to the tree in which an optimiser gets them, with the names as leaves."""


def flat_form(names: Collection[str]) -> dict[str, str]:
    return {name: name for name in names}


def clipping(max_norm: float) -> optax.GradientTransformation:
    return optax.clip_by_global_norm(max_norm) if max_norm > 0 else optax.identity()


@jax.tree_util.register_dataclass
@dataclass(frozen=True)
class KeyData:
    """A PRNG key of an opt_state between two steps, as uint32, which a checkpoint can hold."""

    data: Any
    impl: Any = field(metadata={"static": True})


@dataclass(frozen=True)
class OptaxOptimizer:
    """The transformation is built inside the step, around a traced learning rate, as `optax.inject_hyperparams` does.

    Attributes
    ----------
    setting
        The value of ``inner.optimizer``.
    max_norm
        The global norm to which grads are clipped first; 0 for none.
    form
        The tree that it gets.
    scales_updates
        Whether it has its own learning rate. Ours is 1 then, until a live change scales it.
    passes_value, follows_run
        Whether it gets the loss as ``value``, and whether its schedules follow the global step.
    """

    setting: str
    max_norm: float = 0.0
    form: TreeForm = flat_form
    scales_updates: bool = False
    passes_value: bool = False
    follows_run: bool = False

    def init(self, params: Parameters, position: Any = NO_POSITION) -> Any:
        """Return the opt_state before the first step."""
        inputs = OptimizerInputs(jnp.float32(1), position, fold_params=params)
        (input_nodes, _), state_nodes = trace(self._fresh_state, inputs, params)
        if depends_on(state_nodes, input_nodes.learning_rate):
            raise ConfigError(
                f"{read_part(self.setting).name} keeps the learning rate in opt_state, where no schedule reaches it; "
                "leave out inject_hyperparams, or pass a finished optimiser in Python, as optax.rprop(1e-3)",
                code="conflict",
                key=OPTIMIZER,
            )
        opt_state = _unwrap_keys(self._fresh_state(inputs, params))
        refuse_states(self.setting, opt_state, MISREADING_STATES)
        if self.follows_run and has_schedule(opt_state):
            return ScheduledState(own_steps=jnp.zeros((), jnp.int32), inner_state=opt_state)
        return opt_state

    def apply(
        self, params: Parameters, opt_state: Any, grads: Parameters, inputs: OptimizerInputs
    ) -> tuple[Parameters, Any]:
        """Return params and opt_state after one update."""
        if inputs.fold_params is None:  # the trace may ask for them, although no result depends on them
            inputs = inputs._replace(fold_params=params)
        names = self.form(params)
        params_tree = _fill(names, params)
        extra_args = {"value": inputs.loss} if self.passes_value else {}
        update = partial(
            self._transformation(inputs, names).update, _fill(names, grads), params=params_tree, **extra_args
        )
        opt_state = _wrap_keys(opt_state)
        if isinstance(opt_state, ScheduledState):
            updates, opt_state = update_at_step(update, opt_state, inputs.global_step)
        else:
            updates, opt_state = update(opt_state)
        return _by_name(names, optax.apply_updates(params_tree, updates)), _unwrap_keys(opt_state)

    def eval_params(self, params: Parameters, opt_state: Any) -> Parameters | None:
        """Return the params at which it is judged; None if it does not average."""
        names = self.form(params)
        averaged = compute_eval_params(opt_state, _fill(names, params))
        return None if averaged is None else _by_name(names, averaged)

    def _fresh_state(self, inputs: OptimizerInputs, params: Parameters) -> Any:
        names = self.form(params)
        with LogCollector():  # each step calls the factory again, and records its values
            transformation = self._transformation(inputs, names)
        with suspend_logging():
            return transformation.init(_fill(names, params))

    def _transformation(self, inputs: OptimizerInputs, names: Any) -> optax.GradientTransformationExtraArgs:
        part = read_part(self.setting)
        factory = function_of("optimizers", part) if part.digest else optax_optimizers()[part.name]
        args = [] if has_own_learning_rate(self.setting) else [inputs.learning_rate]
        context = {CTX: OptimizerContext(inputs, partial(_fill, names))} if takes_context(factory) else {}
        transformation = factory(*args, **context, **part.options)
        if not hasattr(transformation, "update"):
            line = f"{part.name} returns a {type(transformation).__name__}; expected an optax.GradientTransformation"
            raise ConfigError(line, code="wrong_type", key=OPTIMIZER)
        if isinstance(transformation, optax.MultiSteps):  # optax.chain would not pass it the extra arguments
            transformation = optax.GradientTransformationExtraArgs(transformation.init, transformation.update)
        scaling = [optax.scale(inputs.learning_rate)] if self.scales_updates else []
        return optax.chain(clipping(self.max_norm), transformation, *scaling)


def _unwrap_keys(opt_state: Any) -> Any:
    def unwrap(leaf: Any) -> Any:
        if isinstance(leaf, jax.Array) and jnp.issubdtype(leaf.dtype, jax.dtypes.prng_key):
            return KeyData(data=jax.random.key_data(leaf), impl=jax.random.key_impl(leaf))
        return leaf

    return jax.tree.map(unwrap, opt_state)


def _wrap_keys(opt_state: Any) -> Any:
    def wrap(node: Any) -> Any:
        return jax.random.wrap_key_data(node.data, impl=node.impl) if isinstance(node, KeyData) else node

    return jax.tree.map(wrap, opt_state, is_leaf=lambda node: isinstance(node, KeyData))


def _fill(names: Any, tensors: Parameters) -> Any:
    return jax.tree.map(tensors.__getitem__, names)


def _by_name(names: Any, tree: Any) -> Parameters:
    return dict(zip(jax.tree.leaves(names), jax.tree.leaves(tree), strict=True))
