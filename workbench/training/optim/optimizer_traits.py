"""The way to call an optimiser of optax for a model, and what it reads. Traces tell both.

A mask or a label by path finds its tensors either in the model's own tree or in a flat dict of dotted names, and often
runs on the other form too, where it finds nothing. So both are compared with a tree whose names mean nothing.
"""

from collections.abc import Collection, Iterator
from contextlib import contextmanager, suppress
from copy import replace
from dataclasses import dataclass
from functools import lru_cache, partial
from typing import Any, NamedTuple

import jax
import numpy as np

from workbench.algorithms.logged.collector import LogCollector
from workbench.config import InnerConfig, ModelConfig
from workbench.config.inner_optimizers import has_own_learning_rate, optimizer_name
from workbench.config.registry import read_part
from workbench.errors import ConfigError
from workbench.models.building import Parameters
from workbench.models.custom import custom_model
from workbench.models.dataflow import Node, ancestors, depends_on, fingerprints, skip_operations, trace
from workbench.models.freezing import summarise_names
from workbench.models.numerics import numerics_of
from workbench.training.optim.optax_optimizer import OptaxOptimizer, TreeForm, flat_form
from workbench.training.optim.optimizer_context import OptimizerInputs
from workbench.training.optim.run_schedules import unfollowed_counts
from workbench.training.optim.unsupported_optimizers import FAILING_STATES, refuse_states

TREE_KEY = "inner.optimizer_tree"
AUTO = "auto"
MODEL = "model"
FLAT = "flat"
NAMELESS_DEPTHS = (1, 4)
"""Depths of `nameless_form` to try in turn, since a mask may index a path."""

type ParamShapes = tuple[tuple[str, tuple[int, ...]], ...]
"""Name and shape of each param that is trained."""

_KEEPING_VALUES = frozenset({"convert_element_type", "reshape"})


@dataclass(frozen=True)
class OptimizerTraits:
    """An optimiser as it is called, and what its step depends on.

    Attributes
    ----------
    optimizer
        The way to call it; None in `DEFAULT_TRAITS`.
    gets_position
        Whether it is told the learner, the global step, a key and the time, and not only the learning rate.
    chosen_tree
        `MODEL` or `FLAT`, if it runs on both with different results and ``inner.optimizer_tree`` left the choice open.
    reads_params_copy
        Whether its steps depend on a copy of the params in opt_state, which no merge updates.
    changes_layout
        Whether an update gives opt_state other leaves, shapes or dtypes than ``init``, as `optax.monitor` does.
    unfollowed_counts
        See `workbench.training.optim.run_schedules.unfollowed_counts`.
    """

    optimizer: OptaxOptimizer | None = None
    gets_position: bool = False
    chosen_tree: str = ""
    paths: tuple[tuple[Any, str], ...] = ()
    reads_loss: bool = False
    reads_fold_params: bool = False
    reads_params_copy: bool = False
    averages: bool = False
    changes_layout: bool = False
    unfollowed_counts: tuple[str, ...] = ()

    @property
    def scales_updates(self) -> bool:
        """Whether the traces show that it has a learning rate of its own, so that the run's only scales its updates."""
        return self.optimizer is not None and self.optimizer.scales_updates

    def paths_of(self, names: Collection[str]) -> list[Any]:
        """Return the paths of some params in the optimiser's tree, with which those of their opt_state end."""
        return [path for path, name in self.paths if name in names]


DEFAULT_TRAITS = OptimizerTraits()
"""Traits of the built-in optimisers, and of any other under a revision that reads no traits."""


class _Trial(NamedTuple):
    """An optimiser that runs, and a fingerprint of what two steps make of each param, by name."""

    optimizer: OptaxOptimizer
    results: dict[str, int]


@lru_cache(maxsize=16)
def optimizer_traits(model: ModelConfig, setting: str, tree: str, shapes: ParamShapes) -> OptimizerTraits:
    """Return the traits of ``inner.optimizer = setting`` under ``inner.optimizer_tree = tree``.

    Raises
    ------
    ConfigError
        It gives different results on the model's tree and on the flat dict, and nothing tells which is meant.
    Exception
        Its own error, if it runs on neither.
    """
    numerics = numerics_of(model)
    params: dict[str, Any] = {name: jax.ShapeDtypeStruct(shape, np.float32) for name, shape in shapes}
    optimizer = OptaxOptimizer(
        setting=setting,
        scales_updates=has_own_learning_rate(setting),
        passes_value=numerics.passes_model_tree,
        follows_run=numerics.schedules_follow_run,
    )
    # An optimiser that is named has no function among its options, and so no mask.
    has_choice = numerics.passes_model_tree and bool(model.custom) and bool(read_part(setting).digest) and tree != FLAT
    with LogCollector(), _explaining_failure(optimizer, params):
        if has_choice:
            optimizer, chosen_tree = _choose_form(optimizer, params, _forms_of(model, params), allows_flat=tree == AUTO)
        else:
            optimizer = _try_optimizer(optimizer, params).optimizer
            chosen_tree = ""
        return _read_traits(optimizer, params, chosen_tree)


@contextmanager
def _explaining_failure(optimizer: OptaxOptimizer, params: Parameters) -> Iterator[None]:
    """Replace the error of an optimiser that is known to need more than it gets by a refusal that says so."""
    try:
        yield
    except Exception:
        opt_state = None
        with suppress(Exception):
            opt_state = jax.eval_shape(optimizer.init, params)
        refuse_states(optimizer.setting, opt_state, FAILING_STATES)
        raise


def _forms_of(model: ModelConfig, params: Parameters) -> list[TreeForm]:
    """Return the distinct forms of a custom model's tree, the usual one first."""
    param_trees = custom_model(model).adapter.param_trees

    def form(index: int, names: Collection[str]) -> Any:
        return param_trees(names)[index]

    structures = [jax.tree.structure(tree) for tree in param_trees(params)]
    return [partial(form, index) for index, structure in enumerate(structures) if structure not in structures[:index]]


def nameless_form(depth: int, names: Collection[str]) -> dict[str, Any]:
    """Return a tree of some depth in the order of `flat_form`, in whose keys a mask finds nothing."""
    tree: dict[str, Any] = {f"#{index:07}": name for index, name in enumerate(sorted(names))}
    for _ in range(depth - 1):
        tree = {key: {"#": subtree} for key, subtree in tree.items()}
    return tree


def _choose_form(
    optimizer: OptaxOptimizer, params: Parameters, forms: list[TreeForm], allows_flat: bool
) -> tuple[OptaxOptimizer, str]:
    """Return the optimiser on the form that it was written for, and its `OptimizerTraits.chosen_tree`."""
    nameless_forms = [partial(nameless_form, depth) for depth in NAMELESS_DEPTHS]
    nameless = next(_trials(optimizer, params, nameless_forms), None)
    on_flat = next(_trials(optimizer, params, [flat_form] if allows_flat else []), None)
    on_trees = list(_trials(optimizer, params, forms))
    if not on_trees:
        # Without any form that runs, this raises the error of the usual one.
        return (on_flat or _try_optimizer(replace(optimizer, form=forms[0]), params)).optimizer, ""
    finding_names = (trial for trial in on_trees if nameless is None or trial.results != nameless.results)
    on_tree = next(finding_names, on_trees[0])
    if on_flat is not None and on_flat.results == on_tree.results:
        return on_flat.optimizer, ""  # it cannot tell them apart, and keeps the order of its sums
    if on_flat is not None and not _found_beyond(on_tree, on_flat, nameless):
        return on_flat.optimizer, FLAT
    rivals = [on_flat, *on_trees] if allows_flat else []
    missed = [name for rival in rivals if rival is not None for name in _found_beyond(rival, on_tree, nameless)]
    if not missed:
        return on_tree.optimizer, MODEL if on_flat else ""
    raise ConfigError(
        f"{optimizer_name(optimizer.setting)} treats {summarise_names(sorted(set(missed))):.200} differently in the "
        'model\'s own tree and in another form, such as {"params": …} or a flat dict of dotted names; write it for the '
        f"tree in docs/extend/inner-optimizers.md and set {TREE_KEY}={MODEL}, or set {FLAT} for the flat dict",
        code="conflict",
        key=TREE_KEY,
    )


def _found_beyond(trial: _Trial, other: _Trial, nameless: _Trial | None) -> list[str]:
    """Return the params that a trial treats in a way of its own: not as the other, and not as a nameless tensor."""
    baseline = nameless.results if nameless else {}
    return [name for name, result in trial.results.items() if result not in (other.results[name], baseline.get(name))]


def _trials(optimizer: OptaxOptimizer, params: Parameters, forms: list[Any]) -> Iterator[_Trial]:
    """Yield a trial for each form on which the optimiser runs."""
    for form in forms:
        trial = None
        with suppress(Exception):
            trial = _try_optimizer(replace(optimizer, form=form), params)
        if trial is not None:
            yield trial


def _try_optimizer(optimizer: OptaxOptimizer, params: Parameters) -> _Trial:
    def two_steps(params: Parameters, all_grads: list[Parameters], inputs: OptimizerInputs) -> Parameters:
        opt_state = optimizer.init(params, inputs.position)
        for grads in all_grads:
            params, opt_state = optimizer.apply(params, opt_state, grads, inputs)
        return params

    try:
        _, stepped = trace(two_steps, params, [params, params], OptimizerInputs(np.float32(1), fold_params=params))
    except TypeError:
        if not optimizer.passes_value:
            raise
        with suppress(TypeError):  # a GradientTransformationExtraArgs that takes none after all
            return _try_optimizer(replace(optimizer, passes_value=False), params)
        raise
    return _Trial(optimizer, fingerprints(stepped))


def _read_traits(optimizer: OptaxOptimizer, params: Parameters, chosen_tree: str) -> OptimizerTraits:
    inputs = OptimizerInputs(np.float32(1), fold_params=params)
    (first_params,), first_state = trace(optimizer.init, params)
    opt_state = jax.tree.map(lambda node: jax.ShapeDtypeStruct(node.shape, node.dtype), first_state)
    (_, state_nodes, _, input_nodes), outputs = trace(optimizer.apply, params, opt_state, params, inputs)
    stepped, next_state_nodes = outputs
    if optimizer.follows_run and not depends_on(outputs, input_nodes.learning_rate):
        optimizer = replace(optimizer, scales_updates=True)
    copies = _params_copies(first_state, first_params, state_nodes)
    return OptimizerTraits(
        optimizer=optimizer,
        gets_position=True,
        chosen_tree=chosen_tree,
        paths=tuple(jax.tree.leaves_with_path(optimizer.form(params))),
        reads_loss=depends_on(outputs, input_nodes.loss),
        reads_fold_params=depends_on(outputs, input_nodes.fold_params),
        reads_params_copy=not set(ancestors(stepped)).isdisjoint(copies),
        averages=jax.eval_shape(optimizer.eval_params, params, opt_state) is not None,
        changes_layout=list_layout(state_nodes) != list_layout(next_state_nodes),
        unfollowed_counts=tuple(unfollowed_counts(state_nodes, stepped, next_state_nodes)),
    )


def list_layout(tree: Any) -> list[tuple[tuple[int, ...], Any]]:
    """Return the shape and dtype of each leaf of a tree."""
    return [(leaf.shape, leaf.dtype) for leaf in jax.tree.leaves(tree)]


def _params_copies(first_state: Any, first_params: Any, state_nodes: Any) -> list[Node]:
    """Return the leaves of ``state_nodes`` that begin as the params themselves; ``0 * params`` does not."""
    params = set(jax.tree.leaves(first_params))
    pairs = zip(jax.tree.leaves(first_state), jax.tree.leaves(state_nodes), strict=True)
    return [leaf for first, leaf in pairs if skip_operations(first, _KEEPING_VALUES) in params]


def check_reads_learning_rate(traits: OptimizerTraits, inner: InnerConfig) -> None:
    """Refuse a function that ignores its learning rate, whose schedule and tuning would change nothing."""
    if traits.scales_updates and not has_own_learning_rate(inner.optimizer):
        raise ConfigError(
            f"{optimizer_name(inner.optimizer)} ignores its argument, so inner.learning_rate and inner.lr_schedule "
            "would have no effect; use the argument, or remove it",
            code="conflict",
            key="inner.optimizer",
        )


def check_combination(traits: OptimizerTraits, inner: InnerConfig) -> None:
    """Raise `ConfigError` if an optimiser reads something that it cannot get under some settings."""
    name = optimizer_name(inner.optimizer)
    if traits.reads_loss and inner.payload == "gradient":
        raise ConfigError(
            f"{name} reads the loss, which learners that send gradients keep to themselves; use method=data_parallel, "
            "or another with inner.payload=params",
            code="conflict",
            key="inner.payload",
        )
    if traits.changes_layout and inner.payload == "gradient":
        raise ConfigError(
            f"an update of {name} changes the leaves, shapes or dtypes of its opt_state, which the syncer cannot "
            "keep; use method=data_parallel, or another with inner.payload=params",
            code="conflict",
            key="inner.payload",
        )
    if traits.reads_fold_params and inner.has_stages:
        line = f"{name} reads ctx.fold_params, which the queues of stages do not hold; use inner.delay_per=model"
        raise ConfigError(line, code="conflict", key="inner.delay_per")
