"""Simulations of clusters as cards: goodput drawn over what was varied, and the numbers below."""

from __future__ import annotations

import itertools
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
LINES_MAX = 14
"""Lines that can be told apart."""


def simulation_card(simulation: xr.Dataset) -> str:
    table = xr.Dataset._repr_html_(simulation)
    runs = int(simulation.seeds.max())
    days = simulation.attrs["days"]
    caption = f"{runs} runs of {days:g} days for each point; lines are means, bars 95 % intervals"
    if simulation.attrs.get("interrupted"):
        caption += "; interrupted, so some runs are missing"
    parts = [goodput_svg(simulation), markup.note(caption), markup.details("Dataset", Markup(table))]
    return markup.card("goodput of a cluster", "simulation", parts)


def plan_card(plan: Plan) -> str:
    parts = [markup.paragraph(plan.sentence), goodput_svg(plan.curve, marked=plan.learners)]
    return markup.card(f"{plan.learners} learners", "plan", parts)


def goodput_svg(simulation: xr.Dataset, marked: Any = None) -> Markup:
    from workbench.views import static

    return Markup(static.svg_text(goodput_figure(simulation, marked)))


def goodput_figure(simulation: xr.Dataset, marked: Any = None) -> Any:
    """Draw goodput over the longest dimension, a line for each combination of the others.

    simulation: from `workbench.cluster_sim.sweeps.simulate`
    marked: a value of that dimension that is pointed out
    """
    import holoviews as hv

    hv.renderer("bokeh")
    goodput = 100 * simulation["goodput"]
    limits = 100 * simulation["goodput_interval"]
    across = max(goodput.dims, key=lambda name: (name != "method", goodput.sizes[name]), default=None)
    if across is None:
        goodput = goodput.expand_dims("run")
        limits = limits.expand_dims("run")
        across = "run"
    ticks = [_label(value) for value in (goodput[across].values if across in goodput.coords else [""])]
    x = np.arange(len(ticks))
    others = [name for name in goodput.dims if name != across]
    combinations = list(itertools.product(*(goodput[name].values for name in others)))
    layers = []
    for number, values in enumerate(combinations[:LINES_MAX]):
        selection = dict(zip(others, values, strict=True))
        mean = goodput.sel(selection).values
        low, high = limits.sel(selection).transpose("limit", across).values
        label = ", ".join(value if name == "method" else f"{name}={_label(value)}" for name, value in selection.items())
        style = {"color": line_colour(LIGHT, number), "backend": "bokeh"}
        layers += [
            hv.Curve((x, mean), label=label).opts(line_dash=line_dash(LIGHT, number), **style),
            hv.Segments((x, low, x, high)).opts(line_width=4, alpha=0.5, **style),
            hv.Scatter((x, mean)).opts(**style),
        ]
    if marked is not None and _label(marked) in ticks:
        layers.append(hv.VLine(ticks.index(_label(marked))).opts(color=LIGHT.faint, line_width=1, backend="bokeh"))
    return hv.Overlay(layers).opts(
        title=f"the first {LINES_MAX} of {len(combinations)} lines" if len(combinations) > LINES_MAX else "",
        xlabel=_name(str(across), simulation),
        ylabel="goodput [%]",
        xticks=list(enumerate(ticks))[:: -(-len(ticks) // TICKS_MAX)],
        xlim=(-0.25, len(ticks) - 0.75),
        ylim=(0, 102),
        width=WIDTH,
        height=HEIGHT,
        backend="bokeh",
    )


def _label(value: Any) -> str:
    if isinstance(value, str):
        return str(value)
    return f"{value:,}" if value == int(value) else f"{value:g}"


def _name(dimension: str, simulation: xr.Dataset) -> str:
    unit = simulation[dimension].attrs.get("units", "") if dimension in simulation.coords else ""
    name = dimension.replace("_", " ").removesuffix(f" {unit}")
    return name if unit in ("", "1", name) else f"{name} [{unit}]"
