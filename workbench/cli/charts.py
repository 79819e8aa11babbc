"""Bars, sparklines and curves that are drawn with block characters."""

import math
from collections.abc import Sequence

EIGHTHS = " ▏▎▍▌▋▊▉█"
"""A cell filled from the left, by eighths."""
LEVELS = " ▁▂▃▄▅▆▇█"
"""A cell filled from below, by eighths."""
GAP = "·"
"""Sign of a missing value."""


def draw_bar(share: float | None, width: int) -> str:
    """Return a bar that fills a share of ``width`` cells.

    A share above zero is always visible. The bar is empty for a share that is None or not finite.
    """
    if share is None or not math.isfinite(share) or share <= 0:
        return ""
    eighths = max(1, round(min(share, 1.0) * width * 8))
    full_cells, rest = divmod(eighths, 8)
    return "█" * full_cells + EIGHTHS[rest].strip()


def draw_sparkline(values: Sequence[float | None], low: float = 0.0, high: float = 1.0) -> str:
    """Return one cell for each value.

    Parameters
    ----------
    values
        A value that is None or not finite is drawn as a dot.
    low
        Value of an empty cell. The cell of a larger value is never empty.
    high
        Value of a full cell. That of a value which lies more than 0.5 % of the range below is never full.
    """
    return "".join(_draw_level(value, low, high) for value in values)


def _draw_level(value: float | None, low: float, high: float) -> str:
    """Return the cell of one value, as `draw_sparkline` describes it."""
    if value is None or not math.isfinite(value):
        return GAP
    if value <= low or high <= low:
        return " "
    if value >= high - 0.005 * (high - low):
        return "█"
    eighths = round(8 * (value - low) / (high - low))
    return LEVELS[min(7, max(1, eighths))]


def draw_curve(
    x: Sequence[float], y: Sequence[float], width: int, height: int, ends: tuple[str, str, str]
) -> list[str]:
    """Draw a curve as filled columns, with a scale at the left and an axis below.

    Parameters
    ----------
    x, y
        Points of the curve, by ascending ``x``. A ``y`` that is not finite leaves a gap.
    width, height
        Size without the scale and the axis [cells].
    ends
        Labels under the left end, the middle and the right end of the axis.

    Returns
    -------
    list of str
        The lines, from the top. There are none if no ``y`` is finite.
    """
    import numpy as np

    finite = list(filter(math.isfinite, y))
    if not finite:
        return []
    low = min(finite)
    high = max(finite)
    span = high - low

    column_eighths = []
    for value in np.interp(np.linspace(x[0], x[-1], width), x, y).tolist():
        if not math.isfinite(value):
            column_eighths.append(0)
        elif span:  # even the lowest value gets an eighth, since an empty column is a gap
            column_eighths.append(round((value - low) / span * (height * 8 - 1)) + 1)
        else:
            column_eighths.append(height * 8)

    lines = []
    last_row = height - 1
    for row in range(height):
        label = ""
        if row in (0, height // 2, last_row):
            label = f"{high - span * row / max(last_row, 1):.2f}"
        eighths_below = (last_row - row) * 8
        cells = "".join(LEVELS[min(max(eighths - eighths_below, 0), 8)] for eighths in column_eighths)
        lines.append(f"{label:>7} ┤{cells.rstrip()}")

    left, middle, right = ends
    middle_width = max(width - len(left) - len(right), len(middle))
    return [*lines, f"        └{'─' * width}", f"         {left}{middle:^{middle_width}}{right}"]
