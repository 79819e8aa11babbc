"""The figure of the whole run in the tab of curves: drawn in another thread, and moved with the cursor."""

from collections.abc import Callable
from typing import Any, NamedTuple

from workbench.dashboard.components.drawing import BackgroundDrawing
from workbench.dashboard.components.widgets import DescribedFigure
from workbench.dashboard.replay.recording import Recording
from workbench.dashboard.session import Session
from workbench.views import FIGURES
from workbench.views.alt_text import caption

RUN_FIGURES = [name for name in FIGURES if name not in ("swimlanes", "loss")]
"""Figures of the whole run that neither the timeline nor the training curves show."""
USUAL_FIGURE = RUN_FIGURES[0]
OVER_TIME = {"goodput", "participation", "step_times", "behind", "waits", "tokens", "traffic", "norms"}
"""Figures with time from the start of training on their x axis, where the cursor is shown."""
SMOOTHED = ("step_times", "norms")
"""Figures whose lines can be smoothed."""
SMOOTHINGS = {"none": -1, "a little": 60, "more": 90, "much": 97}
"""Degrees of smoothing, in words and in percent."""
RUN_FIGURE_HEIGHT = 230
"""Height of a figure of the whole run [pixels]; its place is kept while it is drawn."""


class _FigureRequest(NamedTuple):
    name: str
    smooth: int
    theme: str


class ReplayFigures:
    """One of `RUN_FIGURES` with its text and table.

    chosen: called with the part of the run that was dragged over [s]
    picked: called with the figure's name and a clicked place on its x axis
    """

    def __init__(
        self,
        session: Session,
        recording: Recording,
        chosen: Callable[[float, float], None],
        picked: Callable[[str, float], None],
    ) -> None:
        self._recording = recording
        self._on_range = chosen
        self._on_pick = picked
        self._cursor_s = 0.0
        self._span_s: tuple[float, float] | None = None
        self._request: _FigureRequest | None = None
        self._run_figure: Any = None
        self.described = DescribedFigure("figure", min_height=RUN_FIGURE_HEIGHT)
        self._drawing = BackgroundDrawing(session, self._place, self.described.pane)

    def move(self, time_s: float, span_s: tuple[float, float] | None) -> None:
        self._cursor_s = time_s
        self._span_s = span_s
        if self._run_figure is not None:
            self._run_figure.move(time_s, span_s)

    def draw(self, name: str, smooth: int, theme: str) -> None:
        """Draw a figure, unless it is shown already.

        Parameters
        ----------
        name
            One of `RUN_FIGURES`.
        smooth
            Smoothing of its lines, as in an address [percent]; -1 for none.
        theme
            ``light`` or ``dark``.
        """
        request = _FigureRequest(name=name, smooth=smooth, theme=theme)
        if request == self._request:
            return
        self._request = request
        self.described.plot.object = None  # a refusal must not stand below another figure
        self._drawing.request(_draw_run_figure, self._recording, name, smooth, theme, self._on_range, self._on_pick)

    def _place(self, run_figure: Any) -> None:
        if self._request is not None and run_figure.name == self._request.name:
            self._run_figure = run_figure
            run_figure.move(self._cursor_s, self._span_s)
            self.described.show(caption(run_figure.name), run_figure.figure)


def _draw_run_figure(*arguments: Any) -> Any:
    """Draw a figure; its module is loaded in the drawing thread, which takes a second once."""
    from workbench.dashboard.replay.figures import RunFigure

    return RunFigure(*arguments)
