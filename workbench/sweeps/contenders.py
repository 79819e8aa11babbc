"""The values of one setting as the sides of a comparison, with the curves and forks that only their runs know."""

from __future__ import annotations

import math
import re
from collections.abc import Iterator, Mapping
from contextlib import suppress
from pathlib import Path
from typing import Any

import numpy as np
import xarray as xr

from workbench.analysis.compare.caveats import OF_LOSS, failed_seeds
from workbench.analysis.compare.conditions import fault_conditions, faults_in
from workbench.analysis.compare.findings import as_subject
from workbench.analysis.compare.forks import BEFORE_FORK, fork_caveats, fork_place
from workbench.analysis.compare.gaps import Contender, Gap, TokenCurve, gap_between
from workbench.analysis.compare.injected_faults import ADDED, WHAT_IF_SEED, WITHOUT
from workbench.analysis.run_sets.curves import COSTS, CURVES
from workbench.analysis.run_sets.figures import number
from workbench.analysis.run_sets.finding import RunSource
from workbench.analysis.run_sets.grid import RUN, SEED
from workbench.analysis.run_sets.reading import read_record
from workbench.analysis.run_sets.records import MISSING, RunRecord
from workbench.analysis.run_sets.sweep_files import ARM, CHAOS
from workbench.analysis.tables import Array, opened
from workbench.config.aliases import documented_key
from workbench.tape import TapeError
from workbench.utils.caveat import Caveat

MTBF = re.compile(r"mtb[if]=([^,]+),kinds=kill")
TITLES = {"grace_s": "Grace window"}
AXIS_OF = {variable: axis for variables in (CURVES, COSTS) for axis, variable in variables.items()}


class Contenders:
    """The values of the setting ``key``, compared by ``variable`` with intervals of the coverage ``level``.

    sources: runs that are open already, by their entry in the variable ``run``; the others are read from their folders
    """

    def __init__(
        self, runs: xr.Dataset, variable: str, key: str, level: float, sources: Mapping[str, RunSource]
    ) -> None:
        self.runs, self.variable, self.key, self.level = runs, variable, key, level
        self._sources = dict(sources)
        self._names = dict(zip(runs[key].values.tolist(), _names_of(runs, key), strict=True))
        self._records = {"": RunRecord(MISSING)}
        self._sides: dict[Any, Contender] = {}

    @property
    def title(self) -> str:
        """The setting, if its values say nothing alone."""
        labels = list(self._names)
        are_names = all(isinstance(label, str) and label[:1].isalpha() for label in labels)
        if self.key in (ARM, CHAOS, WITHOUT, ADDED) or (are_names and not {"True", "False", "none"} & set(labels)):
            return ""
        return TITLES.get(self.key, documented_key(self.key))

    def side(self, label: Any) -> Contender:
        if label not in self._sides:
            runs, means = self.runs.sel({self.key: label}), self._by_seed(self.variable, label).astype(float).mean(1)
            values = {seed: mean for seed, mean in enumerate(means.tolist()) if math.isfinite(mean)}
            side = Contender(label, self._names[label], values, failed=failed_seeds(runs, self.variable))
            if self.variable == "val_loss":
                merged_share, time_s = _mean(runs, "merged_share"), _mean(runs, "time")
                side = side._replace(curves=self._curves(label), merged_share=merged_share, time_s=time_s)
            self._sides[label] = side
        return self._sides[label]

    def gap(self, first: Contender, second: Contender) -> Gap:
        """Return the gap over the seeds that both have; it has none if they would be compared before a fork."""
        if any(self.fork_caveats(first, second)):
            return Gap(first, second, level=self.level)
        forks = [fork_place(mine, theirs, "tokens_processed") for _, mine, theirs in self._related(first, second)]
        return gap_between(first, second, paired=True, level=self.level, fork_tokens=max(forks, default=-math.inf))

    def fork_caveats(self, first: Contender, second: Contender) -> Iterator[Caveat]:
        """Yield a caveat for each pair of runs whose variable is from the past that they share."""
        for index, mine, theirs in self._related(first, second):
            if self.variable == "val_loss":
                yield from fork_caveats({first.name: mine, second.name: theirs})
                continue
            axis = AXIS_OF[self.variable]
            if self.variable in COSTS.values():
                place = np.fmin(*(self._by_seed(self.variable, side.label)[index] for side in (first, second)))
            else:
                place = self.runs[axis].item() if axis in self.runs.coords else math.nan
            if place <= (fork := fork_place(mine, theirs, axis)):
                text = f"the fork is at {axis} = {fork:,.10g}; choose a later place, or a lower target_loss"
                yield Caveat(BEFORE_FORK, text)

    def _related(self, first: Contender, second: Contender) -> Iterator[tuple[Any, xr.DataTree, xr.DataTree]]:
        """Yield the index and the tapes of each pair of runs that has a what-if."""
        if self.variable not in OF_LOSS or not self._has_runs:
            return
        mine, theirs = (self._by_seed(RUN, side.label) for side in (first, second))
        for index in np.ndindex(*mine.shape):
            records = [self._record(name) for name in (mine[index], theirs[index])]
            if all(record.curve for record in records) and any(WHAT_IF_SEED in (r.settings or ()) for r in records):
                with suppress(TapeError):  # a sweep keeps the record of a run whose tape was removed
                    yield index, self._tape(mine[index]), self._tape(theirs[index])

    def _curves(self, label: Any) -> dict[int, list[TokenCurve]]:
        if not self._has_runs:
            return {}
        curves, losses = {}, self._by_seed("val_loss", label)
        for seed, names in enumerate(self._by_seed(RUN, label)):
            records = [self._record(name) for name in names]
            # A folder may hold another run by now, and a caller may have changed the Dataset's losses.
            if np.allclose([number(record.figures, "val_loss") for record in records], losses[seed]):
                curves[seed] = [TokenCurve.of(record.curve) for record in records]
        return curves

    @property
    def _has_runs(self) -> bool:
        return RUN in self.runs and set(self.runs[RUN].dims) == set(self.runs[self.variable].dims)

    def _by_seed(self, name: str, label: Any) -> Array:
        """Return a variable at one value of the setting, (seed, combination of the other settings)."""
        others = [dim for dim in self.runs[self.variable].dims if dim not in (self.key, SEED)]
        values = self.runs.variables[name].transpose(self.key, SEED, *others).values
        return np.reshape(values[list(self._names).index(label)], (self.runs.sizes[SEED], -1))

    def _record(self, name: Any) -> RunRecord:
        name = name if isinstance(name, str) else ""  # NaN after Dataset.where
        if name not in self._records:
            self._records[name] = read_record(self._sources.get(name, Path(name)))
        return self._records[name]

    def _tape(self, name: Any) -> xr.DataTree:
        tape = self._sources[name] = opened(self._sources.get(name, Path(name)))
        return tape


def _mean(runs: xr.Dataset, name: str) -> float:
    values = runs[name].values.astype(float) if name in runs else np.empty(0)
    return float(np.nanmean(values)) if np.isfinite(values).any() else math.nan


def _names_of(runs: xr.Dataset, key: str) -> list[str]:
    """Return each value of a setting as a sentence names it."""
    labels = runs[key].values.tolist()
    names = [_value_name(key, label) for label in labels]
    for fault_key in (ADDED, WITHOUT):
        # The what-if of a real run is virtual, so that the clock may be the dimension along which its faults differ.
        if key in (fault_key, "clock") and fault_key in runs.coords and runs[fault_key].dims == (key,):
            faults = [faults_in(str(label)) for label in runs[fault_key].values]
            names = fault_conditions(faults, fault_key == WITHOUT)
    return [as_subject(name) for name in names] if len(set(names)) == len(names) else [str(label) for label in labels]


def _value_name(key: str, label: Any) -> str:
    if key == CHAOS:
        if kills := MTBF.fullmatch(str(label)):
            return f"with MTBF {kills[1]}"
        return "without failures" if label in ("", "none") else str(label)
    if isinstance(label, float):
        return f"{label:g} s" if key.endswith("_s") else f"{label:g}"
    return str(label)
