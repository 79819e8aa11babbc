"""`SweepPlan`: the runs of a sweep, and the steps that tune, train and label them."""

import logging
from collections.abc import Mapping
from contextlib import closing, suppress
from copy import replace
from functools import partial
from pathlib import Path
from typing import NamedTuple

import xarray as xr

from workbench.algorithms.fragments import STATISTIC
from workbench.algorithms.part_tracebacks import find_traceback, identify_failure, read_tracebacks
from workbench.analysis.run_sets.figures import number
from workbench.analysis.run_sets.run_entries import read_run_header
from workbench.analysis.run_sets.sweep_files import (
    INTERRUPTED,
    SWEEP,
    TUNING,
    SweepPlace,
    SweepPoint,
    has_result,
    outcome_of,
    write_place,
)
from workbench.config import flatten, from_toml
from workbench.config.keys import value_of
from workbench.config.script_trust import prepare_command
from workbench.errors import ConfigError
from workbench.health.failure_warnings import FailureWarner
from workbench.protocol.divergence import DIVERGED
from workbench.sweeps.dispatch import SweepCrew
from workbench.sweeps.duration import workload_text
from workbench.sweeps.outdated import OUTDATED_BY, mark_outdated, outdated_by, stored_runs
from workbench.sweeps.paper.corpus import DICTIONARY, corpus_folder, write_corpus
from workbench.sweeps.plan_refusals import check_cells
from workbench.sweeps.plan_warnings import list_corpus_warnings, list_setting_warnings
from workbench.sweeps.point_results import add_point_results
from workbench.sweeps.published import annotate_runs
from workbench.sweeps.results import TrainedCells, build_dataset
from workbench.sweeps.run_cache import find_uncached, specify_runs, train_all
from workbench.sweeps.search_space import TuningResult
from workbench.sweeps.spec import SweepSpec, is_file_of_study, spec_toml
from workbench.sweeps.stored_tuning import read_stored_tuning
from workbench.sweeps.sweep_record import SweepRecord
from workbench.sweeps.training import (
    SweepAxis,
    SweepCell,
    find_along,
)
from workbench.sweeps.tuning import (
    HyperparameterSearch,
    Side,
    tune_sides,
    with_tuned_values,
)
from workbench.tape.run_files import describe_changed_parts
from workbench.tape.run_folder import free_name
from workbench.tape.validity import CONFIG
from workbench.utils.files import typed, write_private
from workbench.utils.formatting import plural
from workbench.utils.logs import NO_PREFIX, log_notes
from workbench.utils.ownership import foreign_files
from workbench.utils.paths import local_path
from workbench.utils.progress import ProgressCallback
from workbench.utils.run_layout import holds_run

logger = logging.getLogger(__name__)

FOLDER = "runs/sweep"
"""Default folder of a sweep."""
INTERRUPTION = "interrupted; finished runs are kept, and the same call or command continues"


class SweepPlan(NamedTuple):
    """The runs of a sweep, and the searches that tune them first.

    A *side* is one combination of the swept values. A *cell* is a side with a seed, and so one run. A *trial* is a run
    that serves only for tuning.

    Attributes
    ----------
    axes : list of SweepAxis
        The swept settings, in the order of the result's dimensions.
    seeds : list of int
        The seeds with which each side is trained.
    cells : list of SweepCell
        All runs, before tuning.
    searches : mapping
        The hyperparameter search of each side that is tuned.
    spec : SweepSpec
        All that was asked for, by the file and by the caller.
    study : str
        Name of one of the paper's studies, such as ``paper/failures``; empty for any other sweep.
    released : SweepPlan or None
        The plan that earlier releases made for the same spec. It serves only to read what those have stored, and may
        have a ``released`` plan of its own.
    unequal : SweepPlan or None
        The plan before its runs got one length and one clipping; None if it is the same.
    record : SweepRecord
        What the result keeps of the question; tuning completes it.
    """

    axes: list[SweepAxis]
    seeds: list[int]
    cells: list[SweepCell]
    searches: Mapping[Side, HyperparameterSearch] = {}
    spec: SweepSpec = SweepSpec(settings={}, fixed={})
    study: str = ""
    released: SweepPlan | None = None
    unequal: SweepPlan | None = None
    record: SweepRecord = SweepRecord()

    @property
    def first_trials(self) -> list[SweepCell]:
        """The runs with which tuning begins."""
        trials: list[SweepCell] = []
        for search in self.searches.values():
            if search.after is not None:  # its start is not known yet
                continue
            for _grid_point, cells in search.trials():
                trials += cells
        return trials

    def run(
        self, out: str | Path, progress: ProgressCallback | None = None, on: str = "", needs_loss: bool = False
    ) -> xr.Dataset:
        """Tune and train the runs that are not cached, and log warnings and failed runs.

        Parameters
        ----------
        out : path
            Folder of the sweep. A study replaces the default `FOLDER` with one of its own.
        progress : callable, optional
            Called with (merges done, merges, remark).
        on : str
            ``ray``, or empty for this machine.
        needs_loss : bool
            Whether to refuse a script that has no validation loss, before any run.

        Returns
        -------
        xarray.Dataset
            As from `workbench.sweep`. After Ctrl-C, its attribute ``interrupted`` is 1.

        Raises
        ------
        KeyboardInterrupt
            Ctrl-C came before any of the sweep's own runs had ended, so there is nothing to return.
        """
        self._check_runnable(on)
        self.prepare_corpus()
        for warning in self.list_warnings():
            logger.warning("%s", warning)

        if self.study and str(out) == FOLDER:
            out = Path(FOLDER).with_name(self.study.replace("/", "-"))
        folder = local_path(out, "out")
        _refuse_run_folder(folder)
        self._log_equal_training()
        self._log_remaining_work(folder, on)
        if self.study:
            self._write_study_file(folder)
        replaced_cells = self._find_replaced_cells(folder)

        trial_runs: TrainedCells = {}
        with closing(SweepCrew()) as crew:
            train_trials = partial(
                _train_trials, out=Path(out, TUNING), progress=progress, on=on, crew=crew, trial_runs=trial_runs
            )
            tuned = tune_sides(self.searches, train_trials)
            assert tuned is not None  # an interruption has raised

            cells = with_tuned_values(self.cells, tuned)
            runs, is_interrupted = train_all(cells, out, progress, on=on, needs_loss=needs_loss, crew=crew)
        if is_interrupted:
            _report_interruption(runs)
        if replaced_cells:
            mark_outdated(folder, specify_runs(replaced_cells, folder, on).values())
        _log_failures(runs)
        _log_bypassed_parts(runs)
        self._store_swept_values(runs, tuned)
        _warn_of_failed_parts(runs, trial_runs)
        return self._build_dataset(runs, tuned).assign_attrs({INTERRUPTED: int(is_interrupted)})

    def read_results(self, out: Path) -> xr.Dataset:
        """Return the dataset of `run` from what the folder ``out`` holds so far, with NaN for unfinished runs.

        Nothing is trained. If inputs of the stored runs have changed, the attribute `OUTDATED_BY` names them.
        """
        runs, tuned = self._read_runs(out)
        for earlier in self._list_earlier_plans():
            earlier_runs, earlier_tuned = earlier._read_runs(out)
            if _rate_match(earlier_runs) > _rate_match(runs):
                runs = earlier_runs
                tuned = earlier_tuned

        changed_names = outdated_by(runs)
        results = self._build_dataset(runs, tuned)
        if changed_names:
            return results.assign_attrs({OUTDATED_BY: changed_names})
        return results

    def check_cells(self) -> None:
        """Raise `ConfigError` for invalid faults, or if runs would ignore what the sweep varies or keeps fixed."""
        check_cells(self.cells, self.axes, self.spec)

    def list_warnings(self) -> list[str]:
        """Return the warnings that are known before training. Corpora that are not cached are tokenized for this."""
        setting_warnings = list_setting_warnings(self.cells, self.axes)
        return setting_warnings + list_corpus_warnings(self.cells)

    def prepare_corpus(self) -> None:
        """Write the corpus of the paper's studies into the cache, if these runs need it and it is not there yet."""
        folder = corpus_folder()
        if any(cell.config.data.path == str(folder) for cell in self.cells):
            write_corpus(DICTIONARY, folder)

    def _list_earlier_plans(self) -> list[SweepPlan]:
        """Return the other plans under which this sweep may have been stored, the newest first."""
        plans = [] if self.unequal is None else [self.unequal]
        released = self.released
        while released is not None:
            plans.append(released)
            released = released.released
        return [plan for plan in plans if (plan.cells, plan.searches) != (self.cells, self.searches)]

    def _find_replaced_cells(self, out: Path) -> list[SweepCell]:
        """Return the runs that an earlier release has stored in ``out`` for this sweep, if it planned other ones."""
        if not out.exists():
            return []
        cells = []
        tuned_otherwise = [self] if self.searches else []  # an earlier search has chosen other values
        for earlier in [*tuned_otherwise, *self._list_earlier_plans()]:
            runs, _tuned = earlier._read_runs(out)
            cells += [cell for cell, (_run_spec, result) in runs.items() if result is not None]
        return cells

    def _read_runs(self, out: Path) -> tuple[TrainedCells, dict[Side, TuningResult] | None]:
        """Return the stored runs with their tuned values, and those; None if no search has ended in this folder."""
        tuned = tune_sides(self.searches, partial(_read_stored_losses, out=out / TUNING))
        if tuned is None:
            tuned = read_stored_tuning(self.cells, out)
            if not tuned:  # the settings of the runs are unknown
                return {}, None
        untuned_sides = self.searches.keys() - tuned.keys()
        cells = with_tuned_values([cell for cell in self.cells if cell.place[:-1] not in untuned_sides], tuned)
        return stored_runs(specify_runs(cells, out)), tuned

    def _check_runnable(self, on: str) -> None:
        """Raise `ConfigError` for an unknown ``on``, an untrusted script or impossible runs, before workers start."""
        if on not in ("", "ray"):
            raise ConfigError(f"on = {on!r:.60} is unknown; allowed: 'ray', or leave it out to train locally")

        for cell in self.cells:
            prepare_command(cell.config.script)
        self.check_cells()

    def _log_equal_training(self) -> None:
        """Log each value that the sweep has given its runs so that they compare."""
        if self.unequal is None:
            return
        notes = []
        for cell, unequal_cell in zip(self.cells, self.unequal.cells, strict=True):
            for key in ("until.tokens", "until.seconds", "inner.max_grad_norm"):
                value = value_of(cell.config, key)
                if value != value_of(unequal_cell.config, key):
                    notes.append(f"to be trained alike, the runs have {key} = {value}")
        log_notes(logger, dict.fromkeys(notes), logging.INFO)

    def _log_remaining_work(self, out: Path, on: str) -> None:
        """Log the number of runs and tuning trials that are left to train, and their expected time."""
        pending_trials: list[SweepCell] = []

        def read_losses_if_cached(trials: list[SweepCell]) -> dict[SweepCell, float] | None:
            pending_trials.extend(find_uncached(trials, out / TUNING, on))
            if pending_trials:
                return None
            return _read_stored_losses(trials, out / TUNING, on)

        # Follow the tuning as far as the cache goes. If it is unfinished, all runs count as pending.
        tuned = tune_sides(self.searches, read_losses_if_cached)
        pending_runs = self.cells
        if tuned is not None:
            pending_runs = find_uncached(with_tuned_values(self.cells, tuned), out, on)
        if not pending_runs:
            return

        run_configs = [cell.config for cell in pending_runs]
        trial_configs = [cell.config for cell in pending_trials]
        logger.info("%s", workload_text(run_configs, trial_configs, on))

    def _write_study_file(self, out: Path) -> None:
        """Write a study's spec beside its runs, so that its page and its shared file have its question and figures."""
        path = out / SWEEP
        if foreign_files(path, is_file_of_study):
            message = f"the study would overwrite {path}, which is not a study's file; choose another folder (out)"
            raise ConfigError(message, code="conflict", key="out")

        out.mkdir(parents=True, exist_ok=True)
        try:
            write_private(path, spec_toml(self.spec).encode())
        except TypeError:  # TOML cannot hold a Python function; pages then read the runs alone
            path.unlink(missing_ok=True)

    def _build_dataset(self, runs: TrainedCells, tuned: Mapping[Side, TuningResult] | None) -> xr.Dataset:
        """Return the runs' results over the axes and seeds, with what the spec adds, such as published figures."""
        results = build_dataset(self.axes, self.seeds, runs, tuned)
        along = find_along(self.axes)
        if along is not None:
            results = add_point_results(results, along.key, self.cells, tuned or {})
        trials = tuple(len(tuning.trials) for tuning in (tuned or {}).values() if tuning.trials)
        trial_seeds = tuple(sorted({trial.config.seed for trial in self.first_trials}))
        record = replace(self.record, trials=trials, trial_seeds=trial_seeds)
        return annotate_runs(results, self.spec).assign_attrs(record.to_attrs())

    def _store_swept_values(self, runs: TrainedCells, tuned: Mapping[Side, TuningResult]) -> None:
        """Write into each ended run's folder what was swept and tuned, for `workbench.open_runs` and `compare`."""
        for cell, (run_spec, result) in runs.items():
            if result is None:
                continue

            side = cell.place[:-1]  # the index on each axis, without that of the seed
            swept_values = {axis.key: axis.values[index] for axis, index in zip(self.axes, side, strict=True)}
            tuning = tuned.get(side, TuningResult(values={}))
            place = SweepPlace(
                values=swept_values,
                seed=cell.config.seed,
                tuned=list(tuning.values),
                at_edge=list(tuning.at_edge),
            )
            with suppress(OSError):  # a folder that cannot be written still serves its cached results
                write_place(Path(run_spec.folder), place, self._locate_point(cell), tuning.error)

    def _locate_point(self, cell: SweepCell) -> SweepPoint | None:
        along = find_along(self.axes)
        if along is None:
            return None
        positions = {axis.key: index for axis, index in zip(self.axes, cell.place[:-1], strict=True)}
        return SweepPoint(key=along.key, positions=positions, parameter_count=cell.parameter_count)


def _rate_match(runs: TrainedCells) -> tuple[int, bool]:
    """Return how well a plan fits a folder: the number of its ended runs, and whether these have its settings."""
    ended_count = sum(result is not None for _run_spec, result in runs.values())
    return ended_count, bool(ended_count) and CONFIG not in outdated_by(runs)


def _refuse_run_folder(out: Path) -> None:
    """Raise `ConfigError` if ``out`` is the folder of a single run, unless an earlier release began a sweep there."""
    if not holds_run(out):
        return
    has_sweep_results = any(map(has_result, out.iterdir()))
    if has_sweep_results:
        return

    suggestion = typed(free_name(out.resolve()))
    message = f"{out} already holds a run; give the sweep a folder of its own, for example --out {suggestion}"
    raise ConfigError(message, code="conflict", key="out")


def _train_trials(
    trials: list[SweepCell],
    out: Path,
    progress: ProgressCallback | None,
    on: str,
    crew: SweepCrew,
    trial_runs: TrainedCells,
) -> dict[SweepCell, float] | None:
    """Train tuning trials in ``out``, and return their validation losses; Ctrl-C raises `KeyboardInterrupt`.

    They are added to ``trial_runs``.
    """
    runs, is_interrupted = train_all(trials, out, progress, on=on, needs_loss=True, crew=crew, keeps_tapes=False)
    if is_interrupted:  # also if these have all ended, or the next round would begin
        raise KeyboardInterrupt(INTERRUPTION)
    _log_failures(runs, expected_outcome=DIVERGED)  # a search does try learning rates that are too high
    trial_runs.update(runs)
    return _collect_losses(runs)


def _report_interruption(runs: TrainedCells) -> None:
    """Warn that Ctrl-C has left runs untrained; raise `KeyboardInterrupt` if that is all of them."""
    ended_count = sum(result is not None for _run_spec, result in runs.values())
    if not ended_count:
        raise KeyboardInterrupt(INTERRUPTION)
    logger.warning("only %d of %d runs had ended when the sweep was interrupted", ended_count, len(runs))


def _read_stored_losses(cells: list[SweepCell], out: Path, on: str = "") -> dict[SweepCell, float] | None:
    """Return the validation losses that the folder ``out`` holds for some runs; None if any has not ended."""
    run_specs = specify_runs(cells, out, on)
    return _collect_losses(stored_runs(run_specs))


def _collect_losses(runs: TrainedCells) -> dict[SweepCell, float] | None:
    """Return the validation loss of each run, which is NaN for a failed one; None if any run has not ended."""
    losses = {}
    for cell, (_run_spec, result) in runs.items():
        if result is None:
            return None
        losses[cell] = number(result, "val_loss")
    return losses


def _log_failures(runs: TrainedCells, expected_outcome: str | None = None) -> None:
    """Warn of each run that failed, except for those with the expected outcome."""
    for cell, (_run_spec, result) in runs.items():
        if result is None or "lost" not in result:  # that key holds the error message of a failed run
            continue
        if outcome_of(result) != expected_outcome:
            logger.warning("%s, seed %s: %s", cell.name, cell.config.seed, result["lost"], extra=NO_PREFIX)


def _warn_of_failed_parts(runs: TrainedCells, trial_runs: TrainedCells) -> None:
    """Warn once of each distinct failure of a part in a sweep's runs and tuning trials, whether new or cached."""
    failures_by_id: dict[str, list[tuple[str, Path]]] = {}
    for run_spec, result in (*runs.values(), *trial_runs.values()):
        if result is None:
            continue
        folder = Path(run_spec.folder)
        lines = list(read_tracebacks(folder)) or result.get("part_failures", "").splitlines()  # if its log is gone
        for line in lines:
            failures_by_id.setdefault(identify_failure(line), []).append((line, folder))

    warner = FailureWarner()
    for failures in failures_by_id.values():
        line, folder = failures[0]
        extent = f"It failed in {plural(len(failures), 'run')} of the sweep, first in {folder}"
        warner.warn_of_part(line, extent, partial(find_traceback, line, folder))


def _log_bypassed_parts(runs: TrainedCells) -> None:
    """Warn once of each set of parts that the statistics of some run bypass. Only its header tells if it has any."""
    warnings = []
    for cell, (run_spec, result) in runs.items():
        if result is None or not cell.has_first_seed:
            continue
        header = read_run_header(Path(run_spec.folder))
        tensors = (header.get("manifest") or {}).values()
        if any(tensor["kind"] == STATISTIC for tensor in tensors):
            config = from_toml(header["config"])  # its own, since a script's tensors decide the number of fragments
            warnings += describe_changed_parts(header, config, flatten(config))
    log_notes(logger, dict.fromkeys(warnings), logging.WARNING)
