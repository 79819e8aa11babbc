"""Two updates as a run makes them, beside plain ``optimizer.update`` and `optax.apply_updates` on the model's tree.

Both sides get the same grads, since `workbench.training.trial.plain_loop` compares those. The run's side is that of one
learner, without the clipping and the delay that settings ask for. As there, equal traces need no numbers.
"""

from collections.abc import Callable
from contextlib import suppress
from copy import replace
from functools import partial
from typing import Any

import jax
import jax.numpy as jnp
import numpy as np
import optax

from workbench.config.calling import CTX
from workbench.config.inner_optimizers import has_own_learning_rate, optax_optimizers, optimizer_name
from workbench.config.registry import function_of, read_part, takes_context
from workbench.models.adapters import Tensors
from workbench.models.building import manifest
from workbench.models.dataflow import ancestors, evaluate, is_half_precision, trace
from workbench.models.freezing import summarise_names
from workbench.models.name_trees import leaves_by_name
from workbench.training.inner_step.step import TrainStep
from workbench.training.optim.optimizer_context import OptimizerContext, OptimizerInputs, position_of
from workbench.training.optim.optimizer_traits import FLAT, NAMELESS_DEPTHS, nameless_form
from workbench.training.optim.schedules import schedule_of, uses_learning_rate
from workbench.training.trial.equal_traces import Pairs, unequal_pairs, with_known_counts
from workbench.training.trial.plain_loop import HALF_PRECISION_TOLERANCE, TOLERANCE
from workbench.training.trial.subject import TrialFindings, TrialSubject, compile_if_fits

LOSSES = (2.0, 3.0)
"""The loss of each step [nat]. It rises, so that an optimiser which waits for a plateau sees one."""
LEARNING_RATE = 0.1
"""It is large, so that updates stand out from the rounding of the params."""

type _Side = Callable[[Tensors, list[OptimizerInputs]], Tensors]
"""Function from the params, and the inputs of each step, to the params after those steps."""


def compare_with_plain_optimizer(subject: TrialSubject, findings: TrialFindings) -> None:
    """Add the params that the run would update unlike a plain loop to some findings."""
    traces = _OptimizerTraces(subject)
    plain, pairs = traces.trace_against_plain()
    if not pairs or not (differing := traces.measure(pairs)):
        return
    if traces.trace(plain, plain):
        raise ValueError("two copies of it compute differently, as with random numbers from numpy")
    name = optimizer_name(subject.config.inner.optimizer)
    findings.problems.append(
        f"{name} would update {summarise_names(differing)} unlike in a plain loop; use a built-in one, such as "
        "inner.optimizer=adamw"
    )


class _OptimizerTraces:
    """The traces of an optimiser on a subject's trained params."""

    def __init__(self, subject: TrialSubject) -> None:
        config = subject.config
        self._subject = subject
        self._inner = replace(config.inner, payload="params", mesh="", max_grad_norm=0.0, gradient_delay=0)
        specs = tuple(spec for spec in manifest(config.model) if spec.name in subject.trained)
        self._step = TrainStep(config.model, self._inner, specs)
        params = {spec.name: subject.nonzero_tensors[spec.name] for spec in specs}
        step_inputs = [
            OptimizerInputs(np.float32(LEARNING_RATE), position_of(config.seed, 0, g + 1, g), np.float32(loss))
            for g, loss in enumerate(LOSSES)
        ]
        self._arguments = (params, step_inputs)
        self._inputs: Any = None  # nodes of the last trace

    def trace_against_plain(self) -> tuple[_Side, Pairs]:
        """Return the plain side on the tree for which the optimiser was written, and the result of `trace` with it.

        That is the model's own tree if the optimiser finds names in it, unless its user knows that it gets a flat dict.
        Otherwise nothing tells which tree is meant, and it is the one that the run has chosen.
        """
        traits = self._step.traits
        trained = self._subject.trained
        is_named = not read_part(self._inner.optimizer).digest  # it has no function among its options, and so no mask
        if not is_named and FLAT not in (self._inner.optimizer_tree, traits.chosen_tree):
            own_tree = self._subject.model.adapter.param_trees(trained)[0]
            on_own_tree = partial(_update_plainly, self._inner.optimizer, own_tree)
            with suppress(Exception):  # it fails on that tree
                pairs = self.trace(self._update_as_run, on_own_tree)
                if not pairs or self._finds_names(on_own_tree):
                    return on_own_tree, pairs

        assert traits.optimizer is not None
        on_chosen_tree = partial(_update_plainly, self._inner.optimizer, traits.optimizer.form(trained))
        return on_chosen_tree, self.trace(self._update_as_run, on_chosen_tree)

    def trace(self, first: _Side, second: _Side) -> Pairs:
        """Trace two sides; return the params whose operations differ, by name."""
        self._inputs, pairs = self._trace_both(first, second)
        return unequal_pairs(with_known_counts(pairs, self._inputs, self._arguments), keys=[])

    def measure(self, pairs: Pairs) -> list[str]:
        """Compute a result of `trace`; return the names of the params that differ by more than rounding."""
        tolerance = HALF_PRECISION_TOLERANCE if any(map(is_half_precision, ancestors(pairs))) else TOLERANCE

        def compare(params: Tensors, step_inputs: list[OptimizerInputs]) -> dict[str, jax.Array]:
            stepped = evaluate(pairs, self._inputs, (params, step_inputs))
            return {name: _differs(ours, plain, params[name], tolerance) for name, (ours, plain) in stepped.items()}

        verdicts = compile_if_fits(compare, *self._arguments)(*self._arguments)
        return [name for name, differs in verdicts.items() if differs]

    def _trace_both(self, first: _Side, second: _Side) -> tuple[Any, Pairs]:
        def both_sides(*arguments: Any) -> Any:
            first_params = first(*arguments)
            return {name: (first_params[name], param) for name, param in second(*arguments).items()}

        inputs, pairs = trace(both_sides, *self._arguments)
        return inputs, unequal_pairs(pairs, keys=[])

    def _finds_names(self, plain: _Side) -> bool:
        """Return whether a plain side computes anything else than on a tree whose names mean nothing."""
        for depth in NAMELESS_DEPTHS:
            nameless = partial(_update_plainly, self._inner.optimizer, nameless_form(depth, self._subject.trained))
            with suppress(Exception):
                _, pairs = self._trace_both(plain, nameless)
                return bool(pairs)
        return True

    def _update_as_run(self, params: Tensors, step_inputs: list[OptimizerInputs]) -> Tensors:
        """A `_Side` through the functions of the run's step."""
        init, update = self._step.optimizer_functions
        update = jax.jit(update)  # both steps share its trace
        traits = self._step.traits
        all_grads = _make_grads(params)
        opt_state = init(params, step_inputs[0].position)
        for g, (grads, inputs) in enumerate(zip(all_grads, step_inputs, strict=True)):
            learning_rate = inputs.learning_rate
            if not uses_learning_rate(self._inner, traits):
                schedule = schedule_of(self._inner, self._subject.program.horizon, traits)
                learning_rate = np.float32(schedule(g))
            run_inputs = OptimizerInputs(learning_rate, inputs.position)  # the step fills in the others
            params, opt_state, _ = update(params, opt_state, grads, run_inputs, {}, inputs.loss)
        return params


def _make_grads(params: Tensors) -> list[Tensors]:
    """Return grads of both signs for each step. They follow from the params, so they take no memory of their own."""
    phases = {name: 100 * param for name, param in params.items()}
    return [jax.tree.map(jax.lax.cos, phases), jax.tree.map(jax.lax.sin, phases)]


def _update_plainly(setting: str, name_tree: Any, tensors: Tensors, step_inputs: list[OptimizerInputs]) -> Tensors:
    """A `_Side` that shares only ``ctx`` with the run's. ``name_tree`` has the names of the params as its leaves."""
    part = read_part(setting)
    factory = function_of("optimizers", part) if part.digest else optax_optimizers()[part.name]

    def to_tree(by_name: Any) -> Any:
        return jax.tree.map(by_name.__getitem__, name_tree)

    def build(inputs: OptimizerInputs) -> Any:
        args = [] if has_own_learning_rate(setting) else [inputs.learning_rate]
        context = OptimizerContext(inputs._replace(fold_params=tensors), to_tree)
        options = part.options | ({CTX: context} if takes_context(factory) else {})
        return factory(*args, **options)

    @jax.jit
    def step(params: Any, opt_state: Any, grads: Any, inputs: OptimizerInputs) -> Any:
        updates, opt_state = _call_update(build(inputs), grads, opt_state, params, inputs.loss)
        return optax.apply_updates(params, updates), opt_state

    params = to_tree(tensors)
    opt_state = build(step_inputs[0]).init(params)
    for grads, inputs in zip(_make_grads(tensors), step_inputs, strict=True):
        params, opt_state = step(params, opt_state, to_tree(grads), inputs)
    return leaves_by_name(name_tree, params)


def _call_update(optimizer: Any, grads: Any, opt_state: Any, params: Any, loss: jax.Array) -> Any:
    """Return updates and opt_state from an optimiser, which gets the loss if it takes it."""
    if isinstance(optimizer, optax.GradientTransformationExtraArgs | optax.MultiSteps):
        with suppress(TypeError):
            return optimizer.update(grads, opt_state, params, value=loss)
    return optimizer.update(grads, opt_state, params)


def _differs(ours: jax.Array, plain: jax.Array, before: jax.Array, tolerance: float) -> jax.Array:
    """Return whether two updates of a param differ by more than a share of their size, and by more than rounding.

    It compares sums, since rounding may flip single elements in an optimiser that takes signs.
    """
    is_finite = jnp.isfinite(plain)
    distance = jnp.where(is_finite, jnp.abs(ours - plain), 0).sum()
    allowed = tolerance * jnp.abs(plain - before) + np.finfo(np.float32).eps * jnp.abs(before)
    return ~(distance <= jnp.where(is_finite, allowed, 0).sum())
