"""`open_runs`: many runs as one Dataset, with the settings that differ and the seed as dimensions."""

from __future__ import annotations

import logging
import math
import numbers
from collections import Counter
from collections.abc import Collection, Iterable, Mapping, Sequence
from pathlib import Path
from typing import Any

import numpy as np
import xarray as xr

from workbench.analysis.compare.injected_faults import (
    with_injected_faults,
)
from workbench.analysis.run_sets.curves import curves_of
from workbench.analysis.run_sets.figures import MISNAMED, TEXTS, VARIABLES, attributes_of, number
from workbench.analysis.run_sets.finding import RunSource, folder_in, runs_in
from workbench.analysis.run_sets.grid import RUN, SWEPT, RunLayout, layout_of, rows_of
from workbench.analysis.run_sets.logged import summaries_of
from workbench.analysis.run_sets.padded_tables import TABLES, padded, table_of
from workbench.analysis.run_sets.reading import read_record
from workbench.analysis.run_sets.records import MISSING, UNREADABLE, RunRecord, differences_of_inputs, record_of
from workbench.analysis.run_sets.sweep_files import FINISHED, RECORD, SweepPlace, read_inputs, read_place
from workbench.analysis.tables import on_one_validation_set, opened
from workbench.config.learning_rates import untuned_of
from workbench.config.validate import idle_notes
from workbench.errors import ConfigError
from workbench.tape import TapeError, run_files
from workbench.training.validity import inputs_text, mixed_inputs
from workbench.utils.progress import QUIET_S, reporting

logger = logging.getLogger(__name__)

NO_RUN = RunRecord(MISSING, "no run has these settings and this seed")
NAMED_MAX = 5
"""Most runs that one warning names."""


def open_runs(source: Any, *, reach: float | Iterable[float] | None = None, table: str | None = None) -> xr.Dataset:
    """Open many runs as one Dataset, whose dimensions are the settings that differ and ``seed``.

    Settings that follow from those are coordinates. Runs that form no grid lie along one dimension, ``run``. Nothing is
    extrapolated: a curve is NaN after its run's last evaluation. All numbers of a missing or failed run are NaN;
    ``outcome`` and ``failure`` say why. A warning and ``incomparable`` name the runs that have another corpus,
    tokenizer or validation set than most.

    Parameters
    ----------
    source : path, glob, xarray.Dataset, or a list of paths, globs, tapes, runs and what-ifs
        A path is a run or a folder of runs, such as that of a sweep. A Dataset is the result of `workbench.sweep`, or
        a selection of it; its dimensions are kept.
    reach : float or sequence of float, optional
        Validation losses to reach [nats]; by default every tenth that some run passed.
    table : str, optional
        Return this table of every run in place of figures and curves, along ``row`` and padded with NaN: ``steps``,
        ``folds``, ``contributions``, ``merges``, ``evals``, ``efficiency``, ``staleness`` or ``usefulness``. The
        table ``staleness_by_learner`` lies along ``learner``.

    Returns
    -------
    xarray.Dataset
        Final figures such as ``val_loss``, ``tokens`` and ``goodput``; ``loss_by_tokens`` along ``tokens_processed``
        and ``loss_by_time`` along ``time_s`` [s]; ``tokens_to_loss`` and ``time_to_loss`` [s] along ``target_loss``,
        NaN where it was not reached; the folder of each ``run``. Each logged scalar adds ``NAME``, ``NAME_by_tokens``
        and ``NAME_by_time``; ``NAME`` is the last value of a validation metric, and else the mean over the run.

    Raises
    ------
    ConfigError
        The source names no run, as a glob without a match; or ``reach`` or ``table`` is not possible.
    TapeError
        None of the folders holds a tape.

    Notes
    -----
    A folder gives all runs directly in that folder, of all sweeps that used it, except outdated ones. Runs form a grid
    if no two have the same settings and seed, and if they fill over half of it. Otherwise you can still get a verdict
    on a selection that forms a grid, as in ``wb.verdict(runs.sel(run=runs["learners"] == 4))``. Dimensions are named by
    a setting's stored key, and ``method`` and ``chaos`` count as settings. If several settings only change together,
    one of them is the dimension, and a verdict names the others in the caveat ``confounded``. A setting that changed
    during a run is labelled with its history, as in ``rda, mean from round 20``. If a column of a ``table`` has the
    same name as a setting that differs between the runs, it is prefixed with the table's name, as in
    ``contributions_merge``.

    The points of the token and time axes are the evaluations of all runs, thinned to 500. Between two evaluations of a
    run, the logarithm of its loss is interpolated. After ``workbench evaluate --like``, the losses on the shared
    validation set are used.

    Logged values from training are averaged into at most 100 points, and their mean skips NaN. A validation metric gets
    the checks of the validation loss, and is cut at the same point. The first 256 elements of a dict or array count as
    scalars, named ``NAME[key]`` or ``NAME[0,1]``. A name that a result or a setting already has gets a trailing ``_``,
    and a ``/`` becomes a ``.``. Values that a return to a checkpoint discarded are left out.

    The first call reads a third of each tape's columns, and its results are cached in ``~/.cache/workbench`` until the
    run changes. A sweep stores the same results beside each tape, so its curves still open after the tapes are deleted.

    Examples
    --------
    >>> runs = wb.open_runs("runs/sweep")  # doctest: +SKIP
    >>> runs["loss_by_tokens"].mean("seed", skipna=False).plot(hue="merge")  # doctest: +SKIP
    >>> print(wb.verdict(runs.sel(target_loss=2.5), "tokens_to_loss"))  # doctest: +SKIP
    """
    targets = _targets(reach)
    if table not in (None, *TABLES):
        raise ConfigError(f"table = {table!r:.60} is unknown; allowed: {', '.join(TABLES)}")
    is_sweep = isinstance(source, xr.Dataset) and RUN in source
    if is_sweep:
        runs, layout = _layout_of_sweep(source)
        records = _read(runs)
    else:
        runs = runs_in(source)
        records = _read(runs)
        _refuse_if_none_opens(runs, records)
    records = _on_one_validation_set(runs, records)
    places = [read_place(folder_in(run)) for run in runs.values()]
    if not is_sweep:
        rows, swept = rows_of(_settings(list(runs.values()), records), places)
        layout = layout_of(list(runs), rows, swept)
    unit = " or ".join(dict.fromkeys(record.unit for record in records if record.unit)) or "nats"
    results = _results(list(runs), records, places, layout, unit)
    if is_sweep:
        results = _with_results_of_sweep(results, source)
    elif swept:
        results.attrs[SWEPT] = " ".join(swept)
    _warn(list(runs), records, quiet_about=set() if not is_sweep else _untrained(source))
    folders = filter(None, map(folder_in, runs.values()))
    if mixed := mixed_inputs(read_inputs(folder) for folder in folders if (folder / RECORD).exists()):
        logger.warning("these runs were trained with different inputs: %s", inputs_text(mixed))
    if table is None:
        return results.assign(curves_of(records, layout, targets, unit))
    tables = [
        table_of(opened(run), table) if record.figures else None
        for run, record in zip(runs.values(), records, strict=True)
    ]
    endings = results[[RUN, "outcome", "failure", "incomparable"]]
    return endings.assign(padded(tables, table, layout, list(map(str, endings.variables))))


def _settings(runs: Sequence[RunSource], records: Sequence[RunRecord]) -> list[dict[str, Any] | None]:
    def open_run(position: int) -> xr.DataTree | None:
        try:
            return opened(runs[position])
        except TapeError:  # a sweep keeps the record of a run whose tape was removed
            return None

    return with_injected_faults([record.settings for record in records], open_run)


def _targets(reach: Any) -> list[float] | None:
    if reach is None:
        return None
    targets = list(reach) if isinstance(reach, Iterable) else [reach]
    if not all(isinstance(target, numbers.Real) and math.isfinite(target) for target in targets):
        raise ConfigError(f"reach = {reach!r:.60} is not possible; allowed: validation losses, as in [2.5, 2.0]")
    return [float(target) for target in targets]


def _layout_of_sweep(sweep: xr.Dataset) -> tuple[dict[str, RunSource], RunLayout]:
    folders = sweep[RUN]
    cells = [folder if isinstance(folder, str) else "" for folder in folders.values.ravel().tolist()]
    positions = {folder: position for position, folder in enumerate(dict.fromkeys(filter(None, cells)))}
    index = np.array([positions.get(folder, -1) for folder in cells], int).reshape(folders.shape)
    coords = {str(name): coordinate.variable for name, coordinate in folders.coords.items()}
    return {folder: Path(folder) for folder in positions}, RunLayout(tuple(map(str, folders.dims)), coords, index)


def _read(runs: Mapping[str, RunSource]) -> list[RunRecord]:
    records: list[RunRecord] = []
    with reporting("runs", None, QUIET_S) as report:
        for run in runs.values():
            records.append(read_record(run))
            report(len(records), len(runs), "")
    return records


def _refuse_if_none_opens(names: Collection[str], records: Sequence[RunRecord]) -> None:
    if all(record.outcome in (MISSING, UNREADABLE) for record in records):
        others = f" (nor does any of the other {len(records) - 1})" if len(records) > 1 else ""
        raise TapeError(f"{next(iter(names))} does not open as a run{others}: {records[0].failure}")


def _on_one_validation_set(runs: Mapping[str, RunSource], records: list[RunRecord]) -> list[RunRecord]:
    """Use the evaluations of ``workbench evaluate --like``, if they put all runs on one validation set."""
    measured = {position: run for position, run in enumerate(runs.values()) if records[position].curve}
    if len({records[position].validation_set for position in measured}) < 2:
        return records
    if not any(folder and (folder / run_files.FILE).exists() for folder in map(folder_in, measured.values())):
        return records
    tapes = dict(zip(measured, on_one_validation_set([opened(run) for run in measured.values()]), strict=True))
    return [record_of(tapes[position]) if position in tapes else record for position, record in enumerate(records)]


def _incomparable(records: Sequence[RunRecord]) -> list[str]:
    """Return for each run how its inputs differ from those of most runs."""
    counts = Counter(tuple(record.inputs.items()) for record in records if record.inputs)
    if not counts:
        return [""] * len(records)
    inputs = dict(counts.most_common(1)[0][0])
    usual = next(record for record in records if record.inputs == inputs)
    return [differences_of_inputs(record, usual) for record in records]


def texts_of(record: RunRecord, place: SweepPlace | None, varied: Iterable[str]) -> dict[str, str]:
    """Return the `TEXTS` of a run that do not depend on other runs; ``varied`` are the settings that differ."""
    settings, tuned = record.settings, place.tuned if place else []
    idle = [note for key in varied for note in idle_notes(settings, [key], settings["clock"])] if settings else []
    return {
        "outcome": record.outcome,
        "failure": record.failure,
        "validation_set": record.validation_set,
        "no_effect": "\n".join(idle),
        "emulated": "\n".join(record.emulated),
        "untuned": untuned_of(record.learning_rates, tuned),
        "at_edge": " ".join(place.at_edge if place else []),
        "too_short": record.too_short,
        "part_failures": record.part_failures,
        "exclusions": record.exclusions,
    }


def _results(
    names: Sequence[str],
    records: Sequence[RunRecord],
    places: Sequence[SweepPlace | None],
    layout: RunLayout,
    unit: str,
) -> xr.Dataset:
    """Return the final figures and the texts of all runs."""
    variables: dict[str, Any] = {}
    for name in VARIABLES:
        if name not in MISNAMED:
            column = layout.spread([number(record.figures, name) for record in records], math.nan)
            variables[name] = (
                layout.dims,
                column,
                attributes_of(name) | ({"units": unit} if name == "val_loss" else {}),
            )
    varied = [key for key in layout.coords if key in layout.dims or layout.dims == (RUN,)]
    rows = [
        {RUN: name, **texts_of(record, place, varied), "incomparable": difference}
        for name, record, place, difference in zip(names, records, places, _incomparable(records), strict=True)
    ]
    empty = texts_of(NO_RUN, None, ())
    for name, about in TEXTS.items():
        if name not in layout.coords:
            column = layout.spread([row[name] for row in rows], empty.get(name, ""))
            variables[name] = (layout.dims, column, {"long_name": about})
    return xr.Dataset(variables | summaries_of([record.logged for record in records], layout), layout.coords)


def _untrained(sweep: xr.Dataset) -> set[str]:
    """Return the folders of the runs that a sweep has yet to train."""
    if "outcome" not in sweep:
        return set()
    return set(sweep[RUN].values[sweep["outcome"].isin(["", MISSING]).values].tolist())


def _with_results_of_sweep(results: xr.Dataset, sweep: xr.Dataset) -> xr.Dataset:
    """Add what only the sweep knows: how it tuned, and the figures of runs whose folders are gone."""
    dims = set(results["outcome"].dims)
    is_gone = results["outcome"].isin([MISSING, UNREADABLE]) & ~results[RUN].isin(["", *_untrained(sweep)])
    is_any_gone = bool(is_gone.any())
    columns = {}
    for name, column in sweep.data_vars.items():
        if name in MISNAMED or not set(column.dims) <= dims:
            continue
        if name not in results or name in ("untuned", "at_edge", "no_effect"):
            columns[name] = column
        elif name != "failure":
            attrs = column.attrs | results[name].attrs
            known = results[name].where(~is_gone, column) if is_any_gone else results[name]
            columns[name] = known.assign_attrs(attrs)
    combined = results.assign(columns).assign_attrs(sweep.attrs)
    has_lost_curve = is_gone & (combined["outcome"] == FINISHED)
    failure = results["failure"].where(~is_gone, sweep.get("failure", ""))
    failure = failure.where(~has_lost_curve, "its curves are unknown: the folder does not open")
    combined["failure"] = failure.where(combined["outcome"] != MISSING, "not trained yet")
    return combined


def _warn(names: Sequence[str], records: Sequence[RunRecord], quiet_about: Collection[str]) -> None:
    by_problem: dict[str, list[str]] = {}
    for name, record, difference in zip(names, records, _incomparable(records), strict=True):
        if difference:
            by_problem.setdefault(f"cannot be compared with the other runs: {difference}", []).append(name)
        elif record.outcome in (MISSING, UNREADABLE) and name not in quiet_about:
            by_problem.setdefault(f"cannot be read: {record.failure}", []).append(name)
    for problem, runs in by_problem.items():
        more = f" and {len(runs) - NAMED_MAX} more" if len(runs) > NAMED_MAX else ""
        logger.warning("%s%s %s", ", ".join(runs[:NAMED_MAX]), more, problem)
