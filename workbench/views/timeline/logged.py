"""The lines of a timeline's track of logged values."""

import math
from collections.abc import Callable, Sequence

from workbench.analysis.metrics.logged_series import LoggedSeries
from workbench.tape.slices.extents import covering
from workbench.views.timeline.model import LoggedLine, Window, round_for_json

POINTS_MAX = 600
"""Most points of one line."""
POINTS_TOTAL = 12_000
"""Points that all lines share where no server can send another."""


def logged_lines(
    names: Sequence[str], series_of: Callable[[str], LoggedSeries], window: Window, chosen: str | None
) -> list[LoggedLine]:
    """Return a line for each logged value.

    Parameters
    ----------
    names : sequence of str
    series_of : callable
        Returns the whole series of a name. It is called only for the lines that get points.
    window : (float, float)
        [s from the start of training]
    chosen : str or None
        The only name whose line gets points; an unknown one stands for the first. With None, all lines get some.
    """
    lines: list[LoggedLine] = [{"name": name, "t": [], "y": []} for name in names]
    drawn = lines
    if chosen is not None:
        drawn = [line for line in lines if line["name"] == chosen] or lines[:1]

    for line in drawn:
        points_max = min(POINTS_MAX, max(2, POINTS_TOTAL // len(drawn)))
        series = series_of(line["name"])
        series = series.at(covering(series.time_s, window)).thinned(points_max)
        line["t"] = round_for_json(series.time_s)
        # Rounded to digits, not decimals, since a logged value may have any magnitude.
        line["y"] = [float(f"{value:.5g}") if math.isfinite(value) else None for value in series.values.tolist()]
    return lines
