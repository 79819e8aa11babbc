"""Params and opt_state of one learner on its JAX devices.

Params are not donated, since the syncer may pull any fragment in the middle of a step. A fragment is copied to the host
only when it is due, is pulled, or is blended with an update.

Saving a checkpoint or sending state to a joining learner takes no extra device memory, because the next step waits
until params and opt_state have been copied to the host. They are then checked and sent while training continues.
"""

import logging
import math
from collections.abc import Callable, Iterable, Mapping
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
from workbench.algorithms.pages import trim_heap
from workbench.algorithms.row_blocks import cut_blocks, join_blocks, whole_name
from workbench.algorithms.sequence_ranges import Ranges, count_sequences
from workbench.algorithms.sound_values import is_sound
from workbench.config import InnerConfig
from workbench.datasets.sampling import data_seed
from workbench.models.answers import TOKENS
from workbench.models.layers import Metrics, as_numbers
from workbench.models.numerics import numerics_of
from workbench.training.checkpoints.lending import Lender
from workbench.training.data_wait import DataWaitMeter
from workbench.training.devices.mesh import mesh_of
from workbench.training.inner_step.packed_step import PackedOptState, PackedOutput, PackedStep
from workbench.training.inner_step.step import GRAD_NORM, StepOutput
from workbench.training.learner.opt_state_check import accepts_as_released
from workbench.training.optim.optimizer_context import NO_POSITION, ZERO_INPUTS, FoldState, OptimizerInputs, position_of
from workbench.training.optim.schedules import schedule_of, uses_learning_rate
from workbench.training.trainer import StepResult

if TYPE_CHECKING:
    from workbench.training.devices.device_groups import DeviceGroup
    from workbench.training.program import TrainingProgram

logger = logging.getLogger(__name__)

TRIM_FROM_PARAMS = 1 << 23
"""Size of a model on a CPU from which the holes that its steps leave in the heap are given back to the system.

Each step allocates new params. glibc seldom fits an aligned block into the hole of an equal one, so without a trim the
heap keeps growing, by several times the model's size.
"""
TRIM_EVERY_STEPS = 4
"""A trim after each step would save another 4 % of the memory, but add 3 % to a short step in page faults."""

type _BatchKey = tuple[int, int, int, Ranges]
"""The local step, the size and number of its micro-batches, and any dealt sequences, which determine a batch."""
type _LoadedBatch = tuple[Any, int, list[LogEntry]]
"""A batch on its way to the device, its number of tokens, and the values that its source logged."""
type _StepArguments = tuple[int, int, float, int, int, float | None, float, Ranges]
"""The arguments of `JaxTrainer.begin_step`."""


class DispatchedStep(NamedTuple):
    """A step that the device has been given; reading its ``outputs`` waits for it."""

    learning_rate: np.float32
    tokens: int  # in its batch
    outputs: StepOutput | PackedOutput
    logged: list[LogEntry]  # by the data source and the schedule


def _guess_next_sequences(dealt: Ranges) -> Ranges:
    """Return as many sequences as a step was dealt, from where those end."""
    if not dealt:
        return ()
    part, _, stop = dealt[-1]
    return ((part, stop, stop + count_sequences(dealt)),)


class JaxTrainer:
    """The built-in `workbench.training.trainer.Trainer`.

    Parameters
    ----------
    program
        The compiled step and the data, which all learners of a process share.
    inner
        Settings of the inner optimiser, from which the learning rate schedule and this learner's mesh are taken.
    learner
        The learner's id, which chooses its batches and its devices.
    """

    def __init__(self, program: TrainingProgram, inner: InnerConfig, learner: int) -> None:
        self._program = program
        self._learner = learner
        self._traits = program.train_step.traits
        self._schedule = schedule_of(inner, program.horizon, self._traits)
        numerics = numerics_of(program.config.model)
        self._records_learning_rate = uses_learning_rate(inner, self._traits) and numerics.records_learning_rate
        self._mesh = inner.mesh
        self._is_sharded = mesh_of(inner.mesh) is not None
        self.in_host_memory = self._devices.in_host_memory
        self._trims_heap = self.in_host_memory and sum(program.fragmentation.sizes) >= TRIM_FROM_PARAMS

        self.params: dict[str, Any] = {}
        self.descent: Mapping[str, Any] = {}  # the last step's negative grads, if the learner sends gradients
        self.data_wait_ns: int | None = None
        self._data_wait = DataWaitMeter()
        self._opt_state: Any = None
        self._lender = Lender(program.to_host)  # of arrays that another thread reads for a checkpoint or a peer

        # For the next step. Each dict has at most one entry, and whatever changes an input of a begun step drops it.
        self._prefetched: dict[_BatchKey, _LoadedBatch] = {}
        self._prefetch_errors: dict[_BatchKey, str] = {}
        self._begun: dict[_StepArguments, DispatchedStep | Exception] = {}
        self._gradient_faults: list[tuple[FragmentLayout, Corruption]] = []

    @property
    def _devices(self) -> TrainingProgram | DeviceGroup:
        """The step and the transfers for this learner's devices."""
        # Looked up each time, because a deep copy of this trainer shares only the program with it.
        return self._program.devices_of(self._learner, self._mesh)

    @property
    def _packed_step(self) -> PackedStep:
        """The step of a tiny model, which keeps its state in two vectors. Other models have none."""
        packed_step = self._devices.packed_step
        assert packed_step is not None
        return packed_step

    def close(self) -> None:
        """Do nothing, since this trainer starts no process."""

    # Steps

    def begin_step(
        self,
        n: int,
        g: int,
        rate_scale: float,
        sequences: int,
        accumulation: int,
        time_s: float | None = None,
        decay_steps: float = 0.0,
        dealt: Ranges = (),
    ) -> None:
        """Let the device start on a step, without waiting. A donated opt_state is gone until `step` has ended it.

        Parameters
        ----------
        n, g, rate_scale, sequences, accumulation, time_s, decay_steps, dealt
            The arguments with which `step` will be called next; ``n`` is the local step, and ``g`` the global one.
        """
        if self._gradient_faults:  # injected faults corrupt the grads on the host, so such a step cannot run ahead
            return

        arguments = (n, g, rate_scale, sequences, accumulation, time_s, decay_steps, dealt)
        try:
            self._begun = {arguments: self._dispatch(*arguments)}
        except Exception as error:
            # Left for `step` to raise: the run may end before this step does, for example together with its data.
            self._begun = {arguments: error}

    def step(
        self,
        n: int,
        g: int,
        rate_scale: float,
        sequences: int,
        accumulation: int,
        meanwhile: Callable[[], object],
        time_s: float | None = None,
        decay_steps: float = 0.0,
        dealt: Ranges = (),
    ) -> StepResult:
        """Make one inner step, or end the one that `begin_step` has started, and replace params and opt_state.

        With ``inner.payload = gradient`` the params stay, and `descent` gets the negative grads, perhaps scaled.

        Parameters
        ----------
        n
            Local step, from 1, which chooses the batch.
        g
            Global step, at which the learning rate schedule is read.
        rate_scale
            Factor on the schedule's learning rate.
        sequences
            Sequences in a micro-batch.
        accumulation
            Number of micro-batches.
        meanwhile
            Called once the device has begun.
        time_s
            The run's time, for a custom optimiser that reads it [s].
        decay_steps
            Length of the learning rate schedule, if a budget gives it; 0 for that of the configuration.
        dealt
            Under a budget of epochs, the sequences to read in place of those of step ``n``.

        Returns
        -------
        StepResult
            The loss before the step, the size of the batch, and the metrics.
        """
        arguments = (n, g, rate_scale, sequences, accumulation, time_s, decay_steps, dealt)
        dispatched = self._begun.get(arguments)
        if dispatched is None:
            dispatched = self._dispatch(*arguments)
        self._begun.clear()
        if isinstance(dispatched, Exception):
            raise dispatched

        # The host works ahead while the device computes.
        meanwhile()
        next_batch_key = (n + 1, sequences, accumulation, _guess_next_sequences(dealt))
        outputs = dispatched.outputs
        device_loss = outputs.results if isinstance(outputs, PackedOutput) else outputs[2]
        self._data_wait.begin_loading_ahead(device_loss)
        try:
            self._prefetched = {next_batch_key: self._load_batch(*next_batch_key)}
        except Exception as error:  # the data may end with this step; if another follows, that one tries again
            self._prefetch_errors = {next_batch_key: str(error)}
        self._data_wait.end_loading_ahead(device_loss)

        if isinstance(outputs, PackedOutput):
            outputs = self._packed_step.unpack(outputs)
        tensors, self._opt_state, loss, device_metrics = outputs
        if self._program.config.inner.payload == "gradient":
            self.descent = tensors
        else:
            self.params = tensors

        metrics = self._read_metrics(device_metrics, dispatched)
        self.data_wait_ns = self._data_wait.end_step()
        if self._trims_heap and n % TRIM_EVERY_STEPS == 0:
            trim_heap()  # now, since the old params are still published, and the next step will reuse their pages

        tokens = dispatched.tokens
        if TOKENS in metrics:  # the loss has counted them itself, and a metric is a mean over the micro-batches
            tokens = round(metrics.pop(TOKENS) * accumulation)
        return StepResult(
            loss=float(loss),
            tokens=max(1, tokens),
            batch=sequences,
            accumulation=accumulation,
            measures=metrics,
        )

    def _read_metrics(self, device_metrics: Metrics, dispatched: DispatchedStep) -> dict[str, Any]:
        """Wait for a step's metrics, and return them as plain numbers, with its logged values and its learning rate."""
        metrics, logged_on_device = split_outputs(as_numbers(device_metrics))
        metrics = with_entries(metrics, [*dispatched.logged, *logged_on_device])
        if GRAD_NORM in metrics and not math.isfinite(metrics[GRAD_NORM]):
            del metrics[GRAD_NORM]  # a record with NaN would not equal itself; the tape shows a missing value as NaN
        if self._records_learning_rate:
            metrics["learning_rate"] = float(dispatched.learning_rate)
        return metrics

    def _dispatch(
        self,
        local_step: int,
        global_step: int,
        rate_scale: float,
        sequences: int,
        accumulation: int,
        time_s: float | None,
        decay_steps: float,
        dealt: Ranges,
    ) -> DispatchedStep:
        """Gather the batch and the learning rate of a step, and start it on the device."""
        batch_key = (local_step, sequences, accumulation, dealt)
        loaded_batch = self._prefetched.get(batch_key)
        if loaded_batch is None:
            with self._data_wait.loading():
                loaded_batch = self._load_missing_batch(batch_key)
        batch, tokens, logged_by_data = loaded_batch

        with LogCollector() as collector:  # a custom schedule may log values
            learning_rate = np.float32(self._schedule(global_step, decay_steps) * rate_scale)

        # Arrays that a checkpoint or a peer still needs go to the host first: the step may donate them, and the device
        # may have no room for two states.
        self._lender.recall()
        if not self.in_host_memory:  # on one CPU, the step takes numpy arrays faster than `jax.device_put` does
            self._put_params()

        position = self._encode_position(local_step, global_step, time_s)
        outputs = self._call_step(batch, OptimizerInputs(learning_rate, position))
        logged = [*logged_by_data, *collector.entries]
        return DispatchedStep(learning_rate=learning_rate, tokens=tokens, outputs=outputs, logged=logged)

    def _call_step(self, batch: Any, inputs: OptimizerInputs) -> StepOutput | PackedOutput:
        """Start the jitted step.

        An injected fault needs grads and update as separate calls. A tiny model has its state packed in two vectors.
        """
        if self._gradient_faults:
            return self._call_poisoned_step(self.params, self._unpack_opt_state(), batch, inputs)
        devices = self._devices
        if devices.packed_step is not None:
            return devices.packed_step.dispatch(self.params, self._opt_state, batch, inputs)
        return devices.step(self.params, self._opt_state, batch, inputs)

    def _encode_position(self, local_step: int, global_step: int, time_s: float | None = 0.0) -> np.ndarray:
        """Return what a custom optimiser or a stage is told: learner, global step, key and time, int32 (5,)."""
        is_read = self._traits.gets_position or self._program.has_unequal_stages
        if not is_read:  # its seed would cost a tiny model's step time
            return NO_POSITION
        seed_step = max(local_step, 1)  # the optimiser's ``init`` has step 0, and draws with the seed of the first step
        seed = data_seed(self._program.config, self._program.fresh_data, self._learner, seed_step)
        return position_of(seed, self._learner, local_step, global_step, time_s)

    def _load_missing_batch(self, batch_key: _BatchKey) -> _LoadedBatch:
        """Load a batch that is not prefetched. A second call costs less than a restart, but must hide no error."""
        first_error = self._prefetch_errors.pop(batch_key, None)
        try:
            return self._load_batch(*batch_key)
        except Exception as error:
            if str(error) == first_error:
                first_error = None
            raise
        finally:
            if first_error is not None:
                logger.warning("L%d asked for a batch again, after this error: %s", self._learner, first_error)

    def _load_batch(self, local_step: int, sequences: int, accumulation: int, dealt: Ranges) -> _LoadedBatch:
        """Return a step's batch on its way to the device, its number of tokens, and what its source logged."""
        with LogCollector() as collector:
            batch = self._program.batch(self._learner, local_step, sequences, accumulation, dealt)
        tokens = self._program.count_tokens(batch, sequences, accumulation)
        device_batch = self._devices.put_batch(batch)
        return device_batch, tokens, average_entries(collector.entries)

    def drain(self) -> None:
        """Apply the grads that the stages of a pipeline still delay (``inner.delay_per = stage``)."""
        self._lender.recall()  # what a checkpoint or a peer still needs goes to the host before it is donated
        self.params, self._opt_state = self._devices.train_step.drain(self.params, self._opt_state)

    # Params

    def write(self, tensors: Mapping[str, np.ndarray]) -> None:
        """Replace some params by arrays that never change; they go to the device with the next step."""
        self._begun.clear()
        self.params |= tensors

    def remember_fold(self, names: Iterable[str]) -> None:
        """Copy params that a fold has just written into the opt_state, if the optimiser reads ``ctx.fold_params``."""
        if not isinstance(self._opt_state, FoldState):
            return
        fold_params = dict(self._opt_state.fold_params)
        for name in names:
            if name in fold_params:
                fold_params[name] = np.array(self.params[name])  # a copy, since a step may donate the opt_state
        self._opt_state = self._opt_state._replace(fold_params=fold_params)

    def copy_to_host(self, names: Iterable[str]) -> None:
        """Start the transfer of params that will be read soon, without waiting for it."""
        for name in names:
            tensor = self.params[name]
            if isinstance(tensor, jax.Array):
                tensor.copy_to_host_async()

    def _put_params(self) -> None:
        """Move the params that `write` has left on the host to the device."""
        if self._is_sharded:  # on a mesh the step does that, shard by shard
            return
        host_params = {name: tensor for name, tensor in self.params.items() if isinstance(tensor, np.ndarray)}
        if host_params:
            self.params |= self._devices.put_params(host_params)

    def held_params(self) -> dict[str, Any]:
        """Return the params for any thread to read later; the next step waits until they are on the host."""
        if self.in_host_memory:
            return dict(self.params)
        return {name: self._lender.lend(tensor) for name, tensor in self.params.items()}

    # The opt_state

    def opt_state(self) -> list[Any]:
        """Return the opt_state's leaves for any thread to read later; the next step waits for their host copies."""
        leaves = jax.tree.leaves(self._unpack_opt_state())
        return [self._lender.lend(leaf) for leaf in leaves]

    def _unpack_opt_state(self) -> Any:
        """Return the opt_state as a tree, also if the step of a tiny model keeps it packed in one vector."""
        if isinstance(self._opt_state, PackedOptState):
            return self._packed_step.unpack_opt_state(self._opt_state)
        return self._opt_state

    def set_opt_state(self, leaves: list[np.ndarray] | None) -> None:
        """Replace the opt_state by a copy of these leaves, or by a fresh one for None.

        Leaves of another model or optimiser raise `ValueError`, and change nothing.
        """
        host_opt_state = None
        if leaves is not None:
            host_opt_state = self._unflatten_opt_state(leaves)

        # The old opt_state leaves the device first, which may have no room for two.
        self._begun.clear()
        self._lender.recall()
        self._opt_state = None

        if leaves is None:
            self._put_params()
            position = self._encode_position(local_step=0, global_step=0)
            self._opt_state = self._devices.fresh_state(self.params, position)
        else:
            self._opt_state = self._devices.put_opt_state(host_opt_state)
        if self._trims_heap:
            trim_heap()  # of the old state, or of the warm-up and the compiler

    def _unflatten_opt_state(self, leaves: list[np.ndarray]) -> Any:
        train_step = self._program.train_step
        opt_state_shapes = train_step.find_opt_state_shapes(leaves)
        if opt_state_shapes is None:
            _, fresh_shapes = train_step.shapes
            raise ValueError(
                f"an opt_state with {len(leaves)} arrays came; expected {len(jax.tree.leaves(fresh_shapes))} with the "
                f"shapes of inner.optimizer = {self._program.config.inner.optimizer!r} and this model"
            )
        return jax.tree.unflatten(jax.tree.structure(opt_state_shapes), leaves)

    def accepts(self, leaves: list[np.ndarray]) -> bool:
        """Return whether the leaves of an opt_state are healthy; see `workbench.training.learner.opt_state_check`."""
        try:
            opt_state = self._unflatten_opt_state(leaves)
        except ValueError:  # a pending gradient, which is kept in place of an opt_state, or one that is refused later
            return all(map(is_sound, leaves))
        if not numerics_of(self._program.config.model).accepts_healthy_opt_state:
            return accepts_as_released(opt_state)
        return self._program.train_step.opt_state_check.accepts(opt_state)

    # Numeric faults

    def poison_opt_state(self, layout: FragmentLayout, poison: Corruption) -> None:
        """Inject a fault into the opt_state of a fragment's tensors, as one vector in the order of the leaves."""
        indices = self._find_opt_state_leaves(layout)
        if not indices:
            return

        leaves = [np.asarray(leaf) for leaf in self.opt_state()]
        values = np.concatenate([leaves[index].reshape(-1) for index in indices])
        values = corrupt_values(values, base=None, poison=poison)

        start = 0
        for index in indices:
            end = start + leaves[index].size
            leaves[index] = values[start:end].reshape(leaves[index].shape)
            start = end
        self.set_opt_state(leaves)

    def _find_opt_state_leaves(self, layout: FragmentLayout) -> list[int]:
        """Return the indices of the opt_state's float32 leaves that belong to a fragment's tensors."""
        # Such a leaf has a tensor's name in its path. A custom optimiser may see the params as another tree, and then
        # the leaf's path ends with the tensor's path in that tree.
        tensor_names = {whole_name(name) for name in layout.names}  # also for a block of a tensor's rows
        tensor_paths = self._traits.paths_of(tensor_names)

        indices = []
        paths_and_leaves, _ = jax.tree_util.tree_flatten_with_path(self._unpack_opt_state())
        for index, (path, leaf) in enumerate(paths_and_leaves):
            if leaf.dtype != np.float32:
                continue
            has_tensor_name = any(getattr(key, "key", None) in tensor_names for key in path)
            ends_with_tensor_path = any(path[-len(suffix) :] == suffix for suffix in tensor_paths)
            if has_tensor_name or ends_with_tensor_path:
                indices.append(index)
        return indices

    def poison_gradient(self, layout: FragmentLayout, poison: Corruption) -> None:
        """Have the next step corrupt its grads of a fragment's tensors."""
        self._begun.clear()
        self._gradient_faults.append((layout, poison))

    def compile_poisoned_step(self) -> None:
        """Compile the step for `poison_gradient`, by a trial whose result is dropped. Any thread may call this."""
        gradient_fn, update_fn = self._devices.train_step.halves
        params = dict(self.params)  # the training thread may replace some meanwhile
        batch = self._program.batch(self._learner, n=1)
        (loss, metrics), grads = gradient_fn(params, batch, self._program.frozen)

        outputs = update_fn(params, self._devices.fresh_state(params), grads, ZERO_INPUTS, metrics, loss)
        jax.block_until_ready(outputs)

    def _call_poisoned_step(self, params: Any, opt_state: Any, batch: Any, inputs: OptimizerInputs) -> StepOutput:
        """Make a step in two halves, between which the waiting faults corrupt the grads on the host and are used up."""
        gradient_fn, update_fn = self._devices.train_step.halves
        (loss, metrics), grads = gradient_fn(params, jax.device_get(batch), self._program.frozen)

        grads = cut_blocks(grads, params)  # a fragment may have only some rows of a tensor
        for layout, poison in self._gradient_faults:
            corrupted = corrupt_values(flatten(grads, layout), base=None, poison=poison)
            grads |= unflatten(corrupted, layout)
        self._gradient_faults.clear()
        grads = join_blocks(grads, jnp.concatenate)

        params, opt_state, metrics = update_fn(params, opt_state, grads, inputs, metrics, loss)
        return params, opt_state, loss, metrics
