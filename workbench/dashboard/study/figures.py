"""The figures of a study: the effect of a setting, its paired differences, the curves, and the tokens saved."""

from __future__ import annotations

from typing import Any, NamedTuple

import numpy as np
import xarray as xr
from bokeh.core.properties import value

from workbench.analysis.run_sets.logged import SUFFIXES
from workbench.dashboard.study.reading import RECORDED, WHAT_IF
from workbench.dashboard.study.results import SETTING_NAMES, readable
from workbench.views.curves import X_LABELS
from workbench.views.figure_style import FigureStyle, rendered
from workbench.views.run_sets import differences_of_runs, effect, loss_of_runs
from workbench.views.savings import savings_of_runs

HEIGHT = 330
SKIPPED_SHARE = 0.25
"""Share of the curves' axis that is left out at its start."""


class FigureChoice(NamedTuple):
    """Content of the figures.

    variable: the final figure, such as ``val_loss``
    over: the setting along the axis, and that colours the curves; empty if none differs
    x: axis of the curves
    """

    variable: str = "val_loss"
    over: str = ""
    x: str = "tokens_processed"
    theme: str = "light"


def study_figures(runs: xr.Dataset, choice: FigureChoice) -> dict[str, Any]:
    """Return Bokeh figures by name: ``curves``, and if a setting differs ``effect``, ``differences``, ``savings``."""
    texts = [dim for dim in runs["val_loss"].dims if runs[dim].dtype.kind in "UO"]
    runs = runs.assign_coords({dim: [readable(str(label)) for label in runs[dim].values] for dim in texts})
    style = FigureStyle.of(None, HEIGHT, choice.theme)
    logged = choice.variable if choice.variable + SUFFIXES[choice.x] in runs else ""
    figures = {"curves": loss_of_runs(runs, choice.x, X_LABELS[choice.x], style, choice.over, logged)}
    if choice.over and np.isfinite(runs[choice.variable]).any():
        options: dict[str, Any] = {"over": choice.over, "height": HEIGHT, "theme": choice.theme}
        reference = RECORDED if choice.over == WHAT_IF else None
        figures["effect"] = effect(runs, choice.variable, **options)
        figures["differences"] = differences_of_runs(runs, choice.variable, choice.over, style, reference)
        figures["savings"] = savings_of_runs(runs, choice.over, style)
    drawn = {name: _compact(rendered(figure), choice.over) for name, figure in figures.items()}
    drawn["curves"].title.text = "Logged value by setting" if logged else "Loss by setting"
    if "effect" in drawn:
        drawn["effect"].title.text = f"Effect of {SETTING_NAMES.get(choice.over, choice.over).removesuffix(' [s]')}"
    _zoom_to_the_end(drawn["curves"], runs[(logged or "loss") + SUFFIXES[choice.x]], choice.x)
    return drawn


def _compact(figure: Any, over: str) -> Any:
    """Fit a figure into half of the page: its legend goes inside, and the setting gets its plain name."""
    figure.min_border_right = 12
    for legend in list(figure.legend):
        if legend in figure.right:
            figure.right.remove(legend)
            figure.add_layout(legend, "center")
        for item in legend.items:
            item.label = value(readable(item.label.value.replace("=", " = ")).replace(" = ", " ").replace("(n ", "(n="))
        legend.update(location="top_right", label_text_font_size="11px", background_fill_alpha=0.7)
    if hasattr(ticker := figure.xaxis[0].ticker, "desired_num_ticks"):
        ticker.desired_num_ticks = 4
    if figure.xaxis[0].axis_label == over:
        figure.xaxis[0].axis_label = SETTING_NAMES.get(over, over)
    return figure


def _zoom_to_the_end(figure: Any, curves: xr.DataArray, x: str) -> None:
    """Leave out the first fall of the loss, beside which no difference between settings can be seen."""
    if not curves.sizes[x]:
        return
    late = curves.where(curves[x] >= SKIPPED_SHARE * curves[x].max()).values
    if np.isfinite(late).any() and (spread := float(np.nanmax(late) - np.nanmin(late))):
        low, high = float(np.nanmin(late)) - 0.05 * spread, float(np.nanmax(late)) + 0.3 * spread
        figure.y_range.update(start=low, end=high)
        figure.x_range.start = SKIPPED_SHARE * float(curves[x].max())
