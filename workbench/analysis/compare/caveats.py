"""The order of caveats, and the reasons why the compared setting may not be the cause of a difference."""

import math
from collections.abc import Iterable, Iterator, Mapping
from typing import Any

import numpy as np
import xarray as xr

from workbench.analysis.compare.injected_faults import ADDED, WITHOUT
from workbench.analysis.compare.settings import SCRIPT_FILES, SEEDS
from workbench.analysis.compare.side_tables import OF_LOSS, SideTables, measures_quality, read_lines
from workbench.analysis.compare.tuning_caveats import check_swept_edge, check_tuning
from workbench.analysis.run_sets.grid import DERIVED, INCIDENTAL, SWEPT
from workbench.analysis.run_sets.labels import renamed_settings
from workbench.analysis.run_sets.records import MISSING
from workbench.analysis.run_sets.sweep_files import CHAOS
from workbench.analysis.run_sets.task_scores import RESOLUTION
from workbench.analysis.statistics import ConfidenceInterval
from workbench.config.keys import METHOD, SETTINGS
from workbench.config.learning_rates import LEARNING_RATES
from workbench.config.methods import METHODS
from workbench.config.placeholders import BATCH_SCALE
from workbench.reporting.caveat import CODES, Caveat
from workbench.utils.formatting import plus_minus

_SINGLE_FAULT_KEYS = (WITHOUT, ADDED, "clock")
"""Keys in which the what-if of a single fault differs from its parent. Nobody tunes for one fault."""


def sort_caveats(*caveats: Caveat) -> tuple[Caveat, ...]:
    """Return the caveats with the gravest first. Those of one code keep their order."""
    return tuple(sorted(caveats, key=lambda caveat: CODES.index(caveat.code)))


def has_caveat(caveats: Iterable[Caveat], *codes: str) -> bool:
    """Return whether any caveat has one of these codes."""
    return any(caveat.code in codes for caveat in caveats)


def drop_caveats(caveats: Iterable[Caveat], *codes: str) -> list[Caveat]:
    """Return the caveats that have none of these codes."""
    return [caveat for caveat in caveats if caveat.code not in codes]


def select_caveats(caveats: Iterable[Caveat], *codes: str) -> list[Caveat]:
    """Return the caveats that have one of these codes."""
    return [caveat for caveat in caveats if caveat.code in codes]


def check_varied_setting(sweep: xr.Dataset, variable: str, key: str, values: Mapping[str, Any]) -> tuple[Caveat, ...]:
    """Return the caveats of how a sweep varies a setting: without effect, along with others, or without tuning.

    Parameters
    ----------
    sweep : xarray.Dataset
        The runs, as `open_runs` gives them.
    variable : str
        The compared variable.
    key : str
        The varied setting, a dimension of the sweep.
    values : mapping
        The two compared values of the setting, by the names of their sides.
    """
    if keys := renamed_settings(sweep):
        sweep = sweep.rename(keys)
        key = keys.get(key, key)
    sides = {name: sweep.sel({key: value}) for name, value in values.items()}

    caveats = list(check_no_effect(sides, variable, key))
    caveats += _check_confounders(sides, key)
    if key in LEARNING_RATES:
        if variable in OF_LOSS:
            caveats += check_swept_edge(sweep, key)
    elif measures_quality(sweep, variable) and key not in _SINGLE_FAULT_KEYS:
        chosen_keys = [rate_key for rate_key in LEARNING_RATES if _is_chosen_per_side(sweep, rate_key, key)]
        caveats += check_tuning(sides, chosen_keys)
    return sort_caveats(*caveats)


def _is_chosen_per_side(sweep: xr.Dataset, rate_key: str, varied_key: str) -> bool:
    """Return whether a swept learning rate was chosen for each side, as by ``sweep.sel(outer_learning_rate=best)``."""
    if rate_key not in sweep.coords:
        return False
    rates = sweep[rate_key]
    return varied_key in rates.dims and "grid_edges" in rates.attrs


def check_seed_noise(variable: str, difference: ConfidenceInterval, seeds: int) -> Iterator[Caveat]:
    """Yield a caveat if other seeds could well turn a difference around; ``seeds`` are those of the smaller side."""
    if not math.isfinite(difference.middle) or difference.middle == 0:
        return
    if seeds < 2:
        text = "with one seed, the difference may be seed noise"
        yield Caveat.from_clauses("within_seed_noise", text, "sweep over several seeds to find out")
    elif difference.low <= 0 <= difference.high:
        half_width = (difference.high - difference.low) / 2
        size = plus_minus(abs(difference.middle), half_width)
        yield Caveat("within_seed_noise", f"the difference is within seed noise ({size} in {variable}, {seeds} seeds)")


def check_no_effect(sides: SideTables, variable: str, key: str) -> Iterator[Caveat]:
    """Yield a caveat if the setting ``key`` is switched off by another, or if two sides have equal values."""
    first, second = sides.values()
    notes = sorted(_read_idle_notes(first, key) | _read_idle_notes(second, key))
    if notes:
        yield Caveat.from_clauses("no_effect", *notes)
    elif RESOLUTION in first[variable].attrs:  # different models often answer equally many documents correctly
        return
    elif np.array_equal(first[variable].values, second[variable].values):
        text = f"{key} had no effect: {variable} is the same in both configurations for every seed"
        yield Caveat("no_effect", text)


def _read_idle_notes(table: xr.Dataset, key: str) -> set[str]:
    """Return the stored notes that say why the setting ``key`` has no effect in some runs.

    The variable ``no_effect`` has a line for each idle setting, which begins with its key and a space.
    """
    return {note for note in read_lines(table, "no_effect") if note.startswith(f"{key} ")}


def _check_confounders(sides: SideTables, key: str) -> Iterator[Caveat]:
    """Yield a caveat if two sides differ in settings beside ``key``, which `open_runs` holds as coordinates."""
    first, second = sides.values()
    if key in first.attrs.get(SWEPT, "").split():  # whatever else differs follows from the swept value
        return

    expected_keys = _list_accompanying_keys(sides, key)
    has_both_runs = (first.get("outcome", "") != MISSING) & (second.get("outcome", "") != MISSING)
    confounders = []
    for name in map(str, first.coords):
        if name in expected_keys or not _can_affect_training(name):
            continue
        differs = first[name] != second[name]
        if (differs & has_both_runs).any():
            confounders.append(name)

    if confounders:
        others = ", ".join(confounders)
        text = f"the configurations also differ in {others}, so {key} may not be the cause"
        yield Caveat("confounded", text)


def _list_accompanying_keys(sides: SideTables, key: str) -> set[str]:
    """Return ``key`` and the settings that may differ with it, because they follow from it, a budget or tuning."""
    keys = {key, *SEEDS, *DERIVED, *LEARNING_RATES}
    if key == "clock":  # a what-if with other faults is always virtual, and a verdict names its sides by the faults
        first_table = next(iter(sides.values()))
        keys.add(WITHOUT if WITHOUT in first_table.coords else ADDED)
    if key == METHOD:
        for method in sides:
            if method in METHODS:
                keys.update(METHODS[method].values)
        if "data_parallel" in sides:  # its one process has the batches of all learners
            keys.update(("data.streams", "inner.batch_size", "inner.batch_sizes", "inner.meshes", BATCH_SCALE))
    return keys


def _can_affect_training(coordinate: str) -> bool:
    """Return whether a coordinate holds a setting, faults, a script or a clock, and is not merely `INCIDENTAL`."""
    if coordinate.startswith(INCIDENTAL):
        return False
    if coordinate in SETTINGS or coordinate.startswith("faults."):
        return True
    return coordinate in (CHAOS, WITHOUT, SCRIPT_FILES, "clock")
