"""Figure of a verdict's sample efficiency."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any

import holoviews as hv
import numpy as np
import xarray as xr

from workbench.analysis.run_sets.grid import SEED
from workbench.effects.result import Effect
from workbench.sweeps.verdicts import findings, verdict
from workbench.utils.finding import Finding, SavingCurve
from workbench.views.figure_style import FigureStyle, Series, axis, chart, line, series_layers
from workbench.views.sources import plain_name


def tokens_saved(
    source: Any, *, over: str = "", width: int | None = None, height: int | None = None, theme: str = "light"
) -> hv.Overlay:
    """The tokens that each value of a setting saves against the best one, over the target loss, with intervals.

    A line above zero reaches that loss earlier than the value that ends best. The counts are read from the loss curves,
    so the learning rate schedule shapes them.

    Parameters
    ----------
    source : result of `workbench.verdict`, `workbench.what_if` or `workbench.effect`, or the runs of a verdict
    over : str, optional
        For runs, the setting; by default the first that varies. Other settings are averaged over.
    width, height, theme : optional
        Size [pixels]; ``light`` or ``dark``.

    Raises
    ------
    ConfigError
        The runs lack the setting, or no setting differs.
    """
    finding = source if isinstance(source, Finding | Effect) else getattr(source, "finding", None)
    if finding is None:
        finding = verdict(source, key=over).finding
    return savings_figure(finding.tokens_saved, FigureStyle.of(width, height, theme))


def savings_of_runs(runs: xr.Dataset, over: str, style: FigureStyle) -> hv.Overlay:
    """Draw the tokens saved along a setting, with the intervals of the findings about all settings of a sweep."""
    varied = [dim for dim, size in runs["val_loss"].sizes.items() if dim != SEED and size > 1]
    return savings_figure(findings(runs)[varied.index(over)].tokens_saved if over in varied else (), style)


def savings_figure(curves: Sequence[SavingCurve], style: FigureStyle) -> hv.Overlay:
    losses = [loss for curve in curves for loss in curve.target_loss]
    shown = [0.0, *(tokens for curve in curves for tokens in (*curve.tokens, *curve.low, *curve.high))]
    axes = axis("target_loss", "target loss", losses, room=0.02), axis("tokens_saved", "tokens saved", shown, room=0.2)
    layers: list[hv.Element] = []
    if curves:
        layers.append(line(np.array([axes[0].low, axes[0].high]), np.zeros(2), axes, "", style.theme.text, width=1))
    for curve in curves:
        at, tokens, low, high = np.array([curve.target_loss, curve.tokens, curve.low, curve.high])
        series = Series(curve.position, plain_name(curve.name), at, tokens, low, high, "upper end")
        layers += series_layers(series, axes, style.theme)
    title = f"Tokens saved against {plain_name(curves[0].against)}" if curves else "Tokens saved"
    return chart(layers, style, title, axes, empty="no comparable curves:\nset until.tokens,\nor lower eval_every")
