"""One interface for the three forms of a custom model: two pure functions, a Flax NNX module, a Flax Linen module."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from contextlib import nullcontext
from functools import partial
from typing import Any, NamedTuple

import jax
import jax.numpy as jnp
from flax import linen, nnx, traverse_util

from workbench.algorithms.fragments import STATISTIC
from workbench.config.custom_code.inspection import signature_of
from workbench.errors import ConfigError
from workbench.models.losses import mean_loss

Tensors = dict[str, Any]
LossFn = Callable[[Any, Any, jax.Array, bool], Any]
"""A user's loss as a function of (params or module, batch, key, train)."""

KEY_NAMES = ("key", "rng", "dropout_key", "dropout_rng")
TRAIN_NAMES = ("train", "training", "is_training")
EVAL_NAMES = ("deterministic", "use_running_average")
BATCH_STATS = "batch_stats"
BATCH_AXIS = "batch"
_ATTENTIONS = (linen.MultiHeadDotProductAttention, linen.MultiHeadAttention)


class ModelAdapter(NamedTuple):
    """A model as functions of its tensors by name.

    ``init`` takes a key. ``apply`` takes (tensors, batch, key, train) to the result of the user's loss and the new
    batch statistics. ``metadata`` has what the model itself says about a tensor, such as its ``kind``.
    ``changes`` takes (tensors, batch, key), and says of other variables by name whether a training step changes them.
    ``constants`` names those other variables.
    """

    init: Callable[[jax.Array], Tensors]
    apply: Callable[[Tensors, Any, jax.Array, bool], tuple[Any, Tensors]]
    metadata: Mapping[str, Mapping[str, Any]]
    changes: Callable[[Tensors, Any, jax.Array], Tensors] | None = None
    constants: tuple[str, ...] = ()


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


def from_functions(init: Callable[[jax.Array], Any], loss: LossFn) -> ModelAdapter:
    """Adapt ``init(key)``, which returns any pytree, and a loss of that pytree."""
    leaves, structure = jax.tree_util.tree_flatten_with_path(jax.eval_shape(init, jax.random.key(0)))
    names = [jax.tree_util.keystr(path, simple=True, separator=".") for path, _ in leaves]
    if len(set(names)) != len(names):
        raise ConfigError("two tensors have one name; expected different keys")

    def apply(tensors: Tensors, batch: Any, key: jax.Array, train: bool) -> tuple[Any, Tensors]:
        return loss(jax.tree.unflatten(structure, [tensors[name] for name in names]), batch, key, train), {}

    return ModelAdapter(lambda key: dict(zip(names, jax.tree.leaves(init(key)), strict=True)), apply, {})


def from_nnx(build: Callable[[jax.Array], tuple[nnx.Module, LossFn]]) -> ModelAdapter:
    """Adapt a function from a key to a new NNX module and its loss."""

    def init(key: jax.Array) -> Tensors:
        module, _ = build(key)
        return {name: variable[...] for name, variable in _variables(module, nnx.Param, nnx.BatchStat).items()}

    def bind(tensors: Tensors, key: jax.Array, train: bool) -> tuple[nnx.Module, Callable[[Any], Any]]:
        module, loss = build(jax.random.key(0))  # for its structure and constants: the compiler drops unused weights
        for name, variable in _variables(module, nnx.Param, nnx.BatchStat).items():
            variable.set_value(tensors[name])
        streams = _variables(module, nnx.RngKey).values()
        loss_key, *keys = jax.random.split(key, len(streams) + 1)
        for stream, stream_key in zip(streams, keys, strict=True):
            stream.set_value(jax.random.split(stream_key, stream.shape))
        (module.train if train else module.eval)()
        return module, lambda batch: loss(module, batch, loss_key, train)

    def apply(tensors: Tensors, batch: Any, key: jax.Array, train: bool) -> tuple[Any, Tensors]:
        module, loss = bind(tensors, key, train)
        result = loss(batch)
        return result, {name: variable[...] for name, variable in _variables(module, nnx.BatchStat).items()}

    def changes(tensors: Tensors, batch: Any, key: jax.Array) -> Tensors:
        module, loss = bind(tensors, key, True)
        before = _constants(module)
        loss(batch)
        # Values decide: nnx.remat, nnx.scan and nnx.jit write every variable back, also a constant RoPE table.
        written = {name: value for name, value in _constants(module).items() if before.get(name, value) is not value}
        return {name: _differ(before[name], value) for name, value in written.items()}

    abstract = nnx.eval_shape(lambda: build(jax.random.key(0))[0])
    metadata = {name: variable.get_metadata() for name, variable in _variables(abstract, nnx.Param).items()}
    metadata |= {name: {"kind": STATISTIC} for name in _variables(abstract, nnx.BatchStat)}
    return ModelAdapter(init, apply, metadata, changes, tuple(_constants(abstract)))


def _differ(before: Any, after: Any) -> Any:
    old, new = jax.tree.leaves(before), jax.tree.leaves(after)
    return len(old) != len(new) or ~jnp.array(list(map(jnp.array_equal, old, new))).all()


def _variables(module: nnx.Module, *types: type) -> dict[str, Any]:
    """Return a module's own variables of some types, not copies, by name."""
    return {".".join(map(str, path)): node for path, node in nnx.iter_graph(module) if isinstance(node, types)}


def _constants(module: nnx.Module) -> Tensors:
    changing = (nnx.Param, nnx.BatchStat, nnx.RngState, nnx.Intermediate)
    variables = _variables(module, nnx.Variable).items()
    return {name: variable.get_raw_value() for name, variable in variables if not isinstance(variable, changing)}


def _refuse_dropout(method: Callable[..., Any], args: Any, kwargs: Any, context: Any) -> Any:
    """Intercept Linen's methods in validation, whose loss would be too high with the mode fixed in a config."""
    output, module, active = method(*args, **kwargs), context.module, False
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


def from_linen(module: linen.Module, loss: LossFn, example: Any) -> ModelAdapter:
    """Adapt a Linen module, whose shapes follow from an ``example`` batch; the loss gets it bound to its variables."""

    def init_variables(key: jax.Array) -> dict[tuple[str, ...], Any]:
        # Not module.init, which some models override with other arguments.
        variables = linen.Module.init(module, key, jax.tree.map(jnp.asarray, example), key, False, method=loss)
        if others := sorted(set(variables) - {"params", BATCH_STATS}):
            raise ConfigError(f"the collection {others[0]!r} would be lost; allowed: params and {BATCH_STATS}")
        return traverse_util.flatten_dict(linen.meta.unbox(variables))

    paths = jax.eval_shape(init_variables, jax.random.key(0))
    names = {path: ".".join(path).removeprefix("params.") for path in paths}

    def apply(tensors: Tensors, batch: Any, key: jax.Array, train: bool) -> tuple[Any, Tensors]:
        variables = traverse_util.unflatten_dict({path: tensors[name] for path, name in names.items()})
        loss_key, default_key, dropout_key = jax.random.split(key, 3)
        rngs = {"params": default_key, "dropout": dropout_key}  # streams of other names fall back on the first
        forward = partial(module.apply, variables, batch, loss_key, train, method=loss, mutable=[BATCH_STATS])
        # BatchNorm written for pmap averages over a named axis. Here it sees the whole batch, so that axis has size 1.
        over_axis = jax.vmap(lambda: forward(rngs=rngs), axis_name=BATCH_AXIS, axis_size=1, out_axes=None)
        with nullcontext() if train else linen.intercept_methods(_refuse_dropout):
            result, updated = over_axis() if BATCH_STATS in variables else forward(rngs=rngs)
        return result, {names[path]: value for path, value in traverse_util.flatten_dict(updated).items()}

    metadata = {name: {"kind": STATISTIC} for path, name in names.items() if path[0] == BATCH_STATS}
    return ModelAdapter(
        lambda key: {names[path]: value for path, value in init_variables(key).items()}, apply, metadata
    )
