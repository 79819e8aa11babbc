"""Notebook cards of simulated clusters: a figure of goodput over what was varied, with the numbers below it."""

import itertools
import math
from collections.abc import Hashable, Mapping
from typing import TYPE_CHECKING, Any

import numpy as np
import xarray as xr
from markupsafe import Markup

from workbench.views import markup
from workbench.views.palette import LIGHT, line_colour, line_dash

if TYPE_CHECKING:
    from workbench.cluster_sim.planning import Plan

WIDTH = 680
HEIGHT = 300
TICKS_MAX = 10
"""Most labels on the x axis."""
LINES_MAX = 14
"""Most lines that can be told apart."""


def simulation_card(simulation: xr.Dataset) -> str:
    """Return the card of a simulation: its figure, and xarray's own view of the Dataset, folded."""
    dataset_html = Markup(xr.Dataset._repr_html_(simulation))
    runs = int(simulation.seeds.max())
    caption = f"{runs} runs of {simulation.attrs['days']:g} days for each point; lines are means, bars 95 % intervals"
    if simulation.attrs.get("interrupted"):
        caption += "; interrupted, so some runs are missing"
    parts = [goodput_svg(simulation), markup.note(caption), markup.details("Dataset", dataset_html)]
    return markup.card("goodput of a cluster", "simulation", parts)


def plan_card(plan: Plan) -> str:
    """Return the card of a plan: its advice, and the curve of goodput with the chosen number of learners marked."""
    parts = [markup.paragraph(plan.sentence), goodput_svg(plan.curve, marked=plan.learners)]
    return markup.card(f"{plan.learners} learners", "plan", parts)


def goodput_svg(simulation: xr.Dataset, marked: Any = None) -> Markup:
    """Return `goodput_figure` as inline SVG."""
    from workbench.views import static

    return Markup(static.svg_text(goodput_figure(simulation, marked)))


def goodput_figure(simulation: xr.Dataset, marked: Any = None) -> Any:
    """Draw goodput over the longest dimension, with a line for each combination of the others.

    Parameters
    ----------
    simulation
        The result of `workbench.cluster_sim.sweeps.simulate`.
    marked
        A value on the x axis at which to draw a vertical line.

    Returns
    -------
    holoviews.Overlay
    """
    import holoviews as hv

    hv.renderer("bokeh")
    goodput = 100 * simulation["goodput"]
    intervals = 100 * simulation["goodput_interval"]
    if not goodput.dims:  # nothing was varied, so there is one point
        goodput = goodput.expand_dims("run")
        intervals = intervals.expand_dims("run")

    # Methods get a line each, unless nothing else was varied.
    x_dim = max(goodput.dims, key=lambda dim: (dim != "method", goodput.sizes[dim]))
    ticks = [""]
    if x_dim in goodput.coords:
        ticks = [_format_value(value) for value in goodput[x_dim].values]
    x = np.arange(len(ticks))

    line_dims = [dim for dim in goodput.dims if dim != x_dim]
    combinations = list(itertools.product(*(goodput[dim].values for dim in line_dims)))
    layers = []
    for index, values in enumerate(combinations[:LINES_MAX]):
        selection = dict(zip(line_dims, values, strict=True))
        mean = goodput.sel(selection).values
        low, high = intervals.sel(selection).transpose("limit", x_dim).values
        style = {"color": line_colour(LIGHT, index), "backend": "bokeh"}
        layers += [
            hv.Curve((x, mean), label=_name_line(selection)).opts(line_dash=line_dash(LIGHT, index), **style),
            hv.Segments((x, low, x, high)).opts(line_width=4, alpha=0.5, **style),
            hv.Scatter((x, mean)).opts(**style),
        ]
    if marked is not None and _format_value(marked) in ticks:
        marked_x = ticks.index(_format_value(marked))
        layers.append(hv.VLine(marked_x).opts(color=LIGHT.faint, line_width=1, backend="bokeh"))

    title = ""
    if len(combinations) > LINES_MAX:
        title = f"the first {LINES_MAX} of {len(combinations)} lines"
    tick_stride = math.ceil(len(ticks) / TICKS_MAX)
    return hv.Overlay(layers).opts(
        title=title,
        xlabel=_name_axis(str(x_dim), simulation),
        ylabel="goodput [%]",
        xticks=list(enumerate(ticks))[::tick_stride],
        xlim=(-0.25, len(ticks) - 0.75),
        ylim=(0, 102),
        width=WIDTH,
        height=HEIGHT,
        backend="bokeh",
    )


def _name_line(selection: Mapping[Hashable, Any]) -> str:
    """Return a line's entry in the legend, given its value in each dimension. A method needs no key."""
    return ", ".join(value if dim == "method" else f"{dim}={_format_value(value)}" for dim, value in selection.items())


def _format_value(value: Any) -> str:
    if isinstance(value, str):
        return str(value)  # NumPy's strings become plain ones
    if value == int(value):
        return f"{value:,}"
    return f"{value:g}"


def _name_axis(dim: str, simulation: xr.Dataset) -> str:
    """Return the name of a dimension in words, with its unit in brackets if it has one."""
    unit = ""
    if dim in simulation.coords:
        unit = simulation[dim].attrs.get("units", "")
    name = dim.replace("_", " ").removesuffix(f" {unit}")
    if unit in ("", "1", name):  # "1" is the unit of a plain number
        return name
    return f"{name} [{unit}]"
