"""Both halves of ``inner.payload = gradient``: what a learner sends, and the syncer's step on the merged gradient.

A learner's step leaves its params unchanged and yields a descent direction, the negative gradient. It is sent as the
difference to a base of zeros, so codecs, merge rules and faults see the gradient itself as v, with all its digits. For
a batch statistic v is the old value minus the new one.

With ``inner.scale_at = learner`` v is the clipped gradient times the learning rate, so a codec's residual holds each
gradient at the rate of its own step. The syncer then divides by the present rate, and does not clip.
"""

from collections.abc import Mapping, Sequence
from copy import copy, replace
from functools import cached_property
from typing import Any

import jax
import jax.numpy as jnp
import numpy as np

from workbench.algorithms.companions import WRITE, eval_offsets
from workbench.algorithms.flat_tensors import flatten, unflatten
from workbench.algorithms.fragments import STATISTIC, Fragmentation
from workbench.algorithms.logged.collector import LogCollector, pass_on
from workbench.algorithms.logged.entries import LogEntry
from workbench.algorithms.logged.traced import TracedCollector, split_outputs
from workbench.algorithms.norms import norm
from workbench.algorithms.row_blocks import cut_blocks, join_blocks, whole_name
from workbench.config import RunConfig
from workbench.config.inner_optimizers import optimizer_takes_context
from workbench.training.optim.optimizer_context import NO_POSITION, SYNCER, OptimizerInputs, position_of
from workbench.training.optim.optimizer_traits import OptimizerTraits
from workbench.training.optim.optimizers import Optimizer, optimizer_of, traits_of
from workbench.training.optim.schedules import schedule_of
from workbench.training.program import schedule_horizon
from workbench.utils.call_scope import call_setup


class PendingGradient:
    """A learner's mean descent direction since its last fold, by tensor name and weighted by tokens."""

    def __init__(self, names: Sequence[str]) -> None:
        self._names = names
        self.tensors: dict[str, Any] = {}
        self._tokens = 0

    def add(self, tensors: Mapping[str, Any], tokens: int) -> None:
        """Add the result of a step. More than one come only with a sync interval above 1, or after a skipped round."""
        self._tokens += tokens
        if not self.tensors:
            self.tensors = dict(tensors)
            return
        share = np.float32(tokens / self._tokens)
        with np.errstate(all="ignore"):
            self.tensors = {
                name: (1 - share) * np.asarray(mean) + share * np.asarray(tensors[name])
                for name, mean in self.tensors.items()
            }

    def clear(self) -> None:
        self.tensors = {}
        self._tokens = 0

    def leaves(self) -> list[Any]:
        """Return the arrays that a checkpoint keeps in place of a learner's opt_state."""
        return [*(self.tensors[name] for name in self._names), np.array([self._tokens])] if self.tensors else []

    def restore(self, leaves: list[np.ndarray]) -> None:
        """Take a result of `leaves`; `ValueError` for that of another model."""
        self.clear()
        if leaves:
            self.tensors = dict(zip(self._names, leaves[:-1], strict=True))
            self._tokens = int(leaves[-1][0])


class SyncerOptimizer:
    """The inner optimiser with its clipping and schedule, as a `workbench.algorithms.merging.InnerStep` on the CPU."""

    def __init__(self, config: RunConfig, fragmentation: Fragmentation) -> None:
        self._config = config
        self._layout = fragmentation.layout(0)
        self._schedule: Any = None
        self._cached_refusals: list[LogEntry] = []
        kinds = {whole_name(spec.name): spec.kind for spec in fragmentation.tensors}
        self._statistics = {name for name, kind in kinds.items() if kind == STATISTIC}
        self._kinds = kinds
        self._tensors = fragmentation.tensors
        self.seed = config.seed  # of ``ctx.key``
        self._init = jax.jit(lambda params, position: self._optimizer.init(self._trainable(params), position))
        self._update = jax.jit(self._updated)

    def __deepcopy__(self, memo: dict[int, Any]) -> SyncerOptimizer:
        """Share the compiled functions, which a deep copy would break; the opt_state is the caller's."""
        return copy(self)

    @cached_property
    def takes_context(self) -> bool:
        return optimizer_takes_context(self._config.inner.optimizer)

    @cached_property
    def _traits(self) -> OptimizerTraits:
        return traits_of(self._config.model, self._config.inner, self._tensors)

    @cached_property
    def _optimizer(self) -> Optimizer:
        return optimizer_of(replace(self._config.inner, max_grad_norm=0.0), self._kinds, self._traits)

    def __call__(
        self,
        theta: np.ndarray,
        gradient: np.ndarray,
        state: list[np.ndarray] | None,
        g: int,
        rate_scale: float,
        time_s: float | None = None,
        decay_steps: float = 0.0,
    ) -> tuple[np.ndarray, list[np.ndarray]]:
        params = unflatten(theta, self._layout)
        grads = unflatten(gradient, self._layout)
        with jax.default_device(call_setup().host_device):
            if self._schedule is None:  # a custom part may touch a device, which must not happen before a fork
                with LogCollector():  # the horizon may need a trial batch
                    self._schedule = schedule_of(self._config.inner, schedule_horizon(self._config), self._traits)
            learning_rate = np.float32(self._schedule(g, decay_steps) * rate_scale)
            if state is None:
                opt_state = self._init(params, position_of(self.seed, SYNCER, 0, 0))
            else:
                opt_state = self._from_bytes(state, params)
            grad_scale = self._grad_scale(grads, learning_rate)
            inputs = OptimizerInputs(learning_rate)
            if self._traits.gets_position:
                inputs = inputs._replace(position=position_of(self.seed, SYNCER, g + 1, g, time_s))
            params, opt_state, outputs = self._update(params, opt_state, grads, grad_scale, inputs)
        pass_on(split_outputs(outputs)[1])
        # as bytes, since a packed state has no bfloat16
        leaves = [np.asarray(leaf).reshape(-1).view(np.uint8) for leaf in jax.tree.leaves(opt_state)]
        return flatten(params, self._layout), leaves

    def _from_bytes(self, state: list[np.ndarray], params: Mapping[str, np.ndarray]) -> Any:
        shapes, structure = jax.tree.flatten(self._init.eval_shape(params, NO_POSITION))
        leaves = [raw.view(like.dtype).reshape(like.shape) for raw, like in zip(state, shapes, strict=True)]
        return jax.tree.unflatten(structure, leaves)

    def _grad_scale(self, grads: Mapping[str, np.ndarray], learning_rate: np.float32) -> np.float32:
        """Return the factor from what was merged to the optimiser's gradient."""
        if self._config.inner.scale_at == "syncer":
            return self._clip_factor(grads)
        return np.float32(1 / learning_rate if learning_rate >= np.finfo(np.float32).tiny else 0)

    def _clip_factor(self, grads: Mapping[str, np.ndarray]) -> np.float32:
        """Return the factor of ``inner.max_grad_norm``; numpy's sum does not depend on the number of threads."""
        max_norm = self._config.inner.max_grad_norm
        if not max_norm:
            return np.float32(1)
        norms = [norm(grad.reshape(-1)) for name, grad in grads.items() if whole_name(name) not in self._statistics]
        return np.float32(max_norm / max(norm(np.array(norms)), max_norm))

    def _trainable(self, tensors: Mapping[str, Any]) -> dict[str, Any]:
        joined = join_blocks(tensors, jnp.concatenate)
        return {name: value for name, value in joined.items() if name not in self._statistics}

    def _updated(self, params: Any, opt_state: Any, grads: Any, grad_scale: Any, inputs: OptimizerInputs) -> Any:
        scaled = {name: grad_scale * grad for name, grad in self._trainable(grads).items()}
        whole = join_blocks(params, jnp.concatenate)
        whole_grads = join_blocks(grads, jnp.concatenate)
        for name in sorted(self._statistics):
            target = name.removeprefix(WRITE)  # the write goes to its param, and the companion stays 0
            whole[target] = whole[target] - whole_grads[name]
        trainable = self._trainable(whole)
        inputs = inputs._replace(fold_params=trainable)  # each step follows a merge
        with TracedCollector(self._cached_refusals) as collector:
            updated, opt_state = self._optimizer.apply(trainable, opt_state, scaled, inputs)
        if self._traits.averages:
            updated |= eval_offsets(self._optimizer.eval_params(updated, opt_state), updated)
        return cut_blocks(whole | updated, params), opt_state, collector.outputs()


def inner_step_of(config: RunConfig, fragmentation: Fragmentation) -> SyncerOptimizer | None:
    """Return the syncer's optimiser in a run that sends gradients, else None."""
    return SyncerOptimizer(config, fragmentation) if config.inner.payload == "gradient" else None
