"""The figures of earlier releases' compare page, for the apps that import them."""

from itertools import product

import holoviews as hv
import numpy as np

from workbench import views
from workbench.analysis.compare.comparison import Comparison
from workbench.analysis.compare.loss_curves import align_losses
from workbench.analysis.compare.settings import SEEDS
from workbench.analysis.statistics import PAIRED
from workbench.dashboard.compare.tables import OF_CURVES, LinkedRuns
from workbench.dashboard.replay.figures import cursor
from workbench.utils.array_type import Array
from workbench.views import figure_style
from workbench.views.curves import X_LABELS
from workbench.views.figure_style import FigureStyle, Series, axis, chart, line, series_layers
from workbench.views.palette import line_colour, line_dash
from workbench.views.sources import plain_name

HEIGHT = 250
NO_COMMON = "the evaluations of the runs do not overlap"


class OverlayFigures:
    """Both figures. Drawing them blocks for up to seconds."""

    def __init__(self, linked: LinkedRuns, along: str, theme: str) -> None:
        x = OF_CURVES[along]
        draw = (_group_losses, _group_differences) if linked.has_seeds else (_losses, _differences)
        self.losses, self.differences = (figure_style.render_bokeh(figure(linked, x, theme)) for figure in draw)
        self._cursors = [cursor(figure, theme) for figure in (self.losses, self.differences)]

    def move(self, value: float) -> None:
        for span in self._cursors:
            span.location = value


def _losses(linked: LinkedRuns, x: str, theme: str) -> hv.Overlay:
    runs = zip(linked.labels, linked.recordings, strict=True)
    return views.loss({label: run.tape for label, run in runs}, x=x, height=HEIGHT, theme=theme)


def _group_label(linked: LinkedRuns, group: int) -> str:
    titles = [linked.group_title(index) for index in range(len(linked.comparison.groups))]
    first = linked.comparison.groups[group]["runs"][0]
    return plain_name(titles[group] if titles.count(titles[group]) == 1 else linked.labels[first])


def _group_losses(linked: LinkedRuns, x: str, theme: str) -> hv.Overlay:
    groups = {
        _group_label(linked, index): [linked.recordings[run].tape for run in group["runs"]]
        for index, group in enumerate(linked.comparison.groups)
    }
    (panel,) = views.training_curves(groups, x=x, metrics=["val_loss"], theme=theme)
    return panel


def seed_differences(comparison: Comparison, loss: Array, group: int) -> Array:
    """Return the loss of each run of a group minus that of the first group's run with the same seed, (pair, point).

    Pairing cancels the noise of the seed. Groups with different seeds give a row for every pair of runs.

    loss: (run, point), as in `align_losses`
    """

    def list_seeds(run: int) -> list[str]:
        return [str(comparison.settings[key][run]) for key in SEEDS if key in comparison.settings]

    runs = sorted(comparison.groups[group]["runs"], key=list_seeds)
    references = sorted(comparison.groups[0]["runs"], key=list_seeds)
    if comparison.groups[group]["method"] == PAIRED:
        return loss[runs] - loss[references]
    return np.stack([loss[run] - loss[reference] for run, reference in product(runs, references)])


def _group_differences(linked: LinkedRuns, x: str, theme: str) -> hv.Overlay:
    losses = align_losses([recording.tape for recording in linked.recordings], linked.labels, x)
    points = losses[x].values.astype(float)
    series = []
    for group in range(1, len(linked.comparison.groups)) if len(points) else ():
        pairs = seed_differences(linked.comparison, losses["loss"].values, group)
        series.append(Series(group, _group_label(linked, group), points, pairs.mean(0), pairs.min(0), pairs.max(0)))
    bounds = np.concatenate([[0.0], *(bound for entry in series for bound in (entry.low, entry.high))])
    axes = axis(x, X_LABELS[x], points, room=0.02), axis("difference", "loss minus that of the first [nats]", bounds)
    details = FigureStyle.of(None, None, theme)
    layers = [layer for entry in series for layer in series_layers(entry, axes, details.theme)]
    empty = NO_COMMON if len(linked.comparison.groups) > 1 else "the runs differ only in their seed"
    return chart(layers, details, "Difference in validation loss", axes, empty=empty)


def _differences(linked: LinkedRuns, x: str, theme: str) -> hv.Overlay:
    compared = align_losses([recording.tape for recording in linked.recordings], linked.labels, x)
    details = FigureStyle.of(None, HEIGHT, theme)
    points = compared[x].values.astype(float)
    values = compared["difference"].where(compared["told"]).values
    upward = axis("difference", "loss minus that of the first [nats]", np.append(values[np.isfinite(values)], 0.0))
    axes = (axis(x, X_LABELS[x], points, room=0.02), upward)
    layers = []
    for number, label in list(enumerate(linked.labels))[1:] if len(points) else ():
        finite = np.isfinite(values[number])
        colour = line_colour(details.theme, number)
        dash = line_dash(details.theme, number)
        layers.append(
            line(
                points[finite],
                values[number][finite],
                axes,
                plain_name(label),
                colour,
                line_dash=dash,
            )
        )
    return chart(layers, details, "Difference in validation loss", axes, empty=NO_COMMON)
