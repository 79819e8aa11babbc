"""Figures over the age of merged contributions."""

from __future__ import annotations

from typing import Any

import holoviews as hv
import numpy as np
import xarray as xr

from workbench.analysis.tables import Array
from workbench.views.figure_style import AxisSpec, FigureStyle, axis, chart, dims, line
from workbench.views.palette import line_colour
from workbench.views.sources import FigureSource, dataset, known

GROUP_WIDTH = 0.8
"""Width of all learners' bars at one age [versions]."""
TICKS_MAX = 16


def ages(
    source: FigureSource, *, width: int | None = None, height: int | None = None, theme: str = "light"
) -> hv.Overlay:
    """Distribution of the age of merged contributions, a bar for each learner and age.

    Parameters
    ----------
    source : tape, run folder, run, or Dataset of ``tape.wb.usefulness()``
    width, height, theme : optional
        Size [pixels]; ``light`` or ``dark``.
    """
    data = dataset(known(source), "usefulness", "age").dropna("contribution", subset=["age"])
    age, learner, style = data["age"].values, data["learner"].values, FigureStyle.of(width, height, theme)
    learners = np.unique(learner).tolist()
    layers, heights = [], []
    for place, m in enumerate(learners):
        values, counts = np.unique(age[learner == m], return_counts=True)
        left = values + GROUP_WIDTH * (place / len(learners) - 0.5)
        corners = (left, np.zeros(len(left)), left + GROUP_WIDTH / len(learners), counts)
        bars = hv.Rectangles(corners, ["age", "contributions", "right", "top"], label=f"L{m}")
        layers.append(bars.opts(color=line_colour(style.theme, m), line_alpha=0, show_legend=True, backend="bokeh"))
        heights += counts.tolist()
    across, ticks = _age_axis(age)
    axes = across, axis("contributions", "merged contributions", heights, zero=True)
    return chart(layers, style, "Age of merged contributions", axes, empty="nothing was merged", more=ticks)


def usefulness(
    source: FigureSource, *, width: int | None = None, height: int | None = None, theme: str = "light"
) -> hv.Overlay:
    """Cosine of a contribution to the others in its merge over its age: median and quartiles.

    Parameters
    ----------
    source : tape, run folder, run, or Dataset of ``tape.wb.usefulness()`` or of ``wb.geometry(run)``
        With the last it is the cosine to the outer step, which a contribution that was merged alone has too.
    width, height, theme : optional
        Size [pixels]; ``light`` or ``dark``.
    """
    if isinstance(source, xr.Dataset) and "cosine_to_update" in source:
        data, name, label = source, "cosine_to_update", "cosine to the outer step"
    else:
        data, name, label = dataset(known(source), "usefulness", "age", "cosine"), "cosine", "cosine to the others"
    age, cosine, style = data["age"].values, data[name].values, FigureStyle.of(width, height, theme)
    was_merged = np.isfinite(age)
    measured = was_merged & np.isfinite(cosine)
    age, cosine = age[measured], cosine[measured]
    values = np.unique(age)
    quartiles = np.array([np.quantile(cosine[age == value], (0.25, 0.5, 0.75)) for value in values]).reshape(-1, 3)
    across, ticks = _age_axis(age)
    axes = across, axis("cosine", label, np.append(quartiles, 0.0))
    (low, median, high), colour = quartiles.T, line_colour(style.theme, 0)
    boxes = hv.Rectangles((values - 0.1, low, values + 0.1, high), ["age", "cosine", "right", "top"], label="quartiles")
    layers = [
        boxes.opts(color=colour, alpha=0.25, line_alpha=0, show_legend=True, backend="bokeh"),
        line(values, median, axes, "median", colour),
        hv.Scatter((values, median), *dims(*axes), label="median").opts(color=colour, size=7, backend="bokeh"),
    ]
    alone = "no merge had two contributions; pass wb.geometry(run) for the cosine to the outer step"
    empty = alone if was_merged.any() else "nothing was merged"
    return chart(layers if len(values) else [], style, "Usefulness over age", axes, empty=empty, more=ticks)


def _age_axis(age: Array) -> tuple[AxisSpec, dict[str, Any]]:
    """Return the axis, and the option that puts its ticks on whole ages."""
    oldest = int(age.max(initial=1))
    ticks = list(range(0, oldest + 1, 1 + oldest // TICKS_MAX))
    return AxisSpec("age", "age [versions]", -0.5, oldest + 0.5), {"xticks": ticks}
