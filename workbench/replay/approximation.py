"""Results of a replay in another environment than the run's, whose rounding leads to slightly other weights."""

from __future__ import annotations

import math
from functools import cached_property

import xarray as xr

from workbench.replay.environment import environment_differences
from workbench.replay.report import DifferenceLog, ReplayDiffers
from workbench.training.script.start import changed_modules


class ApproximationCheck:
    """Decides whether the weights of a replay are the run's, an approximation of them, or wrong."""

    def __init__(self, tape: xr.DataTree) -> None:
        self._tape = tape

    @cached_property
    def edits(self) -> list[str]:
        """A line for each file of the run's script that has changed."""
        script = self._tape.attrs.get("script")
        return changed_modules(script["modules"], script["cwd"]) if script else []

    @cached_property
    def differences(self) -> list[str]:
        """Differences of the environment that can explain other values."""
        if self.edits:
            return []  # an edited script is another experiment, and no matter of rounding
        return environment_differences(self._tape)

    def mark(self, findings: DifferenceLog) -> str:
        """Return the mark of an approximation; "" if the values agree, or if the environment cannot be the cause."""
        if findings.match != "diverged" or not math.isfinite(findings.largest) or not self.differences:
            return ""
        return (
            f"approximate: recomputed in another environment ({'; '.join(self.differences)}); losses and norms "
            f"differ from the tape's by up to {findings.largest:.2g} (relative)"
        )

    def require(self, findings: DifferenceLog) -> str:
        """Return `mark`; raise `ReplayDiffers` for a difference that the environment does not explain."""
        mark = self.mark(findings)
        if findings.match == "diverged" and not mark:
            first = findings.first.text() if findings.first else "unknown"
            raise ReplayDiffers(f"the replay has other weights than the run: {first}")
        return mark
