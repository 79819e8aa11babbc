"""The adapters of earlier revisions (``model.numerics``), with which stored runs replay and resume bit for bit.

They are frozen: mend nothing here. Before a change to a function that they import alters a result, copy that function
into this file. The runs in ``tests/released`` tell whether it does.
"""

from collections.abc import Callable, Collection, Mapping
from functools import partial
from typing import Any

import jax
import jax.numpy as jnp
from flax import core, linen, nnx, traverse_util

from workbench.algorithms.fragments import STATISTIC
from workbench.errors import ConfigError
from workbench.models.adapters import (
    IN_COLLECTION,
    PARAMS,
    AdapterSet,
    LossFn,
    LossWrapper,
    ModelAdapter,
    Tensors,
    with_mode,
)
from workbench.models.linen_adapter import BATCH_STATS, LinenNames, call_module, from_linen
from workbench.models.linen_variables import DROPOUT, Path
from workbench.models.name_trees import leaves_by_name, name_leaves, select_leaves
from workbench.models.nnx_adapter import (
    Builder,
    abstract_module,
    check_has_params,
    from_nnx,
    nnx_param_trees,
    read_metadata,
    read_statistics,
)
from workbench.models.nnx_modes import FixedModes, set_mode
from workbench.models.nnx_state import paths_of, seed_streams, variables_of
from workbench.models.variables import to_tensor

type _Init = Callable[[jax.Array], Any]


# Revisions 1 to 3 know only params and batch statistics.


def _functions_without_mode(init: _Init, loss: Callable[..., Any], wrap: LossWrapper) -> ModelAdapter:
    """Adapt pure functions so that an optional argument of the loss, such as ``train``, keeps its default."""
    return _functions_without_state(init, lambda params, batch: loss(params, batch), wrap)


def _functions_without_state(init: _Init, loss: Callable[..., Any], wrap: LossWrapper) -> ModelAdapter:
    name_tree = name_leaves(jax.eval_shape(init, jax.random.key(0)))
    final_loss = wrap(with_mode(loss, keeps_bound=False))

    def apply(tensors: Tensors, batch: Any, key: jax.Array, train: bool) -> tuple[Any, Tensors]:
        return final_loss(jax.tree.map(tensors.__getitem__, name_tree), batch, key, train), {}

    return ModelAdapter(
        init=lambda key: leaves_by_name(name_tree, init(key)),
        apply=apply,
        metadata={},
        param_trees=partial(_function_param_trees, name_tree, has_collections=False),
    )


def _linen_without_state(module: linen.Module, loss: LossFn, wrap: LossWrapper, example: Any) -> ModelAdapter:
    final_loss = wrap(loss)

    def init_variables(key: jax.Array) -> dict[Path, Any]:
        batch = jax.tree.map(jnp.asarray, example)
        variables = linen.Module.init(module, key, batch, key, False, method=final_loss)
        by_path: dict[Path, Any] = traverse_util.flatten_dict(core.unfreeze(variables))
        if others := sorted({path[0] for path in by_path} - {PARAMS, BATCH_STATS}):
            raise ConfigError(f"the collection {others[0]!r} would be lost; allowed: params and {BATCH_STATS}")
        return by_path

    names = LinenNames(jax.eval_shape(init_variables, jax.random.key(0)))

    def apply(tensors: Tensors, batch: Any, key: jax.Array, train: bool) -> tuple[Any, Tensors]:
        variables = names.to_variables(tensors)
        loss_key, default_key, dropout_key = jax.random.split(key, 3)
        rngs = {PARAMS: default_key, DROPOUT: dropout_key}
        options: dict[str, Any] = {"method": final_loss, "mutable": [BATCH_STATS], "rngs": rngs}
        call = partial(module.apply, variables, batch, loss_key, train, **options)
        result, updated = call_module(call, has_batch_stats=BATCH_STATS in variables)
        return result, {name: to_tensor(variable) for name, variable in names.state_by_name(updated).items()}

    return ModelAdapter(
        init=lambda key: names.by_name(init_variables(key)),
        apply=apply,
        metadata={name: {"kind": STATISTIC} for name in names.state_shapes},
        param_trees=names.param_trees,
        collections=names.collections_of_names,
    )


def _nnx_without_state(build: Builder, rebuild: Builder | None) -> ModelAdapter:
    abstract = abstract_module(build)
    check_has_params(abstract, array_names=())

    def init(key: jax.Array) -> Tensors:
        module, _ = build(key)
        return {name: variable[...] for name, variable in variables_of(module, nnx.Param, nnx.BatchStat).items()}

    def apply(tensors: Tensors, batch: Any, key: jax.Array, train: bool) -> tuple[Any, Tensors]:
        module, loss = build(jax.random.key(0))
        for name, variable in variables_of(module, nnx.Param, nnx.BatchStat).items():
            variable.set_value(tensors[name])
        loss_key = seed_streams(module, key)
        set_mode(module, train, FixedModes())
        result = loss(module, batch, loss_key, train)
        return result, read_statistics(module)

    return ModelAdapter(
        init=init,
        apply=apply,
        metadata=read_metadata(abstract),
        param_trees=partial(nnx_param_trees, paths_of(abstract, nnx.Param)),
    )


# Revision 4 keeps what a module writes. Of a loss's result it keeps only the dicts of pure functions that come under
# their own keys, and it trains every layer of an NNX module.


def _functions_with_collections(init: _Init, loss: Callable[..., Any], wrap: LossWrapper) -> ModelAdapter:
    name_tree = name_leaves(jax.eval_shape(init, jax.random.key(0)))
    if not isinstance(name_tree, Mapping) or PARAMS not in name_tree:
        return _functions_without_state(init, loss, wrap)
    collections = {key: entry for key, entry in name_tree.items() if key != PARAMS and isinstance(entry, Mapping)}
    loss_with_mode = with_mode(loss, keeps_bound=False)

    def apply(tensors: Tensors, batch: Any, key: jax.Array, train: bool) -> tuple[Any, Tensors]:
        written: Tensors = {}

        def loss_without_state(variables: Any, *args: Any) -> Any:
            return _move_collections(loss_with_mode(variables, *args), variables, collections, written)

        variables = jax.tree.map(tensors.__getitem__, name_tree)
        return wrap(loss_without_state)(variables, batch, key, train), written

    return ModelAdapter(
        init=lambda key: leaves_by_name(name_tree, init(key)),
        apply=apply,
        metadata={name: {IN_COLLECTION: True} for name in jax.tree.leaves(collections)},
        param_trees=partial(_function_param_trees, name_tree, has_collections=bool(collections)),
    )


def _move_collections(result: Any, variables: Any, collections: Mapping[str, Any], written: Tensors) -> Any:
    """Return a loss's result without the new values of some collections, which go to ``written`` by their names."""
    if type(result) is tuple:
        return tuple(_move_collections(entry, variables, collections, written) for entry in result)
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
        arrays = leaves_by_name(collections[collection], result[collection])
        written.update({name: to_tensor(array) for name, array in arrays.items()})
    return {name: entry for name, entry in result.items() if name not in collections}


def _function_param_trees(name_tree: Any, selected: Collection[str], has_collections: bool) -> list[Any]:
    tree = select_leaves(name_tree, selected)
    if not isinstance(tree, Mapping) or list(tree) != [PARAMS]:
        return [tree]
    if has_collections:
        return [tree[PARAMS], tree]
    return [tree, tree[PARAMS]]


def _linen_without_returned_state(module: linen.Module, loss: LossFn, wrap: LossWrapper, example: Any) -> ModelAdapter:
    return from_linen(module, wrap(loss), example)


def _nnx_without_fixed_modes(build: Builder, rebuild: Builder | None) -> ModelAdapter:
    return from_nnx(build, rebuild, FixedModes())


REVISION_1 = AdapterSet(functions=_functions_without_mode, linen=_linen_without_state, nnx=_nnx_without_state)
REVISIONS_2_AND_3 = REVISION_1._replace(functions=_functions_without_state)
REVISION_4 = AdapterSet(
    functions=_functions_with_collections, linen=_linen_without_returned_state, nnx=_nnx_without_fixed_modes
)
