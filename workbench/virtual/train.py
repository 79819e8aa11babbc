"""Training run in virtual time, and its resume: real gradients, modelled clock and network, a journal and a tape."""

from __future__ import annotations

import logging
import os
import socket
import time
import weakref
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import ExitStack, closing, suppress
from dataclasses import replace
from functools import partial
from itertools import starmap
from pathlib import Path
from typing import TYPE_CHECKING, Any, NamedTuple

from workbench import display
from workbench.algorithms.buffer_size import check_buffer_fits
from workbench.algorithms.dry_run import part_notes
from workbench.algorithms.logged.entries import LogChecker
from workbench.algorithms.part_errors import keep_last_error
from workbench.algorithms.part_loading import load_parts
from workbench.config import RunConfig, flatten, registry
from workbench.config.capabilities import opens_corpus, steps_in_process
from workbench.config.continuation import continuation_warnings
from workbench.config.custom_code.loading import changed_variables, discard_instances
from workbench.config.footprint import Work
from workbench.config.sizes import recorded_sizes
from workbench.datasets import corpus_of
from workbench.datasets.prepare import data_warnings, resolve
from workbench.errors import ConfigError
from workbench.faults.counts import check_fault_counts
from workbench.faults.kinds import NO_FAULTS, FaultPlan
from workbench.faults.plan import REAL, facts_of, numbered, plan_clock, skipped_line
from workbench.faults.scenario import FaultPlanLike, plan_of
from workbench.health.forecast import narrow_link_notes
from workbench.host.claims import Tenant
from workbench.protocol.details import Detail
from workbench.protocol.divergence import ADVICE, DIVERGED, FAILED, STALLED, DivergenceDetector
from workbench.protocol.events import AutosaveOffered, SettingsRequested, StopRequested
from workbench.protocol.learner.input_log import InputRow
from workbench.protocol.records import FOREVER, Kind, Record, failure_of, learner_of
from workbench.protocol.same_data import SAME_DATA, SAME_DATA_ADVICE, SameDataDetector
from workbench.protocol.settings import fixed_settings_of
from workbench.protocol.syncer import budget, guards
from workbench.protocol.syncer.checkpoint_notices import notice_of
from workbench.protocol.syncer.fresh_opt_states import FreshOptStates, expects_opt_state, fresh_opt_state_line
from workbench.run_plan import plan_run, requested_config
from workbench.tape.checkpoints.history import RunHistory
from workbench.tape.checkpoints.last_failure import last_checkpoint_failure
from workbench.tape.checkpoints.resume_point import (
    ResumableRun,
    admit_parts,
    check_corpus,
    choose_checkpoint,
    replacements,
    rest_for,
    resumable,
    resume_notes,
    rollback_warning,
    set_foreign_aside,
    set_tape_aside,
    slots_of,
    store_config,
)
from workbench.tape.checkpoints.warm_start import resolve_pretrained
from workbench.tape.errors import StorageFull
from workbench.tape.journal.file import Input, JournalWriter
from workbench.tape.outages import read_simulated
from workbench.tape.recorder import Recorder
from workbench.tape.run_folder import RunFolder, folder_for
from workbench.trackers.tensorboard import TensorBoardFollower
from workbench.training.attention import kernel_note
from workbench.training.checkpoints.checkpoint_thinning import make_room_for_journal
from workbench.training.checkpoints.frozen_file import recorded_frozen, save_frozen
from workbench.training.checkpoints.write_errors import MakeRoom
from workbench.training.devices.environment import fingerprint
from workbench.training.devices.process_setup import VIRTUAL, prepare_process
from workbench.training.devices.room import Demand, check_room, refuse_oversized
from workbench.training.devices.scheduler import PLACED, claim_memory
from workbench.training.devices.workload import Workload
from workbench.training.optimizer_warnings import optimizer_warnings
from workbench.training.program import run_header
from workbench.training.programs import new_program, open_program, program_sizes, script_warnings
from workbench.training.script.errors import ScriptError
from workbench.training.script.placeholder_trials import check_placeholders
from workbench.training.script.run_warnings import final_warnings
from workbench.training.trainer import Program
from workbench.utils.call_scope import call_scope
from workbench.utils.formatting import plural
from workbench.utils.interrupts import first_interrupt
from workbench.utils.logs import log_notes
from workbench.utils.ownership import remove_own
from workbench.utils.run_layout import AUTOSAVE_LAYOUT
from workbench.virtual import autosave_files
from workbench.virtual.autosave import autosaving
from workbench.virtual.jax_backend import JaxBackend
from workbench.virtual.lifecycle import resume_run
from workbench.virtual.stalls import StallDetector
from workbench.virtual.world import World

if TYPE_CHECKING:
    from xarray import DataTree

logger = logging.getLogger(__name__)

EVENTS_PER_CHECK = 200
FAILURES_MAX = 30
"""Errors of a user's functions in a row that end a run, and ten more for each merge: nobody can change them here."""
INTERRUPTED = "interrupted"
"""Reason of a run that Ctrl-C ended."""


class TrainingProgress(NamedTuple):
    """Progress of a run."""

    merges: int
    rounds: int  # opened
    time_s: float  # virtual
    loss: float | None  # last validation loss [nats per byte]
    waits_for: str = ""  # reason for which nothing is merged
    declined: int = 0  # rounds that the trigger closed without a merge


class TrainedRun(NamedTuple):
    """Result of a run, which stands for its folder wherever a path is taken.

    Attributes
    ----------
    path : Path
        Run folder.
    merges : int
        Done.
    wall_s, virtual_s : float
        Real and virtual seconds.
    digest : int
        xxh3-64 of the final weights in the order of the fragments.
    """

    path: Path
    merges: int
    wall_s: float
    virtual_s: float
    digest: int

    def __fspath__(self) -> str:
        return os.fspath(self.path)

    @property
    def tape(self) -> DataTree:
        """The tape, an `xarray.DataTree`."""
        from workbench.tape import open_tape

        return open_tape(self.path)

    def _repr_html_(self) -> str:
        return display.html(self.tape)


class RunLost(RuntimeError):
    """The run cannot continue: an invalid state, or no events are left."""


class RunFailed(RunLost):
    """The ``outcome`` of a ``run`` is ``diverged``, ``stalled`` or ``same_data``. Its tape is closed."""

    def __init__(self, run: TrainedRun, outcome: str, cause: str) -> None:
        super().__init__(run, outcome, cause)
        self.run = run
        self.outcome = outcome
        self.cause = cause

    def __str__(self) -> str:
        return f"{self.outcome} at merge {self.run.merges}: {self.cause}"


class TapeWriter:
    """The syncer's journal, and the recorder that follows it about once a second."""

    def __init__(self, folder: RunFolder, header: dict[str, Any], sound_bytes: int = 0) -> None:
        self.folder = folder
        self._fresh_opt_states: FreshOptStates | None = None
        self._has_merged = False
        self.journal = JournalWriter(folder.journal, header, sound_bytes=sound_bytes)
        self.recorder = Recorder(folder)
        self.tensorboard = TensorBoardFollower(folder, header)
        self.began = self.drained = time.monotonic()
        self.divergence = DivergenceDetector()
        self.same_data = SameDataDetector() if "script" in header else None
        self.failures: list[str] = []
        """Errors of the user's functions since the last merge."""
        self.make_room: MakeRoom = bool
        self.first_failure = ""
        self._log_checker = LogChecker()
        self.failure_count = 0
        self.autosaves = True
        self.has_lost_checkpoint = False

    def _with_room(self, write: Callable[[], object]) -> None:
        """Repeat a write that finds the disk full, for as long as room can be made."""
        while True:
            try:
                write()
                return
            except StorageFull:
                if not self.make_room():
                    raise

    def append(self, inputs: list[InputRow], records: list[Record]) -> None:
        """Write inputs of the machine and the records that follow from them."""
        self._with_room(partial(self.journal.append, [*starmap(Input, inputs), *records]))
        if records:
            self._observe(records)

    def _observe(self, records: list[Record]) -> None:
        """Warn of what new records show, and count what may end the run."""
        self.divergence.observe(records)
        if self.same_data is not None:
            self.same_data.observe(records)
        for refusal in self._log_checker.new_refusals([record.detail for record in records]):
            logger.warning("%s", refusal)
        for record in records:
            if notice := notice_of(record):
                logger.warning("%s", notice)
                self.has_lost_checkpoint |= record.kind == Kind.SNAPSHOT_ABANDONED
            if notice := self._opt_state_notice(record):
                logger.warning("%s", notice)
            if failure := failure_of(record):
                self.first_failure = self.first_failure or failure
                self.failure_count += 1
                self.failures.append(failure)
        if self.failures and any(record.kind == Kind.MERGED for record in records):
            self.failures.clear()

    def watch_opt_states(self, has_merged: bool) -> None:
        """Warn of each joiner that gets no opt_state; ``has_merged`` if the run has merges from before a resume."""
        self._fresh_opt_states = FreshOptStates()
        self._has_merged = has_merged

    def _opt_state_notice(self, record: Record) -> str:
        self._has_merged = self._has_merged or record.kind == Kind.MERGED
        is_fresh = self._has_merged and self._fresh_opt_states is not None and self._fresh_opt_states.note(record)
        return fresh_opt_state_line(learner_of(record.process)) if is_fresh else ""

    def follow(self) -> None:
        """Drain the journal into the tape if the interval has passed."""
        now = time.monotonic()
        if now - self.drained >= self.recorder.interval_s(now - self.began):
            self.drained = now
            self._with_room(self.recorder.drain)
            self.tensorboard.follow()

    def close(self, complete: bool = True) -> None:
        """Complete the tape, and close it if the run has reached its end."""
        self.make_room()
        self.journal.close()
        self.tensorboard.close()
        if complete:
            self.recorder.close()
        else:
            self.recorder.drain()
            self.recorder.release()

    def release(self) -> None:
        """Release the locks after an error; the journal stays."""
        self.journal.close()
        self.tensorboard.close()
        self.recorder.release()


@call_scope()
def train_virtual(
    config: RunConfig | None = None,
    out: str | Path | None = None,
    faults: FaultPlanLike = NO_FAULTS,
    progress: Callable[[TrainingProgress], None] | None = None,
    trust: bool = False,
    **settings: Any,
) -> TrainedRun:
    """Train by Decoupled DiLoCo in virtual time, in this process; return when the run is over.

    The load of the machine affects neither the run's schedule nor its weights. Incidents such as lost work or a fault
    that was never injected are logged at the end, and a notebook shows the result as a summary.

    Parameters
    ----------
    config : RunConfig, optional
        Settings of the run; by default those of `RunConfig`, or of a ``preset`` among ``settings``.
    out : path, optional
        Folder of the run, refused if it holds anything; by default a new one under ``runs``.
    faults : list of dict, path or FaultPlan, optional
        Tables of a scenario (`docs/faults/faults.md`), or its file.
    progress : callable, optional
        Called repeatedly with a `TrainingProgress`.
    trust : bool
        Whether a script's command that ``config`` has from a run or a file may be executed.
    **settings
        Settings that override ``config``, as for `workbench.launch`.

    Raises
    ------
    ConfigError
        The data cannot be used, or the folder is not empty.
    RunLost
        The run failed. If it diverged or stalled, the error has the attributes ``outcome`` and ``run``.
    KeyboardInterrupt
        After Ctrl-C, or a SIGTERM for which the program has no handler. The run has ended with a checkpoint; after a
        second Ctrl-C the tape was closed at once.

    Examples
    --------
    >>> killed = [{"kind": "kill", "learner": 1, "at_s": 4.0, "down_s": 2.0}]
    >>> run = wb.train_virtual(preset="tiny-4", rounds=60, faults=killed)  # doctest: +SKIP
    >>> run.tape.wb.summary()["tokens_lost"]  # doctest: +SKIP
    """
    run = train_config(requested_config(config, settings, "virtual", trust=trust), out, faults, progress)
    report_incidents(run)
    return run


def report_incidents(run: TrainedRun) -> None:
    """Log the surprises among the incidents that the commands list in their summary."""
    log_notes(logger, display.incident_notes(run.tape))


@call_scope()
def train_config(
    config: RunConfig,
    out: str | Path | None,
    faults: FaultPlanLike,
    progress: Callable[[TrainingProgress], None] | None,
) -> TrainedRun:
    """Train as `train_virtual` does, for a caller that reports the incidents itself."""
    began = time.monotonic()
    faults = plan_of(faults, config)  # refused before the model is built
    check_fault_counts(faults.faults, config)
    program = checked_program(config)
    check_placeholders(program)
    if config.data.source == "path" and opens_corpus(config):
        if program.corpus.validation_names and not config.data.validation:  # inferred, and perhaps a test set
            log_notes(logger, [program.corpus.describe()])
        log_notes(logger, [program.corpus.skipped_files(config.data.path)], logging.WARNING)
    log_notes(logger, data_warnings(program.config.data, program.corpus), logging.WARNING)
    log_notes(logger, continuation_warnings(program.config), logging.WARNING)
    link_notes = narrow_link_notes(program.config, sum(program.fragmentation.sizes), faults.faults, "virtual")
    log_notes(logger, [*faults.warnings, *(note.line for note in link_notes)], logging.WARNING)
    return train_program(program, out, faults, progress, began)


def train_program(
    program: Program,
    out: str | Path | None,
    faults: FaultPlanLike,
    progress: Callable[[TrainingProgress], None] | None,
    began: float,
    autosaves: bool = True,
    logs_idle: bool = True,
) -> TrainedRun:
    """Train a `checked_program` as `train_virtual` does; ``began`` is the `time.monotonic` of the start [s].

    A run that nobody would resume needs no ``autosaves``.
    """
    config = program.config
    plan = plan_run(config, "virtual", faults)
    if not logs_idle:  # a sweep names its settings without effect once for all runs
        plan = plan._replace(idle_notes=())
    demand = Demand(config, Work.VIRTUAL, program_sizes(program), folder_for(config) if out is None else Path(out))
    if not autosaves:
        demand = demand._replace(config=replace(config, machine=replace(config.machine, autosave_s=0.0)))
    log_notes(logger, [check_room(demand)], logging.WARNING)
    header = run_header(config, program.corpus, program, "virtual", facts_of(plan.faults, config, "virtual"))
    folder = plan.create_folder(out)
    save_frozen(folder.path, program.frozen)
    program.keep_start(folder.path)
    program.train_in(folder.path)
    numbers = JaxBackend(config, program, folder.snapshots, folder.slots)
    writer = TapeWriter(folder, header)
    writer.autosaves = autosaves
    make_world = partial(_world, numbers, writer, header, numbered(plan.faults))
    with closing(program), _memory_claimed(demand, folder):
        return finish(make_world, numbers.digest, writer, progress, began)


def _memory_claimed(demand: Demand, folder: RunFolder) -> ExitStack:
    """Return a context in which pools leave this run its memory, unless its own pool has claimed that."""
    stack = ExitStack()
    if PLACED not in os.environ:
        claim = claim_memory(Workload(demand.config, demand.work, demand.sizes), Tenant.PROCESS, folder.path)
        stack.callback(lambda: claim.release())
    return stack


def checked_program(config: RunConfig) -> Program:
    """Return the program of a new run; raise `ConfigError` for parts, data or a model that cannot be trained."""
    refuse_oversized(Demand(config, Work.VIRTUAL))
    prepare_process(config, VIRTUAL)
    discard_instances()
    load_parts(flatten(config))
    log_notes(logger, part_notes(flatten(config), VIRTUAL))
    config = resolve_pretrained(config)
    corpus = corpus_of(config)
    config = resolve(config, corpus)
    program, _ = new_program(config, corpus, config.learners, in_one_process=True)
    check_buffer_fits(config.max_staleness, config.learners, sum(program.fragmentation.sizes))
    log_notes(logger, [kernel_note(config.model) if steps_in_process(config) else ""])
    log_notes(logger, [*script_warnings(program), *optimizer_warnings(program)], logging.WARNING)
    return program


def _world(
    numbers: JaxBackend,
    writer: TapeWriter,
    header: dict[str, Any],
    plan: FaultPlan = NO_FAULTS,
    earlier: RunHistory | None = None,
) -> World:
    """Return the world of a run, whose records go to its journal."""
    identity: Detail = {
        "host": socket.gethostname(),
        "pid": os.getpid(),
        "fingerprint": fingerprint(model=numbers.config.model),
    }
    sizes = numbers.fragmentation.sizes
    if expects_opt_state(fixed_settings_of(numbers.config)):
        writer.watch_opt_states(has_merged=earlier is not None and bool(earlier.status.last_merge))
    return World(
        numbers.config,
        numbers,
        plan,
        journal=writer.append,
        sizes=sizes,
        identity=identity,
        earlier=earlier,
        plan_from_rounds=plan_clock(header.get("faults") or {}, "virtual") == REAL,
    )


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
    """Train in virtual time with the outages of a simulated cluster; raises as `train_virtual` does.

    Parameters
    ----------
    cluster : path
        Its tape, from `workbench.simulate_tape`.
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
        Settings by name, over those of ``config``.

    Notes
    -----
    The number of learners is that of the simulated cluster. The number of steps, the quorum and the grace window are
    taken from it too, unless the method or ``--set`` changes them, but the sync interval and the fragments are not. The
    outages are scaled to the time of the run's planned steps, or to ``until.seconds`` if only that ends the run. The
    command prints the factor, and warns you if a baseline gets other outages than its run. With the method
    ``elastic_data_parallel``, each learner suffers the outages of the whole cluster.

    A batch holds whole sequences, so its size matches the share of working slices only on average. With 23 of 24 slices
    and a batch size of 8, every third batch has 7 sequences. A training script or a custom data function always has
    ``keep_batch``. Without it, real learners first compile their step for each smaller batch size that the outages will
    cause.

    The runs replay bit for bit, and ``what-if`` can leave an outage out. After an outage of more than three steps it
    may need ``--resimulate``.
    """
    simulated = read_simulated(cluster)
    config = requested_config(config, settings, "virtual", simulated)
    plan = plan_run(config, "virtual", cluster=simulated, keep_batch=keep_batch, like=like)
    return train_virtual(plan.config, out, plan.faults, progress)


def finish(
    build_world: Callable[[], World],
    digest: Callable[[], int],
    writer: TapeWriter,
    progress: Callable[[TrainingProgress], None] | None,
    began: float,
) -> TrainedRun:
    """Make a world, run it to its end, close the tape; raises as `train_virtual` does.

    ``digest`` returns that of the final weights.
    """
    try:
        world = build_world()
        writer.make_room = partial(_make_room, writer.folder, weakref.proxy(world))  # the world refers to its writer
        with first_interrupt() as interrupted, keep_last_error() as part_errors:
            cause = _go(world, writer, progress, interrupted, part_errors)
    except (KeyboardInterrupt, ScriptError):
        writer.close()
        raise
    except BaseException:
        writer.release()
        raise
    writer.close()
    merges = world.syncer.machine.state.merges
    run = TrainedRun(writer.folder.path, merges, time.monotonic() - began, world.now / 1e9, digest())
    if isinstance(world.arithmetic, JaxBackend):
        log_notes(logger, changed_variables(), logging.WARNING)
    if writer.failure_count:
        calls = plural(writer.failure_count, "call")  # a policy's repeated failure is recorded once
        logger.warning("at least %s of a part failed; the first was in %s", calls, writer.first_failure)
    if writer.has_lost_checkpoint:
        log_notes(logger, [last_checkpoint_failure(run.tape)], logging.WARNING)
    if world.finished == INTERRUPTED:
        raise KeyboardInterrupt
    if world.finished in (*FAILED, SAME_DATA):
        raise RunFailed(run, world.finished, cause)
    if world.finished in budget.REACHED and isinstance(world.arithmetic, JaxBackend):
        with suppress(OSError):
            remove_own(writer.folder.autosave, AUTOSAVE_LAYOUT)  # nothing is left to resume
        world.arithmetic.finish()
    if world.config.script.command:
        log_notes(logger, final_warnings(run.path, run.tape), logging.WARNING)
    return run


def _make_room(folder: RunFolder, world: World) -> bool:
    return make_room_for_journal(folder.snapshots, world.syncer.machine.state)


def _go(
    world: World,
    writer: TapeWriter,
    progress: Callable[[TrainingProgress], None] | None,
    interrupted: Callable[[], bool],
    part_errors: Sequence[BaseException],
) -> str:
    """Run the world to its end, with regular updates of tape and progress; return why it failed, if it did."""
    numbers = world.arithmetic
    # a simulated cluster trains no model, and repairs all of its outages
    stalls = StallDetector(world, 4 * sum(numbers.fragmentation.sizes)) if isinstance(numbers, JaxBackend) else None
    autosaves: Iterator[None] = iter(())
    if writer.autosaves and isinstance(numbers, JaxBackend):
        autosaves = autosaving(world, numbers.syncer, writer.folder)
    cause = ""
    count = 0
    while not world.finished and not world.failed:
        if not world.heap:
            raise RunLost(f"the run stopped at {world.now / 1e9:.1f} s of virtual time: there are no further events")
        world.step()
        next(autosaves, None)
        count += 1
        state = world.syncer.machine.state
        if world.syncer.alive and not state.ending:
            if interrupted():
                world.give(world.syncer, StopRequested(INTERRUPTED, save_within_ns=FOREVER))
            elif writer.divergence.has_diverged(state):
                cause = ADVICE
                world.give(world.syncer, StopRequested(DIVERGED))
            elif writer.same_data is not None and writer.same_data.has_found:
                cause = SAME_DATA_ADVICE
                world.give(world.syncer, StopRequested(SAME_DATA))
            elif stalls is not None and count % EVENTS_PER_CHECK == 0 and stalls.has_stalled():
                cause = _what_is_missing(world) or "rounds no longer end in a merge; workbench inspect shows why"
                world.give(world.syncer, StopRequested(STALLED))
        if len(writer.failures) > FAILURES_MAX + 10 * world.syncer.machine.state.merges:
            frames = part_errors[0].__traceback__ if part_errors else None  # a debugger then opens the part's own
            raise RunLost(f"no merge succeeds any more: {writer.failures[-1]}").with_traceback(frames)
        if count % EVENTS_PER_CHECK == 0:
            writer.follow()
            if progress is not None:
                progress(_progress(world))
    if progress is not None:
        progress(_progress(world))
    if world.failed:
        raise RunLost(world.failed)
    world.evaluations.when_due(last=True)
    return cause


def _progress(world: World) -> TrainingProgress:
    state = world.syncer.machine.state
    loss = world.evaluations.last_loss
    return TrainingProgress(
        state.merges, state.opened_t, world.now / 1e9, loss, _what_is_missing(world), state.declined
    )


def _what_is_missing(world: World) -> str:
    state = world.syncer.machine.state
    if not world.syncer.alive:
        return "the syncer is down"
    if not state.quorum_lost:
        return ""
    present = {m.learner for m in state.members.values() if m.connected and not m.quarantined}
    missing = ", ".join(f"L{m}" for m in guards.expected_learners(state) if m not in present)
    kept_out = ", ".join(f"L{m}" for m in guards.quarantined_learners(state))
    why = f"; {kept_out} quarantined by a guard until its state is sound" if kept_out else ""
    return f"no quorum: {len(present)} of {state.book.policy.quorum} needed, missing {missing}{why}"


@call_scope()
def resume_virtual(
    run: str | Path | ResumableRun,
    snapshot: int | None = None,
    progress: Callable[[TrainingProgress], None] | None = None,
    faults: bool = True,
    say: Callable[[str], None] = lambda line: None,
    trust: Any = False,
    settings: Mapping[str, Any] | None = None,
) -> TrainedRun:
    """Resume a run in virtual time; raises as `train_virtual` does.

    By default no merge is lost, unless the file of the committed fragments is damaged; then the run returns to the
    newest checkpoint or autosave, or to the given checkpoint. Without ``faults`` pending ones are not injected, and
    lasting ones end.

    ``say`` receives lines about skipped checkpoints and faults. ``trust`` allows functions that are stored with the run
    to be executed; see `workbench.replay`. Live ``settings`` change before the first merge. If the run cannot continue
    (`ConfigError`), the folder is unchanged.
    """
    began = time.monotonic()
    stored = resumable(run, snapshot)
    if stored.header.get("clock") != "virtual":
        raise ConfigError(f"{stored.folder.path} is a run of real processes; its clock is not virtual")
    admit_parts(stored, trust)
    config = stored.config
    rest = rest_for(stored, faults)
    demand = Demand(config, Work.VIRTUAL, recorded_sizes(stored.header), stored.folder.path, is_recorded=True)
    if (stored.header.get("fingerprint") or {}).get("device_kind") == "cpu":
        demand = demand._replace(on_accelerator=False)
    log_notes(logger, [check_room(demand)], logging.WARNING)
    prepare_process(config, VIRTUAL, recorded=[stored.header.get("fingerprint") or {}])
    corpus = corpus_of(config, stored.folder.path)
    check_corpus(stored, corpus)
    recorded_frozen(stored.folder.path, stored.header)
    program = open_program(config, corpus, stored.folder.path)
    if snapshot is None and (weights := autosave_files.weights_to_return_to(stored)) is not None:
        replacements(stored, None, settings or {})  # refuses them while the folder is unchanged
        say(autosave_files.return_to(stored, weights))
        stored = resumable(stored)
        rest = rest_for(stored, faults)
    cut = choose_checkpoint(stored, snapshot)
    replaced = replacements(stored, cut, settings or {})
    registry.store(stored.folder.path, map(str, replaced.values()))
    notes = resume_notes(stored, cut, snapshot is not None)
    for line in filter(None, (set_tape_aside(stored), store_config(stored), *notes)):
        say(line)
    log_notes(logger, [rollback_warning(stored, cut, snapshot is not None)], logging.WARNING)
    writer = TapeWriter(stored.folder, stored.header, stored.offset)  # this locks the run against another resume
    try:
        if writer.journal.offset != stored.offset:
            raise ConfigError(f"{stored.folder.path} was continued by another process meanwhile; resume it again")
        set_foreign_aside(stored)
        if cut is not None and slots_of(stored) is None:
            stored.folder.slots.unlink(missing_ok=True)
        numbers = JaxBackend(config, program, stored.folder.snapshots, stored.folder.slots)
    except BaseException:
        writer.release()
        raise

    def build_world() -> World:
        world = _world(numbers, writer, stored.header, earlier=stored.history)
        resume_run(world, None if cut is None else cut["snapshot"], rest, stored.unusable)
        if cut is None and (opt_states := autosave_files.read_opt_states(stored)):
            world.opt_states.saved = opt_states
            world.ask(AutosaveOffered({learner: saved.step for learner, saved in opt_states.items()}))
        if replaced:
            world.ask(SettingsRequested(replaced, "resume", abort_rounds=True))
        if world.supervisor.injector.skipped:
            say(skipped_line(world.supervisor.injector.skipped))
        return world

    with closing(program), _memory_claimed(demand, stored.folder):
        return finish(build_world, numbers.digest, writer, progress, began)
