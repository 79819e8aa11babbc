"""One interface for the forms of a custom model, the arguments of its loss, and the form of two pure functions."""

from __future__ import annotations

from collections.abc import Callable, Collection, Mapping
from typing import Any, NamedTuple

import jax
import jax.numpy as jnp
from flax import nnx

from workbench.config.custom_code.inspection import signature_of
from workbench.errors import ConfigError
from workbench.models.losses import mean_loss
from workbench.models.variables import to_tensor

Tensors = dict[str, Any]
LossFn = Callable[[Any, Any, jax.Array, bool], Any]
"""A user's loss as a function of (params or module, batch, key, train)."""

KEY_NAMES = ("key", "rng", "dropout_key", "dropout_rng")
TRAIN_NAMES = ("train", "training", "is_training")
EVAL_NAMES = ("deterministic", "use_running_average")
PARAMS = "params"
IN_COLLECTION = "in_collection"
"""Key of `ModelAdapter.metadata` for a tensor that is state if the loss returns it, and otherwise a param."""


class ModelAdapter(NamedTuple):
    """A model as functions of its tensors by name, which are float32.

    Attributes
    ----------
    init
        From a key to all tensors: the params and the ``variables``.
    apply
        From (tensors, batch, key, train) to the result of the user's loss, and the tensors that the forward pass may
        have written. A variable that is not among the tensors has the value that the model's code gives it.
    metadata
        What the model itself says about a tensor, such as its ``kind``.
    param_trees
        From the names of some params to the trees in which their author may hand them to an optimiser, the usual one
        first. The leaves are the names.
    variables
        Shape and dtype, in the model, of each array that is neither a param nor a batch statistic.
    constants
        The ``variables`` that a run stores even if no step writes them.
    apply_built_with
        ``apply`` with a further first argument, the key from which a module is built anew for each call.
    """

    init: Callable[[jax.Array], Tensors]
    apply: Callable[..., tuple[Any, Tensors]]
    metadata: Mapping[str, Mapping[str, Any]]
    param_trees: Callable[[Collection[str]], list[Any]]
    variables: Mapping[str, Any] = {}
    constants: frozenset[str] = frozenset()
    apply_built_with: Callable[..., tuple[Any, Tensors]] | None = None


def mode_arguments(function: Any, given: int, key: jax.Array, train: bool, **more: Any) -> dict[str, Any]:
    """Return key, mode and ``more`` under the names that a function asks for after its first ``given`` arguments."""
    offered: dict[str, Any] = more | dict.fromkeys(KEY_NAMES, key) | {"rngs": nnx.Rngs(key)}
    offered |= dict.fromkeys(TRAIN_NAMES, train) | dict.fromkeys(EVAL_NAMES, not train)
    arguments = {}
    for name, parameter in list(signature_of(function).parameters.items())[given:]:
        variadic = parameter.kind in (parameter.VAR_POSITIONAL, parameter.VAR_KEYWORD)
        if name in offered:
            arguments[name] = offered[name]
        elif parameter.default is parameter.empty and not variadic:
            label = getattr(function, "__qualname__", "the loss")
            raise ConfigError(f"{label} needs an argument {name!r}; those on offer are: {', '.join(offered)}")
    return arguments


def with_mode(loss: Callable[..., Any] | None) -> LossFn:
    """Return a user's loss with all four arguments; without one, the cross entropy of the next token."""
    if loss is None:
        return _next_token_loss
    if "batch" in list(signature_of(loss).parameters)[2:]:  # as loss(model, rngs, batch) in Flax's tutorials
        return lambda model, batch, key, train: loss(model, **mode_arguments(loss, 1, key, train, batch=batch))
    return lambda model, batch, key, train: loss(model, batch, **mode_arguments(loss, 2, key, train))


def _next_token_loss(model: Any, batch: Any, key: jax.Array, train: bool) -> jax.Array:
    if getattr(batch, "ndim", 0) != 2 or not jnp.issubdtype(batch.dtype, jnp.integer):
        raise ConfigError("a module without a loss needs token ids (batch, context + 1); return module, loss")
    tokens = batch.astype(jnp.int32)
    logits = model(tokens[:, :-1], **mode_arguments(model.__call__, 1, key, train))
    if isinstance(logits, tuple):  # with a cache, as Gemma returns; an auxiliary loss must not be dropped
        logits = logits if jax.tree.leaves(logits[1:]) else logits[0]
    if getattr(logits, "shape", ())[:-1] != tokens[:, 1:].shape:
        returned = getattr(logits, "shape", f"a {type(logits).__name__}")
        raise ConfigError(f"the module returns {returned}, not logits (batch, context, vocab); return module, loss")
    return mean_loss(logits, tokens[:, 1:])


def from_functions(
    init: Callable[[jax.Array], Any], loss: LossFn, wrap: Callable[[LossFn], LossFn], keeps_state: bool = True
) -> ModelAdapter:
    """Adapt two pure functions.

    Parameters
    ----------
    init, loss
        ``init(key)`` returns any pytree, and the loss takes it.
    wrap
        Gives the loss its final form.
    keeps_state
        Whether the loss may return new values of the `state_collections`, as Linen's ``apply(mutable=…)`` does.
    """
    shapes = jax.eval_shape(init, jax.random.key(0))
    name_tree = jax.tree.map_with_path(lambda path, _: jax.tree_util.keystr(path, simple=True, separator="."), shapes)
    names = jax.tree.leaves(name_tree)
    if len(set(names)) != len(names):
        raise ConfigError("two tensors have one name; expected different keys")
    may_have_state = keeps_state and isinstance(name_tree, Mapping) and PARAMS in name_tree
    collections = state_collections(name_tree) if may_have_state else {}

    def init_tensors(key: jax.Array) -> Tensors:
        return dict(zip(names, jax.tree.leaves(init(key)), strict=True))

    def apply(tensors: Tensors, batch: Any, key: jax.Array, train: bool) -> tuple[Any, Tensors]:
        written: Tensors = {}

        def loss_without_state(params: Any, *args: Any) -> Any:
            return _move_state(loss(params, *args), params, collections, written)

        params = jax.tree.map(tensors.__getitem__, name_tree)
        return wrap(loss_without_state if may_have_state else loss)(params, batch, key, train), written

    def param_trees(selected: Collection[str]) -> list[Any]:
        tree = select_leaves(name_tree, selected)
        is_wrapped = isinstance(tree, Mapping) and list(tree) == [PARAMS]
        if not is_wrapped:
            return [tree]
        return [tree[PARAMS], tree] if collections else [tree, tree[PARAMS]]

    metadata = {name: {IN_COLLECTION: True} for name in jax.tree.leaves(collections)}
    return ModelAdapter(init_tensors, apply, metadata, param_trees)


def _move_state(result: Any, variables: Any, collections: Mapping[str, Any], written: Tensors) -> Any:
    """Return a loss's result without the new values of some collections, which go to ``written`` by their names."""
    if type(result) is tuple:
        return tuple(_move_state(entry, variables, collections, written) for entry in result)
    if not isinstance(result, Mapping):
        return result
    for name in (result.keys() & variables.keys()) - collections.keys() - {PARAMS}:
        if result[name] is not variables[name]:  # else it only logs a param
            raise ConfigError(
                f"the loss returns {name!r}, which init has beside params; to keep it as state, put it into a "
                f'collection, as in {{"state": {{{name!r}: …}}}}, and to log it, give the metric another name',
                code="conflict",
                key="model",
            )
    for collection in result.keys() & collections.keys():
        pairs = zip(jax.tree.leaves(collections[collection]), jax.tree.leaves(result[collection]), strict=True)
        written.update({name: to_tensor(variable) for name, variable in pairs})
    return {name: entry for name, entry in result.items() if name not in collections}


def state_collections(tree: Any) -> dict[str, Any]:
    """Return the collections beside ``params`` in a dict of Linen's collections."""
    return {name: entry for name, entry in tree.items() if name != PARAMS and isinstance(entry, Mapping)}


def select_leaves(name_tree: Any, selected: Collection[str]) -> Any:
    """Return a tree with only some of its names. A dict loses the other entries, and elsewhere they become None.

    >>> select_leaves({"a": {"x": "a.x"}, "b": ["b.0", "b.1"]}, ["b.1"])
    {'b': [None, 'b.1']}
    """

    def select(node: Any) -> Any:
        if isinstance(node, str):
            return node if node in selected else None
        if type(node) is not dict:
            return jax.tree.map(select, node, is_leaf=lambda child: child is not node)
        entries = {key: select(child) for key, child in node.items()}
        return {
            key: entry for key, entry in entries.items() if jax.tree.leaves(entry) or not jax.tree.leaves(node[key])
        }

    return select(name_tree)
