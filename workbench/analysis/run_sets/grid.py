"""The place of each run: on a grid of the settings that differ and the seed, or else in a row of runs."""

import math
from collections.abc import Collection, Mapping, Sequence
from typing import Any, NamedTuple

import numpy as np
import xarray as xr

from workbench.analysis.compare.settings import SEEDS, choose_naming_settings, drop_ignored, infer_methods
from workbench.analysis.run_sets.labels import are_numbers, coordinate, labels_of
from workbench.analysis.run_sets.sweep_files import SweepPlace
from workbench.config.keys import COMMAND, METHOD
from workbench.config.placeholders import STEPS
from workbench.errors import ConfigError
from workbench.utils.array_type import Array

SEED = "seed"
RUN = "run"
SWEPT = "swept_keys"
"""Attribute of runs from the folders of a sweep: the keys that it varied, with spaces between."""
DERIVED = (
    "rounds",
    "eval_every",
    "first_round",
    "checkpoint_every",
    "inner.decay_steps",
    STEPS,
    "inner.learning_rate",
    "outer_learning_rate",
)
"""Settings that often follow from others, by a budget or by tuning; the others are preferred as dimensions."""
INCIDENTAL = ("preset", "machine.")
"""Prefixes of settings that become dimensions only if nothing else tells runs apart."""
FITTED = ("inner.decay_steps", "inner.warmup_steps", STEPS, "eval_every")
"""Settings that a sweep may fit to the outages of each seed, or to the values that it had when a seed was added."""
BUILT_IN = "built-in trainer"
"""Label of a run without a script, among runs with one."""
FILLED_MIN = 0.5
"""Runs form a grid if they fill more than this share of it."""

Row = Mapping[str, Any]
"""The known settings of a run that differ between runs, and its seed."""


class RunLayout(NamedTuple):
    """Dimensions and coordinates of a set of runs; ``cells`` has the number of each cell's run, -1 if it has none."""

    dims: tuple[str, ...]
    coords: dict[str, Any]
    cells: Array

    def spread(self, values: Sequence[Any], fill: Any) -> Array:
        """Return one value of each run, with ``fill`` in cells without a run; values may be arrays like ``fill``."""
        return np.asarray(np.array([*values, fill])[self.cells])


def rows_of(
    settings: Sequence[dict[str, Any] | None], places: Sequence[SweepPlace | None]
) -> tuple[list[Row], list[str]]:
    """Return the settings that differ, for each run, and the keys that a sweep gave all of them."""
    known = [run for run in drop_ignored(settings) if run is not None]
    keys = dict.fromkeys(key for run in known for key in run)
    columns = {key: [_hashable(run.get(key)) for run in known] for key in keys}
    columns = {key: values for key, values in columns.items() if len(set(values)) > 1 or key == SEED}
    methods = infer_methods([run for run in settings if run is not None])
    if METHOD in (named := choose_naming_settings(columns, methods)):
        columns = {METHOD: named[METHOD], **columns}
    if None in columns.get(COMMAND, ()):  # it comes first, since much else follows from having a script
        commands = [command or BUILT_IN for command in columns.pop(COMMAND)]
        columns = {COMMAND: commands, **columns}
    known_rows = iter([{key: values[number] for key, values in columns.items()} for number in range(len(known))])
    rows = [{} if run is None else next(known_rows) for run in settings]
    in_sweep = [place for place in places if place is not None]
    if len(in_sweep) < len(rows):
        return list(rows), []
    swept = [key for key in in_sweep[0].values if all(key in place.values for place in in_sweep)]
    for row, place in zip(rows, in_sweep, strict=True):
        row |= {SEED: place.seed, **{key: _hashable(place.values[key]) for key in swept}}
    return list(rows), swept


def _hashable(value: Any) -> Any:
    if isinstance(value, dict):
        return str(value)
    return tuple(map(_hashable, value)) if isinstance(value, list | tuple) else value


def layout_of(names: Sequence[str], rows: Sequence[Row], swept: Sequence[str] = ()) -> RunLayout:
    """Return the grid of the runs, or if they form none, a row along ``run`` with the settings as coordinates."""
    keys = list(dict.fromkeys([*swept, *(key for row in rows for key in row)]))
    dims = (*_independent(rows, keys, swept), SEED)
    if all(dim in row for row in rows for dim in dims) and _distinct(rows, dims) == len(rows):
        values = {dim: _ordered([row[dim] for row in rows]) for dim in dims}
        if len(rows) > FILLED_MIN * math.prod(map(len, values.values())):
            return _grid(rows, values, [key for key in keys if key not in dims])
    coords = {key: (RUN, _column(key, rows)) for key in keys}
    return RunLayout((RUN,), {RUN: list(names), **coords}, np.arange(len(rows)))


def on_grid(runs: xr.Dataset) -> xr.Dataset:
    """Return runs along ``run`` on the grid of their coordinates, which a selection may have left; others as they are.

    Raises ConfigError: they form no grid.
    """
    if RUN not in runs.dims or SEED in runs.dims:
        return runs
    columns = {str(key): column.values.tolist() for key, column in runs.coords.items() if column.dims == (RUN,)}
    names = columns.pop(RUN, None) or [""] * runs.sizes[RUN]
    varied = {key: values for key, values in columns.items() if len(set(map(str, values))) > 1 or key == SEED}
    layout = layout_of(names, [{key: values[run] for key, values in varied.items()} for run in range(len(names))])
    if layout.dims == (RUN,):
        differing = ", ".join(varied) or "nothing"
        raise ConfigError(
            f"these {len(names)} runs form no grid of settings and seeds (they differ in {differing}); "
            "select some that do, as in runs.sel(run=runs['learners'] == 4), or use wb.compare",
            code="no_grid",
        )
    index = xr.DataArray(layout.cells, dims=layout.dims)
    placed = runs.drop_vars([*columns, RUN], errors="ignore").isel({RUN: index}).where(index >= 0)
    return placed.assign({RUN: (layout.dims, layout.spread(names, ""))}).assign_coords(layout.coords)


def with_seed_dimension(runs: xr.Dataset) -> xr.Dataset:
    """Return runs of which one seed was selected with ``seed`` as a dimension again; others as they are."""
    return runs.expand_dims(SEED) if SEED in runs.coords and not runs[SEED].dims else runs


def _distinct(rows: Sequence[Row], keys: Collection[str]) -> int:
    return len({tuple(row[key] for key in keys) for row in rows if all(key in row for key in keys)})


def _follows_from(rows: Sequence[Row], key: str, others: Sequence[str]) -> bool:
    known = [row for row in rows if all(name in row for name in (key, *others))]
    return _distinct(known, [*others, key]) == _distinct(known, others)


def _independent(rows: Sequence[Row], keys: Sequence[str], swept: Sequence[str]) -> list[str]:
    """Return settings from which all others follow, and none of which follows from the rest."""
    chosen = list(swept)
    candidates = [key for key in keys if key not in (*SEEDS, *swept)]
    for key in sorted(candidates, key=lambda key: (key.startswith(INCIDENTAL), key in DERIVED)):
        may_follow_seed = key.startswith(INCIDENTAL) or (bool(swept) and key in FITTED)
        given = [*chosen, SEED] if may_follow_seed else chosen
        if not _follows_from(rows, key, given):
            chosen.append(key)
    for key in reversed(chosen[len(swept) :]):
        if _follows_from(rows, key, [other for other in chosen if other != key]):
            chosen.remove(key)
    return chosen


def _ordered(values: Sequence[Any]) -> list[Any]:
    distinct = list(dict.fromkeys(values))
    return sorted(distinct) if are_numbers(distinct) else distinct


def _grid(rows: Sequence[Row], values: Mapping[str, list[Any]], dependent: Sequence[str]) -> RunLayout:
    dims = tuple(values)
    positions = {dim: {value: position for position, value in enumerate(values[dim])} for dim in dims}
    index = np.full([len(values[dim]) for dim in dims], -1)
    for number, row in enumerate(rows):
        index[tuple(positions[dim][row[dim]] for dim in dims)] = number
    coords: dict[str, Any] = {dim: coordinate(dim, values[dim]) for dim in dims}
    for key in dependent:
        over = next(over for over in (*((dim,) for dim in dims), dims[:-1], dims) if _follows_from(rows, key, over))
        having = np.array([*(key in row for row in rows), False])[index]
        some_run = np.where(having, index, -1).max(tuple(axis for axis, dim in enumerate(dims) if dim not in over))
        column = _column(key, [*rows, {}] if (some_run < 0).any() else rows)
        coords[key] = xr.Variable(over, column[some_run])
    return RunLayout(dims, coords, index)


def _column(key: str, rows: Sequence[Row]) -> Array:
    """Return the label of each run's value; NaN or "" where it is unknown."""
    known = labels_of(key, [row[key] for row in rows if key in row])
    labels = iter(known)
    unknown = math.nan if are_numbers(known) else ""
    return np.array([next(labels) if key in row else unknown for row in rows])
