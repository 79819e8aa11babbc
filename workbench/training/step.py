"""Inner step in its single compiled form."""

from __future__ import annotations

from collections.abc import Callable, Hashable
from contextlib import nullcontext
from dataclasses import replace
from functools import cached_property, lru_cache, partial
from typing import Any

import jax
import jax.numpy as jnp
import numpy as np
import optax
from jax.sharding import Mesh, NamedSharding

from workbench.algorithms.companions import WRITE, eval_offsets, without_companions
from workbench.algorithms.fragments import STATISTIC, TensorSpec
from workbench.algorithms.logged.collector import LogCollector
from workbench.algorithms.logged.entries import LogEntry
from workbench.algorithms.logged.traced import TracedCollector
from workbench.algorithms.row_blocks import cut_blocks, join_blocks, whole_name
from workbench.config import InnerConfig, ModelConfig
from workbench.config.attention import CUDNN, SPLASH, XLA
from workbench.host.cores import DATA, parse_mesh, size_of
from workbench.models.batch_weights import read_count
from workbench.models.building import CustomBatch, Parameters, manifest, measured_loss
from workbench.models.custom import STATISTICS
from workbench.models.layers import Metrics, matmul_precision
from workbench.models.numerics import numerics_of
from workbench.training.accumulation import mean_gradient, weighted_gradient
from workbench.training.attention import kernel_here, with_kernel
from workbench.training.cpu_options import memory_options
from workbench.training.mesh import mean_over_shards, mesh_of, places, put, spread
from workbench.training.optimizer_context import NO_POSITION, FoldState, OptimizerInputs, learning_rate_in
from workbench.training.optimizers import Optimizer, delayed, optimizer_of, traits_of
from workbench.training.run_tensors import trained_tensors
from workbench.training.stages import StagedOptimizer, split_into_stages
from workbench.utils.call_scope import jit_for_call, program_key, work_platform

StepOutput = tuple[Parameters, Any, jax.Array, Metrics]
StepFn = Callable[[Parameters, Any, Any, Any], StepOutput]
"""Function from (params, opt_state, batch, `TrainStep.inputs`) to (params, opt_state, loss, metrics)."""

GRAD_NORM = "grad_norm"
CPU_DONATES_FROM = 1 << 22
"""Parameters from which ``inner.donate = auto`` donates on a CPU, where it saves memory but no time."""
NOT_COMPILED = (
    "schedule_by",
    "rate",
    "final_fraction",
    "decay_fraction",
    "schedule",
    "warmup",
    "horizon",
    "batch",
    "accumulation",
)


class TrainStep:
    """Jitted functions of one model and optimiser.

    Params come and go as ``tensors``: those of the fragments, in which a large embedding is several blocks of rows.
    Model and optimiser see it whole. Params are never donated: a pull reads them while the next step runs.
    With ``inner.payload = gradient`` the step has no opt_state, and returns the descent direction in place of the
    params (`workbench.training.gradients`). Frozen tensors are an input beside the params, which only the loss sees.
    ``mesh`` lays ``inner.mesh`` on other devices than the first ones, or on absent ones to compile for them.
    """

    def __init__(
        self, model: ModelConfig, inner: InnerConfig, tensors: tuple[TensorSpec, ...], mesh: Mesh | None = None
    ) -> None:
        self._model = model
        self._inner = inner
        self._tensors = tensors
        self._mesh = mesh
        self._losses = {XLA: self._loss_with(XLA)}
        self._functions: dict[str, Callable[..., Any]] = {}
        self._statistics = {whole_name(spec.name) for spec in tensors if spec.kind == STATISTIC}
        self._cached_refusals: list[LogEntry] = []
        self._numerics = numerics_of(model)
        kinds = {spec.name: spec.kind for spec in manifest(model)} if self._numerics.passes_tensor_kinds else None
        optimizer_config = replace(inner, clip=0.0) if self._numerics.clips_in_step else inner
        self.traits = traits_of(model, inner, tensors)
        optimizer = optimizer_of(optimizer_config, kinds, self.traits)
        self._optimizer: Optimizer | StagedOptimizer
        if inner.has_stages:
            stages = split_into_stages(tensors, inner.gradient_delay + 1)
            self._optimizer = StagedOptimizer(optimizer, stages, self.inputs(np.float32(0)))
        else:
            self._optimizer = delayed(optimizer, inner.gradient_delay)

    def inputs(self, learning_rate: Any, position: np.ndarray = NO_POSITION) -> Any:
        """Return the step's fourth argument: the learning rate, with the position if the optimiser may read that."""
        if self.traits is None or isinstance(learning_rate, OptimizerInputs):
            return learning_rate
        return OptimizerInputs(learning_rate, position)

    @property
    def mesh(self) -> Mesh | None:
        """The learner's devices; None for one."""
        return mesh_of(self._inner.mesh) if self._mesh is None else self._mesh

    @cached_property
    def kernel(self) -> str:
        """Attention kernel on the device of this process."""
        return kernel_here(self._model)

    @property
    def function(self) -> Callable[..., Any]:
        """The step before it is jitted."""
        return self.function_with(self.kernel)

    def function_with(self, kernel: str) -> Callable[..., Any]:
        """Return the step with an attention kernel, which may be that of a device that is not here."""

        def inner_step(
            params: Parameters, opt_state: Any, batch: Any, inputs: Any, frozen: Parameters | None = None
        ) -> Any:
            (loss, metrics), grads = self._gradient(kernel, params, batch, frozen or {})
            params, opt_state, metrics = self._update(params, opt_state, grads, inputs, metrics, loss)
            return params, opt_state, loss, metrics

        # One object, by which JAX finds a trace that was made before a fork.
        return self._functions.setdefault(kernel, inner_step)

    @cached_property
    def shapes(self) -> tuple[Any, Any]:
        """Shapes and dtypes of params and opt_state."""
        params = {spec.name: jax.ShapeDtypeStruct(spec.shape, spec.dtype) for spec in self._tensors}
        return params, jax.eval_shape(self._init, params)

    @cached_property
    def shardings(self) -> tuple[Any, Any]:
        """Shardings of params and opt_state; None on one device."""
        mesh = self.mesh
        return (None, None) if mesh is None else places(mesh, *self.shapes)

    @cached_property
    def frozen_shapes(self) -> dict[str, jax.ShapeDtypeStruct]:
        """Shapes and dtypes of the frozen tensors."""
        changing = {whole_name(spec.name) for spec in self._tensors}
        frozen = (spec for spec in manifest(self._model) if spec.name not in changing)
        return {spec.name: jax.ShapeDtypeStruct(spec.shape, spec.dtype) for spec in frozen}

    @cached_property
    def frozen_shardings(self) -> Any:
        """Shardings of the frozen tensors, by the rule for params; None on one device."""
        mesh = self.mesh
        return None if mesh is None else places(mesh, self.frozen_shapes, ())[0]

    @cached_property
    def donates(self) -> bool:
        """Whether `step` reuses the buffers of the opt_state that it is given, which cannot be read afterwards."""
        return self.donates_on(work_platform())

    def donates_on(self, platform: str) -> bool:
        if self._inner.donate != "auto":
            return self._inner.donate == "always"
        large = sum(spec.size for spec in self._tensors) >= CPU_DONATES_FROM
        return self._numerics.donates_opt_state and (large or platform != "cpu")

    @cached_property
    def init(self) -> Callable[..., Any]:
        """Function from params, and perhaps a position, to the opt_state before the first step."""
        return jit_for_call(self._init, out_shardings=self.shardings[1])

    @cached_property
    def jitted(self) -> Any:
        """The step, for batches that lie where it needs them."""
        options: dict[str, Any] = {}
        if self.donates:
            options["donate_argnums"] = 1
            if work_platform() == "cpu":
                options["compiler_options"] = memory_options(has_mesh=self.mesh is not None, remat=self._model.remat)
        if self.mesh is not None:
            options["in_shardings"] = (*self.shardings, None, None, self.frozen_shardings)
            options["out_shardings"] = (*self.shardings, None, None)
        return jit_for_call(self.function, **options)

    @cached_property
    def step(self) -> Callable[..., StepOutput]:
        """The inner step: a `StepFn` that also takes ``frozen``, the frozen tensors of a model that has some.

        It takes a batch (batch, context + 1), or (accumulation, batch, context + 1), or a `CustomBatch`. The gradient
        is the mean over the micro-batches, summed in their order. The learning rate is an argument, so neither the
        schedule nor a live change compiles again. Never map or vectorise this function: that changes the last bits.
        """
        sharded = self.mesh is not None

        def step(params: Parameters, opt_state: Any, batch: Any, inputs: Any, frozen: Parameters | None = None) -> Any:
            if sharded:
                batch = self.put_batch(batch)
                # A fold leaves a fragment on the host, and JAX would compile the step anew for each such mixture.
                params, opt_state = jax.tree.map(_put_if_on_host, (params, opt_state), self.shardings)
            return self.jitted(params, opt_state, batch, self.inputs(inputs), frozen or {})

        return step

    @cached_property
    def drain(self) -> Callable[[Parameters, Any], tuple[Parameters, Any]]:
        """Function from params and opt_state to those after the stages have applied their grads in flight."""
        optimizer = self._optimizer
        assert isinstance(optimizer, StagedOptimizer)

        def drain(params: Parameters, opt_state: Any) -> tuple[Parameters, Any]:
            with LogCollector():  # the step has recorded the optimiser's values
                updated, opt_state = optimizer.drain(self._trainable(params), opt_state)
            whole = join_blocks(params, jnp.concatenate)
            return cut_blocks(whole | updated | self._eval_offsets(updated, opt_state), params), opt_state

        return jit_for_call(drain, donate_argnums=1 if self.donates else ())

    def put_batch(self, batch: Any) -> Any:
        """Start the transfer of a batch to the devices."""
        mesh = self.mesh
        return jax.device_put(batch) if mesh is None else spread(mesh, batch)

    @cached_property
    def halves(self) -> tuple[Callable[..., Any], Callable[..., Any]]:
        """The step in two jitted halves, for a fault on the gradient between them; last bits may differ from `step`.

        The first takes (params, batch, frozen) to ((loss, metrics), grads), the second (params, opt_state, grads,
        inputs, metrics, loss) to (params, opt_state, metrics). Grads are whole tensors.
        """
        options: dict[str, Any] = {}
        if self.kernel in (SPLASH, CUDNN) and self.mesh is not None:  # it needs the mesh, even for params on the host
            options["in_shardings"] = (self.shardings[0], None, self.frozen_shardings)
        gradient = jit_for_call(partial(self._gradient, self.kernel), **options)
        return gradient, jit_for_call(self._update, out_shardings=(*self.shardings, None))

    def memory(self, batch: Any) -> int:
        """Return the memory of a step on one device by the compiler's count [bytes]; no params are allocated."""
        lowered = self.jitted.lower(*self.shapes, self.put_batch(batch), np.float32(0), self.frozen_shapes)
        return peak_bytes(lowered.compile())

    def trace(self, batch: Any) -> None:
        """Trace the step with XLA's attention, so that forks need not; without a mesh it touches no device."""
        inputs = self.inputs(np.float32(0))
        jax.jit(self.function_with(XLA)).trace(*self.shapes, batch, inputs, self.frozen_shapes)

    def _loss_with(self, kernel: str) -> Callable[..., Any]:
        mesh_sizes = parse_mesh(self._inner.mesh) if size_of(self._inner.mesh) > 1 else None
        return measured_loss(with_kernel(self._model, kernel), mesh_sizes)

    def _trainable(self, tensors: Parameters) -> Parameters:
        joined = join_blocks(tensors, jnp.concatenate)
        return {name: value for name, value in joined.items() if name not in self._statistics}

    def _init(self, params: Parameters, position: Any = NO_POSITION) -> Any:
        if self._inner.payload == "gradient":
            return ()
        opt_state = self._optimizer.init(self._trainable(params), position)
        if self.traits is not None and self.traits.reads_fold_params:
            trained = {name: value for name, value in params.items() if whole_name(name) not in self._statistics}
            opt_state = FoldState(fold_params=trained, inner_state=opt_state)
        return jax.tree.map(jnp.copy, opt_state)  # it may hold the params themselves, which must not be donated

    def _gradient(self, kernel: str, params: Parameters, batch: Any, frozen: Parameters) -> Any:
        if kernel not in self._losses:
            self._losses[kernel] = self._loss_with(kernel)
        gradient: Callable[..., Any] = partial(self._mean_gradient, self._losses[kernel])
        mesh = self.mesh
        if mesh is None:
            return gradient(params, batch, frozen)
        if self._reduces_once(batch, mesh.shape.get(DATA, 1)):
            gradient = mean_over_shards(mesh, gradient)
        with jax.sharding.use_abstract_mesh(mesh.abstract_mesh) if kernel in (SPLASH, CUDNN) else nullcontext():
            return gradient(params, batch, frozen)

    def _reduces_once(self, batch: Any, shards: int) -> bool:
        """Return whether each shard of the axis ``data`` adds up its micro-batches alone.

        That gives the same grads only if the loss is a mean over sequences that do not interact. Experts share their
        capacity among a micro-batch, and custom parts may do anything.
        """
        if self._model.own or self._model.kind == "moe" or isinstance(batch, CustomBatch):
            return False
        return self._inner.grad_reduction == "step" and shards > 1 and batch.ndim > 2 and batch.shape[1] % shards == 0

    def _mean_gradient(self, measured: Callable[..., Any], params: Parameters, batch: Any, frozen: Parameters) -> Any:
        def loss(params: Parameters, data: Any, key: jax.Array | None) -> tuple[jax.Array, Metrics]:
            return measured(without_companions(params) | frozen, data, key)

        def gradient(params: Parameters, micro_batch: CustomBatch) -> Any:
            with matmul_precision(self._model):  # around the backward pass too
                return jax.value_and_grad(loss, has_aux=True)(params, micro_batch.data, micro_batch.key)

        params = join_blocks(params, jnp.concatenate)
        accumulated = batch.accumulated if isinstance(batch, CustomBatch) else batch.ndim > 2
        batch = batch if isinstance(batch, CustomBatch) else CustomBatch(batch)
        if not accumulated:
            return gradient(params, batch)
        if self._model.own and self._numerics.weighs_batches:
            count = read_count(measured, without_companions(params) | frozen, batch.first.data, batch.first.key)
            return weighted_gradient(gradient, count, params, batch)
        return mean_gradient(gradient, params, batch)

    def _update(
        self,
        params: Parameters,
        opt_state: Any,
        grads: Parameters,
        inputs: Any,
        metrics: Any,
        loss: Any,
    ) -> Any:
        metrics = dict(metrics)
        grads = self._trainable(grads)
        whole = join_blocks(params, jnp.concatenate)
        written = {name: value for name, value in metrics.pop(STATISTICS, {}).items() if name in whole}
        inputs = self.inputs(inputs)
        clip = self._inner.clip
        if self._inner.payload == "gradient":
            metrics[GRAD_NORM] = norm = optax.tree.norm(grads)
            if self._inner.scale_at == "learner":
                clip_factor = clip / jnp.maximum(norm, clip) if clip > 0 else 1.0
                grads = optax.tree.scale(learning_rate_in(inputs) * clip_factor, grads)
            descent = jax.tree.map(jnp.negative, grads) | self._changes(whole, written)
            return cut_blocks(descent, params), opt_state, metrics
        if self._numerics.clips_in_step:
            metrics[GRAD_NORM] = norm = optax.tree.norm(grads)
            if clip > 0:  # one factor fuses into the update; optax's clipping takes another pass over all grads
                grads = optax.tree.scale(clip / jnp.maximum(norm, clip), grads)
        whole |= written
        if self.traits is not None:
            inputs = inputs._replace(loss=loss)
        with TracedCollector(self._cached_refusals) as collector:
            updated, opt_state = self._apply(self._trainable(whole), opt_state, grads, inputs)
        return cut_blocks(whole | updated, params), opt_state, metrics | collector.outputs()

    def _apply(self, params: Parameters, opt_state: Any, grads: Parameters, inputs: Any) -> tuple[Parameters, Any]:
        """Return the next params with their offsets to the evaluation params, and the next opt_state."""
        if isinstance(opt_state, FoldState):
            inputs = inputs._replace(fold_params=join_blocks(opt_state.fold_params, jnp.concatenate))
            updated, inner_state = self._apply(params, opt_state.inner_state, grads, inputs)
            return updated, opt_state._replace(inner_state=inner_state)
        updated, opt_state = self._optimizer.apply(params, opt_state, grads, inputs)
        return updated | self._eval_offsets(updated, opt_state), opt_state

    def _eval_offsets(self, params: Parameters, opt_state: Any) -> Parameters:
        if self.traits is None or not self.traits.averages:
            return {}
        return eval_offsets(self._optimizer.eval_params(params, opt_state), params)

    def _changes(self, tensors: Parameters, written: Parameters) -> Parameters:
        """Return what a learner that sends gradients sends for each statistic: the change in its forward pass."""
        changes = {}
        for name in self._statistics:
            source = name.removeprefix(WRITE)
            changes[name] = written[source] - tensors[source] if source in written else jnp.zeros_like(tensors[name])
        return changes


def _put_if_on_host(array: Any, sharding: NamedSharding) -> Any:
    return put(array, sharding) if isinstance(array, np.ndarray) else array


def peak_bytes(compiled: jax.stages.Compiled) -> int:
    """Return the memory of a compiled program on one device: its inputs, outputs and temporaries [bytes]."""
    sizes: Any = compiled.memory_analysis()
    outputs = sizes.output_size_in_bytes - sizes.alias_size_in_bytes
    return int(sizes.argument_size_in_bytes + outputs + sizes.temp_size_in_bytes)


@lru_cache(maxsize=16)
def _shared(
    model: ModelConfig, inner: InnerConfig, tensors: tuple[TensorSpec, ...], mesh: Mesh | None, _setup: Hashable
) -> TrainStep:
    return TrainStep(model, inner, tensors, mesh)


def train_step(
    model: ModelConfig, inner: InnerConfig, tensors: tuple[TensorSpec, ...] = (), mesh: Mesh | None = None
) -> TrainStep:
    """Return the step of a model and optimiser, one per process for equal programs; by default of whole tensors."""
    defaults = InnerConfig()
    compiled_in = replace(inner, **{name: getattr(defaults, name) for name in NOT_COMPILED})
    return _shared(model, compiled_in, tensors or trained_tensors(model), mesh, program_key())


def compiled_step(model: ModelConfig, inner: InnerConfig) -> StepFn:
    """Return `TrainStep.step` for whole tensors."""
    return train_step(model, inner).step


def fresh_state(inner: InnerConfig, params: Parameters) -> Any:
    """Return the opt_state before the first `compiled_step` of a built-in model."""
    return jax.jit(delayed(optimizer_of(inner, None), inner.gradient_delay).init)(params)
