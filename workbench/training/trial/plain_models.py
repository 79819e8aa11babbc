"""A user's model as a plain loop holds it: one object that lives from step to step, and keeps all that a step changes.

This is the reference for the adapters, so it must not use their code. It shares only the names of the tensors, their
encoding as float32, and the arguments of a loss.
"""

from collections.abc import Callable, Collection, Iterator
from contextlib import suppress
from functools import partial
from numbers import Number
from types import ModuleType
from typing import Any, Protocol

import jax
import jax.numpy as jnp
import numpy as np
from flax import core, errors, linen, nnx, traverse_util

from workbench.models.adapters import LossFn, Tensors, with_mode
from workbench.models.custom import CustomModel
from workbench.models.variables import from_tensor

type _Path = tuple[Any, ...]
_MODE_FLAGS = ("deterministic", "use_running_average")
_HELPER_DEPTH_MAX = 3
"""Most objects within one another that are searched for scalars; one may also contain itself."""


class LivingModel(Protocol):
    """A model that holds its own arrays."""

    def read(self) -> Tensors:
        """Return all params and other arrays by name, without random streams and what is sown."""

    def write(self, arrays: Tensors) -> None:
        """Replace some results of `read`."""

    def attributes(self) -> dict[str, Any]:
        """Return the scalars of Python and numpy that it holds, by name."""

    def loss(self, batch: Any, key: jax.Array, train: bool) -> jax.Array:
        """Make a forward pass, keep what it changes, and return the loss."""


def build_plain_model(model: CustomModel, tensors: Tensors, build_key: jax.Array, keeps_modes: bool) -> LivingModel:
    """Return a new copy of a model that holds a run's tensors. Call it inside a trace, where it allocates nothing.

    Parameters
    ----------
    model, tensors
        The loaded model, and the run's tensors by name.
    build_key
        The key for a function of ``rngs``.
    keeps_modes
        Whether a mode that the author has fixed stays: that of an NNX layer, or one that a partial has bound.
    """
    module = model.declared.module
    pass_mode = partial(with_mode, keeps_bound=keeps_modes)
    plain: LivingModel
    if isinstance(module, linen.Module):
        return PlainLinen(model, tensors, pass_mode(model.declared.loss))
    if module is None:
        plain = PlainNnx(partial(_build_seeded, model, build_key), pass_mode, keeps_modes)
    elif isinstance(module, nnx.Module):
        keeps_modes = keeps_modes and not _is_left_in_evaluation(model)
        plain = PlainNnx(lambda: (nnx.clone(module), model.declared.loss), pass_mode, keeps_modes)
    else:
        plain = PlainFunctions(module, pass_mode(model.declared.loss), model.adapter.disputed)
    arrays = plain.read()
    plain.write({name: from_tensor(tensor, like_of(arrays[name])) for name, tensor in tensors.items()})
    return plain


def like_of(array: Any) -> jax.ShapeDtypeStruct:
    """Return the shape and dtype that JAX gives to an array or a number."""
    abstract = array if isinstance(array, jax.ShapeDtypeStruct) else jax.typeof(array)
    return jax.ShapeDtypeStruct(abstract.shape, abstract.dtype)


# NNX


def _build_seeded(model: CustomModel, key: jax.Array) -> tuple[nnx.Module, Any]:
    built = model.factory(rngs=nnx.Rngs(key))
    return built.module, built.loss


def _is_left_in_evaluation(model: CustomModel) -> bool:
    """Return whether the module is a notebook's own, after ``model.eval()``. Its loop would call ``model.train()``."""
    module = model.declared.module
    flags = [getattr(layer, flag) for layer, flag in _mode_flags(module)]
    return bool(flags) and all(flag is True for flag in flags) and model.factory().module is module


def _mode_flags(module: nnx.Module) -> list[tuple[nnx.Module, str]]:
    layers = [node for _, node in nnx.iter_graph(module) if isinstance(node, nnx.Module)]
    return [(layer, flag) for layer in layers for flag in _MODE_FLAGS if hasattr(layer, flag)]


class PlainNnx:
    """A `LivingModel` that calls one NNX module again and again. ``build`` returns a new module and its loss."""

    def __init__(
        self, build: Callable[[], tuple[nnx.Module, Any]], pass_mode: Callable[[Any], LossFn], keeps_modes: bool
    ) -> None:
        self._build = build
        self._pass_mode = pass_mode
        self._module, loss = build()
        self._loss = pass_mode(loss)
        self._fixed = []
        if keeps_modes:
            self._fixed = [(layer, flag) for layer, flag in _mode_flags(self._module) if getattr(layer, flag) is True]
        self._set_mode(self._module, train=True)
        variables = _variables_in(self._module)
        self._lasting_paths = set(variables)
        self._sown_paths: set[_Path] = set()
        self._first_values = [
            (variable, variable.get_raw_value())
            for variable in variables.values()
            if isinstance(variable, nnx.Intermediate | nnx.RngCount)
        ]

    def read(self) -> Tensors:
        arrays: Tensors = {}
        for path, node in nnx.iter_graph(self._module):
            if isinstance(node, jax.Array | np.ndarray):
                arrays[_name_of(path)] = node
            elif isinstance(node, nnx.Variable) and not isinstance(node, nnx.RngState | nnx.Intermediate):
                arrays |= _leaves_by_name(node.get_raw_value(), path)
        return {name: array for name, array in arrays.items() if _holds_numbers(array)}

    def write(self, arrays: Tensors) -> None:
        for path, node in list(nnx.iter_graph(self._module)):
            if isinstance(node, nnx.Param) and _name_of(path) in arrays:
                node.set_value(arrays[_name_of(path)])
            elif isinstance(node, nnx.Variable):
                node.set_raw_value(_replace_leaves(node.get_raw_value(), arrays, path))
            elif isinstance(node, jax.Array | np.ndarray) and _name_of(path) in arrays:
                nnx.update(self._module, traverse_util.unflatten_dict({path: arrays[_name_of(path)]}))

    def attributes(self) -> dict[str, Any]:
        attributes: dict[str, Any] = {}
        for path, node in nnx.iter_graph(self._module):
            attributes |= _find_plain_values(node, path)
        return attributes

    def loss(self, batch: Any, key: jax.Array, train: bool) -> jax.Array:
        module = self._module
        self._set_mode(module, train)
        for variable in _variables_in(module).values():
            if isinstance(variable, nnx.RngKey):
                variable.set_value(jax.random.split(key, variable.shape))
        result = self._loss(module, batch, key, train)

        # What is sown ends with its step.
        variables = _variables_in(module)
        added = {path: variables[path] for path in variables.keys() - self._lasting_paths - self._sown_paths}
        self._sown_paths |= self._find_sown(added, batch, key, train)
        self._lasting_paths |= added.keys() - self._sown_paths
        if self._sown_paths:
            nnx.pop(module, lambda path, _: path in self._sown_paths)
        for variable, value in self._first_values:
            variable.set_raw_value(value)
        return _value_of(result)

    def _set_mode(self, module: nnx.Module, train: bool) -> None:
        if not train:
            module.eval()
            return
        module.train()
        for layer, flag in self._fixed:
            setattr(layer, flag, True)

    def _find_sown(self, added: dict[_Path, nnx.Variable], *args: Any) -> set[_Path]:
        """Return those of some new variables that ``sow`` has made: under `nnx.capture` it leaves a module alone."""
        intermediates = {path for path, variable in added.items() if isinstance(variable, nnx.Intermediate)}
        others = added.keys() - intermediates
        if not others:
            return intermediates
        module, loss = self._build()
        self._set_mode(module, train=args[-1])
        with suppress(Exception):  # a loss that reads what is sown fails, after its forward pass
            nnx.capture(self._pass_mode(loss), *{type(added[path]) for path in others})(module, *args)
        return intermediates | (others - _variables_in(module).keys())


def _find_plain_values(value: Any, path: _Path, depth: int = 0) -> dict[str, Any]:
    """Return a scalar of Python or numpy by its name, or those in a helper object, into which Flax does not look."""
    if value is None or isinstance(value, Number | str | np.generic):
        return {_name_of(path): value}
    scalars: dict[str, Any] = {}
    if depth < _HELPER_DEPTH_MAX and _is_helper_object(value):
        for name, member in vars(value).items():
            scalars |= _find_plain_values(member, (*path, name), depth + 1)
    return scalars


def _is_helper_object(value: Any) -> bool:
    """Return whether a value keeps attributes, and is neither code nor an object of Flax or JAX."""
    if isinstance(value, type | ModuleType) or not hasattr(value, "__dict__"):
        return False
    libraries = {base.__module__.partition(".")[0] for base in type(value).__mro__}
    return libraries.isdisjoint({"flax", "jax", "jaxlib"})


def _variables_in(module: nnx.Module) -> dict[_Path, nnx.Variable]:
    return {path: node for path, node in nnx.iter_graph(module) if isinstance(node, nnx.Variable)}


# Linen


class PlainLinen:
    """A `LivingModel` that passes the collections which one ``apply`` returns to the next."""

    def __init__(self, model: CustomModel, tensors: Tensors, loss: LossFn) -> None:
        self._module = model.declared.module
        self._loss = loss
        self._streams = model.adapter.streams
        names = traverse_util.flatten_dict(model.adapter.collections)  # by path; a variable may be a pytree
        state = {name: from_tensor(tensors[name], like) for name, like in model.adapter.variables.items()}
        self._variables: dict[_Path, Any] = jax.tree.map((tensors | state).__getitem__, names)
        self._sown_paths: set[_Path] = set()
        self._left_out = {"perturbations"}

    def read(self) -> Tensors:
        arrays: Tensors = {}
        for path, variable in self._variables.items():
            arrays |= _leaves_by_name(variable, _without_params(path))
        return arrays

    def write(self, arrays: Tensors) -> None:
        for path, variable in self._variables.items():
            self._variables[path] = _replace_leaves(variable, arrays, _without_params(path))

    def attributes(self) -> dict[str, Any]:
        return {}

    def loss(self, batch: Any, key: jax.Array, train: bool) -> jax.Array:
        if "intermediates" not in self._left_out:
            try:
                return self._make_pass(batch, key, train)
            except Exception:  # what one branch of a cond sows cannot be collected, so its loop does not ask for it
                self._left_out.add("intermediates")
        return self._make_pass(batch, key, train)

    def _make_pass(self, batch: Any, key: jax.Array, train: bool) -> jax.Array:
        apply = partial(self._apply, batch, key, train)
        if not train:
            with suppress(errors.ModifyScopeVariableError):
                return apply(read_only={path[0] for path in self._variables} - {"batch_stats"})[0]
        loss, variables = apply(read_only=set())
        added = variables.keys() - self._variables.keys() - self._sown_paths
        for collection in {path[0] for path in added}:
            missed = _missed_without(collection, apply)
            self._sown_paths |= {path for path in added if path[0] == collection and f'"{path[-1]}"' not in missed}
        self._variables |= {path: array for path, array in variables.items() if path not in self._sown_paths}
        return loss

    def _apply(self, batch: Any, key: jax.Array, train: bool, read_only: set[str]) -> tuple[Any, dict[_Path, Any]]:
        """Return the loss and the mutable variables after a forward pass."""
        variables = traverse_util.unflatten_dict(self._variables)
        rngs = dict.fromkeys(["params", "dropout", *(self._streams if train else ())], key)
        mutable = core.DenyList(("params", *self._left_out, *read_only))

        def call_loss(bound: linen.Module) -> Any:
            vars(bound)["apply"] = partial(_apply_inside, bound, set(variables), rngs)
            return self._loss(bound, batch, key, train)

        def forward() -> tuple[Any, dict[_Path, Any]]:
            result, updated = self._module.apply(variables, method=call_loss, mutable=mutable, rngs=rngs)
            updated = traverse_util.flatten_dict(linen.meta.unbox(updated))
            returned = _returned_state(result, variables)
            for path, variable in self._variables.items():
                is_returned = not returned.keys().isdisjoint(_leaves_by_name(variable, path))
                if is_returned and _has_same_leaves(updated.get(path, variable), variable):  # else the module keeps it
                    updated[path] = _replace_leaves(variable, returned, path)
            return _value_of(result), updated

        if "batch_stats" not in variables:
            return forward()
        on_one_device = jax.vmap(forward, axis_name="batch", axis_size=1, out_axes=None)  # as under pmap
        return on_one_device()


def _without_params(path: _Path) -> _Path:
    """Return the part of a variable's path that is in its name."""
    return path[1:] if path[0] == "params" else path


def _has_same_leaves(tree: Any, other: Any) -> bool:
    return list(map(id, jax.tree.leaves(tree))) == list(map(id, jax.tree.leaves(other)))


def _missed_without(collection: str, apply: Callable[..., Any]) -> str:
    """Return Flax's complaint about a variable that it cannot make in a read-only collection; ``sow`` has none."""
    if collection == "intermediates":
        return ""
    try:
        apply(read_only={collection})
    except (errors.ScopeCollectionNotFound, errors.ScopeVariableNotFoundError) as error:
        return str(error)
    except Exception:  # the loss reads what is sown
        return ""
    return ""


def _apply_inside(bound: linen.Module, collections: set[str], step_rngs: Any, *args: Any, **options: Any) -> Any:
    """Stand for ``model.apply`` in a loss, whose author keeps the collections that it returns."""
    options["rngs"] = options.get("rngs") or step_rngs
    result = type(bound).apply(bound, *args, **options)
    if options.get("mutable", False) is not False:
        for collection in filter(bound.is_mutable_collection, collections & result[1].keys()):
            for name, variable in result[1][collection].items():
                bound.put_variable(collection, name, variable)
    return result


# Pure functions


class PlainFunctions:
    """A `LivingModel` that passes the state which a loss returns to its next call.

    It leaves the ``disputed`` tensors alone, of which the user is told that the run trains them.
    """

    def __init__(self, init: Callable[[jax.Array], Any], loss: LossFn, disputed: Collection[str]) -> None:
        self._disputed = disputed
        self._tree = jax.eval_shape(init, jax.random.key(0))
        self._loss = loss

    def read(self) -> Tensors:
        return _leaves_by_name(self._tree)

    def write(self, arrays: Tensors) -> None:
        self._tree = _replace_leaves(self._tree, arrays)

    def attributes(self) -> dict[str, Any]:
        return {}

    def loss(self, batch: Any, key: jax.Array, train: bool) -> jax.Array:
        result = self._loss(_replace_leaves(self._tree, {}), batch, key, train)  # a copy, to whose dicts it may assign
        state = _returned_state(result, self._tree)
        self.write({name: array for name, array in state.items() if name not in self._disputed})
        return _value_of(result)


def _returned_state(result: Any, tree: Any) -> Tensors:
    """Return the arrays in a loss's result that renew an entry of ``{"params": …, …}`` or of ``(params, state)``."""
    entries = dict(_children_of(tree))
    is_pair = type(tree) is tuple and len(tree) == 2
    if not isinstance(result, tuple) or not (is_pair or "params" in entries):
        return {}
    del entries[0 if is_pair else "params"]

    returned = list(_nodes_in(result[1:]))
    state: Tensors = {}
    for key, entry in entries.items():
        shapes = _shapes_by_name(entry)
        fitting = [(label, node) for label, node in returned if shapes.items() <= _shapes_by_name(node).items()]
        matches = [node for label, node in fitting if label == key and not is_pair]
        may_be_metrics = not any(shapes.values()) and all(map(_is_float, jax.tree.leaves(entry)))
        may_be_output = "" in shapes and not (key == "state" and _is_float(entry))  # one array
        if not matches and not may_be_metrics and not may_be_output:
            matches = [node for label, node in fitting if is_pair or label not in entries]
        if len(matches) == 1:
            arrays = _leaves_by_name(matches[0], (key,))
            state |= {name: arrays[name] for name in _leaves_by_name(entry, (key,))}
    return state


def _children_of(tree: Any) -> Iterator[tuple[Any, Any]]:
    """Yield the entries of a node of a pytree, each with its key, attribute or index."""
    for path, child in jax.tree.leaves_with_path(tree, is_leaf=lambda node: node is not tree):
        for key in path:
            yield getattr(key, "idx", jax.tree_util.keystr((key,), simple=True)), child


def _nodes_in(tree: Any) -> Iterator[tuple[Any, Any]]:
    for key, child in _children_of(tree):
        yield key, child
        yield from _nodes_in(child)


def _is_float(leaf: Any) -> bool:
    return bool(jnp.issubdtype(like_of(leaf).dtype, jnp.floating))


def _shapes_by_name(tree: Any) -> dict[str, tuple[int, ...]]:
    return {name: np.shape(leaf) for name, leaf in _leaves_by_name(tree).items()}


# Names


def _name_of(path: _Path, inner_path: Any = ()) -> str:
    inner_keys = [jax.tree_util.keystr((key,), simple=True) for key in inner_path]
    return ".".join([*map(str, path), *inner_keys])


def _leaves_by_name(tree: Any, path: _Path = ()) -> Tensors:
    return {_name_of(path, inner_path): leaf for inner_path, leaf in jax.tree.leaves_with_path(tree)}


def _replace_leaves(tree: Any, arrays: Tensors, path: _Path = ()) -> Any:
    return jax.tree.map_with_path(lambda inner_path, leaf: arrays.get(_name_of(path, inner_path), leaf), tree)


def _holds_numbers(value: Any) -> bool:
    if isinstance(value, np.ndarray | np.generic):
        return value.size > 0 and value.dtype.kind not in "OSU"
    return isinstance(value, bool | int | float) or (isinstance(value, jax.Array) and value.size > 0)


def _value_of(result: Any) -> jax.Array:
    while isinstance(result, tuple):
        result = result[0]
    return jnp.asarray(result, jnp.float32)
