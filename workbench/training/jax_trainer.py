"""Params and opt_state of one learner on its JAX devices.

Params are not donated, since the syncer may pull any fragment in the middle of a step. A fragment is copied to the host
only when it is due, is pulled, or is blended with an update.

Saving a checkpoint or sending state to a joining learner takes no extra device memory, because the next step waits
until params and opt_state have been copied to the host. They are then checked and sent while training continues.
"""

from __future__ import annotations

import math
from collections.abc import Callable, Iterable, Mapping
from contextlib import suppress
from typing import TYPE_CHECKING, Any, NamedTuple

import jax
import jax.numpy as jnp
import numpy as np

from workbench.algorithms.corruption import Corruption, corrupt_values
from workbench.algorithms.flat_tensors import flatten, unflatten
from workbench.algorithms.fragments import FragmentLayout
from workbench.algorithms.logged.collector import LogCollector
from workbench.algorithms.logged.entries import LogEntry, average_entries, with_entries
from workbench.algorithms.logged.traced import split_outputs
from workbench.algorithms.row_blocks import cut_blocks, join_blocks, whole_name
from workbench.config import InnerConfig
from workbench.datasets.sampling import data_seed
from workbench.models.layers import Metrics, as_numbers
from workbench.models.loss_metrics import TOKENS
from workbench.models.numerics import numerics_of
from workbench.training.checkpoints.lending import Lender
from workbench.training.mesh import mesh_of
from workbench.training.optimizer_context import NO_POSITION, FoldState, position_of
from workbench.training.packed_step import PackedOptState, PackedOutput, PackedStep
from workbench.training.schedules import schedule_of, uses_learning_rate
from workbench.training.step import GRAD_NORM, StepOutput
from workbench.training.trainer import StepResult

if TYPE_CHECKING:
    from workbench.training.device_groups import DeviceGroup
    from workbench.training.program import TrainingProgram


class DispatchedStep(NamedTuple):
    """A step that the device has been given; reading its ``outputs`` waits for it."""

    learning_rate: np.float32
    tokens: int
    outputs: StepOutput | PackedOutput
    logged: list[LogEntry]  # by the data source and the schedule


class JaxTrainer:
    """The built-in `workbench.training.trainer.Trainer`; all learners of a process share ``program``."""

    def __init__(self, program: TrainingProgram, inner: InnerConfig, learner: int) -> None:
        self._traits = program.train_step.traits
        self._schedule = schedule_of(inner, program.horizon, self._traits)
        self._records_rate = numerics_of(program.config.model).records_learning_rate
        self._records_rate &= uses_learning_rate(inner, self._traits)
        self._program = program
        self._learner = learner
        self._sharded = mesh_of(program.config.inner.mesh) is not None
        self.in_host_memory = self._devices.in_host_memory
        self.params: dict[str, Any] = {}
        self.descent: Mapping[str, Any] = {}
        self._opt_state: Any = None
        self._lender = Lender(program.to_host)
        self._prefetched: dict[tuple[int, int, int], tuple[Any, int, list[LogEntry]]] = {}
        self._on_gradient: list[tuple[FragmentLayout, Corruption]] = []
        # By the arguments of `begin_step`. Whatever changes an input of that step clears it.
        self._begun: dict[tuple[int, int, float, int, int, float | None], DispatchedStep | Exception] = {}

    @property
    def _devices(self) -> TrainingProgram | DeviceGroup:
        # Looked up each time: a copy of this trainer shares only the program.
        return self._program.devices_of(self._learner)

    @property
    def _packed_step(self) -> PackedStep:
        assert self._program.packed_step is not None
        return self._program.packed_step

    def write(self, tensors: Mapping[str, np.ndarray]) -> None:
        self._begun.clear()
        self.params |= tensors

    def remember_fold(self, names: Iterable[str]) -> None:
        if isinstance(self._opt_state, FoldState):
            earlier = self._opt_state.fold_params
            folded = {name: np.array(self.params[name]) for name in names if name in earlier}  # a step may donate them
            self._opt_state = self._opt_state._replace(fold_params=earlier | folded)

    def copy_to_host(self, names: Iterable[str]) -> None:
        for name in names:
            if isinstance(tensor := self.params[name], jax.Array):
                tensor.copy_to_host_async()

    def begin_step(
        self, n: int, g: int, rate_scale: float, sequences: int, accumulation: int, time_s: float | None = None
    ) -> None:
        if self._on_gradient:  # the host makes a part of such a step, so nothing would run beside it
            return
        order = (n, g, rate_scale, sequences, accumulation, time_s)
        try:
            self._begun = {order: self._dispatch(*order)}
        except Exception as error:  # the run may end before this step does, for example together with its data
            self._begun = {order: error}

    def step(
        self,
        n: int,
        g: int,
        rate_scale: float,
        sequences: int,
        accumulation: int,
        meanwhile: Callable[[], object],
        time_s: float | None = None,
    ) -> StepResult:
        config = self._program.config
        order = (n, g, rate_scale, sequences, accumulation, time_s)
        dispatched = self._begun.get(order) or self._dispatch(*order)
        self._begun.clear()
        if isinstance(dispatched, Exception):
            raise dispatched
        meanwhile()
        with suppress(Exception):  # the data may end with this step; if another follows, that one raises
            self._prefetched = {(n + 1, sequences, accumulation): self._fetch(n + 1, sequences, accumulation)}
        learning_rate, tokens, outputs, logged = dispatched
        if isinstance(outputs, PackedOutput):
            outputs = self._packed_step.unpack(outputs)
        result, self._opt_state, loss, on_device = outputs
        if config.inner.payload == "gradient":
            self.descent = result
        else:
            self.params = result
        metrics, traced = split_outputs(as_numbers(on_device))
        metrics = with_entries(metrics, [*logged, *traced])
        if TOKENS in metrics:
            tokens = round(metrics.pop(TOKENS) * accumulation)
        if not math.isfinite(metrics.get(GRAD_NORM, 0)):
            del metrics[GRAD_NORM]  # records must equal themselves; the tape's column shows NaN
        if self._records_rate:
            metrics["learning_rate"] = float(learning_rate)
        return StepResult(float(loss), max(1, tokens), sequences, accumulation, metrics)

    def drain(self) -> None:
        self._lender.recall()
        self.params, self._opt_state = self._devices.train_step.drain(self.params, self._opt_state)

    def close(self) -> None:
        """It has no process to end."""

    def _dispatch(
        self, n: int, g: int, rate_scale: float, sequences: int, accumulation: int, time_s: float | None
    ) -> DispatchedStep:
        request = (n, sequences, accumulation)
        batch, tokens, logged = self._prefetched.get(request) or self._fetch(*request)
        with LogCollector() as collector:
            learning_rate = np.float32(self._schedule(g) * rate_scale)
        self._lender.recall()  # the device may have no room for a checkpoint's state beside the step's
        if not self.in_host_memory:  # else the step takes numpy arrays faster than `jax.device_put` does
            self._put_params()
        inputs = self._program.train_step.inputs(learning_rate, self._position(n, g, time_s))
        outputs = self._call_step(batch, inputs)
        return DispatchedStep(learning_rate, tokens, outputs, [*logged, *collector.entries])

    def _call_step(self, batch: Any, inputs: Any) -> StepOutput | PackedOutput:
        if self._on_gradient:
            return self._poisoned_step(self.params, self._opt_state_tree(), batch, inputs)
        devices = self._devices
        if devices.packed_step is not None:
            return devices.packed_step.dispatch(self.params, self._opt_state, batch, inputs)
        return devices.step(self.params, self._opt_state, batch, inputs)

    def _opt_state_tree(self) -> Any:
        if isinstance(self._opt_state, PackedOptState):
            return self._packed_step.unpack_opt_state(self._opt_state)
        return self._opt_state

    def _position(self, n: int, g: int, time_s: float | None = 0.0) -> np.ndarray:
        if self._traits is None:
            return NO_POSITION
        # ``init`` has step 0, and draws with the seed of the first step.
        seed = data_seed(self._program.config, self._program.fresh_data, self._learner, max(n, 1))
        return position_of(seed, self._learner, n, g, time_s)

    def _fetch(self, n: int, sequences: int, accumulation: int) -> tuple[Any, int, list[LogEntry]]:
        """Return a batch on its way to the device, its tokens, and what its source logged."""
        with LogCollector() as collector:
            batch = self._program.batch(self._learner, n, sequences, accumulation)
        tokens = self._program.count_tokens(batch, sequences, accumulation)
        return self._devices.put_batch(batch), tokens, average_entries(collector.entries)

    def _put_params(self) -> None:
        """Move written tensors to the device; on a mesh the step does, shard by shard."""
        on_host = {name: value for name, value in self.params.items() if isinstance(value, np.ndarray)}
        if on_host and not self._sharded:
            self.params |= self._devices.put_params(on_host)

    def held_params(self) -> dict[str, Any]:
        if self.in_host_memory:
            return dict(self.params)
        return {name: self._lender.lend(tensor) for name, tensor in self.params.items()}

    def opt_state(self) -> list[Any]:
        return [self._lender.lend(leaf) for leaf in jax.tree.leaves(self._opt_state_tree())]

    def set_opt_state(self, leaves: list[np.ndarray] | None) -> None:
        expected, structure = jax.tree.flatten(self._program.train_step.shapes[1])
        if leaves is not None and _types(leaves) != _types(expected):
            raise ValueError(
                f"moments with {len(leaves)} arrays came; expected {len(expected)} with the shapes of "
                f"inner.optimizer = {self._program.config.inner.optimizer!r} and this model"
            )
        self._begun.clear()
        self._lender.recall()
        self._opt_state = None  # the device may have no room for two
        if leaves is None:
            self._put_params()
            self._opt_state = self._devices.fresh_state(self.params, self._position(0, 0))
        else:
            self._opt_state = self._devices.put_opt_state(jax.tree.unflatten(structure, leaves))

    def accepts(self, leaves: list[np.ndarray]) -> bool:
        """Return whether no second moment is negative: its root would be NaN."""
        paths, _ = jax.tree_util.tree_flatten_with_path(self._program.train_step.shapes[1])
        return all(
            leaf.min(initial=0) >= 0
            for leaf, (path, _) in zip(leaves, paths, strict=False)
            if any(getattr(key, "name", "") == "nu" for key in path)
        )

    def poison_opt_state(self, layout: FragmentLayout, poison: Corruption) -> None:
        """Let a fault act on the opt_state of a fragment's tensors, as one vector in the order of the leaves."""
        names = set(map(whole_name, layout.names))
        ends = [] if self._traits is None else self._traits.paths_of(names)
        paths, _ = jax.tree_util.tree_flatten_with_path(self._opt_state_tree())
        injected = [
            index
            for index, (path, leaf) in enumerate(paths)
            if leaf.dtype == np.float32
            and (
                any(getattr(key, "key", None) in names for key in path) or any(path[-len(end) :] == end for end in ends)
            )
        ]
        if not injected:
            return
        leaves = [np.asarray(leaf) for leaf in self.opt_state()]
        rest = corrupt_values(np.concatenate([leaves[index].reshape(-1) for index in injected]), None, poison)
        for index in injected:
            values, rest = np.split(rest, [leaves[index].size])
            leaves[index] = values.reshape(leaves[index].shape)
        self.set_opt_state(leaves)

    def poison_gradient(self, layout: FragmentLayout, poison: Corruption) -> None:
        self._begun.clear()
        self._on_gradient.append((layout, poison))

    def compile_poisoned_step(self) -> None:
        gradient, update = self._devices.train_step.halves
        params = dict(self.params)
        (loss, metrics), grads = gradient(params, self._program.batch(self._learner, 1), self._program.frozen)
        inputs = self._program.train_step.inputs(np.float32(0))
        jax.block_until_ready(update(params, self._devices.fresh_state(params), grads, inputs, metrics, loss))

    def _poisoned_step(
        self, params: Any, opt_state: Any, batch: Any, inputs: Any
    ) -> tuple[Any, Any, jax.Array, Metrics]:
        gradient, update = self._devices.train_step.halves
        (loss, metrics), grads = gradient(params, jax.device_get(batch), self._program.frozen)
        grads = cut_blocks(grads, params)
        for layout, poison in self._on_gradient:
            grads |= unflatten(corrupt_values(flatten(grads, layout), None, poison), layout)
        self._on_gradient.clear()
        grads = join_blocks(grads, jnp.concatenate)
        params, opt_state, metrics = update(params, opt_state, grads, inputs, metrics, loss)
        return params, opt_state, loss, metrics


def _types(leaves: list[Any]) -> list[Any]:
    return [(leaf.shape, leaf.dtype) for leaf in leaves]
