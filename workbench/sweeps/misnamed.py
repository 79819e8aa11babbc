"""The warning for those who read a variable of a sweep whose released name misleads."""

from __future__ import annotations

import logging
import sys
from typing import Any

import xarray as xr

from workbench.analysis.run_sets.figures import MISNAMED

logger = logging.getLogger(__name__)

_READING_EVERY_VARIABLE = ("xarray", "workbench", "collections", "hvplot", "holoviews", "jedi", "IPython")
"""Packages that read variables which the user has not named, as for a table or a completion."""


def warn_if_misnamed(variable: Any) -> None:
    if isinstance(variable, str) and variable in MISNAMED:
        logger.warning("%s holds %s, as in earlier releases; you may mean %s", variable, *MISNAMED[variable])


class SweepDataset(xr.Dataset):
    """Dataset of a sweep, which warns when the user's code reads one of `MISNAMED`. It pickles as a plain Dataset."""

    __slots__ = ()
    __module__ = "xarray"  # hvPlot recognises xarray's objects by it

    def __reduce__(self) -> tuple[Any, ...]:
        return xr.Dataset, (dict(self.data_vars.variables), xr.Coordinates(self.coords), self.attrs)

    def __getitem__(self, key: Any) -> Any:
        selected = super().__getitem__(key)
        _warn_reader(key if isinstance(key, list) else [key])
        return selected

    def __getattr__(self, name: str) -> Any:
        value = super().__getattr__(name)
        _warn_reader([name])
        return value


def _warn_reader(names: list[Any]) -> None:
    reader = sys._getframe(2).f_globals.get("__name__", "")
    if reader.partition(".")[0] not in _READING_EVERY_VARIABLE:
        for name in names:
            warn_if_misnamed(name)
