"""Exact replay: a tape is recomputed by the run's own executors, and every recorded value is compared.

This module opens the run and sets its executions up. `workbench.replay.session` runs them when results are asked for.
"""

from functools import partial
from pathlib import Path
from typing import Any

import xarray as xr

from workbench.config import RunConfig, from_toml
from workbench.config.footprint import Work
from workbench.datasets import Corpus, corpus_of
from workbench.replay.differences import Difference
from workbench.replay.environment import (
    admit_parts,
    check_data,
    check_room_for,
    check_training,
    prepare_replay,
    recorded_workload,
)
from workbench.replay.execution import Execution, Progress, Replay
from workbench.replay.extent import Extent, Extents, Upto
from workbench.replay.parallel import ParallelReplay, workers_that_fit
from workbench.replay.program import Programs, read_programs
from workbench.replay.report import ReplayDiffers, ReplayReport
from workbench.replay.session import Replayed, Shortcuts
from workbench.replay.version_cache import KEPT_BYTES
from workbench.tape import open_tape
from workbench.tape.recorded_meshes import RecordedMeshes
from workbench.tape.run_files import corpus_at, folder_of
from workbench.tape.saved_tables import decode_export
from workbench.training.checkpoints.frozen_file import initial_digest
from workbench.training.devices.environment import holds_exclusive_devices
from workbench.training.programs import open_program
from workbench.utils.call_scope import call_scope
from workbench.utils.paths import PathArgument
from workbench.utils.progress import resolve_progress

__all__ = ["Replay", "ReplayDiffers", "ReplayReport", "Replayed", "replay"]


@call_scope()
def replay(
    run: PathArgument | xr.DataTree,
    progress: Progress | None = None,
    order: str | int = "journal",
    upto: Upto | None = None,
    since: Upto | None = None,
    workers: int = 1,
    kept_bytes: int = KEPT_BYTES,
    trust: Any = False,
    data: str | Path | None = None,
) -> Replayed:
    """Recompute a run from its tape and compare every recorded digest, loss and weight.

    The recorded steps, merges and folds are executed again, in an order that respects their causes, and must agree with
    the tape's table of merges. The replay is lazy: nothing is computed until you use its result. It takes the run's
    number of threads, unless you have set ``PJRT_NPROC``. A run that trained on the CPU is replayed on the CPU.

    Parameters
    ----------
    run : path or xarray.DataTree
        Run folder, tape, or an open tape.
    progress : callable, optional
        Called after every merge with (merges done, merges on the tape).
    order : "journal" or int
        As recorded, or a random order that respects all causes, drawn with this seed.
    upto : int or Cut, optional
        The end: a merge (row of /merges, from 0) with all that led to it, or a consistent cut (``tape.wb.cut(…)``).
    since : int or Cut, optional
        The beginning: nothing before this merge, or in this cut, is compared. Execution starts at the nearest
        checkpoint before it whose files have the tape's digests; ``start`` of the report names it.
    workers : int
        Processes among which the learners are distributed. A run that returned to a checkpoint is replayed by this
        process alone, and so is one on a TPU. Fewer start if the free memory is short. The bits are the same.
    kept_bytes : int
        Size of the cache of merged fragments, which gives earlier weights without recomputing them [bytes].
    trust : bool, function or list of functions
        Allows functions that are stored with the run, such as a merge rule from a notebook, to be executed: all, or
        those equal to these functions. Functions of runs that this process has started are allowed.
    data : path, optional
        New location of the run's corpus, if it has moved. Its bytes must be unchanged. For a run on the standard
        library that has no copy of it, this is the library's folder, and the run gets its copy from there.

    Returns
    -------
    Replayed
        The lazy replay. ``bit_exact`` says whether all values are equal, ``verdict`` has the conclusion in one line,
        and ``first_difference`` says where the replay first departs from the tape. ``report`` has these and all other
        results, and ``verify()`` raises unless the replay is exact. ``weights(merge)`` returns the model after a merge.
        ``check_all()`` also checks the protocol's decisions and the journal's hash chain, as ``workbench replay`` does.

    Raises
    ------
    TapeError
        There is no tape, it is damaged, or it lacks what a replay needs; or the chosen range is empty.
    ConfigError
        The data differs from that of the run, or a custom part is not trusted.

    Notes
    -----
    The bits of a result depend on the versions of jaxlib, numpy, numba and the workbench. They also depend on the
    device, the attention kernel, the processor's features and the number of threads. A PyTorch script must choose
    deterministic kernels itself. A custom function gives different values each time if it draws random numbers without
    a seed, or keeps values outside of its state. The replay names such a function.

    If the values diverge in another environment, ``weights(merge)``, ``evaluate``, ``geometry`` and loss gains are
    approximations. A warning names the environment and the largest difference, and so does the attribute
    ``approximation`` of the replay and of each Dataset. Results in ``evaluations.json`` and ``loss_gains.json`` keep
    that mark, so remove the file to measure them again. In the run's own environment, or after an edit of its script,
    such a difference raises ``ReplayDiffers``.

    A replay from a checkpoint gives the same bits as one from the start, but checks neither what came before nor the
    protocol's decisions. ``check_all().not_checked`` lists ``before_from``, ``after_upto`` and ``protocol`` where they
    apply. Each part of the checkpoint must have the hash that the tape records. Otherwise a warning gives the reason,
    and the replay tries the previous checkpoint, and finally the initial weights. The run of a script is always
    replayed from its initial weights, because a script may keep state that no checkpoint holds.

    A run that was made under earlier rules of the protocol replays to the same weights, but its decisions are not
    checked, nor are the values that its policy, trigger or weight rule logged.
    ``check_all().has_earlier_rules`` says so.

    Examples
    --------
    >>> import workbench as wb
    >>> run = wb.testing.train_tiny(rounds=4)
    >>> replayed = wb.replay(run.path)
    >>> replayed.bit_exact, replayed.merges_compared
    (True, 4)
    >>> replayed.weights(merge=1)["embedding"].dtype
    dtype('float32')
    """
    progress = resolve_progress(progress)
    _check_order(order)
    tape, config, corpus = open_for_replay(run, trust, data)
    extents = Extents(tape, config, since, upto)
    if workers > 1:
        workload = recorded_workload(tape, Work.REPLAY)
        workers = workers_that_fit(workload, workers)

    build_execution = partial(_build_execution, tape, config, corpus, workers)
    shortcuts = None
    if extents.checkpoints:
        extents.check_ends()  # no execution is built yet that would refuse an invalid range
        shortcuts = Shortcuts(extents=extents, build_execution=build_execution)

    return Replayed(
        tape,
        build_execution=lambda: build_execution(extents.choose_for_report()),
        order=order,
        progress=progress,
        kept_bytes=kept_bytes,
        shortcuts=shortcuts,
        is_whole=since is None and upto is None,
        since=since,
        upto=upto,
    )


def _check_order(order: str | int) -> None:
    is_seed = isinstance(order, int) and not isinstance(order, bool)
    if order != "journal" and not is_seed:
        raise ValueError(f"order = {order!r} is unknown; allowed: 'journal', or an integer seed for a random order")


def _build_execution(tape: xr.DataTree, config: RunConfig, corpus: Corpus, workers: int, extent: Extent) -> Execution:
    """Return an execution of a range of the tape, in ``workers`` processes if possible and otherwise in this one.

    Nothing is executed yet, but its log already has the differences that show without executing.
    """
    programs = extent.programs
    folder = folder_of(tape)

    execution: Execution
    # Workers cannot follow a return to a checkpoint, nor use devices that only one process can hold.
    if workers > 1 and not programs.rollback_events and not holds_exclusive_devices():
        execution = ParallelReplay(config, programs, workers, extent.before, folder)
    else:
        training_program = open_program(config, corpus, source=folder)
        execution = Replay(config, training_program, programs, extent.before)
    execution.start = execution.start._replace(passed_over=extent.passed_over)  # checkpoints that were unusable

    _compare_initial_weights(execution, tape)
    for contradiction in extent.contradictions:
        execution.local_findings.add(contradiction)
    return execution


def _compare_initial_weights(execution: Execution, tape: xr.DataTree) -> None:
    """Add a difference to the execution's log if the tape records another digest of the initial weights."""
    recorded = tape.attrs.get("initial_digest")
    digest = initial_digest(execution.initial, execution.frozen)
    computed = f"{digest:016x}"
    if not recorded or recorded == computed:
        return

    # The initial weights belong to no event, process, round or fragment, which a report gives as -1 and "".
    difference = Difference(
        event=-1,
        kind="start",
        process="",
        round=-1,
        fragment=-1,
        place="start",
        what="hash of the initial weights",
        recorded=recorded,
        computed=computed,
    )
    execution.local_findings.add(difference)


def open_for_replay(
    run: PathArgument | xr.DataTree, trust: Any, data: str | Path | None
) -> tuple[xr.DataTree, RunConfig, Corpus]:
    """Check that a run can be recomputed here, set this process up for it, and return its tape, config and corpus.

    Parameters
    ----------
    run : path or xarray.DataTree
        Run folder, tape, or an open tape.
    trust : bool, function or list of functions
        The stored functions that may be executed; see `replay`.
    data : path or None
        New location of the run's corpus, or of the standard library that it trained on.

    Raises
    ------
    TapeError, ConfigError
        As from `replay`.
    """
    if isinstance(run, xr.DataTree):
        tape = decode_export(run)
        check_training(tape)
    else:
        tape = open_tape(run)
        check_training(tape, where=str(run))
    admit_parts(tape, trust)
    check_room_for(tape, Work.REPLAY)
    prepare_replay(tape)

    config = from_toml(tape.attrs["config"])
    if data is not None:
        config = corpus_at(config, data, tape.attrs, folder_of(tape))
    corpus = corpus_of(config, folder_of(tape))
    check_data(tape, corpus)
    return tape, config, corpus


def open_with_programs(
    run: PathArgument | xr.DataTree, trust: Any, data: str | Path | None
) -> tuple[xr.DataTree, RunConfig, Corpus, Programs]:
    """Return a run's tape, config and corpus, and its programs: the operations of each process on the whole tape.

    Parameters
    ----------
    run, trust, data
        As for `open_for_replay`, whose checks apply.
    """
    tape, config, corpus = open_for_replay(run, trust, data)
    programs = read_programs(tape.wb.records(), RecordedMeshes.read(tape))
    return tape, config, corpus, programs
