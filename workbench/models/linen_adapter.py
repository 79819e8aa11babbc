"""A Flax Linen module as a `ModelAdapter`."""

from collections.abc import Callable, Collection
from contextlib import suppress
from functools import partial
from typing import Any

import jax
import jax.numpy as jnp
from flax import core, errors, linen, traverse_util

from workbench.algorithms.fragments import STATISTIC
from workbench.models.adapters import PARAMS, LossFn, LossWrapper, ModelAdapter, Tensors
from workbench.models.linen_variables import DROPOUT, LinenInitializer, Path
from workbench.models.name_trees import keys_of, leaves_by_name, name_leaves
from workbench.models.refusals import ModelProblems
from workbench.models.returned_state import split_state
from workbench.models.variables import check_stay_integers, from_tensor, to_tensor

BATCH_STATS = "batch_stats"
BATCH_AXIS = "batch"


def from_linen(module: linen.Module, loss: LossFn, example: Any) -> ModelAdapter:
    """Adapt a Linen module.

    Parameters
    ----------
    module, loss
        The loss gets the module bound to its variables.
    example
        A batch, from which the shapes follow.
    """
    init_variables = LinenInitializer(module, loss, example)
    names = LinenNames(jax.eval_shape(init_variables, jax.random.key(0)))
    state_shapes = names.state_shapes
    immutable = (PARAMS, *init_variables.immutable)
    other_collections = [name for name in names.collections if name != BATCH_STATS]

    def init(key: jax.Array) -> Tensors:
        tensors = names.by_name(init_variables(key))
        return tensors | {name: to_tensor(tensors[name]) for name in state_shapes}

    def forward(tensors: Tensors, batch: Any, key: jax.Array, train: bool, mutable: Any) -> tuple[Any, Any]:
        state = {name: from_tensor(tensors[name], like) for name, like in state_shapes.items()}
        variables = names.to_variables(tensors | state)
        loss_key, default_key, dropout_key = jax.random.split(key, 3)
        rngs = {PARAMS: default_key, DROPOUT: dropout_key}  # a stream of another name falls back on the first
        if train:  # but nn.scan would not split it then
            stream_key = jax.random.fold_in(key, len(rngs) + 1)
            rngs |= {name: jax.random.fold_in(stream_key, index) for index, name in enumerate(init_variables.streams)}
        method = partial(_call_loss, loss, names.collections, rngs)
        call = partial(module.apply, variables, batch, loss_key, train, method=method, mutable=mutable, rngs=rngs)
        return call_module(call, has_batch_stats=BATCH_STATS in variables)

    def apply(tensors: Tensors, batch: Any, key: jax.Array, train: bool) -> tuple[Any, Tensors]:
        if other_collections and not train:
            # Many modules update a collection whenever it is mutable, and validation must not count on that.
            with suppress(errors.ModifyScopeVariableError):
                result, _ = forward(tensors, batch, key, train, core.DenyList((*immutable, *other_collections)))
                return result, {}
        result, updated = forward(tensors, batch, key, train, core.DenyList(immutable))
        written = names.state_by_name(updated)
        _check_storable(state_shapes, written)
        return result, {name: to_tensor(variable) for name, variable in written.items()}

    metadata = {name: {"kind": STATISTIC} for name in state_shapes if name.startswith(f"{BATCH_STATS}.")}
    variables = {name: shape for name, shape in state_shapes.items() if name not in metadata}
    return ModelAdapter(
        init=init,
        apply=apply,
        metadata=metadata,
        param_trees=names.param_trees,
        variables=variables,
        constants=frozenset(variables),
        streams=init_variables.streams,
        collections=names.collections_of_names,
    )


def from_linen_with_returned_state(module: linen.Module, loss: LossFn, wrap: LossWrapper, example: Any) -> ModelAdapter:
    """Adapt a Linen module whose loss may also return new values of its collections, as pure functions do.

    ``wrap`` gives the loss its final form. The other arguments are those of `from_linen`.
    """
    notes: set[str] = set()
    collections: list[str] = []  # none while the adapter looks for them

    def loss_without_state(bound: linen.Module, batch: Any, key: jax.Array, train: bool) -> Any:
        if not collections or bound.is_initializing():
            return loss(bound, batch, key, train)
        before = _read_collections(bound, collections)
        result = loss(bound, batch, key, train)
        after = _read_collections(bound, collections)
        # Where the module keeps a collection itself, a value that only looks like it is a metric.
        kept_by_module = [name for name in before if not train or not _has_same_arrays(before[name], after[name])]
        returned = split_state(result, after | {PARAMS: {}}, only_by_name=kept_by_module)
        _put_arrays(bound, after, returned.arrays)
        notes.update(returned.notes)
        return returned.result

    adapter = from_linen(module, wrap(loss_without_state), example)
    collections += sorted({name.partition(".")[0] for name in (*adapter.metadata, *adapter.variables)})
    return adapter._replace(notes=notes)


def _read_collections(bound: linen.Module, names: Collection[str]) -> dict[str, Any]:
    """Return some collections of a bound module in new dicts, which its later writes leave alone."""
    return {name: core.unfreeze(dict(bound.variables[name])) for name in names if name in bound.variables}


def _has_same_arrays(tree: Any, other: Any) -> bool:
    return list(map(id, jax.tree.leaves(tree))) == list(map(id, jax.tree.leaves(other)))


def _put_arrays(bound: linen.Module, collections: dict[str, Any], arrays: Tensors) -> None:
    """Replace arrays, which are given by name, in those collections of a bound module that are mutable."""
    updated = jax.tree.map(arrays.get, name_leaves(collections), collections)
    for collection in filter(bound.is_mutable_collection, collections):
        if not _has_same_arrays(collections[collection], updated[collection]):
            for name, variable in updated[collection].items():
                bound.put_variable(collection, name, variable)


def _check_storable(shapes: Tensors, written: Tensors) -> None:
    """Raise `ConfigError` for written variables that the tensors of their initial shapes and dtypes cannot hold."""
    problems = ModelProblems()
    for name, variable in written.items():
        if jnp.shape(variable) != shapes[name].shape:
            problems.add(
                f"{name} changes its shape in a step, which a run cannot keep; give it its final shape from the "
                "start, or sow it if the next step does not need it"
            )
    with problems.collecting():
        check_stay_integers(shapes, written)
    problems.raise_if_any()


class LinenNames:
    """The names of a module's arrays. Those of params leave out their collection.

    Parameters
    ----------
    boxed
        The shapes of the variables by path, with their partitioning, as ``init`` returns them.

    Attributes
    ----------
    collections
        The collections beside ``params``, sorted.
    state_shapes
        Shape and dtype of each array in them, by name.
    """

    def __init__(self, boxed: dict[Path, Any]) -> None:
        self._boxed = boxed
        self._name_trees = {path: _name_leaves(path, linen.meta.unbox(variable)) for path, variable in boxed.items()}
        self._state = {path: variable for path, variable in boxed.items() if path[0] != PARAMS}
        self.collections = sorted({path[0] for path in self._state})
        self.state_shapes = self.by_name(self._state)

    def by_name(self, variables: dict[Path, Any]) -> Tensors:
        """Return the arrays of some variables, which are given by path."""
        tensors: Tensors = {}
        for path, variable in variables.items():
            tensors |= leaves_by_name(self._name_trees[path], linen.meta.unbox(variable))
        return tensors

    def state_by_name(self, collections: Any) -> Tensors:
        """Return the arrays that last, of the collections that ``apply(mutable=…)`` returns."""
        variables = traverse_util.flatten_dict(linen.meta.unbox(collections))
        return self.by_name({path: variable for path, variable in variables.items() if path in self._state})

    def to_variables(self, tensors: Tensors) -> Any:
        """Return all arrays as the nested collections that ``apply`` takes."""
        return traverse_util.unflatten_dict(jax.tree.map(tensors.__getitem__, self._name_trees))

    @property
    def collections_of_names(self) -> Any:
        """`ModelAdapter.collections`."""
        return traverse_util.unflatten_dict(self._name_trees)

    def param_trees(self, selected: Collection[str]) -> list[Any]:
        """Return `ModelAdapter.param_trees`."""
        selected = set(selected)
        unboxed_by_path = {}
        boxed_by_path = {}
        for path, name_tree in self._name_trees.items():
            names = jax.tree.leaves(name_tree)
            if not selected.isdisjoint(names):
                unboxed_by_path[path] = name_tree
                boxed_by_path[path] = jax.tree.unflatten(jax.tree.structure(self._boxed[path]), names)
        boxed = traverse_util.unflatten_dict(boxed_by_path)
        unboxed = traverse_util.unflatten_dict(unboxed_by_path)
        trees = [boxed[PARAMS], unboxed[PARAMS], boxed, unboxed]
        return [*trees, *map(core.freeze, trees)]


def _name_leaves(path: Path, variable: Any) -> Any:
    """Return a variable, which may be a pytree, with the name of each array in its place."""

    def name_of(inner_path: Any, _: Any) -> str:
        return ".".join([*path, *keys_of(inner_path)]).removeprefix(f"{PARAMS}.")

    return jax.tree.map_with_path(name_of, variable)


def call_module(call: Callable[[], Any], has_batch_stats: bool) -> Any:
    """Return the result of a module's ``apply``, which ``call`` has with its arguments."""
    if not has_batch_stats:
        return call()
    # BatchNorm written for pmap averages over a named axis. Here it sees the whole batch: that axis has size 1.
    return jax.vmap(call, axis_name=BATCH_AXIS, axis_size=1, out_axes=None)()


def _call_loss(loss: LossFn, collections: list[str], step_rngs: Any, bound: linen.Module, *args: Any) -> Any:
    """Call a loss, and keep what it writes to the ``collections`` through an inner ``model.apply``."""

    def apply(variables: Any, *args: Any, rngs: Any = None, mutable: Any = False, **kwargs: Any) -> Any:
        result = type(bound).apply(bound, variables, *args, rngs=rngs or step_rngs, mutable=mutable, **kwargs)
        if mutable is False:
            return result
        for collection in filter(bound.is_mutable_collection, collections):
            for name, variable in result[1].get(collection, {}).items():
                bound.put_variable(collection, name, variable)
        return result

    vars(bound)["apply"] = apply
    return loss(bound, *args)
