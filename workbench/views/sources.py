"""Sources of figures, and the data read from them."""

from __future__ import annotations

import re
from collections.abc import Callable, Mapping, Sequence
from os import PathLike, fspath
from pathlib import Path
from typing import Any, NamedTuple

import numpy as np
import xarray as xr

from workbench.analysis import ACCESSORS
from workbench.analysis.metrics.contribution_staleness import summarize_learners
from workbench.analysis.metrics.faults import fault_spans
from workbench.analysis.metrics.incidents import settings_changed
from workbench.analysis.run_sets.dataset import open_runs
from workbench.analysis.run_sets.figures import RUN_RECORD
from workbench.analysis.run_sets.saved import is_saved
from workbench.analysis.tables import NS, Array, Tables, tables_of
from workbench.errors import ConfigError
from workbench.protocol.records import SYNCER
from workbench.tape import open_tape
from workbench.utils.formatting import printable
from workbench.views import tape_text
from workbench.views.staleness_text import format_staleness
from workbench.views.status import fault_name

LoadedSource = xr.DataTree | xr.Dataset | Tables
"""A tape, a Dataset of an analysis, or tables."""
FigureSource = Any
"""`LoadedSource`, the folder of a run, or an object with a ``tape``: a run, a counterfactual."""


class EventBand(NamedTuple):
    """A fault that acted, or a change of settings.

    process: its target, by process number
    kind: ``kill``, ``nan``, …, or `SETTING`
    name: ``kill L1``, ``merge = mean``
    start_s, end_s: from the start of training [s]; a fault lasts until its target is back in merges
    acted_until_s: the end of its injection, if that is known
    """

    process: int
    kind: str
    name: str
    start_s: float
    end_s: float
    acted_until_s: float = np.inf


def load_source(source: FigureSource) -> LoadedSource:
    """Open a run folder, or the tape of an object that has one. Raises ConfigError: the object cannot be drawn;
    TapeError: there is no tape.
    """
    source = open_if_study(source)
    if isinstance(source, xr.Dataset) and "run" in source:
        return load_source(_only_run(source["run"]))
    if isinstance(source, LoadedSource):
        return source
    if hasattr(source, "tape"):
        tape: xr.DataTree = source.tape
        return tape
    if isinstance(source, str | PathLike):
        return open_tape(Path(fspath(source)))
    raise ConfigError(f"a {type(source).__name__} cannot be drawn; give a tape, a run folder or a run")


def open_if_study(source: FigureSource) -> FigureSource:
    """Return a saved study, or one without the variable ``run``, as `open_runs` does; any other source as it is."""
    lacks_folders = isinstance(source, xr.Dataset) and RUN_RECORD in source and "run" not in source
    return open_runs(source) if lacks_folders or is_saved(source) else source


def _only_run(folders: xr.DataArray) -> str:
    """Return the folder of the one run that is selected from a sweep, or from `workbench.open_runs`."""
    if folders.size != 1:
        first = {str(dim): folders[dim].values.tolist()[0] for dim in folders.dims if folders.sizes[dim] > 1}
        raise ConfigError(f"this figure draws one run, not {folders.size}; select it, as in runs.sel({first})")
    if not folders.item():
        raise ConfigError("this figure is drawn from a tape, and no run folder has the selected settings and seed")
    return str(folders.item())


def several(source: FigureSource) -> dict[str, LoadedSource]:
    """Return one or more sources by name, from a mapping, a sequence or a single one."""
    if isinstance(source, Mapping) and not isinstance(source, LoadedSource):  # trees and tables are mappings too
        return {plain_name(name): load_source(run) for name, run in source.items()}
    if is_list(source):
        by_name: dict[str, LoadedSource] = {}
        for run in map(load_source, source):
            name = _name(run)
            by_name[name if name not in by_name else f"{name} ({len(by_name) + 1})"] = run
        return by_name
    single = load_source(source)
    return {_name(single): single}


def is_list(source: FigureSource) -> bool:
    """Return whether a source is a sequence of runs; a run may itself be a named tuple."""
    return isinstance(source, Sequence) and not isinstance(source, str) and not hasattr(type(source), "tape")


def _name(source: LoadedSource) -> str:
    return plain_name(source.name) if isinstance(source, xr.DataTree) and source.name else "run"


def plain_name(name: Any) -> str:
    """Return a name without signs of mathematics, for which a page would load a typesetter."""
    text = re.sub(r"\S+", lambda word: printable(word[0]), str(name))  # HoloViews fails on control characters
    return re.sub(r"\\+(?=[\[(])", "", re.sub(r"\$(?=\$)", "$ ", text))


def dataset(source: LoadedSource, analysis: str, *needed: str, **options: Any) -> xr.Dataset:
    """Return the Dataset that a figure draws: the source itself, or the analysis of that name. Raises ConfigError: a
    Dataset of another analysis.
    """
    if not isinstance(source, xr.Dataset):
        dataset: xr.Dataset = ACCESSORS[analysis](source, **options)
        return dataset
    missing = [name for name in needed if name not in source]
    if missing:
        has = ", ".join(map(str, source.data_vars)) or "nothing"
        raise ConfigError(f"the Dataset has no {', '.join(missing)}, only {has}; expected one of tape.wb.{analysis}()")
    return source


def find_absences(source: LoadedSource) -> dict[int, str]:
    """Return the learners whose work does not arrive, with that in words; a Dataset knows of none."""
    if isinstance(source, xr.Dataset):
        return {}
    rows = summarize_learners(tables_of(source))
    return {row["learner"]: format_staleness(row) for row in rows if row["absent_since_s"] is not None}


def tables(source: FigureSource, figure: str) -> Tables:
    """Return the tables of a source. Raises ConfigError: it is a Dataset, which has none."""
    given = load_source(source)
    if isinstance(given, xr.Dataset):
        raise ConfigError(f"{figure} is drawn from a whole tape, not from a Dataset; type wb.views.{figure}(tape)")
    return tables_of(given)


def span_s(source: LoadedSource) -> tuple[float, float] | None:
    """Return the time from the start of training (0) to the end of the run [s]; None for a Dataset."""
    if isinstance(source, xr.Dataset):
        return None
    began, closed = tables_of(source).span_ns
    return 0.0, (closed - began) * NS


def bands(source: LoadedSource) -> list[EventBand]:
    """Return the faults that acted, each until its target is back in merges, in order of time; none for a Dataset."""
    if isinstance(source, xr.Dataset):
        return []
    run_tables = tables_of(source)
    return [
        EventBand(
            span.process,
            span.kind,
            fault_name(span.kind, span.process),
            float(run_tables.since_began(span.start_ns)),
            float(run_tables.since_began(span.end_ns)),
            float(run_tables.since_began(span.injection_end_ns)),
        )
        for span in fault_spans(run_tables)
    ]


def marks(source: LoadedSource) -> list[EventBand]:
    """Return the faults that acted and the changes of settings, in order of time; none for a Dataset."""
    if isinstance(source, xr.Dataset):
        return []
    changes = [
        EventBand(SYNCER, SETTING, tape_text.change(row), row["time_s"], row["time_s"])
        for row in settings_changed(tables_of(source))
    ]
    return sorted([*bands(source), *changes], key=lambda band: band.start_s)


def placed(injected: Sequence[EventBand], place: Callable[[Array], Array]) -> list[EventBand]:
    """Return bands on another axis: ``place`` takes times [s from the start of training] to places."""
    times_s = np.array([(band.start_s, band.end_s, min(band.acted_until_s, band.end_s)) for band in injected])
    moved = np.asarray(place(times_s), float).tolist() if len(injected) else []
    return [EventBand(band.process, band.kind, band.name, *at) for band, at in zip(injected, moved, strict=True)]


SETTING = "setting"
"""Kind of a `EventBand` that is a change of settings."""


def rounds_at(source: LoadedSource, time_s: Array) -> Array:
    """Return the round of the newest merge at each time, -1 before the first."""
    run_tables = tables_of(source)  # type: ignore[arg-type]
    times = merged_s(run_tables)
    rounds = run_tables["merges"]["round"]
    reached = np.r_[-1, np.maximum.accumulate(rounds)] if len(times) else np.array([-1])
    return np.asarray(reached[np.searchsorted(times, time_s, "right")])


def merged_s(source: Tables) -> Array:
    """Return the time of each merge [s from the start of training], (merge,)."""
    return np.asarray(source.since_began(source["events"]["time_ns"][source["merges"]["event"]]))
