"""The sides that the judge is given, and their runs."""

from __future__ import annotations

import math
from collections.abc import Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass
from functools import cached_property
from pathlib import Path
from typing import Any, NamedTuple

import xarray as xr

from workbench.analysis.run_sets.dataset import NO_RUN
from workbench.analysis.run_sets.finding import RunSource
from workbench.analysis.run_sets.records import RunRecord
from workbench.analysis.tables import opened
from workbench.tape import TapeError
from workbench.tape.journal.file import read_header
from workbench.tape.run_folder import RunFolder


@dataclass
class SideRun:
    """A run with its ``value`` of the compared variable. That alone may be known, as when its folder was removed."""

    seed: Any
    value: float
    record: RunRecord = NO_RUN
    source: RunSource | None = None

    @property
    def settings(self) -> dict[str, Any]:
        return self.record.settings or {}

    @cached_property
    def tape(self) -> xr.DataTree | None:
        with suppress(TapeError):
            return None if self.source is None else opened(self.source)
        return None

    @cached_property
    def header(self) -> Mapping[Any, Any]:
        if isinstance(self.source, Path):
            with suppress(TapeError):  # much faster than opening the tape
                return read_header(RunFolder(self.source).journal)
        return {} if self.tape is None else self.tape.attrs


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
        """The runs of each seed in which all have a value."""
        seeds: dict[Any, list[SideRun]] = {}
        for run in self.runs:
            seeds.setdefault(run.seed, []).append(run)
        return {seed: runs for seed, runs in seeds.items() if all(math.isfinite(run.value) for run in runs)}

    @property
    def counted(self) -> list[SideRun]:
        return [run for runs in self.by_seed.values() for run in runs]
