"""Figures of many runs."""

import pytest
import xarray as xr

from workbench.analysis.run_sets.curves import CURVES
from workbench.analysis.run_sets.logged import SUFFIXES
from workbench.views.figure_style import FigureStyle
from workbench.views.run_sets import draw_mean_losses


@pytest.mark.parametrize(("logged", "title"), [("", "Validation loss"), ("accuracy", "accuracy")])
def test_mean_curves_have_the_title_of_their_value(logged: str, title: str) -> None:
    x = "tokens_processed"
    curves = {CURVES[x]: (x, [2.0, 1.0]), "accuracy" + SUFFIXES[x]: (x, [0.1, 0.9])}
    runs = xr.Dataset(curves, coords={x: [0.0, 100.0]})
    figure = draw_mean_losses(runs, x, "tokens", FigureStyle.of(None, None, "light"), logged=logged)
    assert figure.opts.get().kwargs["title"] == title
