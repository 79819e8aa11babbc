"""A user's script as the program of a run."""

from __future__ import annotations

import logging
import weakref
from functools import cached_property, partial
from pathlib import Path
from typing import Any

import msgspec
import numpy as np

from workbench.algorithms.digest import digest
from workbench.algorithms.flat_tensors import tensors_by_name
from workbench.config import InnerConfig, RunConfig
from workbench.config.script_limits import check_abilities
from workbench.datasets import Corpus, ValidationSet
from workbench.datasets.sampling import FreshData
from workbench.errors import ConfigError
from workbench.protocol.records import label_of, process_of
from workbench.training.checkpoint_files import save_initial
from workbench.training.frozen_file import save_frozen
from workbench.training.script import errors
from workbench.training.script.process import CopyPlace, ScriptProcess
from workbench.training.script.start import (
    ScriptDescription,
    as_fragments,
    load_description,
    present_modules,
    save_description,
    stored_frozen,
    stored_params,
)
from workbench.training.script.trainer import ScriptTrainer
from workbench.training.trainer import Trainer, ValidationScores
from workbench_loop.heads import MessageHead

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
    fresh_data: FreshData | None = None

    def __init__(
        self,
        config: RunConfig,
        corpus: Corpus,
        run: Path | None = None,
        source: Path | None = None,
        description: ScriptDescription | None = None,
    ) -> None:
        self.config, self.corpus, self.run = config, corpus, run
        self.source = source or run
        self.description = description or load_description(self.source)
        self.fragmentation = self.description.cut(config.fragments, config.fragmentation)
        self.evaluates = self.description.evaluates
        self._params: dict[str, np.ndarray] = {}  # initial weights that no folder holds yet
        self._processes: weakref.WeakSet[ScriptProcess] = weakref.WeakSet()
        self._evaluator: ScriptProcess | None = None
        self._warned: set[str] = set()

    @classmethod
    def first_copy(cls, config: RunConfig, corpus: Corpus, threads: int | None, learner: int = 0) -> ScriptProgram:
        """Run the script up to ``join``, and return the program whose start is that copy's tensors."""
        process = ScriptProcess(config.script, CopyPlace("first copy", learner), threads)
        try:
            ours = {"threads": threads, "fragments": config.fragments, "fragmentation": config.fragmentation}
            description = msgspec.convert(process.joined | ours, ScriptDescription)
            program = cls(config, corpus, description=description)
            check_abilities(config, evaluates=description.evaluates, reads_rate_scale=description.reads_rate_scale)
            program._params = _tensors(process, {"kind": "read", "read": list(description.tensors)})
            program.frozen = _tensors(process, {"kind": "read_local"})
            for name, values in program._params.items():
                if not np.isfinite(values).all():
                    process.fail(errors.REFUSED, f"begins with NaN or infinity in {name}")
        finally:
            process.close()
        return program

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
        identity = msgspec.json.encode([config.script.command, sorted(self.description.modules.values())])
        validation_set = ValidationSet(f"{digest(identity):016x}", 0, 0, 0)
        return {"script": script, "yardstick": validation_set._asdict() if self.evaluates else None}

    def keep_start(self, run: Path) -> None:
        config = self.config
        save_initial(run, self.initial_weights(config))
        save_frozen(run, self.frozen)
        stored_as = {"fragments": config.fragments, "fragmentation": config.fragmentation}
        save_description(run, msgspec.structs.replace(self.description, **stored_as))

    def train_in(self, run: Path) -> None:
        self.run = run

    def trainer(self, learner: int, inner: InnerConfig) -> ScriptTrainer:
        return self._trainer(label_of(process_of(learner)), learner, inner)

    def scores(self, weights: list[np.ndarray]) -> ValidationScores:
        """Return the result of the script's ``evaluate``, from one more copy that never leaves ``join``."""
        if not self.evaluates:
            raise ConfigError("the script has no validation loss: its join got no evaluate=", code="conflict")
        if self._evaluator is None:
            self._evaluator = self._start("evaluator", 0)
        order: MessageHead = {"kind": "evaluate", "seed": EVALUATION_SEED}
        params = tensors_by_name(self.fragmentation, weights)
        evaluated = self._evaluator.ask(order, params, limit="startup_limit_s").head
        return ValidationScores(evaluated["loss"], evaluated["measures"].get("accuracy"))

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
            trainer.step(1, 0, 1.0, 1, 1, lambda: None)
        elif self.run is not None and not (link := CopyPlace(FINAL, run=self.run).folder).exists():
            link.symlink_to(trainer.process.place.label)
        trainer.process.finish(params)

    def close(self) -> None:
        self._evaluator = None
        for process in list(self._processes):
            process.close()

    def _trainer(self, label: str, learner: int, inner: InnerConfig) -> ScriptTrainer:
        return ScriptTrainer(
            self.config,
            inner,
            self.fragmentation,
            learner,
            partial(self._start, label, learner),
            lambda: self.fresh_data,
        )

    def _start(self, label: str, learner: int) -> ScriptProcess:
        """Return a new copy that has the run's tensors; warn once of other files and versions than the run's."""
        description = self.description
        process = ScriptProcess(self.config.script, CopyPlace(label, learner, self.run), description.threads)
        self._processes.add(process)
        if difference := description.tensor_difference(process.joined):
            process.fail(errors.DIFFERS, difference)
        for recorded, present in (
            (present_modules(description.modules, self.config.script.cwd), process.joined["modules"]),
            (description.versions, process.joined["versions"]),
        ):
            for name in sorted(recorded.keys() & present.keys() - self._warned):
                if recorded[name] != present[name]:
                    self._warned.add(name)
                    logger.warning("the script's %s is not that with which the run began", name)
        return process


def _tensors(process: ScriptProcess, order: MessageHead) -> dict[str, np.ndarray]:
    return {name: values.copy() for name, values in process.ask(order, limit="startup_limit_s").params.items()}
