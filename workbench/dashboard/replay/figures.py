"""Figures of tapes with a cursor: lanes with causal past and future, curves of the run, several runs on one axis."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from functools import partial
from typing import Any

import holoviews as hv
import numpy as np
import xarray as xr
from bokeh.events import SelectionGeometry, Tap
from bokeh.models import BoxSelectTool, ColumnDataSource
from bokeh.models.annotations import Arrow, BoxAnnotation, Span, VeeHead

from workbench import views
from workbench.analysis.compare.comparison import curves, seed_differences
from workbench.analysis.tables import tables_of
from workbench.dashboard.compare.tables import OF_CURVES, LinkedRuns
from workbench.dashboard.replay.figure_updates import (
    OVER_TIME,
    RUN_FIGURE_HEIGHT,
    RUN_FIGURES,
    SMOOTHED,
    CausalCone,
    LaneView,
    window_s,
)
from workbench.dashboard.replay.recording import Recording
from workbench.protocol.records import FIRST_LEARNER, SYNCER, label_of
from workbench.views import figure_style
from workbench.views.curves import X_LABELS
from workbench.views.figure_style import FigureStyle, axis, chart, line
from workbench.views.lanes import NONE, LaneWindow, idle_gaps
from workbench.views.palette import BLUE, GREEN, YELLOW, line_colour, line_dash, theme_of
from workbench.views.sources import plain_name
from workbench.views.training import Series, series_layers

IDLE_S = 0.5
"""Idle gaps longer than this [s] can be compressed."""
EDGE = 0.1
"""Share of the lanes at each end in which the cursor scrolls them."""

RangeCallback = Callable[[float, float], None]
"""Callback for the part of the run that was dragged over [s]."""
PickCallback = Callable[[str, float, float], None]
"""Callback for a click: the figure's name and the place on its axes; for lanes the process instead of the height."""


class TimeFigure:
    """A figure over time with its cursor and the chosen part of the run."""

    def __init__(self, figure: Any, theme: str, chosen: RangeCallback) -> None:
        self._cursor = cursor(figure, theme)
        self._range = BoxAnnotation(
            left=0.0,
            right=0.0,
            fill_color=YELLOW,
            fill_alpha=0.18,
            line_color=YELLOW,
            level="underlay",
            visible=False,
        )
        figure.add_layout(self._range)
        select = BoxSelectTool(dimensions="width", renderers=[], description="select a time range")
        figure.add_tools(select)
        figure.toolbar.active_drag = select
        figure.on_event(SelectionGeometry, partial(self._selected, chosen))

    def _selected(self, chosen: RangeCallback, event: Any) -> None:
        geometry = event.geometry
        if event.final and geometry.get("type") == "rect":
            chosen(*sorted((float(geometry["x0"]), float(geometry["x1"]))))

    def move(self, time_s: float, span_s: tuple[float, float] | None) -> None:
        self._cursor.location = time_s
        left, right = span_s or (0.0, 0.0)
        self._range.update(left=left, right=right, visible=span_s is not None)


def rendered(tape: xr.DataTree, name: str, theme: str, smooth: int = -1, **options: Any) -> Any:
    """Return a Bokeh figure of a whole run, smoothed by some percent. This blocks for up to seconds."""
    if name in RUN_FIGURES:
        options = {"height": RUN_FIGURE_HEIGHT, **RUN_FIGURES[name], **options}
    if smooth > 0 and name in SMOOTHED:
        options["smooth"] = smooth / 100
    return figure_style.rendered(getattr(views, name)(tape, theme=theme, **options))


class RunFigure:
    """One figure of the whole run. Drawing it blocks for up to seconds.

    name: one of `RUN_FIGURES`
    smooth: percent, -1 for none
    """

    def __init__(
        self, recording: Recording, name: str, smooth: int, theme: str, chosen: RangeCallback, picked: PickCallback
    ) -> None:
        self.figure = rendered(recording.tape, name, theme, smooth)
        if not self.figure.right:
            self.figure.min_border_right = 16
        self._over_time = TimeFigure(self.figure, theme, chosen) if name in OVER_TIME else None
        self.figure.on_event(Tap, lambda event: picked(name, float(event.x), float(event.y)))

    def move(self, time_s: float, span_s: tuple[float, float] | None) -> None:
        if self._over_time is not None:
            self._over_time.move(time_s, span_s)


class ReplayLanes:
    """Lanes of the processes around a time, with past and future of the event. Drawing them blocks, as for `RunFigure`.

    low, high: what is shown [s from the start of rounds]
    names: of the lanes, from bottom to top
    """

    def __init__(
        self,
        recording: Recording,
        time_s: float,
        view: LaneView,
        theme: str,
        chosen: RangeCallback,
        picked: PickCallback,
    ) -> None:
        self._picked = picked
        self._drawn, self._last = (view, theme), float(recording.time_s.max(initial=0.0))
        self.low, self.high = window_s(recording, time_s, view.wide_s)
        self._rows = view.choice.rows(recording.tape.wb.learners)
        collapse_s = IDLE_S if view.choice.collapsed else None
        lanes = views.swimlanes(
            recording.tape, start_s=self.low, end_s=self.high, learners=self._rows, collapse_s=collapse_s, theme=theme
        )
        self._gaps = NONE
        if collapse_s is not None:
            window = LaneWindow(self.low, self.high, self._rows, theme_of(theme))
            self._gaps = idle_gaps(tables_of(recording.tape), window, collapse_s)
        self.figure = figure_style.rendered(lanes)
        self._ground = ColumnDataSource(_columns(GROUND))
        self.figure.quad(
            left="left",
            right="right",
            bottom="low",
            top="high",
            source=self._ground,
            fill_color="colour",
            fill_alpha=0.16,
            line_alpha=0,
            level="underlay",
        )
        self._arrows = [_arrows_on(self.figure, colour) for colour in (theme_of(theme).text, GREEN)]
        self._processes = [*(FIRST_LEARNER + m for m in reversed(self._rows)), SYNCER]
        self.names, meant = [label_of(process) for process in self._processes], self._gaps.meant
        self._over_time = TimeFigure(self.figure, theme, lambda low, high: chosen(meant(low), meant(high)))
        self.figure.on_event(Tap, self._tapped)

    def _tapped(self, event: Any) -> None:
        lane = round(float(event.y))
        if 0 <= lane < len(self._processes):
            self._picked("swimlanes", self._gaps.meant(float(event.x)), self._processes[lane])

    def hold(self, time_s: float, view: LaneView, theme: str) -> bool:
        """Return whether the lanes can show the cursor at a time without being redrawn."""
        room = EDGE * (self.high - self.low)
        after = self.low + room <= time_s or self.low <= 0.0
        before = time_s <= self.high - room or self.high >= self._last
        return after and before and (view, theme) == self._drawn

    def move(self, time_s: float, cone: CausalCone, span_s: tuple[float, float] | None) -> None:
        shown = self._gaps.shown
        self._over_time.move(shown(time_s), None if span_s is None else (shown(span_s[0]), shown(span_s[1])))
        heights = {process: lane for lane, process in enumerate(self._processes)}
        self._paint(cone, heights)
        for is_future, source in enumerate(self._arrows):
            inside = [
                (shown(a_s), heights[a], shown(b_s), heights[b])
                for a_s, a, b_s, b, future in cone.arrows
                if future == bool(is_future) and a in heights and b in heights
            ]
            source.data = _columns(ENDS, inside)

    def _paint(self, cone: CausalCone, heights: dict[int, int]) -> None:
        rows = []
        for process, past_s, future_s in cone.reaches:
            for left, right, colour in ((self.low, past_s, BLUE), (future_s, self.high, GREEN)):
                left, right = max(left, self.low), min(right, self.high)
                if process in heights and right > left:
                    lane = heights[process]
                    rows.append((self._gaps.shown(left), self._gaps.shown(right), lane - 0.48, lane + 0.48, colour))
        self._ground.data = _columns(GROUND, rows)


GROUND = ("left", "right", "low", "high", "colour")
ENDS = ("x_start", "y_start", "x_end", "y_end")


def _columns(names: Sequence[str], rows: Sequence[tuple[Any, ...]] = ()) -> dict[str, list[Any]]:
    return {name: [row[place] for row in rows] for place, name in enumerate(names)}


def _arrows_on(figure: Any, colour: str) -> ColumnDataSource:
    source = ColumnDataSource(_columns(ENDS))
    arrow: Any = Arrow(source=source, x_start="x_start", y_start="y_start", x_end="x_end", y_end="y_end")
    arrow.update(end=VeeHead(size=9, line_color=colour, fill_color=colour), line_color=colour, line_width=2)
    figure.add_layout(arrow)
    return source


def cursor(figure: Any, theme: str) -> Span:
    span = Span(location=0.0, dimension="height", line_color=theme_of(theme).text, line_width=1.5, line_dash="solid")
    figure.add_layout(span)
    return span


HEIGHT = 250
NO_COMMON = "the evaluations of the runs do not overlap"


class OverlayFigures:
    """Both figures. Drawing them blocks for up to seconds."""

    def __init__(self, linked: LinkedRuns, along: str, theme: str) -> None:
        x = OF_CURVES[along]
        draw = (_group_losses, _group_differences) if linked.has_seeds else (_losses, _differences)
        self.losses, self.differences = (figure_style.rendered(figure(linked, x, theme)) for figure in draw)
        self._cursors = [cursor(figure, theme) for figure in (self.losses, self.differences)]

    def move(self, value: float) -> None:
        for cursor in self._cursors:
            cursor.location = value


def _losses(linked: LinkedRuns, x: str, theme: str) -> hv.Overlay:
    runs = zip(linked.letters, linked.titles, linked.recordings, strict=True)
    return views.loss({f"{letter} {title}": run.tape for letter, title, run in runs}, x=x, height=HEIGHT, theme=theme)


def _group_label(linked: LinkedRuns, group: int) -> str:
    first_letter = linked.letters[linked.comparison.groups[group]["runs"][0]]
    return plain_name(f"{first_letter} {linked.group_title(group)}")


def _group_losses(linked: LinkedRuns, x: str, theme: str) -> hv.Overlay:
    groups = {
        _group_label(linked, index): [linked.recordings[run].tape for run in group["runs"]]
        for index, group in enumerate(linked.comparison.groups)
    }
    (panel,) = views.training_curves(groups, x=x, metrics=["val_loss"], theme=theme)
    return panel


def _group_differences(linked: LinkedRuns, x: str, theme: str) -> hv.Overlay:
    losses = curves([recording.tape for recording in linked.recordings], linked.letters, x)
    points, series = losses[x].values.astype(float), []
    for group in range(1, len(linked.comparison.groups)) if len(points) else ():
        pairs = seed_differences(linked.comparison, losses["loss"].values, group)
        series.append(Series(group, _group_label(linked, group), points, pairs.mean(0), pairs.min(0), pairs.max(0)))
    bounds = np.concatenate([[0.0], *(bound for entry in series for bound in (entry.low, entry.high))])
    axes = axis(x, X_LABELS[x], points, room=0.02), axis("difference", "loss minus that of A [nats]", bounds)
    details = FigureStyle.of(None, None, theme)
    layers = [layer for entry in series for layer in series_layers(entry, axes, details.theme)]
    empty = NO_COMMON if len(linked.comparison.groups) > 1 else "the runs differ only in their seed"
    return chart(layers, details, "Difference in validation loss", axes, empty=empty)


def _differences(linked: LinkedRuns, x: str, theme: str) -> hv.Overlay:
    compared = curves([recording.tape for recording in linked.recordings], linked.letters, x)
    details = FigureStyle.of(None, HEIGHT, theme)
    points, values = compared[x].values.astype(float), compared["difference"].where(compared["told"]).values
    upward = axis("difference", "loss minus that of A [nats]", np.append(values[np.isfinite(values)], 0.0))
    axes, layers = (axis(x, X_LABELS[x], points, room=0.02), upward), []
    for number, letter in list(enumerate(linked.letters))[1:] if len(points) else ():
        finite = np.isfinite(values[number])
        colour, dash = line_colour(details.theme, number), line_dash(details.theme, number)
        layers.append(
            line(
                points[finite],
                values[number][finite],
                axes,
                plain_name(f"{letter} {linked.titles[number]}"),
                colour,
                line_dash=dash,
            )
        )
    return chart(layers, details, "Difference in validation loss", axes, empty=NO_COMMON)
