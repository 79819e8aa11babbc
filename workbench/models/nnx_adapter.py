"""A Flax NNX module as a `ModelAdapter`."""

from __future__ import annotations

from collections.abc import Callable, Collection
from typing import Any

import jax
import jax.numpy as jnp
import numpy as np
from flax import nnx, traverse_util

from workbench.algorithms.fragments import STATISTIC
from workbench.errors import ConfigError
from workbench.models.adapters import LossFn, ModelAdapter, Tensors
from workbench.models.dataflow import dependents, fingerprints, trace
from workbench.models.freezing import summarise_names
from workbench.models.variables import check_stays_integer, from_tensor, to_tensor

Builder = Callable[[jax.Array], tuple[nnx.Module, LossFn]]
"""Function from a key to a new module and its loss."""

_NOT_STATE = (nnx.Param, nnx.BatchStat, nnx.RngState, nnx.Intermediate)
"""Variables that have a treatment of their own."""
_NUMBERS = (jax.Array, np.ndarray, np.generic, bool, int, float)


def from_nnx(build: Builder, rebuild: Builder | None = None, keeps_state: bool = True) -> ModelAdapter:
    """Adapt an NNX module.

    Parameters
    ----------
    build
        The function that makes the module.
    rebuild
        One that runs the user's code again, if ``build`` only copies a module.
    keeps_state
        Whether the adapter knows of more than params and batch statistics.
    """
    abstract = nnx.eval_shape(lambda: build(jax.random.key(0))[0])
    variables, constants = _survey_variables(build, rebuild or build) if keeps_state else ({}, frozenset[str]())
    params = _paths_of(abstract, nnx.Param)
    if not params:
        raise ConfigError(
            f"the module has no nnx.Param, so nothing would be trained; wrap the arrays to train in nnx.Param "
            f"(it has {summarise_names(variables) or 'none'})",
            code="conflict",
            key="model",
        )

    def init(key: jax.Array) -> Tensors:
        module, _ = build(key)
        tensors = {name: variable[...] for name, variable in _variables_of(module, nnx.Param, nnx.BatchStat).items()}
        if not keeps_state:
            return tensors
        tensors |= {name: to_tensor(tensors[name]) for name in _variables_of(module, nnx.BatchStat)}
        return tensors | {name: to_tensor(array) for name, array in _read_arrays(module).items() if name in variables}

    def apply(tensors: Tensors, batch: Any, key: jax.Array, train: bool) -> tuple[Any, Tensors]:
        return apply_built_with(jax.random.key(0), tensors, batch, key, train)

    def apply_built_with(build_key: jax.Array, tensors: Tensors, batch: Any, key: jax.Array, train: bool) -> Any:
        module, loss = build(build_key)  # for its structure and constants: the compiler drops unused weights
        for name, variable in _variables_of(module, nnx.Param).items():
            variable.set_value(tensors[name])
        for name, variable in _variables_of(module, nnx.BatchStat).items():
            variable.set_value(from_tensor(tensors[name], variable[...]) if keeps_state else tensors[name])
        _write_arrays(
            module, {name: from_tensor(tensors[name], variables[name]) for name in variables.keys() & tensors}
        )
        loss_key = _seed_streams(module, key)
        (module.train if train else module.eval)()
        before = _ModuleBefore(module) if keeps_state else None
        result = loss(module, batch, loss_key, train)
        statistics = {name: variable[...] for name, variable in _variables_of(module, nnx.BatchStat).items()}
        if before is None:
            return result, statistics
        written = before.changed_arrays(module) | statistics
        return result, {name: to_tensor(array) for name, array in written.items()}

    def param_trees(selected: Collection[str]) -> list[Any]:
        names = {path: _name_of(path) for path in params if _name_of(path) in selected}
        boxed = {path: params[path].replace(name) for path, name in names.items()}
        # As nnx.Optimizer passes them, as nnx.split returns them, and as nnx.to_pure_dict does.
        return [nnx.from_flat_state(names), nnx.from_flat_state(boxed), traverse_util.unflatten_dict(names)]

    metadata = {_name_of(path): variable.get_metadata() for path, variable in params.items()}
    metadata |= {name: {"kind": STATISTIC} for name in _variables_of(abstract, nnx.BatchStat)}
    return ModelAdapter(init, apply, metadata, param_trees, variables, constants, apply_built_with)


def mark_traced_arrays(module: nnx.Module) -> None:
    """Make the plain arrays of a module that was built in a trace its data, as they are outside one.

    Before Python 3.12, Flax does not take a tracer for an array, and would keep it among the static attributes.
    """
    nodes = dict(nnx.iter_graph(module))
    for path, node in nodes.items():
        if isinstance(node, jax.Array) and not nnx.is_data(node) and isinstance(nodes.get(path[:-1]), nnx.Pytree):
            setattr(nodes[path[:-1]], str(path[-1]), nnx.data(node))


def _survey_variables(build: Builder, rebuild: Builder) -> tuple[dict[str, Any], frozenset[str]]:
    """Return `ModelAdapter.variables` and `ModelAdapter.constants`.

    The code gives a table of numpy or of integers again, and may need its values while it is traced. So such a table is
    stored only if it is random.
    """
    of_jax: set[str] = set()

    def arrays_of(builder: Builder, key: jax.Array) -> Tensors:
        arrays = _read_arrays(builder(key)[0])
        of_jax.update(name for name, array in arrays.items() if isinstance(array, jax.Array))
        return {name: array for name, array in arrays.items() if np.size(array)}

    key = jax.eval_shape(jax.random.key, 0)
    (key_node,), nodes = trace(lambda key: arrays_of(build, key), key)
    seeded = dependents(key_node, nodes)
    constants = {name for name in of_jax & nodes.keys() if jnp.issubdtype(nodes[name].dtype, jnp.floating)}
    constants |= {name for name, node in nodes.items() if node in seeded}
    if others := {name: node for name, node in nodes.items() if name not in constants}:
        _, again = trace(lambda key: arrays_of(rebuild, key), key)
        constants |= {name for name in others if fingerprints(others[name]) != fingerprints(again[name])}
    variables = {name: jax.ShapeDtypeStruct(node.shape, node.dtype) for name, node in nodes.items()}
    return variables, frozenset(constants)


class _ModuleBefore:
    """The arrays and numbers of a module before its forward pass."""

    def __init__(self, module: nnx.Module) -> None:
        self._params = _read_values(module)
        self._arrays = _read_arrays(module)
        self._structures = _read_structures(module)
        self._numbers = _read_python_numbers(module)

    def changed_arrays(self, module: nnx.Module) -> Tensors:
        """Return the params and other arrays that were assigned since; `ConfigError` for what no tensor can hold.

        A variable that the forward pass has added, as ``sow`` does, ends with the step.
        """
        numbers = _read_python_numbers(module)
        for name, number in self._numbers.items():
            if numbers.get(name) != number:
                raise _refuse_variable(name, "is a Python number that changes in a step", "make it an nnx.Variable")
        structures = _read_structures(module)
        for name, structure in self._structures.items():
            if structures.get(name, structure) != structure:
                advice = "give it its final shape in __init__, or make it an nnx.Intermediate if no later step needs it"
                raise _refuse_variable(name, "changes its shape in a step", advice)
        before = self._params | self._arrays
        after = _read_values(module) | _read_arrays(module)
        changed = {name: array for name, array in after.items() if before.get(name, array) is not array}
        for name, array in changed.items():
            check_stays_integer(name, before[name], array)
        return changed


def _refuse_variable(name: str, problem: str, advice: str) -> ConfigError:
    return ConfigError(f"{name} {problem}, which a run cannot keep; {advice}", code="conflict", key="model")


def _seed_streams(module: nnx.Module, key: jax.Array) -> jax.Array:
    """Give each random stream of a module a key of its own, and return one more for the loss."""
    streams = _variables_of(module, nnx.RngKey).values()
    loss_key, *keys = jax.random.split(key, len(streams) + 1)
    for stream, stream_key in zip(streams, keys, strict=True):
        stream.set_value(jax.random.split(stream_key, stream.shape))
    return loss_key


def _name_of(path: tuple[Any, ...]) -> str:
    return ".".join(map(str, path))


def _paths_of(module: nnx.Module, *types: type) -> dict[tuple[Any, ...], Any]:
    return {path: node for path, node in nnx.iter_graph(module) if isinstance(node, types)}


def _variables_of(module: nnx.Module, *types: type) -> dict[str, Any]:
    """Return a module's own variables of some types, not copies, by name."""
    return {_name_of(path): variable for path, variable in _paths_of(module, *types).items()}


def _read_values(module: nnx.Module) -> Tensors:
    """Return the params and batch statistics by name."""
    variables = _variables_of(module, nnx.Param, nnx.BatchStat)
    return {name: variable.get_raw_value() for name, variable in variables.items()}


def _holders_of(module: nnx.Module) -> dict[tuple[Any, ...], Any]:
    """Return the plain arrays of a module, and its variables that are not `_NOT_STATE`, by path."""
    plain = {path: leaf for path, leaf in nnx.to_flat_state(nnx.state(module)) if not isinstance(leaf, nnx.Variable)}
    variables = _paths_of(module, nnx.Variable).items()
    return plain | {path: variable for path, variable in variables if not isinstance(variable, _NOT_STATE)}


def _value_of(holder: Any) -> Any:
    return holder.get_raw_value() if isinstance(holder, nnx.Variable) else holder


def _leaf_name(path: tuple[Any, ...], inner_path: Any) -> str:
    """Return the name of an array in a variable, which may hold a pytree."""
    return _name_of((*path, *(jax.tree_util.keystr((key,), simple=True) for key in inner_path)))


def _read_arrays(module: nnx.Module) -> Tensors:
    """Return the arrays in `_holders_of` by name."""
    return {
        _leaf_name(path, inner_path): leaf
        for path, holder in _holders_of(module).items()
        for inner_path, leaf in jax.tree.leaves_with_path(_value_of(holder))
        if isinstance(leaf, _NUMBERS)
    }


def _write_arrays(module: nnx.Module, arrays: Tensors) -> None:
    """Replace some results of `_read_arrays`."""
    if not arrays:
        return
    plain = {}
    for path, holder in _holders_of(module).items():
        leaves, structure = jax.tree.flatten_with_path(_value_of(holder))
        value = jax.tree.unflatten(structure, [arrays.get(_leaf_name(path, inner), leaf) for inner, leaf in leaves])
        if isinstance(holder, nnx.Variable):
            holder.set_raw_value(value)
        elif value is not holder:
            plain[path] = value
    nnx.update(module, traverse_util.unflatten_dict(plain))


def _read_structures(module: nnx.Module) -> dict[str, Any]:
    holders = _holders_of(module) | _paths_of(module, nnx.Param)
    return {_name_of(path): jax.tree.map(np.shape, _value_of(holder)) for path, holder in holders.items()}


def _read_python_numbers(module: nnx.Module) -> dict[str, Any]:
    return {_name_of(path): node for path, node in nnx.iter_graph(module) if type(node) in (int, float)}
