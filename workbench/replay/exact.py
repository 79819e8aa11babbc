"""Exact replay: a tape recomputed by the run's own executors, every recorded value compared.

A run is recomputed only as far as its results are asked for, and from the nearest checkpoint where they allow it.
"""

from __future__ import annotations

import logging
from collections.abc import Callable
from functools import partial
from pathlib import Path
from typing import Any, NamedTuple

import numpy as np
import xarray as xr

from workbench import display
from workbench.algorithms.companions import with_eval_offsets
from workbench.algorithms.eval_memory import select_eval_params
from workbench.algorithms.flat_tensors import add_frozen_tensors
from workbench.config import RunConfig, from_toml
from workbench.config.footprint import Work
from workbench.datasets import Corpus, corpus_of
from workbench.protocol.records import SYNCER, Kind
from workbench.replay.approximation import ApproximationCheck
from workbench.replay.environment import (
    admit_parts,
    check_data,
    check_room_for,
    check_training,
    environment_differences,
    prepare_replay,
    recorded_workload,
)
from workbench.replay.evaluations import logged_evaluations
from workbench.replay.execution import Execution, Progress, Replay
from workbench.replay.extent import Extent, Extents, Upto, checked_merge, limits, past_of
from workbench.replay.machine_values import compare_machine_values
from workbench.replay.parallel import ParallelReplay, workers_that_fit
from workbench.replay.program import Programs, ProgramStep, read_programs
from workbench.replay.report import Difference, ReplayDiffers, ReplayReport, report_of, tensors_by_name
from workbench.replay.starting_point import StartingPoint
from workbench.tape import open_tape
from workbench.tape.run_files import corpus_at, folder_of
from workbench.tape.saved_tables import decode_export
from workbench.training.checkpoints.frozen_file import initial_digest
from workbench.training.checkpoints.states import SyncerArrays
from workbench.training.devices.environment import holds_exclusive_devices
from workbench.training.programs import open_program
from workbench.utils.call_scope import call_scope

__all__ = ["Replay", "ReplayDiffers", "ReplayReport", "Replayed", "replay"]

logger = logging.getLogger(__name__)

KEPT_BYTES = 1 << 30
"""Most bytes of merged fragments that are kept; beyond that the oldest go."""


class KeptVersion(NamedTuple):
    """A version of a fragment, and the params at which it is judged: the same array (size,) if nothing averages."""

    theta: np.ndarray
    judged: np.ndarray

    @property
    def nbytes(self) -> int:
        return self.theta.nbytes + (0 if self.judged is self.theta else self.judged.nbytes)


def _versions_in(part: SyncerArrays) -> list[KeptVersion]:
    fragments = zip(part.thetas, part.outers, strict=True)
    return [KeptVersion(theta, select_eval_params(theta, outer.memory)) for theta, outer in fragments]


class VersionCache:
    """Merged fragments by merge: the last of each fragment, the first weights, and others up to a number of bytes."""

    def __init__(self, initial: list[np.ndarray], programs: Programs, limit_bytes: int = KEPT_BYTES) -> None:
        self._limit = limit_bytes
        self._first_merge = programs.first_merge
        start = programs.start
        # Weights that no merge made here have negative keys: -1 those at the start, -1 - N those of checkpoint N.
        if start is None:
            self._given = {-1: [KeptVersion(theta, theta) for theta in initial]}
        else:
            self._given = {-1: _versions_in(start.syncer.part)}
            self._given |= {-1 - n: _versions_in(stored.part) for n, stored in start.syncers.items()}
        self._steps = programs.steps.get(SYNCER, [])
        self._kept: dict[int, KeptVersion] = {}
        self._last: dict[int, int] = {}
        self._bytes = 0

    def keep(self, merged: ProgramStep, flat: np.ndarray, eval_params: np.ndarray | None = None) -> None:
        """Keep a version; drop the oldest ones beyond the limit, but never the last one of a fragment."""
        known = self._kept.pop(merged.event, None)
        self._bytes -= 0 if known is None else known.nbytes
        theta = flat.copy()  # later merges overwrite the syncer's slot
        version = KeptVersion(theta, theta if eval_params is None else eval_params)
        for array in version:
            array.setflags(write=False)  # callers get this very array
        self._kept[merged.event] = version
        self._bytes += version.nbytes
        self._last[merged.record.fragment] = merged.event
        if self._bytes > self._limit:
            self._let_go()

    def _let_go(self) -> None:
        newest = set(self._last.values())
        for event in [event for event in self._kept if event not in newest]:
            if self._bytes <= self._limit:
                return
            self._bytes -= self._kept.pop(event).nbytes

    def made_by(self, merge: int) -> list[int]:
        """Return the merge event behind each fragment just after a merge; negative if it was not merged here."""
        events = [-1] * len(self._given[-1])
        checkpoints: dict[float, list[int]] = {-1 - key: [key] * len(events) for key in self._given}
        left = merge + 1 - self._first_merge
        for event, r, *_ in self._steps:
            if r.kind == Kind.MERGED:
                events[r.fragment] = event
                left -= 1
                if not left:
                    break
            elif r.kind == Kind.SNAPSHOT_RECORDED:
                checkpoints[r.value] = list(events)
            elif r.kind == Kind.RESTORED:
                events = list(checkpoints.get(r.value, events))
        return events

    def weights(self, merge: int) -> list[KeptVersion] | None:
        """Return the fragments just after a merge, read-only; None if some are not kept."""
        fragments = []
        for p, event in enumerate(self.made_by(merge)):
            version = self._kept.get(event) if event >= 0 else self._given[event][p]
            if version is None:
                return None
            fragments.append(version)
        return fragments


class _Pass:
    """An execution, and the merged fragments that are kept of it."""

    def __init__(self, execution: Execution, kept_bytes: int) -> None:
        self.execution = execution
        self.first = execution.programs.first_merge
        self.kept = VersionCache(execution.initial, execution.programs, kept_bytes)
        self.is_closed = False

    @property
    def reached(self) -> int:
        """Merges of the tape that lie behind it."""
        return self.first + self.execution.syncer.merges

    def covers(self, merge: int) -> bool:
        return 0 <= merge - self.first < len(self.execution.merges)

    def can_reach(self, merge: int) -> bool:
        return self.covers(merge) and self.reached <= merge and not self.is_closed

    def close(self) -> None:
        self.is_closed = True
        self.execution.close()

    def keep_last(self) -> None:
        merged = self.execution.merges[self.execution.syncer.merges - 1]
        arithmetic = self.execution.syncer.arithmetic
        p = merged.record.fragment
        self.kept.keep(merged, arithmetic.theta(p), arithmetic.eval_params(p))

    def first_difference(self) -> str:
        first = self.execution.findings.first
        return first.text() if first is not None else "the tape ends before it"


class Shortcuts(NamedTuple):
    """Ways to the weights after a merge that begin at a checkpoint."""

    extents: Extents
    build_execution: Callable[[Extent], Execution]


class Replayed:
    """Lazy replay of a run: it is recomputed as far as the results that are asked for need it.

    All attributes of its `report` can be read directly: ``wb.replay(run).bit_exact``.

    Parameters
    ----------
    tape : xarray.DataTree
    build_execution : callable
        Returns a fresh execution for the report.
    order, progress
        See `workbench.replay.exact.replay`.
    kept_bytes : int
        Weights of earlier merges that are kept.
    shortcuts : Shortcuts, optional
        Of a run that has checkpoints.
    is_whole : bool
        Whether the report covers the whole tape. It then includes the values that the state machines logged.

    Attributes
    ----------
    weights_start : StartingPoint or None
        Where the recomputation began that gave the last weights after a merge.
    approximation : str
        Empty if the last weights that were returned are the run's. Otherwise it names the other environment that
        recomputed them, and the largest difference from the tape. It is also logged as a warning.

    Examples
    --------
    The merges from the nearest checkpoint to merge 41 are recomputed, then nothing more, then the whole run; `verify`
    raises where a digest differs::

        session = wb.replay("runs/first")
        session.weights(41)["embed"].shape
        session.weights(40)
        session.verify()
    """

    def __init__(
        self,
        tape: xr.DataTree,
        build_execution: Callable[[], Execution],
        order: str | int = "journal",
        progress: Progress | None = None,
        kept_bytes: int = KEPT_BYTES,
        shortcuts: Shortcuts | None = None,
        is_whole: bool = False,
    ) -> None:
        self._is_whole = is_whole
        self._tape = tape
        self._make = build_execution
        self._order = order
        self._progress = progress
        self._kept_bytes = kept_bytes
        self._shortcuts = shortcuts
        # Without checkpoints every result needs this one, so a tape that cannot be read is refused at once.
        self._main = None if shortcuts else _Pass(build_execution(), kept_bytes)
        self._side: _Pass | None = None  # for weights, from a checkpoint
        self._report: ReplayReport | None = None
        self.weights_start: StartingPoint | None = None
        self.approximation = self._final_approximation = ""
        self._check = ApproximationCheck(tape)

    @property
    def report(self) -> ReplayReport:
        """Report after everything was executed."""
        if self._report is None:
            self._report = self._execute_all()
        return self._report

    @call_scope()
    def _execute_all(self) -> ReplayReport:
        prepare_replay(self._tape)
        if self._main is None or self._main.is_closed:
            self._main = _Pass(self._make(), self._kept_bytes)
        execution = self._main.execution
        execution.evaluations = logged_evaluations(self._tape)
        execution.run(self._order, partial(self._done, self._main))
        if self._is_whole:
            compare_machine_values(execution.here, self._tape)
        report = report_of(execution, environment_differences(self._tape))
        self._final_approximation = self._check.mark(execution.findings)
        self.close()
        return report

    def verify(self) -> ReplayReport:
        """Execute everything and return the report if every value equals the tape's.

        Raises
        ------
        ReplayDiffers
            Else, with the verdict and the first difference, also when there was nothing to compare.
        """
        return self.report.verify()

    def flat_weights(self, merge: int | None = None) -> list[np.ndarray]:
        """Return the global weights just after a merge, by fragment; of an averaging optimiser, its training params.

        They are recomputed from the nearest checkpoint before it, and compared with the tape from there on. In
        another environment than the run's they may be an `approximation`.

        Parameters
        ----------
        merge : int, optional
            Row of /merges, from 0; negative counts from the end. By default the final weights.

        Returns
        -------
        list of arrays (size,), float32
            Read-only. Earlier merges are not recomputed while their fragments are kept.

        Raises
        ------
        ReplayDiffers
            The replay differs from the tape by more than 1e-6 in the run's own environment, or could not continue.
        TapeError
            There is no such merge.
        """
        if merge is None:
            return self._final_report().final
        return [version.theta for version in self._weights_after(merge)[0]]

    def judged_after(self, merge: int) -> list[np.ndarray]:
        """Return the fragments (size,) at which the run is evaluated just after a merge; see `flat_weights`."""
        return [version.judged for version in self._weights_after(merge)[0]]

    def weights(self, merge: int | None = None) -> dict[str, np.ndarray]:
        """Return the global weights just after a merge by tensor name, float32; see `flat_weights`.

        Of an optimiser that averages they are its evaluation params.
        """
        if merge is None:
            return dict(self._final_report().weights())
        versions, execution = self._weights_after(merge)
        tensors = tensors_by_name(execution.fragmentation, [version.judged for version in versions])
        return add_frozen_tensors(with_eval_offsets(tensors), execution.frozen)

    def close(self) -> None:
        """End worker processes, if there are any; results stay."""
        for begun in self._passes:
            begun.close()

    def __repr__(self) -> str:
        if self._report is not None:
            return repr(self._report)
        done = max((begun.reached for begun in self._passes), default=0)
        return f"<Replayed: {done} of {self._merges} merges so far, the rest when .report is read>"

    def _repr_html_(self) -> str:
        return display.html(self if self._report is None else self._report)

    def __getattr__(self, name: str) -> Any:
        if name.startswith("_"):  # notebooks and `copy` probe for such names, which must not start the whole replay
            raise AttributeError(name)
        return getattr(self.report, name)

    @property
    def _passes(self) -> list[_Pass]:
        return [begun for begun in (self._main, self._side) if begun is not None]

    @property
    def _merges(self) -> int:
        if self._shortcuts is not None:
            return self._shortcuts.extents.merges
        return len(self._passes[0].execution.merges)

    def _mark(self, approximation: str) -> None:
        if approximation and not self.approximation:
            logger.warning("the weights are %s", approximation)
        self.approximation = approximation

    def _final_report(self) -> ReplayReport:
        report = self.report
        self._mark(self._final_approximation)
        return report

    @call_scope()
    def _weights_after(self, merge: int) -> tuple[list[KeptVersion], Execution]:
        merge = checked_merge(merge, self._merges)
        prepare_replay(self._tape)
        having = (begun for begun in self._passes if begun.covers(merge) and begun.kept.weights(merge))
        chosen = next(having, None) or self._execute_up_to(merge)
        weights = chosen.kept.weights(merge)
        if weights is None:
            raise ReplayDiffers(f"merge {merge} cannot be replayed: {chosen.first_difference()}")
        self._mark(self._check.require(chosen.execution.findings))
        self.weights_start = chosen.execution.start
        return weights, chosen.execution

    def _execute_up_to(self, merge: int) -> _Pass:
        chosen = self._nearest_pass(merge)
        execution = chosen.execution
        if not chosen.covers(merge):
            execution.run(self._order, partial(self._done, chosen))
            raise ReplayDiffers(f"merge {merge} cannot be replayed: {chosen.first_difference()}")
        past = past_of(self._tape, execution.merges[merge - chosen.first].event, execution.programs.first_event)
        execution.run(self._order, partial(self._done, chosen), limits(execution.programs, past))
        return chosen

    def _nearest_pass(self, merge: int) -> _Pass:
        """Return the pass with the shortest way to a merge; a new one if all have passed it, or are far behind."""
        ahead = [begun for begun in self._passes if begun.can_reach(merge)]
        nearest = max(ahead, key=lambda begun: begun.reached, default=None)
        if self._shortcuts is None:
            if nearest is None:
                self.close()
                nearest = self._main = _Pass(self._make(), self._kept_bytes)
            return nearest
        extent = self._shortcuts.extents.for_weights(merge, None if nearest is None else nearest.reached)
        if extent is not None:
            if self._side is not None:
                self._side.close()
            nearest = self._side = _Pass(self._shortcuts.build_execution(extent), self._kept_bytes)
        assert nearest is not None
        return nearest

    def _done(self, running: _Pass, done: int, total: int) -> None:
        running.keep_last()
        if self._progress is not None and self._report is None:
            self._progress(done, total if running is self._main else self._merges)


@call_scope()
def replay(
    run: str | Path | xr.DataTree,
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
        New location of the run's corpus, if it has moved. Its bytes must be unchanged.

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
    protocol's decisions. The report's ``not_checked`` lists ``before_from``, ``after_upto`` and ``protocol`` where they
    apply. Each part of the checkpoint must have the hash that the tape records. Otherwise a warning gives the reason,
    and the replay tries the previous checkpoint, and finally the initial weights. The run of a script is always
    replayed from its initial weights, because a script may keep state that no checkpoint holds.
    """
    if isinstance(order, bool) or not (order == "journal" or isinstance(order, int)):
        raise ValueError(
            f"order = {order!r} is unknown; allowed: 'journal', or a whole number as the seed of a random one"
        )
    tape, config, text = admitted(run, trust, data)
    extents = Extents(tape, config, since, upto)
    if workers > 1:
        workers = workers_that_fit(recorded_workload(tape, Work.REPLAY), workers)

    def build_execution(extent: Extent) -> Execution:
        programs = extent.programs
        before = extent.before
        execution: Execution
        if workers > 1 and not programs.cuts and not holds_exclusive_devices():
            execution = ParallelReplay(config, programs, workers, before, folder_of(tape))
        else:
            execution = Replay(config, open_program(config, text, source=folder_of(tape)), programs, before)
        execution.start = execution.start._replace(passed_over=extent.passed_over)
        recorded = tape.attrs.get("initial_digest", "")
        computed = f"{initial_digest(execution.initial, execution.frozen):016x}"
        if recorded and recorded != computed:
            place = (-1, "start", "", -1, -1, "start")
            execution.here.note(Difference(*place, "hash of the initial weights", recorded, computed))
        for contradiction in extent.contradictions:
            execution.here.note(contradiction)
        return execution

    shortcuts = Shortcuts(extents, build_execution) if extents.checkpoints else None
    if shortcuts is not None:
        extents.check_ends()
    is_whole = since is None and upto is None
    return Replayed(
        tape, lambda: build_execution(extents.of_report()), order, progress, kept_bytes, shortcuts, is_whole
    )


def opened(
    run: str | Path | xr.DataTree, trust: Any, data: str | Path | None
) -> tuple[xr.DataTree, RunConfig, Corpus, Programs]:
    """Return tape, configuration, corpus and programs of a run that this process may recompute; raises as `replay`."""
    tape, config, corpus = admitted(run, trust, data)
    return tape, config, corpus, read_programs(tape.wb.records())


def admitted(
    run: str | Path | xr.DataTree, trust: Any, data: str | Path | None
) -> tuple[xr.DataTree, RunConfig, Corpus]:
    """Return `opened` without the programs."""
    tape = decode_export(run) if isinstance(run, xr.DataTree) else open_tape(run)
    check_training(tape, "" if isinstance(run, xr.DataTree) else str(run))
    admit_parts(tape, trust)
    check_room_for(tape, Work.REPLAY)
    prepare_replay(tape)
    config = from_toml(tape.attrs["config"])
    config = config if data is None else corpus_at(config, data)
    corpus = corpus_of(config, folder_of(tape))
    check_data(tape, corpus)
    return tape, config, corpus
