"""Group runs by their settings, so that a figure draws the seeds of one setting as one line."""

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
from workbench.views.sources import (
    FigureSource,
    LoadedSource,
    is_list,
    is_run_set,
    load_named_sources,
    load_source,
    open_if_study,
    plain_name,
)

# Most settings and most characters in a label. Beyond either, a group takes the name of its first run.
KEYS_MAX = 2
LABEL_MAX = 60

type RunGroups = dict[str, list[LoadedSource]]
"""The runs of each group, by its label."""


def seed_groups(source: FigureSource, group: bool = True) -> RunGroups:
    """Load runs and group them.

    A group has the seeds of one combination of a sweep's settings, or is a list in a dict. For any other source it has
    the runs whose settings differ only in the seed.
    Without ``group``, every run is a group of its own.
    """
    source = open_if_study(source)
    if is_run_set(source):
        folders = _list_folders_with_tapes(source["run"])
        if not folders:
            raise ConfigError("these curves are read from tapes, and none is found; wb.views.loss needs no tapes")
        if "run" in source.dims:  # a list of runs, and no grid
            return seed_groups(folders, group)
        groups = _group_by_cell(source["run"])
    elif isinstance(source, dict) and any(map(is_list, source.values())):
        groups = {plain_name(label): list(load_named_sources(runs).values()) for label, runs in source.items()}
    elif group:
        return _group_by_settings(load_named_sources(source))
    else:
        return {name: [run] for name, run in load_named_sources(source).items()}

    if group:
        return groups
    return {f"{label} #{number}": [run] for label, runs in groups.items() for number, run in enumerate(runs)}


def _list_folders_with_tapes(folders: xr.DataArray) -> list[str]:
    """Return the folders that hold a tape. The entry of a run without a folder is "", or no text at all."""
    return [path for path in folders.values.ravel().tolist() if path and isinstance(path, str) and _has_tape(path)]


def _has_tape(path: str) -> bool:
    """Return whether a folder has a tape, is itself an Icechunk repository, or is about to get its tape."""
    folder = RunFolder(Path(path))
    return folder.tape.is_dir() or is_repository(folder.path) or awaits_first_commit(folder)


def _group_by_cell(folders: xr.DataArray) -> RunGroups:
    """Load the runs of a sweep, with a group for each combination of its settings."""
    settings = [dim for dim in folders.dims if dim != "seed"]
    groups = {}
    for index in np.ndindex(*(folders.sizes[dim] for dim in settings)):
        cell = folders.isel(dict(zip(settings, index, strict=True)))
        label = ", ".join(f"{dim}={cell[dim].item()}" for dim in settings) or "run"
        groups[plain_name(label)] = [load_source(path) for path in _list_folders_with_tapes(cell)]
    return groups


def _group_by_settings(runs_by_name: dict[str, LoadedSource]) -> RunGroups:
    """Group the runs that differ only in their seed, and label each group with the settings that set it apart.

    If those make no short and unique label, the group takes the name of its first run. Runs among which a seed occurs
    twice are not grouped.
    """
    names = list(runs_by_name)
    runs = list(runs_by_name.values())
    settings = [read_run_settings(run) if isinstance(run, xr.DataTree) else None for run in runs]
    varied = choose_naming_settings(find_differing_settings(settings), infer_methods(settings))

    groups: RunGroups = {}
    for members in group_by_settings(settings):
        seeds = {tuple((settings[member] or {}).get(key) for key in SEEDS) for member in members}
        if len(members) == 1 or len(seeds) < len(members):  # the same seed twice is no independent sample
            groups |= {names[member]: [runs[member]] for member in members}
            continue

        first = members[0]
        assignments = [f"{key}={as_typed(key, values[first])}" for key, values in varied.items() if values[first] != ""]
        label = plain_name(", ".join(assignments))
        is_readable = len(varied) <= KEYS_MAX and 0 < len(label) <= LABEL_MAX
        if not is_readable or label in names or label in groups:
            label = names[first]
        groups[label] = [runs[member] for member in members]
    return groups
