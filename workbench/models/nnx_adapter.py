"""A Flax NNX module as a `ModelAdapter`."""

from collections.abc import Callable, Collection, Mapping
from functools import partial
from typing import Any

import jax
import jax.numpy as jnp
import numpy as np
from flax import nnx, traverse_util

from workbench.algorithms.fragments import STATISTIC
from workbench.models.adapters import LossFn, ModelAdapter, Tensors
from workbench.models.dataflow import dependents, fingerprints, trace
from workbench.models.freezing import summarise_names
from workbench.models.nnx_modes import FixedModes, find_fixed_modes, set_mode
from workbench.models.nnx_state import (
    ModuleBefore,
    name_of,
    paths_of,
    read_arrays,
    seed_streams,
    variables_of,
    write_arrays,
)
from workbench.models.refusals import model_refusal
from workbench.models.variables import from_tensor, to_tensor

type Builder = Callable[[jax.Array], tuple[nnx.Module, LossFn]]
"""Function from a key to a module and its loss."""


def from_nnx(build: Builder, rebuild: Builder | None = None, fixed_modes: FixedModes | None = None) -> ModelAdapter:
    """Adapt an NNX module.

    Parameters
    ----------
    build
        The function that makes a new module.
    rebuild
        One that runs the user's code again, if ``build`` only copies a module.
    fixed_modes
        The flags that stay set in training. By default those that the module's author has set.
    """
    abstract = abstract_module(build)
    variables, constants = _survey_variables(build, rebuild or build)
    check_has_params(abstract, variables)
    if fixed_modes is None:
        fixed_modes = find_fixed_modes(abstract, is_ready_made=partial(_returns_one_module, rebuild))

    def init(key: jax.Array) -> Tensors:
        module, _ = build(key)
        params = {name: param[...] for name, param in variables_of(module, nnx.Param).items()}
        arrays = {name: array for name, array in read_arrays(module).items() if name in variables}
        state = read_statistics(module) | arrays
        return params | {name: to_tensor(array) for name, array in state.items()}

    def apply(tensors: Tensors, batch: Any, key: jax.Array, train: bool) -> tuple[Any, Tensors]:
        module, loss = build(jax.random.key(0))  # for its structure and constants: the compiler drops unused weights
        _load_tensors(module, tensors, variables)
        loss_key = seed_streams(module, key)
        set_mode(module, train, fixed_modes)
        before = ModuleBefore(module)
        result = loss(module, batch, loss_key, train)
        statistics = read_statistics(module)
        written = before.changed_arrays(module) | statistics
        return result, {name: to_tensor(array) for name, array in written.items()}

    return ModelAdapter(
        init=init,
        apply=apply,
        metadata=read_metadata(abstract),
        param_trees=partial(nnx_param_trees, paths_of(abstract, nnx.Param)),
        variables=variables,
        constants=constants,
        notes=fixed_modes.notes,
        filter_params=partial(_filter_params, abstract),
    )


def abstract_module(build: Builder) -> nnx.Module:
    """Return the module with shapes in place of its arrays."""
    module: nnx.Module = nnx.eval_shape(lambda: build(jax.random.key(0))[0])
    return module


def check_has_params(module: nnx.Module, array_names: Collection[str]) -> None:
    """Raise `ConfigError`, which names the module's other arrays, if it has nothing to train."""
    if paths_of(module, nnx.Param):
        return
    raise model_refusal(
        "the module has no nnx.Param, so nothing would be trained; wrap the arrays to train in nnx.Param "
        f"(it has {summarise_names(array_names) or 'none'})"
    )


def read_statistics(module: nnx.Module) -> Tensors:
    """Return the values of the batch statistics by name."""
    return {name: statistic[...] for name, statistic in variables_of(module, nnx.BatchStat).items()}


def read_metadata(module: nnx.Module) -> dict[str, Mapping[str, Any]]:
    """Return `ModelAdapter.metadata`."""
    of_params = {name: param.get_metadata() for name, param in variables_of(module, nnx.Param).items()}
    of_statistics = {name: {"kind": STATISTIC} for name in variables_of(module, nnx.BatchStat)}
    return of_params | of_statistics


def nnx_param_trees(params: Mapping[Any, nnx.Param], selected: Collection[str]) -> list[Any]:
    """Return `ModelAdapter.param_trees` of a module with some params, which are given by path."""
    names = {path: name_of(path) for path in params if name_of(path) in selected}
    boxed = {path: params[path].replace(name) for path, name in names.items()}
    # As nnx.Optimizer passes them, as nnx.split returns them, and as nnx.to_pure_dict does.
    return [nnx.from_flat_state(names), nnx.from_flat_state(boxed), traverse_util.unflatten_dict(names)]


def _filter_params(module: nnx.Module, nnx_filter: Any) -> list[str]:
    is_selected = nnx.filterlib.to_predicate(nnx_filter)
    return [name_of(path) for path, param in paths_of(module, nnx.Param).items() if is_selected(path, param)]


def _returns_one_module(rebuild: Builder | None) -> bool:
    """Return whether the user's function hands out a module that it has not made, such as one of a notebook."""
    if rebuild is None:
        return False
    modules: list[nnx.Module] = []
    jax.eval_shape(lambda key: modules.extend(rebuild(key)[0] for _ in range(2)), jax.eval_shape(jax.random.key, 0))
    return modules[0] is modules[1]


def _load_tensors(module: nnx.Module, tensors: Tensors, variables: Mapping[str, Any]) -> None:
    """Give a module its params, its batch statistics, and those of its `ModelAdapter.variables` that are given."""
    for name, param in variables_of(module, nnx.Param).items():
        param.set_value(tensors[name])
    for name, statistic in variables_of(module, nnx.BatchStat).items():
        statistic.set_value(from_tensor(tensors[name], statistic[...]))
    arrays = {name: from_tensor(tensors[name], variables[name]) for name in sorted(variables.keys() & tensors)}
    write_arrays(module, arrays)


def _survey_variables(build: Builder, rebuild: Builder) -> tuple[dict[str, Any], frozenset[str]]:
    """Return `ModelAdapter.variables` and `ModelAdapter.constants`.

    The code gives a table of numpy or of integers again, and may need its values while it is traced. So such a table is
    stored only if it is random.
    """
    of_jax: set[str] = set()

    def arrays_of(builder: Builder, key: jax.Array) -> Tensors:
        arrays = read_arrays(builder(key)[0])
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
