"""The variables and arrays that an NNX module holds, by name."""

from typing import Any

import jax
import numpy as np
from flax import nnx, traverse_util

from workbench.models.adapters import Tensors
from workbench.models.name_trees import keys_of
from workbench.models.refusals import ModelProblems
from workbench.models.variables import check_stay_integers

_NOT_STATE = (nnx.Param, nnx.BatchStat, nnx.RngState, nnx.Intermediate)
"""Variables that have a treatment of their own."""
_NUMBERS = (jax.Array, np.ndarray, np.generic, bool, int, float)


class ModuleBefore:
    """The arrays of a module before its forward pass."""

    def __init__(self, module: nnx.Module) -> None:
        self._params = _read_values(module)
        self._arrays = read_arrays(module)
        self._structures = _read_structures(module)

    def changed_arrays(self, module: nnx.Module) -> Tensors:
        """Return the params and other arrays that were assigned since; `ConfigError` for what no tensor can hold.

        A variable that the forward pass has added, as ``sow`` does, ends with the step.
        """
        before = self._params | self._arrays
        after = _read_values(module) | read_arrays(module)
        changed = {name: array for name, array in after.items() if before.get(name, array) is not array}

        problems = ModelProblems()
        structures = _read_structures(module)
        for name, structure in self._structures.items():
            if structures.get(name, structure) != structure:
                advice = "give it its final shape in __init__, or make it an nnx.Intermediate if no later step needs it"
                problems.add(f"{name} changes its shape in a step, which a run cannot keep; {advice}")
        with problems.collecting():
            check_stay_integers(before, changed)
        problems.raise_if_any()
        return changed


def seed_streams(module: nnx.Module, key: jax.Array) -> jax.Array:
    """Give each random stream of a module a key of its own, and return one more for the loss."""
    streams = variables_of(module, nnx.RngKey).values()
    loss_key, *keys = jax.random.split(key, len(streams) + 1)
    for stream, stream_key in zip(streams, keys, strict=True):
        stream.set_value(jax.random.split(stream_key, stream.shape))
    return loss_key


def name_of(path: tuple[Any, ...]) -> str:
    return ".".join(map(str, path))


def paths_of(module: nnx.Module, *types: type) -> dict[tuple[Any, ...], Any]:
    return {path: node for path, node in nnx.iter_graph(module) if isinstance(node, types)}


def variables_of(module: nnx.Module, *types: type) -> dict[str, Any]:
    """Return a module's own variables of some types, not copies, by name."""
    return {name_of(path): variable for path, variable in paths_of(module, *types).items()}


def _read_values(module: nnx.Module) -> Tensors:
    """Return the params and batch statistics by name."""
    variables = variables_of(module, nnx.Param, nnx.BatchStat)
    return {name: variable.get_raw_value() for name, variable in variables.items()}


def _holders_of(module: nnx.Module) -> dict[tuple[Any, ...], Any]:
    """Return the plain arrays of a module, and its variables that are not `_NOT_STATE`, by path."""
    plain = {path: leaf for path, leaf in nnx.to_flat_state(nnx.state(module)) if not isinstance(leaf, nnx.Variable)}
    variables = paths_of(module, nnx.Variable).items()
    return plain | {path: variable for path, variable in variables if not isinstance(variable, _NOT_STATE)}


def _value_of(holder: Any) -> Any:
    if isinstance(holder, nnx.Variable):
        return holder.get_raw_value()
    return holder


def _leaf_name(path: tuple[Any, ...], inner_path: Any) -> str:
    """Return the name of an array in a variable, which may hold a pytree."""
    return name_of((*path, *keys_of(inner_path)))


def read_arrays(module: nnx.Module) -> Tensors:
    """Return the arrays in `_holders_of` by name."""
    return {
        _leaf_name(path, inner_path): leaf
        for path, holder in _holders_of(module).items()
        for inner_path, leaf in jax.tree.leaves_with_path(_value_of(holder))
        if isinstance(leaf, _NUMBERS)
    }


def write_arrays(module: nnx.Module, arrays: Tensors) -> None:
    """Replace some results of `read_arrays`."""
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
    holders = _holders_of(module) | paths_of(module, nnx.Param)
    return {name_of(path): jax.tree.map(np.shape, _value_of(holder)) for path, holder in holders.items()}
