"""A user's script as the program of a run."""

import logging
import math
import time
import weakref
from collections.abc import Iterator
from contextlib import ExitStack, closing
from copy import replace
from functools import cached_property, partial
from pathlib import Path
from typing import Any

import msgspec
import numpy as np

from workbench.algorithms.digest import digest, digest_of_weights
from workbench.algorithms.flat_tensors import tensors_by_name
from workbench.algorithms.logged.entries import average_validation_entries
from workbench.config import InnerConfig, RunConfig, ScriptConfig
from workbench.config.placeholders import with_typed_batch
from workbench.config.script_limits import check_abilities
from workbench.datasets import Corpus, ValidationSet
from workbench.datasets.sampling import FreshData
from workbench.errors import ConfigError
from workbench.protocol.records import label_of, process_of
from workbench.training.checkpoints.checkpoint_files import save_initial
from workbench.training.checkpoints.frozen_file import save_frozen
from workbench.training.devices.placement import available
from workbench.training.devices.scheduler import Placement
from workbench.training.devices.spare_devices import advise_on_evaluator
from workbench.training.script import errors
from workbench.training.script.devices import (
    NO_DEVICES,
    device_counts,
    device_variables,
    displaces_evaluator,
    place_copies,
)
from workbench.training.script.environment import script_environment
from workbench.training.script.file_view.changed_files import inherit_originals
from workbench.training.script.file_view.protection import FileProtection, with_most_protection
from workbench.training.script.length import awaits_length, ending_after, ends_with_loop
from workbench.training.script.metrics import logged_by
from workbench.training.script.opt_state_check import describe_unsound_values
from workbench.training.script.process import CopyPlace, ScriptProcess
from workbench.training.script.run_warnings import changed_code_warning, outdated_carry_warning
from workbench.training.script.side_state import checkpointed_opt_state, has_weights, save_counters
from workbench.training.script.start import (
    FORMAT,
    ScriptDescription,
    as_fragments,
    description_path,
    load_description,
    present_modules,
    save_description,
    stored_frozen,
    stored_params,
)
from workbench.training.script.start_warnings import start_warnings
from workbench.training.script.startup.workbench_files.seeding import SEED_VARIABLE
from workbench.training.script.trainer import ScriptTrainer
from workbench.training.script.trial import after_trial, conclude_trial
from workbench.training.trainer import Trainer, ValidationScores
from workbench_loop.local_tensors import frozen_digest
from workbench_loop.message_heads import MessageHead
from workbench_loop.plan import FIRST_REVISION, CopyPlan
from workbench_loop.script_warnings import store_warning

logger = logging.getLogger(__name__)

EVALUATION_SEED = 0
"""The same in all runs: a script that samples its validation batches then has one validation set."""
FINAL = "final"
"""Label of the copy that runs the code after the loop; if that is a learner's, a link to its folder has this name."""


class ScriptProgram:
    """The `workbench.training.trainer.Program` of a script.

    Its start is that of the run in ``source``; see `first_copy` for a new run. Copies have their folders and logs in
    ``run``, and temporary ones without.
    """

    concurrent_steps = 0
    trial_protection = FileProtection.FULL
    fresh_data: FreshData | None = None
    evaluator_variables: dict[str, str] | None = None
    """Variables that choose the devices of the copy that evaluates, once those are decided."""

    def __init__(
        self,
        config: RunConfig,
        corpus: Corpus,
        run: Path | None = None,
        source: Path | None = None,
        description: ScriptDescription | None = None,
    ) -> None:
        self.config = config
        self.corpus = corpus
        self.run = run
        self.source = source or run
        self.description = description or load_description(self.source)
        self.fragmentation = self.description.cut(config.fragments, config.fragmentation)
        self.evaluates = self.description.evaluates
        self._params: dict[str, np.ndarray] = {}  # initial weights that no folder holds yet
        self.input_digests: dict[str, str] = {}  # of the first copy of a new run
        self._processes: weakref.WeakSet[ScriptProcess] = weakref.WeakSet()
        self._evaluator: ScriptProcess | None = None
        self._placement: Placement | None = None
        self._warned: set[str] = set()

    @classmethod
    def first_copy(
        cls,
        config: RunConfig,
        corpus: Corpus,
        threads: int | None,
        learner: int = 0,
        on_this_host: bool = False,
        begins_run: bool = False,
        source: Path | None = None,
        is_new_run: bool = False,
    ) -> ScriptProgram:
        """Run the script through its trial, and return the program whose start is that copy's tensors at ``join``.

        ``on_this_host`` says that all learners share the accelerators here. The program's config has the script's
        length, unless the run has another end. If the copy ``begins_run``, the data that it has prepared are kept. It
        sees the files with which the copies in ``source`` began. Only if it ``is_new_run`` is the trial concluded.
        """
        counts = device_counts(config) if on_this_host else []
        place_copies(config, counts).release()  # a held chip would look like an error of the script
        environment = script_environment(threads) | device_variables(config, counts, learner)
        environment[SEED_VARIABLE] = str(config.seed)
        plan = CopyPlan(learners=config.learners, is_trial=True)
        input_digests: dict[str, str] = {}

        def trial(protection: FileProtection) -> tuple[ScriptDescription, dict[str, np.ndarray], FileProtection]:
            place = CopyPlace("first copy", learner, source=source, protection=protection)
            with closing(ScriptProcess(config.script, place, environment, plan)) as process:
                if begins_run:
                    process.files.keep_prepared_data()
                ours = {"threads": threads, "fragments": config.fragments, "fragmentation": config.fragmentation}
                description = msgspec.convert(process.joined | ours | {"device_counts": counts}, ScriptDescription)
                check_abilities(config, evaluates=description.evaluates, reads_rate_scale=description.reads_rate_scale)
                tensors = _tensors(process, {"kind": "read", "read": list(description.tensors)})
                tensors |= _tensors(process, {"kind": "read_local"})
                description = _with_unsound_values(description, process)
                if description.revision > FIRST_REVISION:
                    description = after_trial(description, process, config)
                    if is_new_run:
                        input_digests.update(conclude_trial(process))
                for name in description.tensors:
                    if not np.isfinite(tensors[name]).all():
                        process.fail(errors.REFUSED, f"begins with NaN or infinity in {name}")
            return description, tensors, protection

        description, tensors, protection = with_most_protection(trial, FileProtection.FULL)
        steps = description.shape.total_steps(config.learners)
        if awaits_length(config):
            config = ending_after(config, steps)
        description = replace(
            description,
            frozen_digest=frozen_digest(tensors[name] for name in sorted(description.local)),
            weights_digest=frozen_digest(tensors[name] for name in sorted(description.tensors)),
            ends_with_script=ends_with_loop(config, steps),
        )
        program = cls(config, corpus, description=description)
        program.trial_protection = protection
        program.input_digests = input_digests
        program._params = {name: tensors[name].astype(np.float32, copy=False) for name in description.tensors}
        program.frozen = {name: tensors[name] for name in description.local}
        return program

    @property
    def steps(self) -> int:
        """Global steps of the script's loop; 0 if it has no length."""
        return self.description.shape.total_steps(self.config.learners)

    def warnings(self) -> Iterator[str]:
        """Yield a line for each way in which the run differs from the script alone."""
        yield from start_warnings(self.config, self.description)

    @cached_property
    def frozen(self) -> dict[str, np.ndarray]:
        return stored_frozen(self.source)

    def initial_weights(self, config: RunConfig) -> list[np.ndarray]:
        return as_fragments(self._params or stored_params(self.source), self.description, config)

    def header(self, config: RunConfig) -> dict[str, Any]:
        """Return the script's description. Only equal commands and files are known to validate on the same data."""
        script = {"command": list(config.script.command), "cwd": config.script.cwd}
        script |= msgspec.to_builtins(self.description)
        for name in ("tensors", "fragments", "fragmentation"):  # the header has the manifest
            del script[name]
        if not script["unsound_at_start"]:
            del script["unsound_at_start"]
        identity = msgspec.json.encode([config.script.command, sorted(self.description.modules.values())])
        validation_set = ValidationSet(f"{digest(identity):016x}", 0, 0, 0)
        return {"script": script, "yardstick": validation_set._asdict() if self.evaluates else None}

    def trial_copy(
        self, script: ScriptConfig, is_late: bool, protection: FileProtection, learner: int = 0
    ) -> ScriptProcess:
        """Return a copy for a further trial. One that ``is_late`` may begin at any step, as a joining learner does."""
        description = self.description
        learners = self.config.learners
        plan = CopyPlan(learners=learners, is_trial=True)
        if is_late:  # with another command, its scheduler need not begin as the first copy's did
            plan = replace(description.plan(learners), start=None)
        devices = device_variables(self.config, description.device_counts, learner)
        self.trial_protection = protection
        place = CopyPlace("trial", learner, protection=protection)
        return ScriptProcess(script, place, script_environment(description.threads) | devices, plan)

    def keep_start(self, run: Path) -> None:
        config = self.config
        save_initial(run, self.initial_weights(config))
        save_frozen(run, self.frozen)
        inherit_originals(self.source, run)
        description = replace(self.description, fragments=config.fragments, fragmentation=config.fragmentation)
        save_description(run, description)

    def train_in(self, run: Path) -> None:
        self.run = run

    def trainer(self, learner: int, inner: InnerConfig) -> ScriptTrainer:
        return self._trainer(label_of(process_of(learner)), learner, inner)

    def scores(self, weights: list[np.ndarray]) -> ValidationScores:
        """Return the result of the script's ``evaluate``, from one more copy that never leaves ``join``."""
        if not self.evaluates:
            raise ConfigError("the script has no validation loss: its join got no evaluate=", code="conflict")
        try:
            return self._ask_evaluator(weights)
        except errors.ScriptError as error:
            has_failed = error.code in (errors.NEVER_JOINED, errors.RAISED, errors.HUNG)
            if not (has_failed and self._evaluator_lacks_device()):
                raise
            note = f"it ran on the CPU, since no device was vacant; {advise_on_evaluator(self.config)}"
            raise errors.ScriptError(f"{error}; {note}", code=error.code, key=error.key) from error

    def _evaluator_lacks_device(self) -> bool:
        has_devices = any(self.description.device_counts) and bool(available(self.config))
        return has_devices and self._choose_devices(None) == NO_DEVICES

    def _ask_evaluator(self, weights: list[np.ndarray]) -> ValidationScores:
        if self._evaluator is None:
            self._evaluator = self._start("evaluator", None)
        order: MessageHead = {"kind": "evaluate", "seed": EVALUATION_SEED}
        params = tensors_by_name(self.fragmentation, weights)
        evaluated = self._evaluator.ask(order, params, limit="startup_limit_s").head
        logged = average_validation_entries(logged_by(evaluated, "evaluate"))
        return ValidationScores(evaluated["loss"], evaluated["measures"].get("accuracy"), logged)

    def finish(self, weights: list[np.ndarray], trainer: Trainer | None) -> None:
        """Let one copy leave its loop with the final weights.

        Without a ``trainer`` that has stepped, a new copy makes one step first, whose result is dropped: the code
        after a loop may use the loop's variables.
        """
        params = tensors_by_name(self.fragmentation, weights)
        if not (isinstance(trainer, ScriptTrainer) and trainer.has_stepped):
            self.close()  # the device may have no room for one more
            trainer = self._trainer(FINAL, 0, self.config.inner)
            trainer.write(params)
            last_step = self.steps - 1 if self.description.ends_with_script else 0
            opt_state = self._last_opt_state(trainer, weights)
            trainer.set_opt_state(opt_state)
            trainer.step(1, last_step, 1.0, 1, 1, lambda: None)
            if opt_state:
                trainer.set_opt_state(opt_state)  # without the dropped step
        elif self.run is not None and not (link := CopyPlace(FINAL, run=self.run).folder).exists():
            link.symlink_to(trainer.process.place.label)
        if self.run is not None and self.description.counters:
            save_counters(self.run, digest_of_weights(weights), trainer.opt_state())
        trainer.process.finish(params, time.time() if self.run is None else description_path(self.run).stat().st_mtime)

    def _last_opt_state(self, trainer: ScriptTrainer, weights: list[np.ndarray]) -> list[np.ndarray]:
        """Return the opt_state of the newest checkpoint, with a warning if the script's carried state is outdated."""
        if self.run is None or not self.description.has_side_state:
            return []
        opt_state, checkpoint = checkpointed_opt_state(self.run)
        is_current = bool(opt_state) and has_weights(self.run, checkpoint, weights)
        if line := outdated_carry_warning(is_current, f"checkpoint {checkpoint}" if opt_state else "its start"):
            store_warning(trainer.process.folder, line)
        return opt_state

    def close(self) -> None:
        self._evaluator = None
        with ExitStack() as stack:  # the end of a copy may stop a sweep, and the others must still end
            if self._placement is not None:
                stack.callback(self._placement.release)
                self._placement = None
            for process in list(self._processes):
                stack.callback(process.close)

    def _trainer(self, label: str, learner: int, inner: InnerConfig) -> ScriptTrainer:
        return ScriptTrainer(
            self.config,
            inner,
            self.fragmentation,
            learner,
            partial(self._start, label, learner),
            lambda: self.fresh_data,
            self.description.first_batch if learner == 0 and self.run is not None else None,
            self.steps if self.description.ends_with_script else math.inf,
            self.description.unsound_at_start,
        )

    def _choose_devices(self, learner: int | None) -> dict[str, str]:
        """Return the `device_variables` of a new copy. An added learner displaces the evaluator from exclusive ones."""
        if learner is None and self.evaluator_variables is not None:
            return self.evaluator_variables
        if learner is not None and displaces_evaluator(self.config, learner):
            self.evaluator_variables = NO_DEVICES
            if self._evaluator is not None:
                self._evaluator.close()
                self._evaluator = None
        return device_variables(self.config, self.description.device_counts, learner)

    def _start(self, label: str, learner: int | None) -> ScriptProcess:
        """Return a new copy that has the run's tensors; warn once of other files and versions than the run's."""
        description = self.description
        devices = self._choose_devices(learner)
        if self._placement is None and devices != NO_DEVICES:
            self._placement = place_copies(self.config, description.device_counts)
        place = CopyPlace(label, learner or 0, self.run, self.source)
        plan = description.plan(self.config.learners)
        if label == FINAL:  # its only step is dropped
            plan = replace(plan, start=None)
        # Many scripts validate on batches of their training size, and all arms must have one validation set.
        script = with_typed_batch(self.config.script) if learner is None else self.config.script
        process = ScriptProcess(script, place, script_environment(description.threads) | devices, plan)
        self._processes.add(process)
        if difference := description.tensor_difference(process.joined, place.learner):
            process.fail(errors.DIFFERS, difference)
        for recorded, present in (
            (present_modules(description.modules, self.config.script.cwd), process.joined["modules"]),
            (description.versions, process.joined["versions"]),
        ):
            for name in sorted(recorded.keys() & present.keys() - self._warned):
                if line := changed_code_warning(name, recorded[name], present[name]):
                    self._warned.add(name)
                    logger.warning("%s", line)
        return process


def _with_unsound_values(description: ScriptDescription, process: ScriptProcess) -> ScriptDescription:
    """Return a description with the infinities and NaNs in the opt_state of a copy that has just joined."""
    opt_state = process.ask({"kind": "get_opt_state"}, limit="startup_limit_s").opt_state
    if unsound := list(describe_unsound_values(opt_state)):
        return replace(description, unsound_at_start=unsound, format=FORMAT)
    return description


def _tensors(process: ScriptProcess, order: MessageHead) -> dict[str, np.ndarray]:
    return {name: values.copy() for name, values in process.ask(order, limit="startup_limit_s").params.items()}
