"""Custom models (``model.custom``): their manifest, initial weights and loss."""

from __future__ import annotations

import inspect
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, field
from fnmatch import fnmatchcase
from functools import lru_cache, partial
from typing import Any, NamedTuple

import jax
import jax.numpy as jnp
import numpy as np
from flax import linen, nnx

from workbench.algorithms.fragments import STATISTIC, TensorSpec
from workbench.config import ModelConfig
from workbench.config.custom_code.loading import new_instance
from workbench.config.registry import function_of, line_about, read_part, where
from workbench.errors import ConfigError
from workbench.models.adapters import IN_COLLECTION, LossFn, ModelAdapter, Tensors, from_functions, with_mode
from workbench.models.freezing import split_patterns
from workbench.models.layers import DTYPES, declared_values
from workbench.models.linen_adapter import from_linen
from workbench.models.logical_axes import LogicalAxes
from workbench.models.loss_metrics import TOKENS, LossMetrics
from workbench.models.nnx_adapter import from_nnx, mark_traced_arrays
from workbench.models.numerics import numerics_of
from workbench.models.recognition import KINDS, LAYER, kind_of, layer_of
from workbench.models.variables import check_exact, to_tensor
from workbench.utils.call_scope import call_setup

STATISTICS = "statistics"
"""Name, among the metrics of a loss, of the tensors that its forward pass has written."""
SHORTEST_SEQUENCE = 2
"""Length of a sequence with one input and one target [tokens]."""


@dataclass(frozen=True)
class Model:
    """A custom model with the details that cannot be inferred. Return it from the function given as ``model``.

    Parameters
    ----------
    module : flax.nnx.Module, flax.linen.Module or callable
        The module, or ``init(key)``, which returns a pytree of float32 params.
    loss : callable, optional
        ``loss(model, batch)``; it may also take ``key`` and ``train``. By default next-token cross entropy.
    example : pytree, optional
        A batch from which a Linen module infers its shapes. By default token ids (1, context + 1).
    kinds : mapping, optional
        Kind by glob of tensor names: ``embedding``, ``head``, ``matrix`` or ``vector``.
    layers : str, optional
        Regular expression whose first group is the layer in a tensor's name.
    frozen : str or list of str, optional
        Globs of the names of tensors that are not trained, as in ``model.frozen``, which is applied after them.

    Examples
    --------
    >>> Model(linen.Embed(256, 256), kinds={"embedding": "head"}).kinds
    {'embedding': 'head'}
    """

    module: Any
    loss: Callable[..., Any] | None = None
    example: Any = None
    kinds: Mapping[str, str] = field(default_factory=dict)
    layers: str = ""
    frozen: str | Sequence[str] = ""


class CustomModel(NamedTuple):
    """A loaded custom model.

    Attributes
    ----------
    tensors
        Its params, batch statistics and `ModelAdapter.constants`, sorted by name.
    frozen
        The globs of the tensors that it declares frozen.
    variables
        The tensors of all `ModelAdapter.variables`, by name.
    """

    adapter: ModelAdapter
    tensors: tuple[TensorSpec, ...]
    frozen: tuple[str, ...]
    variables: Mapping[str, TensorSpec]
    axes: LogicalAxes


@lru_cache(maxsize=16)
def custom_model(config: ModelConfig) -> CustomModel:
    """Load the model of ``model.custom``; `ConfigError` if its function does not return one."""
    return _loaded(config)


def _loaded(config: ModelConfig) -> CustomModel:
    part = read_part(config.own)
    function = new_instance(part.name, part.digest) if part.digest else function_of("models", part)
    factory = partial(function, **part.options)
    axes = LogicalAxes()

    def load() -> CustomModel:
        model, adapter = _build_model_and_adapter(factory, config)
        specs = _manifest(model, adapter, recognise=numerics_of(config).recognises_tensor_kinds)
        rebuilt = adapter.variables.keys() - adapter.constants
        return CustomModel(
            adapter=adapter,
            tensors=tuple(spec for spec in specs if spec.name not in rebuilt),
            frozen=split_patterns(model.frozen or ()),
            variables={spec.name: spec for spec in specs if spec.name in adapter.variables},
            axes=axes,
        )

    try:
        return axes.call(load)
    except ConfigError as error:
        raise ConfigError(f"{part.name}: {error}", code=error.code, key=error.key) from error
    except Exception as error:
        raise ConfigError(
            f"{where('', part, error)} is not a model: {line_about(error)}; expected a function that returns a Flax "
            "module and its loss, or init(key) and loss(params, batch)"
        ) from error


def _built(factory: Callable[..., Any], **arguments: Any) -> Model:
    with nnx.use_eager_sharding(False):  # annotations would need the model's own mesh; ``inner.mesh`` shards it
        returned = factory(**arguments)
    if isinstance(returned, Model):
        return returned
    if isinstance(returned, nnx.Module | linen.Module):
        return Model(returned)
    module, loss = returned
    return Model(module, loss)


def _build_model_and_adapter(factory: Callable[..., Any], config: ModelConfig) -> tuple[Model, ModelAdapter]:
    metrics = LossMetrics(config)
    keeps_state = numerics_of(config).keeps_written_variables
    if "rngs" in inspect.signature(factory).parameters:
        return _seeded_nnx(factory, metrics, keeps_state)
    model = _built(factory)
    wrap = partial(metrics.wrap, written=model.loss)
    loss = with_mode(model.loss)
    if isinstance(model.module, nnx.Module):
        return model, from_nnx(
            build=lambda key: (nnx.clone(model.module), wrap(loss)),
            rebuild=lambda key: (_built(factory).module, wrap(loss)),
            keeps_state=keeps_state,
        )
    if isinstance(model.module, linen.Module):
        return model, _linen(model, wrap(loss), config)
    if not numerics_of(config).passes_train_flag:  # an optional argument named train kept its default
        loss = partial(_without_mode, model.loss)
    return model, from_functions(model.module, loss, wrap, keeps_state)


def _without_mode(loss: Any, params: Any, batch: Any, key: jax.Array, train: bool) -> Any:
    return loss(params, batch)


def _seeded_nnx(factory: Callable[..., Any], metrics: LossMetrics, keeps_state: bool) -> tuple[Model, ModelAdapter]:
    """Adapt a function of ``rngs``, which is only traced: no weights are allocated for the manifest."""
    declarations: dict[str, Any] = {}

    def build(key: jax.Array) -> tuple[nnx.Module, LossFn]:
        model = _built(factory, rngs=nnx.Rngs(key))
        if not isinstance(model.module, nnx.Module):
            raise ConfigError("a function of rngs must return an nnx.Module")
        mark_traced_arrays(model.module)
        declarations.update(kinds=model.kinds, layers=model.layers, frozen=model.frozen)
        return model.module, metrics.wrap(with_mode(model.loss), model.loss)

    adapter = from_nnx(build, keeps_state=keeps_state)
    return Model(None, **declarations), adapter


def _linen(model: Model, loss: LossFn, config: ModelConfig) -> ModelAdapter:
    keeps_state = numerics_of(config).keeps_written_variables
    if model.example is not None:
        return from_linen(model.module, loss, model.example, keeps_state)
    errors = []
    # Custom data may be shorter than model.seq_len. If a shape does depend on the length, Flax refuses the first step.
    for length in (config.context + 1, SHORTEST_SEQUENCE):
        try:
            return from_linen(model.module, loss, np.zeros((1, length), np.int32), keeps_state)
        except ConfigError:
            raise
        except Exception as error:
            errors.append(error)
    raise ConfigError(
        f"the module cannot be initialised with token ids ({line_about(errors[0])}); for other batches return "
        "wb.Model(module, loss, example=batch)"
    ) from errors[0]


def _manifest(model: Model, adapter: ModelAdapter, recognise: bool) -> tuple[TensorSpec, ...]:
    shapes = dict(sorted(jax.eval_shape(adapter.init, jax.random.key(0)).items()))
    kinds = {name: about["kind"] for name, about in adapter.metadata.items() if "kind" in about}
    kinds |= dict.fromkeys(adapter.variables, STATISTIC)
    for pattern, kind in model.kinds.items():
        names = [name for name in shapes if fnmatchcase(name, pattern) and kinds.get(name) != STATISTIC]
        if not names or kind not in KINDS:
            raise ConfigError(
                f"kinds has {pattern!r}: {kind!r}; allowed: {', '.join(KINDS)} for a glob of {', '.join(shapes):.300}"
            )
        kinds |= dict.fromkeys(names, kind)
    tensors = []
    for name, leaf in shapes.items():
        if leaf.dtype != jnp.float32 or not leaf.size:
            raise ConfigError(f"the tensor {name} is {leaf.dtype} of shape {leaf.shape}; expected float32")
        layer = layer_of(name, model.layers or LAYER) if recognise else -1
        kind = kinds.get(name) or kind_of(name if recognise else "", leaf.ndim, layer)
        tensors.append(TensorSpec(name, tuple(leaf.shape), "float32", kind, layer))
    if model.layers and all(tensor.layer < 0 for tensor in tensors):
        raise ConfigError(f"layers = {model.layers!r} matches none of {', '.join(shapes):.300}")
    return tuple(tensors)


def custom_values(config: ModelConfig, seed: int) -> dict[str, np.ndarray]:
    """Return the initial weights and variables, sorted by name: a pure function of the model and the seed."""
    model = _loaded(config)  # a fresh one, since its ``init`` may draw from a generator of its own
    adapter = model.adapter
    # A sharding constraint finds its abstract mesh only under jit.
    init = jax.jit(partial(model.axes.call, adapter.init)) if model.axes.has_names else adapter.init
    with jax.default_device(call_setup().host_device):  # the same bits on hosts with and without accelerators
        values = {name: np.asarray(value) for name, value in sorted(init(jax.random.key(seed % 2**32)).items())}
    for name, about in adapter.metadata.items():
        if "deviation" in about:  # a built-in layer, which declares its initial values
            values[name] = declared_values(name, values[name].shape, about, seed)
    for name in adapter.constants:
        check_exact(name, values[name], adapter.variables[name])
    return values


def custom_loss(
    config: ModelConfig, mesh_sizes: Mapping[str, int] | None = None
) -> Callable[..., tuple[jax.Array, dict[str, Any]]]:
    """Return the loss as a function of (params, batch, key); without a key the model is in evaluation mode.

    ``mesh_sizes`` are those of the learner's mesh, by axis.
    """
    model = custom_model(config)
    adapter = model.adapter
    numerics = numerics_of(config)
    uncast = {tensor.name for tensor in model.tensors if tensor.kind == STATISTIC} | model.variables.keys()
    uncast |= {name for name, about in adapter.metadata.items() if IN_COLLECTION in about}

    def cast(value: Any) -> Any:
        return jnp.asarray(value, DTYPES[config.dtype]) if jnp.result_type(value) == jnp.float32 else value

    def loss(params: Tensors, batch: Any, key: jax.Array | None = None) -> tuple[jax.Array, dict[str, Any]]:
        tensors = params
        if config.dtype != "float32":
            tensors = {name: value if name in uncast else cast(value) for name, value in params.items()}
            batch = jax.tree.map(cast, batch)
        apply = partial(adapter.apply, train=key is not None)
        result, written = model.axes.call(
            apply, tensors, batch, jax.random.key(0) if key is None else key, sizes=mesh_sizes
        )
        value, metrics = result
        if jnp.shape(value):
            raise ConfigError(f"the loss has the shape {jnp.shape(value)}; expected a scalar, such as its mean")
        measures = {name: metric for name, metric in metrics.items() if name != TOKENS}
        if written and key is not None:
            measures[STATISTICS] = {name: to_tensor(tensor) for name, tensor in written.items()}
            for name in written.keys() & params.keys():
                if tensors[name] is not params[name]:  # only the change, since the cast has dropped digits
                    measures[STATISTICS][name] = params[name] + (written[name] - to_tensor(tensors[name]))
        if numerics.counts_custom_tokens and TOKENS in metrics:
            measures[TOKENS] = jnp.asarray(metrics[TOKENS], jnp.float32)
        return jnp.asarray(value, jnp.float32), measures

    return loss
