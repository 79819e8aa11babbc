"""Training in virtual time: real gradients with a modelled clock and network, recorded in a journal and a tape.

This module sets up a new run. `workbench.virtual.event_loop` runs it, and `workbench.virtual.resume` continues one.
"""

import logging
import os
import socket
import time
from collections.abc import Callable, Iterator
from contextlib import closing, contextmanager
from copy import replace
from functools import partial
from pathlib import Path
from typing import Any, Unpack

from workbench import display
from workbench.algorithms.buffer_size import check_buffer_fits
from workbench.algorithms.dry_run import part_notes
from workbench.algorithms.part_loading import load_parts
from workbench.config import RunConfig, flatten
from workbench.config.arguments import ConfigLike
from workbench.config.capabilities import opens_corpus, steps_in_process
from workbench.config.completion import offer_keywords_of
from workbench.config.continuation import continuation_warnings
from workbench.config.custom_code.loading import discard_instances
from workbench.config.footprint import Work
from workbench.config.keywords import RunKeywords, collect_run_settings
from workbench.datasets import corpus_of
from workbench.datasets.prepare import data_warnings, resolve
from workbench.faults.counts import check_fault_counts
from workbench.faults.kinds import NO_FAULTS, FaultPlan
from workbench.faults.plan import REAL, encode_plan, number_faults, read_plan_clock
from workbench.faults.scenario import FaultPlanLike, build_fault_plan
from workbench.health.failure_warnings import FailureWarner
from workbench.health.forecast import narrow_link_notes
from workbench.host.claims import Tenant
from workbench.protocol.details import Detail
from workbench.protocol.settings import fixed_settings_of
from workbench.protocol.syncer.fresh_opt_states import expects_opt_state
from workbench.run_plan import build_run_config, plan_run, predict_folder
from workbench.tape.checkpoints.history import RunHistory
from workbench.tape.checkpoints.warm_start import resolve_pretrained
from workbench.tape.outages import read_cluster
from workbench.tape.run_folder import RunFolder
from workbench.training.batches.batch_tokens import count_largest_first_step
from workbench.training.batches.token_counts import resolve_epochs
from workbench.training.checkpoints.frozen_file import save_frozen
from workbench.training.devices.environment import fingerprint
from workbench.training.devices.process_setup import VIRTUAL, prepare_process
from workbench.training.devices.room import Demand, check_room, refuse_oversized
from workbench.training.devices.scheduler import PLACED, claim_memory
from workbench.training.devices.workload import Workload
from workbench.training.inner_step.attention import kernel_note
from workbench.training.optim.optimizer_warnings import optimizer_warnings
from workbench.training.program import TrainingProgram, run_header
from workbench.training.programs import new_program, program_sizes, script_warnings
from workbench.training.script.placeholder_trials import check_placeholders
from workbench.training.tensors.default_fragments import FragmentFitter, fit_fragments
from workbench.training.trainer import Program
from workbench.utils.call_scope import call_scope
from workbench.utils.logs import log_notes
from workbench.utils.progress import resolve_progress
from workbench.virtual.event_loop import run_world
from workbench.virtual.first_merge import check_virtual_time_budget, check_virtual_token_budget
from workbench.virtual.jax_backend import JaxBackend
from workbench.virtual.results import TrainedRun, TrainingProgress
from workbench.virtual.tape_writer import TapeWriter
from workbench.virtual.world import Observer, World

logger = logging.getLogger(__name__)


@offer_keywords_of(collect_run_settings)
@call_scope()
def train_virtual(
    config: ConfigLike | None = None,
    out: str | Path | None = None,
    faults: FaultPlanLike = NO_FAULTS,
    progress: Callable[[TrainingProgress], None] | None = None,
    trust: bool = False,
    **settings: Unpack[RunKeywords],
) -> TrainedRun:
    """Train by Decoupled DiLoCo in virtual time, in this process; return when the run is over.

    The load of the machine affects neither the run's schedule nor its weights. Incidents such as lost work or a fault
    that was never injected are logged at the end, and a notebook shows the result as a summary.

    Parameters
    ----------
    config : RunConfig, str, path or mapping, optional
        Settings of the run, the name of a preset, or a TOML file. By default those of `RunConfig`, or of a ``preset``
        among ``settings``.
    out : path, optional
        Folder of the run, refused if it holds anything; by default a new one under ``runs``.
    faults : list of dict, path or FaultPlan, optional
        Tables of a scenario (`docs/faults/faults.md`), its file, or the name of a built-in one, such as ``"storm"``;
        times are virtual [s]. For a cluster's failure log, pass ``wb.read_failures(path).faults(config)``.
    progress : callable, optional
        Called repeatedly during training, and once at its end. It gets a `TrainingProgress`, which has the ``merges``
        so far, the virtual ``time_s`` and the latest validation ``loss``.
    trust : bool
        Whether to execute a script's command that ``config`` took from a run or a file, and a file's ``FILE.py:NAME``.
    **settings
        Settings that override ``config``, such as ``learners=8``, as for `workbench.launch`. The group ``virtual``
        sets the durations of steps and the links.

    Returns
    -------
    TrainedRun
        The finished run. It has its folder as ``path``, its ``tape``, the number of ``merges``, the virtual and the
        real time that it took as ``virtual_s`` and ``wall_s`` [s], and the ``digest`` of its final weights. It can be
        passed wherever a run's folder is expected.

    Raises
    ------
    ConfigError
        The data cannot be used, or the folder is not empty.
    RunLost
        The run failed. If it diverged or stalled, the error has the attributes ``outcome`` and ``run``.
    KeyboardInterrupt
        After Ctrl-C, or a SIGTERM for which the program has no handler. The run has ended with a checkpoint; after a
        second Ctrl-C the tape was closed at once.

    Warns
    -----
    PartFailedWarning
        A custom part failed, and the run went on.
    NonFiniteLossWarning
        The last training or validation loss is NaN or infinite.

    Examples
    --------
    Train a small model, and kill a learner for half a second of virtual time:

    >>> import tempfile
    >>> import workbench as wb
    >>> kill = {"kind": "kill", "learner": 1, "at_s": 1.0, "down_s": 0.5}
    >>> with tempfile.TemporaryDirectory() as folder:
    ...     run = wb.train_virtual("lab-4", out=f"{folder}/run", faults=[kill], rounds=8, eval_every=0)
    ...     tokens_lost = run.tape.wb.summary()["tokens_lost"]
    >>> run.merges
    8
    >>> bool(tokens_lost > 0)
    True
    """
    progress = resolve_progress(progress)
    config = build_run_config(config, collect_run_settings(**settings), clock="virtual", trust=trust)
    run = train_config(config, out, faults, progress)
    report_incidents(run)
    return run


def train_under(
    cluster: str | Path,
    out: str | Path,
    config: RunConfig | None = None,
    *,
    keep_batch: bool = False,
    like: RunConfig | None = None,
    progress: Callable[[TrainingProgress], None] | None = None,
    **settings: Any,
) -> TrainedRun:
    """Train in virtual time with the outages of a simulated cluster or a run; raises as `train_virtual` does.

    Parameters
    ----------
    cluster : path
        Tape of the cluster, from `workbench.simulate_tape`, or the folder of a training run.
    out : path
        Folder of the run; refused if it holds anything.
    config : RunConfig, optional
        By default one with the learners, the length and the durations of the cluster.
    keep_batch : bool
        A learner that has lost slices keeps its batch size, so its steps take longer.
    like : RunConfig, optional
        The run of which ``config`` is a baseline: the outages are stretched as for that run.
    progress : callable, optional
        Called repeatedly with a `TrainingProgress`.
    **settings
        Settings that override ``config``.

    Returns
    -------
    TrainedRun
        The finished run.

    Notes
    -----
    The number of learners is that of the simulated cluster. The number of steps, the quorum and the grace window are
    taken from it too, unless the method or ``--set`` changes them, but the sync interval and the fragments are not. The
    outages are scaled to the time of the run's planned steps, or to ``until.seconds`` if only that ends the run. The
    command prints the factor, and warns you if a baseline gets other outages than its run. With the method
    ``elastic_data_parallel``, each learner suffers the outages of the whole cluster.

    A training run stands for a cluster with its learners, its median step time and its length. Each row of its table of
    outages is injected as the fault that acts like it, whoever caused it.

    A batch holds whole sequences, so its size matches the share of working slices only on average. With 23 of 24 slices
    and a batch size of 8, every third batch has 7 sequences. A training script or a custom data function always has
    ``keep_batch``. Without it, real learners first compile their step for each smaller batch size that the outages will
    cause.

    The runs replay bit for bit, and ``what-if`` can leave an outage out. After an outage of more than three steps it
    may need ``--resimulate``.
    """
    simulated_cluster = read_cluster(cluster)
    config = fit_fragments(build_run_config(config, settings, clock="virtual", cluster=simulated_cluster))
    plan = plan_run(config, clock="virtual", cluster=simulated_cluster, keep_batch=keep_batch, like=like)
    return train_virtual(plan.config, out=out, faults=plan.faults, progress=progress)


def report_incidents(run: TrainedRun) -> None:
    """Log the unexpected incidents of a finished run, such as lost work, and warn of its failures."""
    tape = run.tape
    log_notes(logger, display.incident_notes(tape))
    FailureWarner().warn_of_tape(tape, run.path, since_resume=True)


@call_scope()
def train_config(
    config: RunConfig,
    out: str | Path | None,
    faults: FaultPlanLike,
    progress: Callable[[TrainingProgress], None] | None,
    build_observer: Callable[[RunConfig], Observer] | None = None,
) -> TrainedRun:
    """Check a config, log its warnings and train it in virtual time. The caller reports the incidents.

    Parameters
    ----------
    config : RunConfig
        All settings of the run.
    out : path or None
        Folder of the run; with None, a new one under ``runs``.
    faults : list of dict, path or FaultPlan
        Tables of a scenario, or its file.
    progress : callable or None
        Called repeatedly with a `TrainingProgress`.
    build_observer : callable, optional
        Returns an observer of the run's world, given its final config.
    """
    started_s = time.monotonic()

    # Invalid faults are refused before the model is built, which takes time.
    fault_plan = build_fault_plan(faults, config)
    check_fault_counts(fault_plan.faults, config)

    program = prepare_program(config, fits_fragments=True)
    check_placeholders(program)
    _log_corpus_files(config, program)
    _log_start_warnings(program, fault_plan)
    observer = None if build_observer is None else build_observer(program.config)
    return train_program(program, out, fault_plan, progress, started_s, observer=observer)


def prepare_program(
    config: RunConfig,
    fits_fragments: bool = False,
    has_trial: bool = True,
    checks_data: bool = True,
    warns_of_statistics: bool = True,
) -> Program:
    """Set this process up for a new run, and return its program: the model or script, with its corpus.

    Parameters
    ----------
    config : RunConfig
        Settings of the run.
    fits_fragments : bool
        Whether to fit a default of ``fragments`` to the model. A sweep has done that in its plan.
    has_trial : bool
        Whether to compare a custom model with a plain loop. A sweep may have done so before.
    checks_data : bool
        Whether to check that learners and validation have different data. A sweep does that once for all seeds.
    warns_of_statistics : bool
        Whether to name the parts that statistics bypass. A sweep does that once for all its runs.

    Returns
    -------
    Program
        Its ``config`` also has the values that follow from a pretrained model, the corpus and the script.

    Raises
    ------
    ConfigError
        The parts, the data or the model cannot be trained, or do not fit this machine.
    """
    refuse_oversized(Demand(config=config, work=Work.VIRTUAL))
    prepare_process(config, VIRTUAL)

    discard_instances()  # of custom parts, which may hold values from an earlier run in this process
    load_parts(flatten(config))
    log_notes(logger, part_notes(flatten(config), VIRTUAL))

    if fits_fragments:
        config = FragmentFitter(workers=None).fit(config)  # without workers it builds the model in this process
    config = resolve_pretrained(config)
    corpus = corpus_of(config)
    config = resolve_epochs(resolve(config, corpus))
    program, _initial_params = new_program(
        config, corpus, config.learners, in_one_process=True, has_trial=has_trial, checks_data=checks_data
    )
    param_count = sum(program.fragmentation.sizes)
    check_buffer_fits(config.max_staleness, config.learners, param_count)
    check_virtual_time_budget(config, param_count)
    if config.until.tokens and isinstance(program, TrainingProgram):  # a script's tokens are not known yet
        check_virtual_token_budget(config, count_largest_first_step(program), param_count)

    if steps_in_process(config):  # it is no script
        log_notes(logger, [kernel_note(config.model)])
    warnings = [*script_warnings(program), *optimizer_warnings(program, warns_of_statistics)]
    log_notes(logger, warnings, logging.WARNING)
    return program


def _log_corpus_files(config: RunConfig, program: Program) -> None:
    """For a corpus of the user's own files, log a validation set that was inferred, and warn of skipped files."""
    reads_user_files = config.data.source == "path" and opens_corpus(config)
    if not reads_user_files:
        return

    corpus = program.corpus
    is_validation_inferred = bool(corpus.validation_names) and not config.data.validation
    if is_validation_inferred:  # the user should see the choice, since it may be a test set
        log_notes(logger, [corpus.describe()])
    log_notes(logger, [corpus.skipped_files(config.data.path)], logging.WARNING)


def _log_start_warnings(program: Program, fault_plan: FaultPlan) -> None:
    """Log the warnings about the data, the continued training of a model, and links that are too slow."""
    config = program.config
    log_notes(logger, data_warnings(config.data, program.corpus), logging.WARNING)
    log_notes(logger, continuation_warnings(config), logging.WARNING)

    param_count = sum(program.fragmentation.sizes)
    link_notes = narrow_link_notes(config, param_count, fault_plan.faults, "virtual", program.corpus.scored_share)
    log_notes(logger, [note.line for note in link_notes], logging.WARNING)


def train_program(
    program: Program,
    out: str | Path | None,
    faults: FaultPlanLike,
    progress: Callable[[TrainingProgress], None] | None,
    began: float,
    autosaves: bool = True,
    logs_idle: bool = True,
    observer: Observer | None = None,
    keeps_tape: bool = True,
) -> TrainedRun:
    """Create a run's folder, and train a program there in virtual time. Raises as `train_virtual` does.

    Parameters
    ----------
    program : Program
        From `prepare_program`. It is closed when training ends.
    out : path or None
        Folder of the run; with None, a new one under ``runs``.
    faults : list of dict, path or FaultPlan
        Tables of a scenario, or its file.
    progress : callable or None
        Called repeatedly with a `TrainingProgress`.
    began : float
        The `time.monotonic` from which ``wall_s`` of the result counts [s].
    autosaves : bool
        Whether to write autosaves. A run that nobody would resume needs none.
    logs_idle : bool
        Whether to log the settings that have no effect. A sweep does that once for all its runs.
    observer : Observer, optional
        Sees every event of the run.
    keeps_tape : bool
        If false, a run that reaches its end or diverges leaves only its journal, as for a trial of tuning.
    """
    config = program.config
    plan = plan_run(config, clock="virtual", faults=faults)
    if not logs_idle:
        plan = plan._replace(idle_notes=())

    demand = _build_demand(program, out, autosaves)
    room_warning = check_room(demand)
    log_notes(logger, [room_warning], logging.WARNING)

    recorded_faults = encode_plan(plan.faults, config, clock="virtual")
    header = run_header(config, program.corpus, program, clock="virtual", faults=recorded_faults)
    folder = plan.create_folder(out)
    save_frozen(folder.path, program.frozen)
    program.keep_start(folder.path)
    program.train_in(folder.path)  # only tells the program its folder

    backend = JaxBackend(config, program, folder.checkpoints, folder.slots)
    writer = TapeWriter(folder, header, keeps_tape=keeps_tape)
    build_world = partial(
        build_training_world, backend, writer, header, faults=number_faults(plan.faults), observer=observer
    )
    with closing(program), hold_memory_claim(demand, folder):
        return run_world(build_world, backend.digest, writer, progress, started_s=began, autosaves=autosaves)


def _build_demand(program: Program, out: str | Path | None, autosaves: bool) -> Demand:
    """Return the description of a new run from which its need for memory and disk space is estimated."""
    sizes = program_sizes(program)
    folder = predict_folder(program.config, out)

    config = program.config
    if not autosaves:  # then they need no space
        machine = replace(config.machine, autosave_s=0.0)
        config = replace(config, machine=machine)
    return Demand(config=config, work=Work.VIRTUAL, sizes=sizes, folder=folder)


@contextmanager
def hold_memory_claim(demand: Demand, folder: RunFolder) -> Iterator[None]:
    """Claim a run's memory for the duration of the context, so that worker pools on this machine leave it free."""
    if PLACED in os.environ:  # this process is a worker, and its pool has already claimed the memory
        yield
        return

    workload = Workload(demand.config, demand.work, demand.sizes)
    claim = claim_memory(workload, Tenant.PROCESS, folder.path)
    try:
        yield
    finally:
        claim.release()


def build_training_world(
    backend: JaxBackend,
    writer: TapeWriter,
    header: dict[str, Any],
    faults: FaultPlan = NO_FAULTS,
    history: RunHistory | None = None,
    observer: Observer | None = None,
) -> World:
    """Return the world of a run: its state machines, with a virtual clock and network.

    Parameters
    ----------
    backend : JaxBackend
        Computes the steps and merges, and has the run's config.
    writer : TapeWriter
        Receives the world's records. If joining learners should get an opt_state, its monitor is told to check that.
    header : dict
        Header of the run's journal, which says from when the times of faults count.
    faults : FaultPlan
        Numbered faults to inject.
    history : RunHistory, optional
        The past of a run that is resumed.
    observer : Observer, optional
        Sees every event of the run.
    """
    config = backend.config
    identity: Detail = {
        "host": socket.gethostname(),
        "pid": os.getpid(),
        "fingerprint": fingerprint(model=config.model),
    }

    if expects_opt_state(fixed_settings_of(config)):
        has_merged = history is not None and bool(history.status.last_merge)
        writer.monitor.watch_opt_states(has_merged)

    # The times of faults count from the launch, or from the start of training as they do in a real run.
    recorded_faults = header.get("faults") or {}
    counts_from_training_start = read_plan_clock(recorded_faults, clock="virtual") == REAL
    return World(
        config,
        backend,
        faults,
        journal=writer.append,
        observer=observer,
        sizes=backend.fragmentation.sizes,
        identity=identity,
        earlier=history,
        plan_from_rounds=counts_from_training_start,
    )
