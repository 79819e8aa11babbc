"""Event loop of a run in virtual time: it steps the world to its end, and stops a run that cannot succeed."""

import logging
import time
import weakref
from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import suppress
from functools import partial
from typing import TYPE_CHECKING, cast

from workbench.algorithms.part_errors import keep_last_error
from workbench.algorithms.part_tracebacks import find_traceback, write_tracebacks
from workbench.config.capabilities import steps_in_process
from workbench.config.custom_code.loading import changed_variables
from workbench.config.length import RunLength, Spent
from workbench.config.sizes import PARAM_BYTES
from workbench.health.failure_text import describe_skipped_merges
from workbench.protocol.divergence import ADVICE, DIVERGED, FAILED, STALLED
from workbench.protocol.events import StopRequested
from workbench.protocol.records import FOREVER, UNSET, label_of_shard
from workbench.protocol.same_data import SAME_DATA, SAME_DATA_ADVICE
from workbench.protocol.syncer import budget, guards
from workbench.protocol.syncer.availability import find_blocked_since_ns, is_available
from workbench.tape.checkpoints.last_failure import last_checkpoint_failure
from workbench.tape.run_folder import RunFolder
from workbench.training.checkpoints.checkpoint_thinning import make_room_for_journal
from workbench.training.script.errors import ScriptError
from workbench.training.script.run_warnings import final_warnings
from workbench.utils.formatting import plural
from workbench.utils.interrupts import first_interrupt
from workbench.utils.logs import log_notes
from workbench.utils.ownership import remove_own
from workbench.utils.run_layout import AUTOSAVE_LAYOUT
from workbench.virtual.autosave import run_autosaves
from workbench.virtual.backend import SymbolicBackend
from workbench.virtual.results import PartsKeepFailing, RunFailed, RunLost, TrainedRun, TrainingProgress
from workbench.virtual.stalls import StallDetector
from workbench.virtual.tape_writer import RecordMonitor, TapeWriter
from workbench.virtual.world import World

if TYPE_CHECKING:  # it loads JAX, which a simulated cluster does not need
    from workbench.virtual.jax_backend import JaxBackend

logger = logging.getLogger(__name__)

EVENTS_PER_CHECK = 200
"""Events after which the loop checks for a stall, updates the tape and reports progress."""
FAILURES_MAX = 30
"""Errors of custom parts in a row beyond which a run ends, since nobody can replace a part in virtual time."""
EXTRA_FAILURES_PER_MERGE = 10
"""Amount by which each merge so far raises `FAILURES_MAX`."""
INTERRUPTED = "interrupted"
"""Reason for the end of a run after Ctrl-C."""


def run_world(
    build_world: Callable[[], World],
    digest_weights: Callable[[], int],
    writer: TapeWriter,
    progress: Callable[[TrainingProgress], None] | None,
    started_s: float,
    autosaves: bool = True,
) -> TrainedRun:
    """Build a world, run it to its end and close its tape. Raises as `train_virtual` does.

    Parameters
    ----------
    build_world : callable
        Returns the world. It is called here, so that an error in it also releases the writer.
    digest_weights : callable
        Returns the digest of the global weights; it is called after the end.
    writer : TapeWriter
        Receives the world's records. It is closed or released however the run ends.
    progress : callable or None
        Called with a `TrainingProgress` every `EVENTS_PER_CHECK` events, and at the end.
    started_s : float
        The `time.monotonic` from which ``wall_s`` of the result counts [s].
    autosaves : bool
        Whether a run that trains a model writes autosaves.
    """
    try:
        world = build_world()
        weak_world = weakref.proxy(world)  # avoids a cycle, since the world refers to its writer
        writer.make_room = partial(_free_disk_space, writer.folder, weak_world)
        with first_interrupt() as is_interrupted, keep_last_error() as part_errors:
            stop_cause = _process_events(world, writer, progress, is_interrupted, part_errors, autosaves)
    except KeyboardInterrupt, ScriptError:
        writer.close()
        raise
    except BaseException:
        writer.release()
        raise
    finally:
        write_tracebacks(writer.folder.path, writer.monitor.failures.part_errors)
    if writer.keeps_tape or world.finished not in (*budget.REACHED, DIVERGED):
        writer.close()
    else:
        writer.release()

    run = TrainedRun(
        path=writer.folder.path,
        merges=world.syncer_state.merges,
        wall_s=time.monotonic() - started_s,
        virtual_s=world.now / 1e9,
        digest=digest_weights(),
    )
    _log_problems(run, world, writer.monitor)

    if world.finished == INTERRUPTED:
        raise _add_part_error_notes(KeyboardInterrupt(), run, writer.monitor)
    # `FAILED` holds the reasons of a run that has diverged or stalled.
    if world.finished in (*FAILED, SAME_DATA):
        raise _add_part_error_notes(RunFailed(run, outcome=world.finished, cause=stop_cause), run, writer.monitor)

    backend = _find_training_backend(world)
    if world.finished in budget.REACHED and backend is not None:  # it has ended as planned
        with suppress(OSError):
            remove_own(writer.folder.autosave, AUTOSAVE_LAYOUT)  # nothing is left to resume
        backend.finish()  # a script now runs the code after its loop
    # Only a user's script makes its steps outside this process.
    if not steps_in_process(world.config):
        log_notes(logger, final_warnings(run.path, run.tape), logging.WARNING)
    return run


def _add_part_error_notes(error: BaseException, run: TrainedRun, monitor: RecordMonitor) -> BaseException:
    """Add a note to an error for each custom part that has failed, and return the error.

    They are notes and not warnings, since a warning that the user has made an error would hide this error.
    """
    for line in monitor.failures.part_errors:
        note = f"A part failed: {line}"
        part_traceback = find_traceback(line, run.path)
        if part_traceback:
            note += f"\n{part_traceback}"
        error.add_note(note)
    return error


def _process_events(
    world: World,
    writer: TapeWriter,
    progress: Callable[[TrainingProgress], None] | None,
    is_interrupted: Callable[[], bool],
    part_errors: Sequence[BaseException],
    autosaves: bool,
) -> str:
    """Process the world's events until the run ends, with regular updates of the tape and of ``progress``.

    The syncer is asked to stop after Ctrl-C, and if the run diverges, stalls, or its learners see the same data.
    ``part_errors`` holds the latest exception of a custom part, if there is one.

    Returns
    -------
    str
        The ``cause`` for `RunFailed`; empty unless this loop stopped the run as failed.

    Raises
    ------
    RunLost
        No events are left, a state is invalid, or custom parts keep failing.
    """
    monitor = writer.monitor
    stalls = _build_stall_detector(world)
    autosaver: Iterator[None] = iter(())
    backend = _find_training_backend(world)
    if autosaves and backend is not None:
        autosaver = run_autosaves(world, backend.syncer, writer.folder)

    stop_cause = ""
    event_count = 0
    while not world.finished and not world.failed:
        if not world.heap:
            raise RunLost(f"the run is stuck at {world.now / 1e9:.1f} s of virtual time: no events are left")
        world.step()
        next(autosaver, None)  # works on an autosave, if one is due
        event_count += 1
        is_check_due = event_count % EVENTS_PER_CHECK == 0

        state = world.syncer_state
        if world.syncer.alive and not state.ending:  # there is a syncer to ask, and it is not ending the run yet
            if is_interrupted():
                world.ask(StopRequested(INTERRUPTED, save_within_ns=FOREVER))
            elif monitor.divergence.has_diverged(state):
                stop_cause = ADVICE  # what to try against divergence
                world.ask(StopRequested(DIVERGED))
            elif monitor.same_data is not None and monitor.same_data.has_found:
                stop_cause = SAME_DATA_ADVICE
                world.ask(StopRequested(SAME_DATA))
            elif is_check_due and stalls is not None and stalls.has_stalled():
                stop_cause = _explain_stall(world, monitor)
                world.ask(StopRequested(STALLED))

        if monitor.failures_since_merge:
            _check_part_failures(world, monitor.failures_since_merge, part_errors)
        if is_check_due:
            writer.update_tape_if_due()
            _report_progress(world, progress)

    _report_progress(world, progress)
    if world.failed:
        raise RunLost(world.failed)
    world.evaluations.evaluate_if_due(last=True)  # evaluates the final weights
    return stop_cause


def _find_training_backend(world: World) -> JaxBackend | None:
    """Return the backend of a world that trains a model; None for a simulated cluster."""
    if isinstance(world.arithmetic, SymbolicBackend):
        return None
    return cast("JaxBackend", world.arithmetic)


def _build_stall_detector(world: World) -> StallDetector | None:
    """Return a detector of stalls; None for a simulated cluster, which trains no model and repairs all its outages."""
    backend = _find_training_backend(world)
    if backend is None:
        return None
    param_count = sum(backend.fragmentation.sizes)
    return StallDetector(world, model_bytes=PARAM_BYTES * param_count)


def _check_part_failures(world: World, failures: list[str], part_errors: Sequence[BaseException]) -> None:
    """Raise `RunLost` if custom parts have failed too often since the last merge.

    ``failures`` has the messages of those errors, and ``part_errors`` the latest exception, if one was kept.
    """
    merges = world.syncer_state.merges
    failures_max = FAILURES_MAX + EXTRA_FAILURES_PER_MERGE * merges
    if len(failures) <= failures_max:
        return

    part_traceback = None
    if part_errors:
        part_traceback = part_errors[0].__traceback__  # with it, a debugger opens in the part's own code
    raise PartsKeepFailing(f"merges keep failing: {failures[-1]}").with_traceback(part_traceback)


def _free_disk_space(folder: RunFolder, world: World) -> bool:
    """Remove an old checkpoint if the disk is too full for the journal; return whether that freed space."""
    return make_room_for_journal(folder.checkpoints, world.syncer_state)


def _report_progress(world: World, progress: Callable[[TrainingProgress], None] | None) -> None:
    if progress is None:
        return

    state = world.syncer_state
    trained_s = 0.0
    if state.began_at != UNSET:  # the rounds have begun
        trained_s = (world.now - state.began_at) / 1e9
    spent = Spent(rounds=state.rounds_done, tokens=state.tokens_made, seconds=trained_s, declined=state.declined)
    report = TrainingProgress(
        merges=state.merges,
        rounds=state.opened_t,
        time_s=world.now / 1e9,
        loss=world.evaluations.last_loss,
        waits_for=_explain_wait(world) or "",
        declined=state.declined,
        toward_limit=RunLength.of(world.config).progress(spent),
    )
    progress(report)


def _explain_stall(world: World, monitor: RecordMonitor) -> str:
    """Return why a stalled run no longer merges, or else where the user can find out."""
    wait_reason = _explain_wait(world)
    if wait_reason is not None:
        return wait_reason
    if monitor.failures.skipped_merges:
        return f"{describe_skipped_merges(monitor.failures.skipped_merges)}; run workbench inspect to see more"
    return "nothing is being merged; run workbench inspect to see why"


def _explain_wait(world: World) -> str | None:
    """Return why nothing can be merged now: the syncer is down, or lacks a shard or its quorum. Else return None."""
    if not world.syncer.alive:
        return "the syncer is down"
    if missing_shards := world.shards.list_missing():
        return f"waiting for {', '.join(map(label_of_shard, missing_shards))}"
    state = world.syncer_state
    if not state.quorum_lost and find_blocked_since_ns(state, world.now) is None:
        return None

    available = {member.learner for member in state.members.values() if is_available(member)}
    missing = [learner for learner in guards.expected_learners(state) if learner not in available]
    quorum = state.book.policy.quorum
    reason = f"no quorum: {len(available)} of {plural(quorum, 'required learner')}, missing {_name_learners(missing)}"

    quarantined_names = _name_learners(guards.quarantined_learners(state))
    if quarantined_names:
        reason += f"; a guard has quarantined {quarantined_names}"
    return reason


def _name_learners(learners: Iterable[int]) -> str:
    return ", ".join(f"L{learner}" for learner in learners)


def _log_problems(run: TrainedRun, world: World, monitor: RecordMonitor) -> None:
    """Warn, after a run's end, of custom parts that changed variables, and of a failed checkpoint."""
    if _find_training_backend(world) is not None:
        log_notes(logger, changed_variables(), logging.WARNING)
    if monitor.has_lost_checkpoint:
        log_notes(logger, [last_checkpoint_failure(run.tape)], logging.WARNING)
