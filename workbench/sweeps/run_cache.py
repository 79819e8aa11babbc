"""A sweep's folder as a cache of runs: finished ones are read, and only the others are trained."""

import logging
from collections.abc import Callable, Iterable, Mapping, Sequence
from contextlib import ExitStack, closing
from pathlib import Path

from workbench.analysis.run_sets.sweep_files import (
    CRASHED,
    FINISHED,
    RESULT,
    outcome_of,
    read_inputs,
)
from workbench.config.capabilities import steps_in_process
from workbench.protocol.divergence import DIVERGED
from workbench.sweeps.dispatch import SweepCrew, train_runs
from workbench.sweeps.inputs import identities_of
from workbench.sweeps.outdated import forget_outputs, mark_outdated
from workbench.sweeps.results import TrainedCells
from workbench.sweeps.run_result import SweepRunResult
from workbench.sweeps.starts import SharedStarts
from workbench.sweeps.training import (
    RunSpec,
    SweepCell,
    order_of,
    result_of,
)
from workbench.tape.validity import changed_inputs, outdated_text, refuse_mixed
from workbench.utils.ownership import remove_own
from workbench.utils.paths import local_path
from workbench.utils.progress import ProgressCallback
from workbench.utils.run_layout import BULK_LAYOUT

logger = logging.getLogger(__name__)


def specify_runs(cells: Sequence[SweepCell], out: str | Path, on: str = "") -> dict[SweepCell, RunSpec]:
    """Return for each cell the spec from which a worker trains it, which includes the run's folder.

    Parameters
    ----------
    cells : sequence of SweepCell
        Runs of a sweep.
    out : path
        Folder of the sweep.
    on : str
        ``ray``, or empty for this machine. The kind of device there is part of a run's identity.
    """
    identities = identities_of((cell.config for cell in cells), on)
    run_specs = {}
    for cell in cells:
        run_specs[cell] = order_of(cell, local_path(out, "out"), identities[cell.config])
    return run_specs


def find_uncached(cells: Sequence[SweepCell], out: Path, on: str = "") -> list[SweepCell]:
    """Return the cells that a sweep would train: those that have no valid result in its folder, or that crashed.

    Parameters
    ----------
    cells, out, on
        As for `specify_runs`.
    """
    uncached_cells = []
    for cell, run_spec in specify_runs(cells, out, on).items():
        result = result_of(run_spec)
        if result is None or outcome_of(result) == CRASHED:
            uncached_cells.append(cell)
    return uncached_cells


def train_all(
    cells: Sequence[SweepCell],
    out: str | Path,
    progress: ProgressCallback | None = None,
    keep: Callable[[SweepCell, SweepRunResult], None] = lambda cell, result: None,
    on: str = "",
    needs_loss: bool = False,
    crew: SweepCrew | None = None,
    keeps_tapes: bool = True,
) -> tuple[TrainedCells, bool]:
    """Read the cached results of some runs, and train the others in their order.

    Parameters
    ----------
    cells : sequence of SweepCell
        The runs.
    out : path
        Folder of the sweep, with a folder for each run.
    progress : callable, optional
        As for `workbench.sweep`.
    keep : callable
        Called with each cell and its result as soon as that is known, unless the run crashed.
    on : str
        ``ray``, or empty for all cores of this machine.
    needs_loss : bool
        Whether to refuse a script that has no validation loss, before any run.
    crew : SweepCrew, optional
        Shared by all calls of one sweep, which closes it.
    keeps_tapes : bool
        Whether a run keeps more than its result. One that has failed, except by diverging, always does.

    Returns
    -------
    runs : TrainedCells
        The spec and the result of each cell. The result is None if the run has not ended.
    is_interrupted : bool
        Whether Ctrl-C ended the training.
    """
    run_specs = {cell: spec._replace(keeps_tape=keeps_tapes) for cell, spec in specify_runs(cells, out, on).items()}
    cell_by_spec = {run_spec: cell for cell, run_spec in run_specs.items()}
    results: dict[RunSpec, SweepRunResult] = {}
    starts = SharedStarts()

    def collect_result(run_spec: RunSpec, result: SweepRunResult) -> None:
        cell = cell_by_spec[run_spec]
        starts.check(cell.config, Path(run_spec.folder))  # refuses runs of a script that resumed from different states
        results[run_spec] = result
        if outcome_of(result) != CRASHED:
            keep(cell, result)

    def collect_new_result(run_spec: RunSpec, result: SweepRunResult) -> None:
        collect_result(run_spec, result)
        if not keeps_tapes and outcome_of(result) in (FINISHED, DIVERGED):
            remove_own(Path(run_spec.folder), BULK_LAYOUT)

    pending = {}
    for run_spec, cell in cell_by_spec.items():
        cached_result = result_of(run_spec)
        if cached_result is None:
            pending[run_spec] = cell
        elif outcome_of(cached_result) == CRASHED:
            Path(run_spec.folder, RESULT).unlink()  # it is tried again, and must not count as done meanwhile
            pending[run_spec] = cell
        else:
            collect_result(run_spec, cached_result)

    is_interrupted = False
    if pending:
        with ExitStack() as stack:
            crew = crew or stack.enter_context(closing(SweepCrew()))
            is_interrupted = train_runs(pending, collect_new_result, progress, bool(on), needs_loss, crew)

    _forget_script_outputs(results, cell_by_spec)
    mark_outdated(local_path(out, "out"), results)
    _check_recorded_inputs(results)

    runs = {cell: (run_spec, results.get(run_spec)) for cell, run_spec in run_specs.items()}
    return runs, is_interrupted


def _forget_script_outputs(
    results: Mapping[RunSpec, SweepRunResult], cell_by_spec: Mapping[RunSpec, SweepCell]
) -> None:
    """Remove a script's output files from the recorded inputs of its failed runs, which ended before writing them."""
    script_results = {}
    for run_spec, result in results.items():
        if not steps_in_process(cell_by_spec[run_spec].config):
            script_results[run_spec] = result
    forget_outputs(script_results)


def _check_recorded_inputs(run_specs: Iterable[RunSpec]) -> None:
    """Raise `ConfigError` if ended runs used different versions of an input; warn if an input has changed since."""
    inputs_by_spec = {run_spec: read_inputs(Path(run_spec.folder)) for run_spec in run_specs}
    refuse_mixed(inputs for inputs in inputs_by_spec.values() if inputs)

    changed_names: list[str] = []
    for run_spec, recorded_inputs in inputs_by_spec.items():
        changed_names += changed_inputs(recorded_inputs, run_spec.inputs)
    if changed_names:
        logger.warning("%s", outdated_text(changed_names))
