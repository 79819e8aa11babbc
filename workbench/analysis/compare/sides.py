"""The sides that the judge is given, and their runs."""

import math
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from functools import cached_property
from typing import Any, NamedTuple

import xarray as xr

from workbench.analysis.run_sets.dataset import NO_RUN
from workbench.analysis.run_sets.finding import RunSource
from workbench.analysis.run_sets.records import RunRecord
from workbench.analysis.run_sets.run_entries import (
    RunEntry,
    open_if_readable,
    read_fold_marks,
    read_judged_header,
    read_rule_revision,
)


@dataclass
class SideRun:
    """One run of a side. Only its seed and value may be known, as when its folder was removed.

    seed: pairs it with a run of another side
    value: of the compared variable; NaN if it has none
    record: its outcome, settings, final figures and loss curve
    source: its folder or its open tape
    saved: what a Dataset has stored about it, which is read in place of the tape
    """

    seed: Any
    value: float
    record: RunRecord = NO_RUN
    source: RunSource | None = None
    saved: RunEntry | None = None

    @property
    def settings(self) -> dict[str, Any]:
        """Its settings by key; empty if they are unknown."""
        return self.record.settings or {}

    @cached_property
    def tape(self) -> xr.DataTree | None:
        return open_if_readable(self.source)

    @cached_property
    def header(self) -> Mapping[str, Any]:
        """The part of its tape's header that the judge reads (`JudgedHeader`); empty if it is unknown."""
        if self.saved is not None:
            return self.saved.header
        if self.source is None:
            return {}
        return read_judged_header(self.source)

    @cached_property
    def rule_revision(self) -> int | None:
        """The revision of the protocol's rules on its tape; None without one."""
        if self.source is None:
            return None
        return read_rule_revision(self.source)

    @cached_property
    def entry(self) -> RunEntry:
        """Its record and header, as a Dataset stores them."""
        return self.saved or RunEntry(record=self.record, header=self.header)

    @cached_property
    def fold_marks(self) -> list[float] | None:
        """The marks that its custom fold has left on the tape, such as `KEPT_ALPHA`; None if they are unknown."""
        if self.saved is not None:
            return self.saved.fold_marks
        return read_fold_marks(self.tape)

    def has_curve(self, axis: str) -> bool:
        """Return whether at least one of its evaluations is known, with its place on an axis."""
        return len(self.record.curve.get(axis, ())) > 0


class Side(NamedTuple):
    """One configuration.

    label: what callers know it by, such as the value of a setting
    name: the same in a sentence
    table: its runs along ``seed`` and any settings to average over, with variables of `open_runs`
    runs: the same runs; those of one seed, such as the answers to a what-if, count as one sample
    """

    label: Any
    name: str
    table: xr.Dataset
    runs: Sequence[SideRun]

    @property
    def by_seed(self) -> dict[Any, list[SideRun]]:
        """The runs of each seed, without the seeds in which some run has no finite value."""
        runs_by_seed: dict[Any, list[SideRun]] = {}
        for run in self.runs:
            runs_by_seed.setdefault(run.seed, []).append(run)
        return {seed: runs for seed, runs in runs_by_seed.items() if _have_values(runs)}

    @property
    def counted(self) -> list[SideRun]:
        """The runs that enter a difference: those of `by_seed`."""
        return [run for runs in self.by_seed.values() for run in runs]


def _have_values(runs: Sequence[SideRun]) -> bool:
    return all(math.isfinite(run.value) for run in runs)
