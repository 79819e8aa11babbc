"""A Flax Linen module as a `ModelAdapter`."""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterator
from contextlib import contextmanager, nullcontext, suppress
from functools import partial
from typing import Any, NamedTuple

import jax
import jax.numpy as jnp
from flax import core, errors, linen, traverse_util

from workbench.algorithms.fragments import STATISTIC
from workbench.errors import ConfigError
from workbench.models.adapters import PARAMS, LossFn, ModelAdapter, Tensors
from workbench.models.variables import check_stays_integer, from_tensor, to_tensor

BATCH_STATS = "batch_stats"
BATCH_AXIS = "batch"
DROPOUT = "dropout"
INTERMEDIATES = "intermediates"
PERTURBATIONS = "perturbations"
"""Collection of `flax.linen.Module.perturb`, which does nothing without it."""

_ATTENTIONS = (linen.MultiHeadDotProductAttention, linen.MultiHeadAttention)
_PLACEHOLDER = "workbench_placeholder"

Path = tuple[str, ...]


def from_linen(module: linen.Module, loss: LossFn, example: Any, keeps_state: bool = True) -> ModelAdapter:
    """Adapt a Linen module.

    Parameters
    ----------
    module, loss
        The loss gets the module bound to its variables.
    example
        A batch, from which the shapes follow.
    keeps_state
        Whether collections beside ``params`` and ``batch_stats`` can be written.
    """
    init_variables = _Initializer(module, loss, example, keeps_state)
    boxed = jax.eval_shape(init_variables, jax.random.key(0))
    shapes = {path: linen.meta.unbox(variable) for path, variable in boxed.items()}
    name_trees = {path: _name_leaves(path, variable) for path, variable in shapes.items()}
    state = {path: variable for path, variable in shapes.items() if path[0] != PARAMS}
    state_shapes = _by_name(name_trees, state)
    collections = sorted({path[0] for path in state})
    immutable = (PARAMS, *init_variables.immutable)

    def init(key: jax.Array) -> Tensors:
        tensors = _by_name(name_trees, linen.meta.unbox(init_variables(key)))
        return tensors | {name: to_tensor(tensors[name]) for name in state_shapes if keeps_state}

    def forward(tensors: Tensors, batch: Any, key: jax.Array, train: bool, mutable: Any) -> tuple[Any, Any]:
        if keeps_state:
            tensors = tensors | {name: from_tensor(tensors[name], like) for name, like in state_shapes.items()}
        variables = traverse_util.unflatten_dict(jax.tree.map(tensors.__getitem__, name_trees))
        loss_key, default_key, dropout_key = jax.random.split(key, 3)
        rngs = {PARAMS: default_key, DROPOUT: dropout_key}  # a stream of another name falls back on the first
        if train:  # but nn.scan would not split it then
            stream_key = jax.random.fold_in(key, len(rngs) + 1)
            rngs |= {name: jax.random.fold_in(stream_key, index) for index, name in enumerate(init_variables.streams)}
        method = partial(_call_loss, loss, collections, rngs) if keeps_state else loss
        call = partial(module.apply, variables, batch, loss_key, train, method=method, mutable=mutable, rngs=rngs)
        with nullcontext() if train else linen.intercept_methods(_refuse_dropout):
            if BATCH_STATS not in variables:
                return call()
            # BatchNorm written for pmap averages over a named axis. Here it sees the whole batch: that axis has size 1.
            return jax.vmap(call, axis_name=BATCH_AXIS, axis_size=1, out_axes=None)()

    def apply(tensors: Tensors, batch: Any, key: jax.Array, train: bool) -> tuple[Any, Tensors]:
        others = [name for name in collections if name != BATCH_STATS]
        if others and not train:
            # Many modules update a collection whenever it is mutable, and validation must not count on that.
            with suppress(errors.ModifyScopeVariableError):
                return forward(tensors, batch, key, train, core.DenyList((*immutable, *others)))[0], {}
        mutable = core.DenyList(immutable) if keeps_state else [BATCH_STATS]
        result, updated = forward(tensors, batch, key, train, mutable)
        flat = traverse_util.flatten_dict(linen.meta.unbox(updated))
        written = _by_name(name_trees, {path: variable for path, variable in flat.items() if path in state})
        for name, variable in written.items() if keeps_state else ():
            check_stays_integer(name, state_shapes[name], variable)
            if jnp.shape(variable) != state_shapes[name].shape:
                raise ConfigError(
                    f"{name} changes its shape in a step, which a run cannot keep; give it its final shape from the "
                    "start, or sow it if the next step does not need it",
                    code="conflict",
                    key="model",
                )
        return result, {name: to_tensor(variable) for name, variable in written.items()}

    def param_trees(selected: Collection[str]) -> list[Any]:
        paths = [path for path, names in name_trees.items() if set(jax.tree.leaves(names)) & set(selected)]
        as_returned = traverse_util.unflatten_dict({path: _name_boxed(boxed[path], name_trees[path]) for path in paths})
        unboxed = traverse_util.unflatten_dict({path: name_trees[path] for path in paths})
        trees = [as_returned[PARAMS], unboxed[PARAMS], as_returned, unboxed]
        return [*trees, *map(core.freeze, trees)]

    metadata = {name: {"kind": STATISTIC} for name in state_shapes if name.startswith(f"{BATCH_STATS}.")}
    variables = {name: shape for name, shape in state_shapes.items() if name not in metadata}
    return ModelAdapter(init, apply, metadata, param_trees, variables, frozenset(variables))


def _name_leaves(path: Path, variable: Any) -> Any:
    """Return a variable, which may be a pytree, with the name of each array in its place."""

    def name_of(inner_path: Any, _: Any) -> str:
        keys = [jax.tree_util.keystr((key,), simple=True) for key in inner_path]
        return ".".join([*path, *keys]).removeprefix(f"{PARAMS}.")

    return jax.tree.map_with_path(name_of, variable)


def _name_boxed(boxed: Any, names: Any) -> Any:
    return jax.tree.unflatten(jax.tree.structure(boxed), jax.tree.leaves(names))


def _by_name(name_trees: dict[Path, Any], variables: dict[Path, Any]) -> Tensors:
    return {
        name: array
        for path, variable in variables.items()
        for name, array in zip(jax.tree.leaves(name_trees[path]), jax.tree.leaves(variable), strict=True)
    }


class _Initializer:
    """Function from a key to the variables that last from step to step, by path. What is sown does not.

    Attributes
    ----------
    immutable
        Collections that are left out, as a plain loop leaves them out.
    streams
        Names of the random streams for which the module asks in training, beside ``params`` and ``dropout``.
    """

    def __init__(self, module: linen.Module, loss: LossFn, example: Any, keeps_state: bool) -> None:
        self._module = module
        self._loss = loss
        self._example = example
        self._keeps_state = keeps_state
        self.immutable = [PERTURBATIONS]
        self.streams: list[str] = []
        if not keeps_state:
            return
        try:
            self._survey()
        except Exception as error:  # what one branch of a cond sows for debugging cannot be collected
            self.immutable.append(INTERMEDIATES)
            try:
                self._survey()
            except Exception:
                raise error from error.__cause__

    def __call__(self, key: jax.Array) -> dict[Path, Any]:
        if not self._keeps_state:
            variables = self._init(key, train=False, method=self._loss)
            if others := sorted({path[0] for path in variables} - {PARAMS, BATCH_STATS}):
                raise ConfigError(f"the collection {others[0]!r} would be lost; allowed: params and {BATCH_STATS}")
            return variables
        variables = self._all_variables(key, train=False)
        if self._needs_training_mode:
            variables |= self._all_variables(key, train=True)
        return {path: variable for path, variable in variables.items() if path in self._lasting_paths}

    def _survey(self) -> None:
        in_evaluation, _ = self._watch_init(train=False)
        in_training, streams = self._watch_init(train=True)
        self._lasting_paths = in_evaluation | in_training
        self._needs_training_mode = bool(in_training - in_evaluation)  # as for an auxiliary head
        self.streams = sorted(streams - {PARAMS, DROPOUT})

    def _watch_init(self, train: bool) -> tuple[set[Path], set[str]]:
        """Return the paths of the variables that are not sown, and the streams that were asked for."""
        paths: set[Path] = set()
        # Under a new axis JAX finds no earlier trace of a module under nn.jit, whose calls could not be watched.
        trace = jax.make_jaxpr(lambda key: paths.update(self._all_variables(key, train)), axis_env=[(object(), 1)])
        with _watching_calls() as calls:
            trace(jax.eval_shape(jax.random.key, 0))
        lasting = {path for path in paths if (path[0], path[-1]) not in calls.sown and path[0] != INTERMEDIATES}
        return lasting - {(PARAMS, _PLACEHOLDER)}, calls.streams

    def _all_variables(self, key: jax.Array, train: bool) -> dict[Path, Any]:
        method = partial(_init_by_loss, self._loss)
        return self._init(key, train, method=method, mutable=core.DenyList(tuple(self.immutable)))

    def _init(self, key: jax.Array, train: bool, **options: Any) -> dict[Path, Any]:
        example = jax.tree.map(jnp.asarray, self._example)
        # Not module.init, which some models override with other arguments.
        variables = linen.Module.init(self._module, key, example, key, train, **options)
        return traverse_util.flatten_dict(core.unfreeze(variables))


class _Calls(NamedTuple):
    """Collection and name of all that modules have sown, and the random streams for which they have asked."""

    sown: set[tuple[str, str]]
    streams: set[str]


@contextmanager
def _watching_calls() -> Iterator[_Calls]:
    """Collect the `_Calls` of modules in this context. Only their bound copies are touched."""
    calls = _Calls(sown=set(), streams=set())

    def sow(module: linen.Module, col: str, name: str, *args: Any, **kwargs: Any) -> Any:
        calls.sown.add((col, name))
        return type(module).sow(module, col, name, *args, **kwargs)

    def ask_stream(method: Callable[..., Any], module: linen.Module, name: str = PARAMS) -> Any:
        calls.streams.add(name)
        return method(module, name)

    def watch(method: Callable[..., Any], args: Any, kwargs: Any, context: Any) -> Any:
        module = context.module
        if module.scope is not None:
            vars(module)["sow"] = partial(sow, module)
            vars(module)["make_rng"] = partial(ask_stream, type(module).make_rng, module)
            vars(module)["has_rng"] = partial(ask_stream, type(module).has_rng, module)
        return method(*args, **kwargs)

    with linen.intercept_methods(watch):
        yield calls


def _init_by_loss(loss: LossFn, bound: linen.Module, *args: Any) -> Any:
    """Call a loss to make the variables, also one that passes ``model.variables`` to ``model.apply``."""

    def apply(
        variables: Any, *args: Any, rngs: Any = None, method: Any = None, mutable: Any = False, **kwargs: Any
    ) -> Any:
        function = getattr(type(bound), method or "__call__") if isinstance(method, str | None) else method
        kwargs.pop("capture_intermediates", None)
        output = getattr(function, "__func__", function)(bound, *args, **kwargs)
        if mutable is False:
            return output
        return output, {name: values for name, values in bound.variables.items() if core.scope.in_filter(mutable, name)}

    bound.put_variable(PARAMS, _PLACEHOLDER, 0)  # so that the collection exists before the first param does
    vars(bound)["apply"] = apply
    return loss(bound, *args)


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


def _refuse_dropout(method: Callable[..., Any], args: Any, kwargs: Any, context: Any) -> Any:
    """Intercept Linen's methods in validation, whose loss would be too high with the mode fixed in a config."""
    output = method(*args, **kwargs)
    module = context.module
    active = False
    if context.method_name == "__call__" and type(module) is linen.Dropout:
        active = output is not (args[0] if args else kwargs["inputs"])
    elif context.method_name == "__call__" and type(module) in _ATTENTIONS:  # these drop out without the module
        active = module.dropout_rate > 0 and not (module.deterministic or kwargs.get("deterministic"))
    if active:
        raise ConfigError(
            f"{'.'.join(module.path)} drops out in validation; let the module or its loss take train or deterministic, "
            "and pass it on"
        )
    return output
