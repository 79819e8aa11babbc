"""Results of a replay in another environment than the run's, whose rounding leads to slightly different weights."""

import math
from functools import cached_property

import xarray as xr

from workbench.errors import ReplayDiffers
from workbench.replay.differences import DifferenceLog
from workbench.replay.environment import environment_differences, list_script_edits


class ApproximationCheck:
    """Decides whether the weights of a replay are the run's, an approximation of them, or wrong.

    They are an approximation if every step could be executed, the values diverge, and the environment can explain that.
    """

    def __init__(self, tape: xr.DataTree) -> None:
        self._tape = tape

    @cached_property
    def edits(self) -> list[str]:
        """A line for each file of the run's script that has changed."""
        return list_script_edits(self._tape)

    @cached_property
    def differences(self) -> list[str]:
        """The differences of the environment that can explain other values."""
        if self.edits:
            return []  # an edited script is another experiment, and no matter of rounding
        return environment_differences(self._tape)

    def describe(self, findings: DifferenceLog) -> str:
        """Return the text that marks results as approximate. It is stored with them, and empty if they are not."""
        # ``largest`` is infinite if a step could not be executed or a value is not finite, which is no rounding.
        if findings.match != "diverged" or not math.isfinite(findings.largest) or not self.differences:
            return ""
        return (
            f"approximate: recomputed in another environment ({'; '.join(self.differences)}); losses and norms "
            f"differ from the tape's by up to {findings.largest:.2g} (relative)"
        )

    def check_and_describe(self, findings: DifferenceLog) -> str:
        """Return what `describe` does, but raise `ReplayDiffers` if the values diverge and are no approximation."""
        approximation = self.describe(findings)
        if findings.match == "diverged" and not approximation:
            first_difference = findings.first.text() if findings.first else "unknown"
            raise ReplayDiffers(f"the replay has other weights than the run: {first_difference}")
        return approximation
