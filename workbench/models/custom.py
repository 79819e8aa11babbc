"""Custom models (``model.custom``): what the user's function returns, loaded into an adapter."""

import pickle
import random
import threading
from collections.abc import Callable, Iterator, Mapping
from contextlib import contextmanager
from copy import replace
from dataclasses import dataclass, field
from functools import lru_cache, partial
from typing import Any, NamedTuple

import jax
import numpy as np
from flax import linen, nnx

from workbench.algorithms.fragments import TensorSpec
from workbench.config import ModelConfig
from workbench.config.custom_code.loading import new_instance
from workbench.config.registry import function_of, line_about, read_part, where
from workbench.errors import ConfigError
from workbench.models import released_adapters
from workbench.models.adapters import AdapterSet, LossFn, ModelAdapter, check_loss_arguments, with_mode
from workbench.models.custom_manifest import check_dtypes, read_tensors, select_frozen_names
from workbench.models.layers import declared_values
from workbench.models.linen_adapter import from_linen_with_returned_state
from workbench.models.logical_axes import LogicalAxes
from workbench.models.loss_metrics import LossMetrics
from workbench.models.name_trees import children_of
from workbench.models.nnx_adapter import from_nnx
from workbench.models.numerics import NumericsFlags, numerics_of
from workbench.models.pure_adapter import EQUINOX_RECIPE, PARTITION_ADVICE, from_functions
from workbench.models.refusals import ModelProblems, model_name, model_refusal
from workbench.models.variables import check_exact
from workbench.utils.call_scope import call_setup
from workbench.utils.signatures import read_signature
from workbench_loop.data_seeds import SEEDS, SharedGenerators

STATISTICS = "statistics"
"""Name, among the metrics of a loss, of the tensors that its forward pass has written."""
SHORTEST_SEQUENCE = 2
"""Length of a sequence with one input and one target [tokens]."""
ADAPTERS = AdapterSet(functions=from_functions, linen=from_linen_with_returned_state, nnx=from_nnx)
"""The adapters of a new run."""
BUILD_SEED = 0
"""Seed of the global generators in the user's function. A loss may hold their numbers, and all seeds share a loss."""

_generators_lock = threading.RLock()


@dataclass(frozen=True)
class Model:
    """A custom model with the details that cannot be inferred. Return it from the function given as ``model``.

    Parameters
    ----------
    module : flax.nnx.Module, flax.linen.Module or callable
        The module, or ``init(key)``, which returns a pytree of params, or of params and state.
    loss : callable, optional
        ``loss(model, batch)``; it may also take ``key`` and ``train``. By default next-token cross entropy.
    example : pytree, optional
        A batch from which a Linen module infers its shapes. By default token ids (1, seq_len + 1).
    kinds : mapping, optional
        Kind by glob of tensor names: ``embedding``, ``head``, ``matrix`` or ``vector``.
    layers : str, optional
        Regular expression whose first group is the layer in a tensor's name.
    frozen : str, NNX filter or a list of these, optional
        The tensors that are not trained: globs of names, as in ``model.frozen``, which is applied after them. A filter,
        such as ``nnx.Not(nnx.LoRAParam)``, selects among the params of an NNX module.
    random_validation : bool, optional
        Whether the validation loss draws random masks or noise on purpose, as a masked language model does.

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
    frozen: Any = ""
    random_validation: bool = False


class CustomModel(NamedTuple):
    """A loaded custom model.

    Attributes
    ----------
    tensors
        Its params, batch statistics and `ModelAdapter.constants`, sorted by name.
    frozen
        The names of the tensors that it or ``model.frozen`` freezes.
    variables
        The float32 tensors of all `ModelAdapter.variables`, by name, as fragments would hold them.
    declared
        What the user's function has returned; without the module if it is a function of ``rngs``.
    factory
        Calls that function again.
    draws_when_built
        Whether that function has drawn from the global generators of Python or numpy, whose seed is `BUILD_SEED`.
    """

    adapter: ModelAdapter
    tensors: tuple[TensorSpec, ...]
    frozen: frozenset[str]
    variables: Mapping[str, TensorSpec]
    axes: LogicalAxes
    declared: Model
    factory: Callable[..., Model]
    draws_when_built: bool = False


@lru_cache(maxsize=16)
def custom_model(config: ModelConfig) -> CustomModel:
    """Load the model of ``model.custom``; `ConfigError` if its function does not return one."""
    return _load(config)


def custom_values(config: ModelConfig, seed: int) -> dict[str, np.ndarray]:
    """Return the initial weights and variables, sorted by name: a pure function of the model and the seed."""
    model = _load(config)  # a fresh one, since its ``init`` may draw from a generator of its own
    adapter = model.adapter
    host_device = call_setup().host_device  # for the same bits on hosts with and without accelerators
    with jax.default_device(host_device), _seed_global_generators(config, seed):
        key = jax.random.key(seed % 2**32)
        if model.axes.has_names:  # a spec finds its abstract mesh only under jit, which needs a device beside it
            arrays = jax.jit(partial(model.axes.call, adapter.init))(jax.device_put(key, key.device))
        else:
            arrays = adapter.init(key)
    values = {name: np.asarray(array) for name, array in sorted(arrays.items())}
    for name, about in adapter.metadata.items():
        if "deviation" in about:  # a built-in layer, which declares its initial values
            values[name] = declared_values(name, values[name].shape, about, seed)
    check_exact({name: values[name] for name in sorted(adapter.constants)}, adapter.variables)
    return values


@contextmanager
def _seed_global_generators(config: ModelConfig, seed: int) -> Iterator[None]:
    """Let code that ignores its key draw the same in every process. The caller's generators stay as they are."""
    if not numerics_of(config).seeds_global_generators:
        yield
        return
    with _generators_lock, SharedGenerators(seed % SEEDS).active():
        yield


def _read_global_generators() -> bytes:
    return pickle.dumps((random.getstate(), np.random.get_state()))


def _load(config: ModelConfig) -> CustomModel:
    part = read_part(config.custom)
    function = new_instance(part.name, part.digest) if part.digest else function_of("models", part)
    factory = partial(function, **part.options)
    axes = LogicalAxes()
    try:
        with _seed_global_generators(config, BUILD_SEED):
            generators_before = _read_global_generators()
            model: CustomModel = axes.call(partial(_describe, factory, config, axes))
            model = model._replace(draws_when_built=_read_global_generators() != generators_before)
    except ConfigError as error:
        raise ConfigError(f"{model_name(config)}: {error}", code=error.code, key=error.key) from error
    except Exception as error:
        raise ConfigError(
            f"{where('', part, error)} is not a model: {line_about(error)}; expected a function that returns a Flax "
            f"module and its loss, or init(key) and loss(params, batch); for Equinox see {EQUINOX_RECIPE}"
        ) from error
    return model


def _describe(factory: Callable[..., Any], config: ModelConfig, axes: LogicalAxes) -> CustomModel:
    """Adapt a model and list its tensors; one `ConfigError` has all problems that this finds."""
    model, adapter = _adapt(factory, config)
    problems = ModelProblems()
    with problems.collecting():
        check_loss_arguments(model.loss)
    recognise = numerics_of(config).recognises_tensor_kinds
    tensors = read_tensors(adapter, model.kinds, model.layers, recognise, problems)
    frozen = frozenset(spec.name for spec in tensors)  # after a wrong glob, any tensor may be meant
    declared_frozen = model.frozen
    if isinstance(declared_frozen, Mapping) and not numerics_of(config).checks_frozen_dicts:
        declared_frozen = list(declared_frozen)
    with problems.collecting():
        frozen = select_frozen_names(adapter, tensors, declared_frozen, config.frozen)
    check_dtypes(tensors, frozen | adapter.variables.keys(), problems)
    problems.raise_if_any()

    rebuilt = adapter.variables.keys() - adapter.constants
    return CustomModel(
        adapter=adapter,
        tensors=tuple(spec for spec in tensors if spec.name not in rebuilt),
        frozen=frozen,
        variables={spec.name: spec._replace(dtype="float32") for spec in tensors if spec.name in adapter.variables},
        axes=axes,
        declared=model,
        factory=partial(_call_factory, factory),
    )


def _adapters_of(numerics: NumericsFlags) -> AdapterSet:
    """Return the adapters of a revision. No other code asks which they are."""
    if numerics.keeps_fixed_modes and numerics.keeps_returned_state:
        return ADAPTERS
    if numerics.keeps_written_variables:
        return released_adapters.REVISION_4
    if numerics.passes_train_flag:
        return released_adapters.REVISIONS_2_AND_3
    return released_adapters.REVISION_1


def _adapt(factory: Callable[..., Any], config: ModelConfig) -> tuple[Model, ModelAdapter]:
    """Call the user's function; return what it declares, and the adapter for its form."""
    numerics = numerics_of(config)
    adapters = _adapters_of(numerics)
    pass_mode = partial(with_mode, keeps_bound=numerics.keeps_fixed_modes)
    metrics = LossMetrics(config)
    if "rngs" in read_signature(factory).parameters:
        return _adapt_seeded_nnx(factory, adapters, metrics, pass_mode)

    model = _call_factory(factory)
    wrap = partial(metrics.wrap, written=model.loss)
    if isinstance(model.module, nnx.Module):
        loss = wrap(pass_mode(model.loss))
        return model, adapters.nnx(
            lambda key: (nnx.clone(model.module), loss), lambda key: (_call_factory(factory).module, loss)
        )
    if isinstance(model.module, linen.Module):
        adapt_with = partial(adapters.linen, model.module, pass_mode(model.loss), wrap)
        if model.example is not None:
            return model, adapt_with(model.example)
        return model, _adapt_with_token_ids(adapt_with, config.seq_len)
    try:
        return model, adapters.functions(model.module, model.loss, wrap)
    except Exception as error:
        # Only now, since an init may be a pytree too, as jax.tree_util.Partial is.
        if children_of(model.module) and not isinstance(error, ConfigError):
            raise _refuse_pytree(model.module) from error
        raise


def _call_factory(factory: Callable[..., Any], **arguments: Any) -> Model:
    with nnx.use_eager_sharding(False):  # annotations would need the model's own mesh; ``inner.mesh`` shards it
        returned = factory(**arguments)
    if isinstance(returned, Model):
        return returned
    if isinstance(returned, nnx.Module | linen.Module):
        return Model(returned)
    if not _is_module_and_loss(returned) and any(isinstance(leaf, jax.Array) for leaf in jax.tree.leaves(returned)):
        raise _refuse_pytree(returned)
    module, loss = returned
    return Model(module, loss)


def _is_module_and_loss(returned: Any) -> bool:
    if not isinstance(returned, tuple | list) or len(returned) != 2:
        return False
    return returned[1] is None or callable(returned[1])


def _refuse_pytree(tree: Any) -> ConfigError:
    return model_refusal(
        f"it returns a pytree of arrays ({type(tree).__name__}), which is no Flax module; return init(key) and "
        f"loss(params, batch) instead; {PARTITION_ADVICE}"
    )


def _adapt_seeded_nnx(
    factory: Callable[..., Any], adapters: AdapterSet, metrics: LossMetrics, pass_mode: Callable[[Any], LossFn]
) -> tuple[Model, ModelAdapter]:
    """Adapt a function of ``rngs``, which is only traced: no weights are allocated for the manifest."""
    declared: list[Model] = []

    def build(key: jax.Array) -> tuple[nnx.Module, LossFn]:
        model = _call_factory(factory, rngs=nnx.Rngs(key))
        if not isinstance(model.module, nnx.Module):
            raise ConfigError("a function of rngs must return an nnx.Module")
        if not declared:
            declared.append(replace(model, module=None))
        return model.module, metrics.wrap(pass_mode(model.loss), model.loss)

    adapter = adapters.nnx(build, None)
    return declared[0], adapter


def _adapt_with_token_ids(adapt_with: Callable[[Any], ModelAdapter], context: int) -> ModelAdapter:
    """Adapt a Linen module that comes without an example; ``context`` is ``model.seq_len`` [tokens]."""
    errors = []
    # Custom data may be shorter than model.seq_len. If a shape does depend on the length, Flax refuses the first step.
    for length in (context + 1, SHORTEST_SEQUENCE):
        try:
            return adapt_with(np.zeros((1, length), np.int32))
        except ConfigError:
            raise
        except Exception as error:
            errors.append(error)
    raise ConfigError(
        f"the module cannot be initialised with token ids ({line_about(errors[0])}); for other batches return "
        "wb.Model(module, loss, example=batch)"
    ) from errors[0]
