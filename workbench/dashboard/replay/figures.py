"""Figures of a whole run, with the cursor in them."""

from collections.abc import Callable
from functools import partial
from typing import Any

from bokeh.events import SelectionGeometry, Tap
from bokeh.models import BoxSelectTool
from bokeh.models.annotations import BoxAnnotation, Span

from workbench import views
from workbench.dashboard.replay.figure_updates import OVER_TIME, RUN_FIGURE_HEIGHT, SMOOTHED
from workbench.dashboard.replay.recording import Recording
from workbench.views import figure_style
from workbench.views.palette import YELLOW, get_theme

type RangeCallback = Callable[[float, float], None]
"""Callback for the part of the run that was dragged over [s]."""
type PickCallback = Callable[[str, float], None]
"""Callback for a click: the figure's name and the place on its x axis."""


class TimeFigure:
    """A figure over time with its cursor and the chosen part of the run."""

    def __init__(self, figure: Any, theme: str, chosen: RangeCallback) -> None:
        colour = get_theme(theme).text
        self._cursor = Span(location=0.0, dimension="height", line_color=colour, line_width=1.5, line_dash="solid")
        figure.add_layout(self._cursor)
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
        figure.on_event(SelectionGeometry, partial(self._on_selection, chosen))

    def _on_selection(self, chosen: RangeCallback, event: Any) -> None:
        geometry = event.geometry
        if event.final and geometry.get("type") == "rect":
            start_s, end_s = sorted((float(geometry["x0"]), float(geometry["x1"])))
            chosen(start_s, end_s)

    def move(self, time_s: float, span_s: tuple[float, float] | None) -> None:
        self._cursor.location = time_s
        left, right = span_s or (0.0, 0.0)
        self._range.update(left=left, right=right, visible=span_s is not None)


class RunFigure:
    """One figure of the whole run. Drawing it blocks for up to seconds.

    name: one of `RUN_FIGURES`
    smooth: percent, -1 for none
    """

    def __init__(
        self, recording: Recording, name: str, smooth: int, theme: str, chosen: RangeCallback, picked: PickCallback
    ) -> None:
        self.name = name
        options = {}
        if smooth > 0 and name in SMOOTHED:
            options["smooth"] = smooth / 100
        figure = getattr(views, name)(recording.tape, height=RUN_FIGURE_HEIGHT, theme=theme, **options)
        self.figure = figure_style.render_bokeh(figure)
        if not self.figure.right:
            self.figure.min_border_right = 16
        self._over_time: TimeFigure | None = None
        if name in OVER_TIME:
            self._over_time = TimeFigure(self.figure, theme, chosen)
        self.figure.on_event(Tap, lambda event: picked(name, float(event.x)))

    def move(self, time_s: float, span_s: tuple[float, float] | None) -> None:
        if self._over_time is not None:
            self._over_time.move(time_s, span_s)
