"""Runs grouped by their settings, so that a figure draws seeds as one line."""

from __future__ import annotations

from collections.abc import Mapping
from pathlib import Path

import numpy as np
import xarray as xr

from workbench.analysis.compare.settings import (
    SEEDS,
    choose_naming_settings,
    find_differing_settings,
    group_by_settings,
    infer_methods,
    read_run_settings,
)
from workbench.config.keys import as_typed
from workbench.errors import ConfigError
from workbench.tape.run_folder import RunFolder, awaits_first_commit
from workbench.tape.store.repository import is_repository
from workbench.views.sources import FigureSource, LoadedSource, is_list, load_source, open_if_study, plain_name, several

KEYS_MAX = 2
LABEL_MAX = 60
"""Most settings and characters in a label; beyond them a group takes the name of its first run."""


def seed_groups(source: FigureSource, group: bool = True) -> dict[str, list[LoadedSource]]:
    """Return the runs of each group by label.

    The groups are the cells of a sweep, the lists of a mapping, or else runs whose settings differ only in the seed.
    Without ``group`` every run is its own group.
    """
    source = open_if_study(source)
    if isinstance(source, xr.Dataset) and "run" in source and not _with_tapes(source["run"]):
        raise ConfigError("these curves are read from tapes, and none is found; wb.views.loss needs no tapes")
    if isinstance(source, xr.Dataset) and "run" in source.dims:
        return seed_groups(_with_tapes(source["run"]), group)
    if isinstance(source, xr.Dataset) and "run" in source:
        groups = _sweep_cells(source["run"])
    elif isinstance(source, dict) and any(map(is_list, source.values())):
        groups = {plain_name(label): list(several(runs).values()) for label, runs in source.items()}
    else:
        named = several(source)
        return _by_settings(named) if group else {name: [run] for name, run in named.items()}
    if group:
        return groups
    return {f"{label} #{number}": [run] for label, runs in groups.items() for number, run in enumerate(runs)}


def _with_tapes(paths: xr.DataArray) -> list[str]:
    """Return the folders that hold a tape; that of a missing or crashed run has none."""
    folders = [path for path in paths.values.ravel().tolist() if path and isinstance(path, str)]
    return [path for path in folders if _has_tape(RunFolder(Path(path)))]


def _has_tape(folder: RunFolder) -> bool:
    return folder.tape.is_dir() or is_repository(folder.path) or awaits_first_commit(folder)


def _sweep_cells(paths: xr.DataArray) -> dict[str, list[LoadedSource]]:
    dims = [dim for dim in paths.dims if dim != "seed"]
    groups = {}
    for index in np.ndindex(*(paths.sizes[dim] for dim in dims)):
        cell = paths.isel(dict(zip(dims, index, strict=True)))
        label = ", ".join(f"{dim}={cell[dim].item()}" for dim in dims) or "run"
        groups[plain_name(label)] = [load_source(path) for path in _with_tapes(cell)]
    return groups


def _by_settings(named: Mapping[str, LoadedSource]) -> dict[str, list[LoadedSource]]:
    names = list(named)
    runs = list(named.values())
    settings = [read_run_settings(run) if isinstance(run, xr.DataTree) else None for run in runs]
    varied = choose_naming_settings(find_differing_settings(settings), infer_methods(settings))
    groups: dict[str, list[LoadedSource]] = {}
    for members in group_by_settings(settings):
        seeds = {tuple((settings[member] or {}).get(key) for key in SEEDS) for member in members}
        if len(members) == 1 or len(seeds) < len(members):  # the same seed twice is no independent sample
            groups |= {names[member]: [runs[member]] for member in members}
            continue
        label = plain_name(
            ", ".join(
                f"{key}={as_typed(key, values[members[0]])}"
                for key, values in varied.items()
                if values[members[0]] != ""
            )
        )
        if len(varied) > KEYS_MAX or not 0 < len(label) <= LABEL_MAX or label in named or label in groups:
            label = names[members[0]]
        groups[label] = [runs[member] for member in members]
    return groups
