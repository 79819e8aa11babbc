"""Figure and notebook card of a `workbench.effect`."""

from __future__ import annotations

import holoviews as hv
import numpy as np
import xarray as xr

from workbench.analysis.statistics import mean_interval
from workbench.analysis.tables import Array
from workbench.effects.result import Effect
from workbench.errors import ConfigError
from workbench.utils.formatting import plural
from workbench.views import markup
from workbench.views.figure_style import FigureStyle, axis, chart, dims, line
from workbench.views.palette import line_colour, line_dash
from workbench.views.result import result_html
from workbench.views.sources import plain_name

ALT_TEXT = "The difference in validation loss over the merges after the fork"
CURVES = {
    "loss_difference": "",
    "loss_difference_at_equal_tokens": " at equal tokens",
    "loss_difference_at_equal_time": " at equal time",
}
"""Variables that can be drawn, with their words in the title."""


def difference_figure(source: xr.Dataset, variable: str, style: FigureStyle) -> hv.Overlay:
    """Draw the loss with each change minus that without it, around a zero line, with its confidence band.

    As in the sentence, what lies above zero is a cost. The mean ends where an arm has diverged or ended.
    """
    if variable not in CURVES:
        raise ConfigError(f"{variable!r} is not a curve of an effect; allowed: {', '.join(CURVES)}")
    effect = Effect(source.data_vars, source.coords, source.attrs)
    rows = [row for row in effect.rows if row.sizes["pair"]]
    curves = [_curves(row, variable) for row in rows]
    merges = np.concatenate([[], *(at for at, _, _ in curves)])
    shown = np.concatenate([[0.0], *(values.ravel() for _, *arrays in curves for values in arrays)])
    unit = source[variable].attrs.get("units", "nats")
    axes = axis("merges", "merges", merges, room=0.02), axis("difference", f"cost [{unit}]", shown)
    layers: list[hv.Element] = []
    if rows:
        layers.append(line(np.array([merges.min(), merges.max()]), np.zeros(2), axes, "", style.theme.text, width=1))
    for number, (row, (at, pairs, intervals)) in enumerate(zip(rows, curves, strict=True)):
        colour = line_colour(style.theme, number)
        mean, low, high = intervals.T
        label = plain_name(str(row["change"].item()).removeprefix("the ").partition(" (")[0]) if len(rows) > 1 else ""
        if (known := np.isfinite(low)).any():
            band = hv.Area((at[known], low[known], high[known]), *dims(*axes, "upper end"), label=label)
            layers.append(band.opts(color=colour, fill_alpha=0.18, line_alpha=0, backend="bokeh"))
        if len(rows) == 1:
            layers += [line(at, pair, axes, "", colour, width=0.75, alpha=0.4) for pair in pairs]
        layers.append(line(at, mean, axes, label, colour, line_dash=line_dash(style.theme, number), tools=["hover"]))
    title = f"Effect on validation loss{CURVES[variable]} ({100 * effect.level:.4g} % band)"
    return chart(layers, style, title, axes, empty="no pair has been trained", legend=len(rows) > 1)


def _curves(row: Effect, variable: str) -> tuple[Array, Array, Array]:
    """Return merges (point,), each pair's cost (pair, point), and mean and interval (point, 3), from the fork on."""
    costs = (-1 if row["happened"] else 1) * row[variable].transpose("pair", "merge").values
    costs = np.pad(np.where(np.isfinite(costs), costs, np.nan), ((0, 0), (1, 0)))
    intervals = np.array([mean_interval(point.tolist(), row.level) for point in costs.T])
    return np.r_[row["fork_merge"].item(), row["merge"].values], costs, intervals


def effect_card(effect: Effect) -> str:
    from workbench.views.static import image_html  # loads matplotlib

    figure = difference_figure(effect, "loss_difference", FigureStyle.of(None, 280, "light"))
    variables = markup.html("<pre>{}</pre>", xr.Dataset.__repr__(effect.drop_attrs(deep=False)))
    parts = [result_html(effect.finding), image_html(figure, ALT_TEXT), markup.details("variables", variables)]
    return markup.card(plural(effect.sizes["pair"], "pair"), "effect", parts)
