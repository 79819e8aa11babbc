"""Two pure functions, ``init`` and the loss, as a `ModelAdapter`."""

from collections.abc import Callable, Collection
from functools import partial
from typing import Any

import jax
import jax.numpy as jnp
import numpy as np

from workbench.algorithms.logged.collector import LogCollector
from workbench.errors import ConfigError
from workbench.models.adapters import IN_COLLECTION, LIKELY_PARAM, PARAMS, LossWrapper, ModelAdapter, Tensors, with_mode
from workbench.models.freezing import summarise_names
from workbench.models.linen_adapter import BATCH_STATS
from workbench.models.name_trees import children_of, keys_of, leaves_by_name, name_leaves, select_leaves
from workbench.models.refusals import model_refusal
from workbench.models.returned_state import find_fitting_values, params_key_of, split_state
from workbench.models.state_evidence import StateEvidence, measure_evidence
from workbench.models.variables import check_stay_integers, from_tensor, is_short_float, to_tensor

EQUINOX_RECIPE = "docs/extend/custom-models.md#equinox"
PARTITION_ADVICE = (
    "let init return only the arrays, as eqx.partition splits them, and combine them with the rest in the loss; the "
    f"recipe is in {EQUINOX_RECIPE}"
)
_ARRAYS = (jax.Array, np.ndarray, np.generic)


def from_functions(init: Callable[[jax.Array], Any], loss: Callable[..., Any], wrap: LossWrapper) -> ModelAdapter:
    """Adapt two pure functions.

    Parameters
    ----------
    init
        Function from a key to any pytree of arrays: the params, ``{"params": …, "state": …}`` with any further keys, or
        ``(params, state)``.
    loss
        It takes that tree, and may return new state beside its value; see `workbench.models.returned_state`.
    wrap
        Gives the loss its final form.
    """
    notes: set[str] = set()
    disputed: set[str] = set()
    evidence_by_names: dict[tuple[str, ...], StateEvidence] = {}
    loss_with_mode = with_mode(loss)
    shapes = jax.eval_shape(lambda key: _check_leaves(init(key), notes), jax.random.key(0))
    name_tree = name_leaves(shapes)
    shape_by_name = leaves_by_name(name_tree, shapes)
    params_key = params_key_of(name_tree)
    metadata = _mark_possible_state(name_tree, shape_by_name)
    # What is not float32 cannot be trained, so beside the params it is state or a constant.
    variables = {name: shape_by_name[name] for name in metadata if shape_by_name[name].dtype != jnp.float32}
    if params_key == PARAMS:  # the variables of a wrapped Linen module, whose BatchNorm may be fixed
        variables |= {name: shape_by_name[name] for name in jax.tree.leaves(children_of(name_tree).get(BATCH_STATS))}

    def init_tensors(key: jax.Array) -> Tensors:
        tensors = {name: jnp.asarray(leaf) for name, leaf in leaves_by_name(name_tree, init(key)).items()}
        return tensors | {name: to_tensor(tensors[name]) for name in variables if not is_short_float(variables[name])}

    def measure(tree: Any, args: Any, names: tuple[str, ...]) -> StateEvidence:
        def step(tree: Any) -> tuple[Any, Tensors]:
            with LogCollector():  # drops what the loss logs in this further trace
                result = loss_with_mode(jax.tree.map(lambda leaf: leaf, tree), *args)
            return jax.tree.leaves(result[0])[:1], find_fitting_values(result, tree, names)

        if names not in evidence_by_names:
            evidence_by_names[names] = measure_evidence(step, tree, names)
        return evidence_by_names[names]

    def apply(tensors: Tensors, batch: Any, key: jax.Array, train: bool) -> tuple[Any, Tensors]:
        written: Tensors = {}

        def loss_without_state(tree: Any, *args: Any) -> Any:
            given = jax.tree.map(lambda leaf: leaf, tree)  # the loss may assign to the dicts of its tree
            result = loss_with_mode(tree, *args)
            if not train:
                return _drop_state(result, given)
            returned = split_state(result, given, measure=partial(measure, given, args))
            disputed.update(returned.disputed)
            written.update(returned.arrays)
            notes.update(returned.notes)
            return returned.result

        arrays = tensors | {name: from_tensor(tensors[name], like) for name, like in variables.items()}
        tree = jax.tree.map(arrays.__getitem__, name_tree)
        result = wrap(loss_without_state)(tree, batch, key, train)
        check_stay_integers(shape_by_name, written)
        return result, {name: to_tensor(array) for name, array in written.items()}

    def param_trees(selected: Collection[str]) -> list[Any]:
        tree = select_leaves(name_tree, selected)
        params = children_of(tree).get(params_key or "")
        if jax.tree.leaves(params) != jax.tree.leaves(tree):  # something beside them is trained too
            return [tree]
        if metadata:
            return [params, tree]
        return [tree, params]

    return ModelAdapter(
        init=init_tensors,
        apply=apply,
        metadata=metadata,
        param_trees=param_trees,
        variables=variables,
        constants=frozenset(variables),
        notes=notes,
        disputed=disputed,
    )


def _drop_state(result: Any, tree: Any) -> Any:
    """Return the result of a loss in validation without its state. That keeps none, so it refuses none."""
    try:
        return split_state(result, tree).result
    except ConfigError:
        return result


def _check_leaves(tree: Any, notes: set[str]) -> Any:
    """Return the result of ``init``; `ConfigError` for leaves that no tensor can stand for, such as functions.

    ``notes`` gets a sentence on Python floats in the attributes of a module, which its author may not mean to train.
    """
    params_key = params_key_of(tree)
    others = []
    float_attributes = []
    for path, leaf in jax.tree.leaves_with_path(tree):
        keys = keys_of(path)
        name = ".".join(keys) or "its result"
        is_param = params_key is None or keys[0] == params_key
        if isinstance(leaf, _ARRAYS) or (isinstance(leaf, int | float | complex) and not is_param):
            continue
        if hasattr(leaf, "tree_flatten"):
            raise model_refusal(
                f"init returns a {type(leaf).__name__} ({name}), which JAX does not know as a pytree; register the "
                "class with a decorator, since a separate statement is not stored with it"
            )
        if not isinstance(leaf, float):
            others.append(name)
        elif path and isinstance(path[-1], jax.tree_util.GetAttrKey):
            float_attributes.append(name)
    if others:
        raise model_refusal(f"init returns more than arrays ({summarise_names(others)}); {PARTITION_ADVICE}")
    if float_attributes:
        names = summarise_names(float_attributes)
        notes.add(f"init returns Python floats ({names}), which are trained; to keep them fixed, {PARTITION_ADVICE}")
    return tree


def _mark_possible_state(name_tree: Any, shape_by_name: Tensors) -> dict[str, dict[str, bool]]:
    """Return `ModelAdapter.metadata` for the tensors beside the params, which are state if the loss returns them."""
    params_key = params_key_of(name_tree)
    if params_key is None:
        return {}
    metadata: dict[str, dict[str, bool]] = {}
    for key, entry in children_of(name_tree).items():
        if key == params_key:
            continue
        is_one_array = isinstance(entry, str)
        is_in_pair = params_key != PARAMS
        if is_in_pair and is_one_array and jnp.issubdtype(shape_by_name[entry].dtype, jnp.inexact):  # (kernel, bias)
            continue
        marks = {IN_COLLECTION: True}
        if is_in_pair or is_one_array:  # such as (encoder, decoder), or a temperature
            marks[LIKELY_PARAM] = True
        metadata |= dict.fromkeys(jax.tree.leaves(entry), marks)
    return metadata
