"""Compiled functions and the corpus, which all learners of one process share, and the cache of compiled programs."""

import fcntl
import math
import os
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import contextmanager, suppress
from copy import replace
from functools import cached_property, partial
from operator import itemgetter
from pathlib import Path
from typing import Any

import jax
import jax.numpy as jnp
import numpy as np

from workbench.algorithms.companions import with_eval_offsets
from workbench.algorithms.digest import digest
from workbench.algorithms.flat_tensors import tensors_by_name
from workbench.algorithms.grad_sketches import reads_grad_sketches
from workbench.algorithms.jit import aligned
from workbench.algorithms.logged.collector import LogCollector
from workbench.algorithms.logged.entries import LogEntry, average_validation_entries
from workbench.algorithms.rng import sub_seed
from workbench.algorithms.sequence_ranges import Ranges
from workbench.config import InnerConfig, RunConfig, to_toml
from workbench.config.examples import count_examples, names_split
from workbench.config.inner_optimizers import has_own_learning_rate
from workbench.config.layouts import find_widest_mesh, get_layout, get_mesh
from workbench.config.length.conversions import has_guessed_horizon, horizon_of, step_tokens
from workbench.config.toml_text import settings_toml
from workbench.datasets import Corpus, DataLoader, identify_validation_set
from workbench.datasets.sampling import FreshData, data_seed
from workbench.datasets.streams import split_marks
from workbench.host.compile_cache import jax_settings, keep_compiled, made_private, trim_cache
from workbench.host.cores import size_of
from workbench.host.device_dealer import DeviceDealer
from workbench.models.answers import AnswerBatch
from workbench.models.building import CustomBatch, Parameters
from workbench.models.numerics import numerics_of
from workbench.training.batches.custom_data import CustomLoader, count_tokens
from workbench.training.checkpoints.checkpoint_files import save_initial
from workbench.training.checkpoints.frozen_file import frozen_header, initial_digest, load_frozen, save_frozen
from workbench.training.devices.concurrency import concurrent_steps
from workbench.training.devices.device_groups import DeviceGroup, deal_work_devices
from workbench.training.devices.environment import code_version, fingerprint
from workbench.training.devices.mesh import mesh_of, places, reserve
from workbench.training.inner_step.packed_step import PackedStep, is_packable, packed_step_of
from workbench.training.inner_step.stages import plan_stage_layers
from workbench.training.inner_step.step import StepFn, TrainStep, get_train_step
from workbench.training.jax_trainer import JaxTrainer
from workbench.training.optim.optimizer_context import NO_POSITION, ZERO_INPUTS
from workbench.training.optim.optimizers import traits_of
from workbench.training.tensors.initial_weights import (
    all_tensors,
    fragmentation_of,
    frozen_values,
    initial_weights,
    starts_from_run,
)
from workbench.training.tensors.run_tensors import frozen_tensors_of
from workbench.training.trainer import Program, Trainer, ValidationScores
from workbench.training.validation import evaluation_mesh, scores
from workbench.utils import work_marks
from workbench.utils.call_scope import work_devices, work_platform

SEED_NAMES = ("weights", "data", "virtual", "chaos")


def step_input(
    config: RunConfig, data: Any, learner: int, n: int, accumulation: int, fresh_data: FreshData | None = None
) -> Any:
    """Return a loader's batch as the step takes it: for custom parts with keys that depend on seed, learner and n."""
    if not numerics_of(config.model).passes_dropout_keys:
        return CustomBatch(data) if config.data.custom else data
    if not config.model.custom and not config.data.custom:
        return data
    seed = data_seed(config, fresh_data, learner, n)
    seeds = [sub_seed(seed, "dropout", learner, n, index) for index in range(accumulation)]
    key_data = np.array(seeds, "<u8").view("<u4").reshape(accumulation, 2)
    return CustomBatch(data, key_data if accumulation > 1 else key_data[0])


def schedule_horizon(config: RunConfig) -> int:
    """Return the length of a learning rate schedule that no budget drives [global steps].

    Only stored runs differ from `horizon_of`: their guessed length was corrected by one batch, as a replay must repeat.
    """
    horizon = horizon_of(config)
    if not has_guessed_horizon(config):
        return horizon
    guessed = config.inner.batch_size * config.model.seq_len
    counted = guessed
    if numerics_of(config.model).counts_custom_tokens:
        counted = count_tokens(CustomLoader(config).batch(0, 1, accumulation=1))
    return math.ceil(config.until.tokens / max(1, step_tokens(config) // guessed * counted))


_copied = jax.jit(lambda tree: jax.tree.map(jnp.copy, tree))


def _aligned_constant(tensor: np.ndarray) -> np.ndarray:
    """Return a read-only copy that a CPU device uses in place."""
    copy = aligned((tensor.size,), tensor.dtype).reshape(tensor.shape)
    copy[...] = tensor
    copy.flags.writeable = False
    return copy


class TrainingProgram:
    """The built-in `workbench.training.trainer.Program`: step, evaluation, batches and schedule.

    All programs of a process with the same model and optimiser share their compiled functions. `ConfigError` if the
    corpus is too small for the run. Frozen tensors are read from the folder ``run``; without one they are made anew.
    ``source``, by default ``run``, is the folder of a recorded run with the same start, as for `initial_weights`.
    The step is that of one ``mesh``, by default the first learner's; `devices_of` has the steps of other meshes.
    """

    evaluates = True
    fresh_data: FreshData | None = None
    local_learners: Sequence[int] = ()
    """The learners of this process, if it does not compute for all."""
    on_validation_batch: Callable[[], object] | None = None
    """Called after each batch of an evaluation."""
    trial_note: str | None = None
    """The note of the trial of a new run's custom model."""
    validation_note: str | None = None
    """The warning about a new run's validation set."""

    def __init__(
        self,
        config: RunConfig,
        corpus: Corpus,
        run: Path | None = None,
        source: Path | None = None,
        mesh: str | None = None,
    ) -> None:
        keep_compiled()
        if mesh is None:  # this process may compute for any learner
            reserve(find_widest_mesh(config))
            mesh = get_mesh(config, learner=0)
        reserve(mesh)
        self.inner = replace(config.inner, mesh=mesh)
        self._loader = CustomLoader(config) if config.data.custom else DataLoader(config, corpus)
        self._has_prompts = not config.data.custom and corpus.has_prompts
        self.config = config
        self.corpus = corpus
        self.sketches_grads = reads_grad_sketches(config.work)
        self.fragmentation = fragmentation_of(config)
        self.stage_layers = plan_stage_layers(config, self.fragmentation.tensors)
        self.has_unequal_stages = len(self.stage_layers) > 1
        self._run = run
        self.source = source or run
        self._logged_by_data: tuple[LogEntry, ...] = ()  # while it made the validation set
        self._groups: dict[range, DeviceGroup] = {}
        self._devices_by_layout: dict[tuple[int, str], TrainingProgram | DeviceGroup] = {}  # by learner and mesh
        self._programs_by_mesh: dict[str, TrainingProgram] = {}

    def initial_weights(self, config: RunConfig) -> list[np.ndarray]:
        return initial_weights(config, self.source)

    def header(self, config: RunConfig) -> dict[str, Any]:
        header: dict[str, Any] = {"yardstick": identify_validation_set(config, self.corpus.manifest)._asdict()}
        if config.data.custom and CustomLoader(config).validation_depends_on_seed():
            header["validation_by_seed"] = True
        if isinstance(self._loader, CustomLoader) and self._loader.examples is not None:
            header["training_examples"] = self._loader.examples.num_training_examples
        traits = traits_of(config.model, config.inner, self.fragmentation.tensors)
        if traits.scales_updates and not has_own_learning_rate(config.inner.optimizer):
            header["ignores_learning_rate"] = True
        return header

    def trainer(self, learner: int, inner: InnerConfig) -> Trainer:
        return JaxTrainer(self, inner, learner)

    def train_in(self, run: Path) -> None:
        """It writes no files of its own."""

    def finish(self, weights: list[np.ndarray], trainer: Trainer | None) -> None:
        """The syncer has the final weights; nothing is left to do."""

    def close(self) -> None:
        """It has no process to end."""

    def keep_start(self, run: Path) -> None:
        """Store weights that came from another run in a new run's folder, so that the new run stands alone."""
        if starts_from_run(self.config.model):
            save_initial(run, self.initial_weights(self.config))
            save_frozen(run, self.frozen)

    @cached_property
    def frozen(self) -> dict[str, np.ndarray]:
        """Frozen tensors by name, read-only."""
        if not frozen_tensors_of(self.config):
            return {}
        values = frozen_values(self.config, self.source) if self._run is None else load_frozen(self._run)
        return {name: _aligned_constant(values.pop(name)) for name in list(values)}

    @cached_property
    def train_step(self) -> TrainStep:
        return get_train_step(
            self.config.model,
            self.inner,
            self.fragmentation.tensors,
            sketches_grads=self.sketches_grads,
            stage_layers=self.stage_layers,
        )

    @cached_property
    def step(self) -> StepFn:
        """`workbench.training.inner_step.step.TrainStep.step`, with the frozen tensors on the devices."""
        return partial(self.train_step.step, frozen=self._frozen_on_devices)

    @cached_property
    def _frozen_on_devices(self) -> Parameters:
        return jax.device_put(self.frozen, self.train_step.frozen_shardings)

    @cached_property
    def packed_step(self) -> PackedStep | None:
        """The step that learners call in place of `step`, if the model is tiny."""
        if not self.in_host_memory or self.train_step.donates or self.frozen:
            return None
        if self.has_unequal_stages:  # a packed step is not told its learner
            return None
        return packed_step_of(self.train_step) if is_packable(self.config, sum(self.fragmentation.sizes)) else None

    @cached_property
    def in_host_memory(self) -> bool:
        """Whether a learner computes on one CPU device."""
        return work_platform() == "cpu" and mesh_of(self.inner.mesh) is None

    @cached_property
    def concurrent_steps(self) -> int:
        learner_by_layout = {get_layout(self.config, learner): learner for learner in range(self.config.learners)}
        counts = []
        for layout, learner in learner_by_layout.items():
            if size_of(layout.mesh) <= len(work_devices()):  # a recorded run may never have used a configured mesh
                train_step = self._get_program(layout.mesh).train_step
                counts.append(concurrent_steps(train_step, partial(self.batch, learner, 1)))

        # CPU devices share their memory, and the groups of unequal meshes may overlap.
        has_separate_groups = work_platform() != "cpu" and len(learner_by_layout) == 1
        groups = len(set(self._dealer.row_by_learner.values())) if has_separate_groups else 1
        return groups * min(counts, default=0)

    @cached_property
    def _dealer(self) -> DeviceDealer:
        return deal_work_devices(self.config, self.local_learners)

    def devices_of(self, learner: int, mesh: str | None = None) -> TrainingProgram | DeviceGroup:
        """Return the step and the transfers for a learner's devices; this program has those of the first ones.

        ``mesh`` is that of the learner's present process, by default the configured one.
        """
        if mesh is None:
            mesh = get_mesh(self.config, learner)
        if (learner, mesh) not in self._devices_by_layout:
            row = self._dealer.deal(learner, width=size_of(mesh))
            self._devices_by_layout[learner, mesh] = self._get_program(mesh)._get_group(row)
        return self._devices_by_layout[learner, mesh]

    def _get_group(self, row: range) -> TrainingProgram | DeviceGroup:
        """Return this program's step and transfers on some of the `work_devices`."""
        if row.start == 0:
            return self
        if row not in self._groups:
            devices = work_devices()[row.start : row.stop]
            tensors = self.fragmentation.tensors
            self._groups[row] = DeviceGroup(
                self.config.model, self.inner, tensors, self.frozen, devices, self.sketches_grads, self.stage_layers
            )
        return self._groups[row]

    def _get_program(self, mesh: str) -> TrainingProgram:
        """Return the program that a learner with this mesh has in a process of its own, and so the same bits."""
        if mesh == self.inner.mesh:
            return self
        if mesh not in self._programs_by_mesh:
            program = TrainingProgram(self.config, self.corpus, self._run, self.source, mesh)
            program.frozen = self.frozen
            self._programs_by_mesh[mesh] = program
        return self._programs_by_mesh[mesh]

    def put_params(self, params: Mapping[str, np.ndarray]) -> Parameters:
        """Start the transfer of tensors to the device of a learner without a mesh."""
        return jax.device_put(params)

    def fresh_state(self, params: Parameters, position: np.ndarray = NO_POSITION) -> Any:
        """Return the opt_state of a learner before its first step."""
        return self.train_step.init(params, position)

    def put_opt_state(self, opt_state: Any) -> Any:
        """Return a copy of an opt_state of numpy arrays where the step needs it."""
        placed = jax.device_put(opt_state, self.train_step.shardings[1])
        # A CPU device may use the numpy arrays in place. On any other a further copy would be a second opt_state.
        return jax.block_until_ready(_copied(placed) if work_platform() == "cpu" else placed)

    def to_host(self, array: Any) -> np.ndarray:
        """Return a tensor or a leaf of opt_state in host memory, where the next step leaves it as it is."""
        is_overwritten = self.train_step.donates and work_platform() == "cpu"
        return np.array(array) if is_overwritten else np.asarray(array)

    def batch(
        self, learner: int, n: int, sequences: int | None = None, accumulation: int | None = None, dealt: Ranges = ()
    ) -> Any:
        """Return the batch of a learner's local step n or of ``dealt``, of the configured size unless one is given."""
        with work_marks.loading_data():
            data = self._loader.batch(learner, n, sequences, accumulation, self.fresh_data, dealt)
        if self._has_prompts:
            data = AnswerBatch(*split_marks(data))
        return step_input(
            self.config,
            data,
            learner,
            n,
            accumulation or self.config.inner.gradient_accumulation_steps,
            self.fresh_data,
        )

    def put_batch(self, batch: Any) -> Any:
        """Start the transfer of a batch; on one CPU the step takes it faster than `jax.device_put` does."""
        return batch if self.in_host_memory else self.train_step.put_batch(batch)

    def count_tokens(self, batch: Any, sequences: int, accumulation: int) -> int:
        """Return the tokens in a result of `batch`, unless the loss counts them itself."""
        if not self.config.data.custom or not numerics_of(self.config.model).counts_custom_tokens:
            return accumulation * sequences * self.config.model.seq_len
        if not batch.accumulated:
            return count_tokens(batch.data)
        return sum(count_tokens(jax.tree.map(itemgetter(index), batch.data)) for index in range(accumulation))

    @cached_property
    def horizon(self) -> int:
        """Length of the learning rate schedule [global steps]."""
        return schedule_horizon(self.config)

    @cached_property
    def heldout(self) -> Any:
        """Validation set: (batches, batch, context + 1), or a list of batches with answers or of custom ones."""
        with LogCollector() as collector:
            batches = self._loader.validation_batches()
        self._logged_by_data = average_validation_entries(collector.entries)
        if self._has_prompts:
            return [AnswerBatch(*split_marks(batch)) for batch in batches]
        return batches

    def model_params(self, weights: list[np.ndarray]) -> Parameters:
        """Return the whole model on the device, as it is judged: flat fragments as tensors, and the frozen tensors."""
        frozen: dict[str, Any] = self.frozen
        if "_frozen_on_devices" in vars(self):  # the first device may have no room for a second copy
            frozen = frozen | {
                name: tensor.addressable_data(0)
                for name, tensor in self._frozen_on_devices.items()
                if tensor.is_fully_replicated
            }
        return with_eval_offsets(all_tensors(weights, self.fragmentation)) | jax.device_put(frozen)

    def scores(self, weights: list[np.ndarray]) -> ValidationScores:
        """Return the validation loss of flat fragments, and for classes the accuracy."""
        measured = self._score_batches(weights, self.heldout)
        return measured._replace(logged=self._logged_by_data + measured.logged)

    def warm_up_evaluation(self, weights: list[np.ndarray]) -> None:
        """Compile the validation loss, by one batch whose result is dropped."""
        self._score_batches(weights, self.heldout[:1])

    def _score_batches(self, weights: list[np.ndarray], batches: Any) -> ValidationScores:
        mesh = evaluation_mesh(self.inner.mesh)
        if mesh is None:
            params = self.model_params(weights)
        else:
            tensors = with_eval_offsets(tensors_by_name(self.fragmentation, weights))
            params = jax.device_put(tensors, places(mesh, tensors, ())[0]) | self._frozen_on_devices
        sizes = None
        if names_split(self.config.data.validation):
            sizes = [count_examples(batch) for batch in batches]
        return scores(self.config.model, params, batches, mesh, self.on_validation_batch, sizes)

    def warm_up(self, sequences: int | None = None, learner: int = 0) -> None:
        """Compile a learner's step, or fetch it from the compile cache, by a step whose result is dropped."""
        params: Any = {spec.name: np.zeros(spec.shape, np.float32) for spec in self.fragmentation.tensors}
        if mesh_of(self.inner.mesh) is None:
            params = jax.device_put(params)
        batch = self.put_batch(self.batch(learner, 1, sequences))
        if self.packed_step is not None:
            self.packed_step.unpack(self.packed_step.dispatch(params, self.fresh_state(params), batch, ZERO_INPUTS))
            return
        params, opt_state, *_ = jax.block_until_ready(self.step(params, self.fresh_state(params), batch, ZERO_INPUTS))
        if self.config.inner.has_stages:
            jax.block_until_ready(self.train_step.drain(params, opt_state))


def enable_compile_cache(folder: Path) -> Path:
    """Keep compiled programs in a private folder, and return it; raises as `made_private` does."""
    folder = made_private(folder)
    trim_cache(folder)
    for name, value in jax_settings(folder).items():
        jax.config.update(name, value)
    return folder


@contextmanager
def compiling(folder: Path, program: Any) -> Iterator[None]:
    """Compile the described program in this context: one process at a time until it is cached, then freely.

    The `repr` of ``program`` must differ between programs.
    """
    folder = enable_compile_cache(folder)
    name = f"program-{digest(repr((program, jax.process_count(), sorted(fingerprint().items()))).encode()):016x}"
    done = folder / f"{name}.done"
    if done.exists():
        yield
        return
    lock = os.open(folder / f"{name}.lock", os.O_RDWR | os.O_CREAT | os.O_CLOEXEC, 0o600)
    try:
        with suppress(OSError):  # on a file system without locks each process compiles for itself
            with work_marks.allowing():  # the process that compiles is watched itself
                fcntl.flock(lock, fcntl.LOCK_EX)
            if done.exists():
                fcntl.flock(lock, fcntl.LOCK_UN)  # the others need not wait for this one
        yield
        done.touch(mode=0o600)
    finally:
        os.close(lock)


def run_header(
    config: RunConfig, corpus: Corpus, program: Program, clock: str, faults: Mapping[str, Any]
) -> dict[str, Any]:
    """Return the facts of a run for the head of its journal and the root of its tape.

    ``clock`` is ``virtual`` or ``real``; ``faults`` has the texts that the faults come from
    (`workbench.faults.plan`).
    """
    initial = initial_digest(program.initial_weights(config), program.frozen)
    toml = to_toml(config)
    identity = settings_toml(config) + faults["chaos"] + faults["scenario"] + faults.get("under", "")
    data_manifest = corpus.manifest
    tensors = program.fragmentation.tensors
    return {
        "run_id": f"{digest(identity.encode()):016x}-{initial & 0xFFFFFFFF:08x}",
        "clock": clock,
        "config": toml,
        "seeds": {name: sub_seed(config.seed, name) for name in SEED_NAMES},
        "code_version": code_version(),
        "fingerprint": fingerprint(model=config.model),
        "manifest": {
            spec.name: {
                "shape": list(spec.shape),
                "dtype": spec.dtype,
                "kind": spec.kind,
                "layer": spec.layer,
                "fragment": fragment,
            }
            for spec, fragment in zip(tensors, program.fragmentation.assignment, strict=True)
        },
        **frozen_header(program.frozen),
        "initial_digest": f"{initial:016x}",
        "data_manifest": data_manifest,
        **program.header(config),
        "faults": dict(faults),
        "parent": None,
    }
