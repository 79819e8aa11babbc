"""Choice of a run's `workbench.training.trainer.Program`."""

from pathlib import Path

import numpy as np

from workbench.config import RunConfig
from workbench.config.capabilities import opens_corpus, steps_in_process
from workbench.config.sizes import ModelSizes
from workbench.datasets import Corpus
from workbench.datasets.leaks import check_leak
from workbench.errors import ConfigError
from workbench.training.devices.environment import thread_variable
from workbench.training.devices.process_setup import threads_of
from workbench.training.preflight.checks import check_mixed_layers, checked_weights
from workbench.training.preflight.distinct_batches import check_distinct_batches
from workbench.training.preflight.memory import traced_sizes
from workbench.training.program import TrainingProgram
from workbench.training.script.distinct_inputs import check_distinct_inputs
from workbench.training.script.length import with_steps
from workbench.training.script.program import ScriptProgram
from workbench.training.trainer import Program


def open_program(
    config: RunConfig, corpus: Corpus, run: Path | None = None, source: Path | None = None, mesh: str | None = None
) -> Program:
    """Return the program of a run that exists; it starts no process before it is asked for a step or a score.

    ``run`` is the folder of the run that is being trained. For one that is only recomputed, ``source`` is its folder.
    ``mesh`` is the widest on which this process will compute, if that is not the widest of the configuration.
    """
    if steps_in_process(config):
        return TrainingProgram(config, corpus, run, source, mesh)
    return ScriptProgram(config, corpus, run, source)


def new_program(
    config: RunConfig,
    corpus: Corpus,
    learners: int,
    in_one_process: bool = False,
    has_trial: bool = True,
    checks_data: bool = True,
) -> tuple[Program, list[np.ndarray]]:
    """Return the program of a new run and its initial weights by fragment.

    `ConfigError` if it cannot train, or if so many ``learners`` do not fit this machine. If it ``checks_data``, the
    learners and validation must have different data. The other arguments are those of `checked_weights`.
    """
    if checks_data and opens_corpus(config):
        check_leak(corpus, config)
    if not steps_in_process(config):
        # The cores of this machine say nothing about learners that run elsewhere.
        threads = _threads_here(config) if learners else config.machine.threads
        script = ScriptProgram.first_copy(
            with_steps(config), corpus, threads, on_this_host=learners > 0, begins_run=True, is_new_run=True
        )
        try:
            check_mixed_layers(config, script.fragmentation)
            if checks_data:
                check_distinct_inputs(script)
        except ConfigError:
            script.close()
            raise
        return script, script.initial_weights(script.config)
    program = TrainingProgram(config, corpus)
    check_mixed_layers(config, program.fragmentation)
    weights = checked_weights(program, learners, in_one_process, has_trial)
    if checks_data:
        check_distinct_batches(config, in_one_process)
    return program, weights


def program_sizes(program: Program) -> ModelSizes:
    """Return the sizes of a new program's model, for `workbench.training.devices.room`."""
    # The devices of a mesh may be on another machine.
    if isinstance(program, TrainingProgram) and not program.inner.mesh:
        return traced_sizes(program)
    return ModelSizes(sum(program.fragmentation.sizes), sum(tensor.size for tensor in program.frozen.values()))


def script_warnings(program: Program) -> list[str]:
    """Return the warnings of a script's program; none for the built-in trainer."""
    return list(program.warnings()) if isinstance(program, ScriptProgram) else []


def _threads_here(config: RunConfig) -> int | None:
    """Return the threads of a script's copy. In a run's own processes the share of the cores is in the environment."""
    given = thread_variable()
    return threads_of(config) or (int(given) if given.isdecimal() else None)
