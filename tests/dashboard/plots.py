"""The plots that a browser shows. One can have all its data and a place on the page, and still be blank."""

import time
from pathlib import Path
from typing import NamedTuple

from tests.engine.real_runs import GUARD_S

MEASURE = Path(__file__).with_suffix(".js").read_text(encoding="utf-8")
WIDTH_MIN = 100
HEIGHT_MIN = 40
"""Least size of a plot's area [pixels]."""
MARKS_MIN = 20
"""Least number of coloured pixels in that area; one dot has about as many."""
POLL_S = 0.5


class Plot(NamedTuple):
    """The area inside a plot's axes [pixels], and how many of its pixels have the colour of a line, bar or tile."""

    name: str
    width: float
    height: float
    marks: float

    @property
    def is_drawn(self):
        return self.width >= WIDTH_MIN and self.height >= HEIGHT_MIN and self.marks >= MARKS_MIN


def measure_plots(scope):
    """Return the plots inside a Playwright locator, in the order of the page."""
    return [Plot(**plot) for plot in scope.evaluate(MEASURE)]


def wait_for_plots(scope, count, where, replaced=None):
    """Wait until a locator holds exactly ``count`` plots, each with an area and marks, and return them.

    Plots arrive one by one, so only their number tells a finished page from one that has none yet. ``replaced`` is
    the name of a plot that must have gone.
    """
    deadline = time.monotonic() + GUARD_S
    while True:
        plots = measure_plots(scope)
        if len(plots) == count and all(plot.is_drawn and plot.name != replaced for plot in plots):
            return plots
        assert time.monotonic() < deadline, f"{where} should have {count} plots with an area and marks: {plots}"
        time.sleep(POLL_S)
