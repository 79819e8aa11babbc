"""Figures of a running run: streamed ones, and those of all of it so far, redrawn from its tape in another thread."""

from __future__ import annotations

import time
from asyncio import wrap_future
from collections.abc import Sequence
from pathlib import Path
from typing import Any, Literal

import numpy as np
import panel as pn
from bokeh.models import ColumnDataSource, FixedTicker, HoverTool, Range1d
from bokeh.models.annotations import BoxAnnotation, LabelSet
from bokeh.plotting import figure

from workbench.dashboard.components import style
from workbench.dashboard.components.callbacks import CallbackHost
from workbench.dashboard.components.layouts import LaneChoice, lanes_html, lateness
from workbench.dashboard.components.widgets import DescribedFigure
from workbench.dashboard.live.loss_curve import LossHistory, LossPoint
from workbench.dashboard.live.spans import SETTING, WINDOW_S, ActivitySpans, Span
from workbench.dashboard.live.watcher import RunWatcher
from workbench.dashboard.replay.figure_updates import RUN_FIGURES, SMOOTHINGS
from workbench.dashboard.site import Site
from workbench.errors import ConfigError
from workbench.protocol.records import SYNCER, label_of, process_of
from workbench.tape import TapeError, open_tape
from workbench.views.alt_text import caption
from workbench.views.lines import FAINT, smoothed
from workbench.views.markup import html
from workbench.views.palette import BLUE, LIGHT, ORANGE, VERMILLION, Theme, apply_theme

LOSS_CAPTION = "Line: mean training loss; band: lowest to highest learner; dots: validation."
LANES_HEIGHT, LANE_HEIGHT, LANE_LEAST, AROUND = 165, 24, 5, 70
"""Height of all lanes, greatest and least height of one, height of axis and title [pixels]."""
LOSS_HEIGHT = 250
LAST = {"all": 0, "last 5 min": 300, "last minute": 60}
"""Parts of the time that can be shown, in words and seconds."""
MARGIN = 0.05
MARKS_MAX, NAMES_MAX, LINES, LINE = 200, 8, 4, 13
"""Most faults and changes in the figure, and most that are named; lines of names, and their height [pixels]."""
MARK = ("start", "end", "colour", "edge", "name", "line", "align")
EDGE, LETTER = 0.12, 0.0135
"""Part of the width at its end where names stand to the left of their place; that of a letter in a narrow figure."""
NAME_MAX = 36
"""Most letters of a name: about half the width of a narrow figure."""
LETTERS = 12
"""Least height of a lane with a name of its own [pixels]."""


def time_label(began_s: float | None) -> str:
    """Return the label of a time axis: from the start of rounds, or before that from the start of the run."""
    return "time since the run began [s]" if began_s is None else "training time [s]"


def fitting(name: str) -> str:
    """Return a name that fits on one side of its place.

    >>> fitting("merge = mine(note='much to say', keep=0.5)@0123456789abcdef")
    "merge = mine(note='much to say', ke…"
    """
    return name if len(name) <= NAME_MAX else f"{name[: NAME_MAX - 1]}…"


class AutoRange:
    """Range that follows the data until the user zooms, and again after a reset.

    Bokeh's own automatic range stops for good when the server sends back what it has just received.
    """

    def __init__(self) -> None:
        self.range = Range1d(start=0.0, end=1.0)
        self._set = (0.0, 1.0)

    def is_near_end(self, place: float, part: float) -> bool:
        """Return whether a place lies in the last part (0 to 1) of the range that follows the data."""
        return place > self._set[1] - part * (self._set[1] - self._set[0])

    def follow(self, low: float, high: float, *, log: bool = False) -> None:
        """Show this range with a margin, unless the user looks at something else."""
        margin = MARGIN * (high - low or 1.0)
        start, end = low - margin, high + margin
        if log:
            around = max(high / low, 1.1) ** MARGIN
            start, end = low / around, high * around
        if (self.range.start, self.range.end) == self._set != (start, end):
            self._set = start, end
            self.range.update(start=start, end=end)
        self.range.update(reset_start=self._set[0], reset_end=self._set[1])


class LossFigure:
    """Figure of training loss (line, band over learners), validation loss (points), faults and changes (marks)."""

    def __init__(self) -> None:
        self._theme, self._smooth, self._log = LIGHT, 0.0, True
        self._line, self._evals = ColumnDataSource(_columns([])), ColumnDataSource({"time": [], "loss": []})
        self._marks = ColumnDataSource({name: [] for name in MARK})
        self._shown: tuple[list[LossPoint], list[LossPoint], float | None] = [], [], None
        self._marked: tuple[float, list[Span]] = 0.0, []
        self.words = DescribedFigure("loss", 260)
        self.smoothing = style.select("smoothing", SMOOTHINGS, -1, 112, self._turn)
        self._last = style.select("time shown", LAST, 0, 112, lambda _: self._fit())
        scales = ["logarithmic", "linear"]
        self._scale = style.select("loss axis", scales, scales[0], 112, lambda _: self._fit())
        self._draw()

    def _draw(self) -> None:
        """Make the figure; its axis cannot change in place."""
        plot = _plot("Training and validation loss", LOSS_HEIGHT, "loss [nats]", "log" if self._log else "linear")
        plot.vstrip(
            x0="start",
            x1="end",
            source=self._marks,
            fill_color="colour",
            fill_alpha=0.15,
            line_color="colour",
            line_alpha="edge",
            line_dash="dashed",
        )
        self._names = LabelSet(
            x="start",
            y="line",
            y_units="screen",
            x_offset=3,
            text="name",
            text_align="align",
            source=self._marks,
            text_font_size="11px",
            text_color=self._theme.text,
        )
        plot.add_layout(self._names)
        plot.varea("time", "least", "most", source=self._line, fill_color=BLUE, fill_alpha=0.18)
        raw = plot.line("time", "loss", source=self._line, color=BLUE, line_width=2, legend_label="training, mean")
        mean = plot.line("time", "smooth", source=self._line, color=BLUE, line_width=2)
        plot.scatter("time", "loss", source=self._evals, color=ORANGE, size=7, legend_label="validation")
        plot.add_tools(HoverTool(tooltips=[("time", "@time{0.0} s"), ("loss", "@loss{0.000}")], mode="mouse"))
        plot.legend.visible = False  # the sentence beside it says what is what, and covers no data
        self._plot, self._raw, self._mean = plot, raw, mean
        self._across, self._along = AutoRange(), AutoRange()
        plot.x_range, plot.y_range = self._across.range, self._along.range
        plot.xaxis.axis_label = time_label(self._shown[2])
        self._show_mean()
        apply_theme(plot, self._theme)
        self.words.show(LOSS_CAPTION, plot)

    def parts(self) -> tuple[Any, ...]:
        return style.beside(self._last, self._scale, self.smoothing, self.words.pane), self.words.plot

    def set_theme(self, theme: Theme) -> None:
        self._theme = theme
        apply_theme(self._plot, theme)
        self._names.text_color = theme.text

    def _turn(self, percent: int) -> None:
        self._smooth = max(percent, 0) / 100
        self._show_mean()
        self._fill()

    def _show_mean(self) -> None:
        self._mean.visible = self._smooth > 0
        self._raw.glyph.line_alpha = FAINT if self._smooth else 1.0

    def mark(self, spans: Sequence[Span], now_s: float) -> None:
        """Show faults as bands, and changes of settings as dashed lines; the newest have names."""
        marked = [
            span for span in spans if span.name and span.colour in (VERMILLION, SETTING) and span.start_s <= now_s
        ]
        origin_s = self._shown[2] or 0.0
        if (origin_s, marked) == self._marked:
            return
        self._marked = origin_s, marked
        rows = []
        for at, span in enumerate(marked[-MARKS_MAX:], max(0, len(marked) - MARKS_MAX)):
            start, is_change = max(span.start_s, 0.0) - origin_s, span.colour == SETTING
            name = span.name if is_change else f"{span.name} {label_of(span.process)}"
            name = fitting(name)
            align = "right" if self._across.is_near_end(start, max(EDGE, LETTER * len(name))) else "left"
            line = LOSS_HEIGHT - AROUND - LINE * (1 + at % LINES)
            shown = name if at >= len(marked) - NAMES_MAX else ""
            rows.append((start, span.end_s - origin_s, span.colour, float(is_change), shown, line, align))
        self._marks.data = {column: [row[place] for row in rows] for place, column in enumerate(MARK)}

    def update(self, loss_history: LossHistory, began_s: float | None) -> None:
        shown = loss_history.points, list(loss_history.evaluations), began_s
        if shown != self._shown:
            self._shown = shown
            self._plot.xaxis.axis_label = time_label(began_s)
            self._fill()
            self._fit()

    def _fill(self) -> None:
        points, evals, began_s = self._shown
        self._line.data = _columns(points, began_s or 0.0, self._smooth)
        self._evals.data = {"time": [p.time_s - (began_s or 0.0) for p in evals], "loss": [p.loss for p in evals]}

    def _fit(self) -> None:
        """Fit the axes to the part of the time that is chosen."""
        points, evals, began_s = self._shown
        ends = [series[-1].time_s for series in (points, evals) if series]
        since_s = max(ends) - self._last.value if ends and self._last.value else float("-inf")
        shown = [point for point in (*points, *evals) if point.time_s >= since_s]
        values = [value for point in shown for value in point[1:] if value == value]
        if not values:
            return
        log = self._scale.value != "linear" and min(values) > 0
        if log != self._log:
            self._log = log
            self._draw()
        times, origin_s = [point.time_s for point in shown], began_s or 0.0
        self._across.follow(min(times) - origin_s, max(times) - origin_s)
        self._along.follow(min(values), max(values), log=log)


def _columns(points: Sequence[LossPoint], origin_s: float = 0.0, smooth: float = 0.0) -> dict[str, Any]:
    """Return points as columns of a figure, with their moving average."""
    time_s, loss, least, most = np.array(points, float).reshape(-1, 4).T
    mean = np.where(np.isfinite(loss), smoothed(loss, smooth), np.nan)
    return {"time": time_s - origin_s, "loss": loss, "least": least, "most": most, "smooth": mean}


class LaneFigure:
    """Lanes of the syncer and of each learner over the last seconds.

    rows: learners that have a lane, from top to bottom
    began_s: the run's time at which rounds began, from which the axis counts; None before
    names: of the lanes, from bottom to top
    """

    def __init__(self, rows: Sequence[int], began_s: float | None = None) -> None:
        self.rows, self.began_s = tuple(rows), began_s
        self._origin_s = began_s or 0.0
        processes = [*(process_of(m) for m in reversed(rows)), SYNCER]
        self.names, self._lanes = [label_of(process) for process in processes], len(processes)
        self._heights = {process: row for row, process in enumerate(processes)}
        self._bands, self._boxes = (ColumnDataSource(self._columns([])) for _ in range(2))
        lane = min(LANE_HEIGHT, max(LANE_LEAST, LANES_HEIGHT // self._lanes))
        height = AROUND + lane * self._lanes
        plot = _plot(f"what each process did in the last {WINDOW_S:.0f} s", height, "")
        plot.xaxis.axis_label = time_label(began_s)
        plot.x_range = self._range = Range1d(start=-WINDOW_S, end=0)
        plot.y_range = Range1d(start=-0.5, end=self._lanes - 0.5)
        plot.yaxis.ticker = FixedTicker(ticks=list(range(self._lanes))[:: -max(1, -(-LETTERS // lane))])
        plot.yaxis.major_label_overrides = dict(enumerate(self.names))
        plot.ygrid.grid_line_color = None
        self._grounds = [
            BoxAnnotation(bottom=row - 0.5, top=row + 0.5, level="image", line_color=None)
            for row in range(0, self._lanes, 2)
        ]
        for ground in self._grounds:
            plot.add_layout(ground)
        for source in (self._bands, self._boxes):
            plot.quad(
                left="left",
                right="right",
                bottom="low",
                top="high",
                source=source,
                fill_color="colour",
                line_color="colour",
                fill_alpha="alpha",
                line_alpha="alpha",
            )
        label_style: dict[str, Any] = {
            "x": "left",
            "y": "middle",
            "text": "name",
            "source": self._bands,
            "text_baseline": "middle",
            "x_offset": 3,
            "text_font_size": "11px",
            "text_font_style": "bold",
        }
        # Bokeh draws an outline over its letters, so they follow once more without one.
        self._around = plot.text(**label_style, text_outline_width=4)
        self._written = plot.text(**label_style, text_outline_width=0)
        plot.add_tools(HoverTool(tooltips="@what, @left{0.00} to @right{0.00} s"))
        self.plot = plot
        self.set_theme(LIGHT)

    def set_theme(self, theme: Theme) -> None:
        apply_theme(self.plot, theme)
        self._around.glyph.update(text_color=theme.ground, text_outline_color=theme.ground)
        self._written.glyph.text_color = theme.text
        for ground in self._grounds:
            ground.update(fill_color=theme.grid, fill_alpha=0.35)

    def update(self, spans: ActivitySpans, now_s: float, unheard: dict[int, float]) -> None:
        """Show the last seconds; ``unheard`` holds silent learners and their silence [s]."""
        over = [span for span in spans.marks if span.end_s > now_s - WINDOW_S]
        self._bands.data = self._columns([*over, *spans.lasting(now_s, unheard)])
        self._boxes.data = self._columns(spans.boxes(now_s))
        end_s = now_s - self._origin_s
        self._range.update(start=end_s - WINDOW_S, end=end_s)

    def _columns(self, spans: Sequence[Span]) -> dict[str, Any]:
        shown = [(self._heights[span.process], span) for span in spans if span.process in self._heights]
        return {
            "left": [span.start_s - self._origin_s for _, span in shown],
            "right": [span.end_s - self._origin_s for _, span in shown],
            "low": [row - span.height / 2 for row, span in shown],
            "high": [row + span.height / 2 for row, span in shown],
            "middle": [row for row, _ in shown],
            "what": [span.what for _, span in shown],
            "colour": [span.colour for _, span in shown],
            "alpha": [0.4 if span.is_band else 0.85 for _, span in shown],
            "name": [span.name for _, span in shown],
        }


def _plot(title: str, height: int, unit: str, scale: Literal["linear", "log"] = "linear") -> Any:
    plot = figure(
        title=title,
        height=height,
        sizing_mode="stretch_width",
        x_axis_label=time_label(None),
        y_axis_label=unit,
        tools="xpan,xwheel_zoom,box_zoom,reset,save",
        active_drag=None,
        min_border_left=58,
        y_axis_type=scale,
        output_backend="canvas",
    )
    plot.toolbar.logo, plot.toolbar.autohide = None, True
    heading: Any = plot.title
    heading.text_font_style, heading.text_font_size = "bold", "13px"
    apply_theme(plot, LIGHT)
    return plot


EVERY_S = 5.0
SHARE = 0.05
"""Most of one core that drawing may use."""
FIRST = "staleness"


class FigureSelector:
    """A choice of figures, and the chosen one.

    path: folder of the run
    names: figures to choose from; a choice is shown where there are several
    which: name of the place of these figures on the page
    """

    def __init__(
        self, site: Site, host: CallbackHost, path: Path, names: Sequence[str] = (), which: str = "figure"
    ) -> None:
        self._site, self._path = site, path
        self._host = host
        self._theme, self._options = LIGHT, dict[str, Any]()
        self._due_s, self._busy, self._over = 0.0, False, False
        given = names or [name for name in RUN_FIGURES if name != "loss"]
        options = {name.replace("_", " "): name for name in given}
        first = FIRST if FIRST in given else given[0]
        self.choice = style.select("figure of the run so far", options, first, 200, self._choose, margin=5)
        self.choice.visible = len(given) > 1
        self.words = DescribedFigure(which)
        self.note = style.pane(html('<p class="quiet">drawn from the tape, some seconds behind</p>'))

    def parts(self) -> tuple[Any, ...]:
        return self.choice, self.words.plot, self.words.pane, self.note

    def draw_with(self, **options: Any) -> None:
        self._options = options
        self.soon()

    def set_theme(self, theme: Theme) -> None:
        self._theme = theme
        self.soon()

    def soon(self) -> None:
        self._due_s = 0.0

    def _choose(self, name: str) -> None:
        self.soon()
        self.tick(shown=True)

    def tick(self, *, shown: bool, over: bool = False) -> None:
        """Draw the figure if that is due, and once more when the run is ``over``."""
        if over and not self._over:
            self._over = True
            self.soon()
        if shown and not self._busy and time.monotonic() >= self._due_s:
            self._busy, self._due_s = True, float("inf")
            self._host.soon(self._draw)

    async def _draw(self) -> None:
        name, is_last, wait_s = str(self.choice.value), self._over, EVERY_S
        asked = self._path, name, self._theme.name, self._options
        try:
            figure, took_s = await wrap_future(self._site.figure_pool.submit(_drawn, *asked))
        except (TapeError, ConfigError, OSError) as error:  # the tape has no data yet
            note = "the run is over, and its tape cannot be read" if is_last else str(error)
        else:
            self.words.show(caption(name), figure)
            wait_s = max(EVERY_S, took_s / SHARE)
            note = f"drawn from the tape{': the run is over' if is_last else f', again every {wait_s:.0f} s'}"
        self.note.object, self._busy = html('<p class="quiet">{}</p>', note), False
        if self._due_s and not is_last:  # no other figure was chosen meanwhile
            self._due_s = time.monotonic() + wait_s
        elif self._over:  # no further tick will come
            self.tick(shown=True)


def _drawn(path: Path, name: str, theme: str, options: dict[str, Any]) -> tuple[Any, float]:
    from workbench.dashboard.replay.figures import rendered

    began = time.thread_time()
    return rendered(open_tape(path), name, theme, **options), time.thread_time() - began


LANES_LEGEND = "blue: training, yellow: waiting, pink: slowed or excluded, red: fault, green: merge, grey: no report"


class LiveLanes:
    """Lanes of a running run.

    choice: which lanes in which order
    is_whole: whether the whole run is shown
    """

    def __init__(self, site: Site, host: CallbackHost, watcher: RunWatcher, choice: LaneChoice) -> None:
        self._watcher, self.choice, self.is_whole = watcher, choice, False
        self._theme: Theme = LIGHT
        self._unfolded, self._tabled_s, self._late = False, 0.0, ""
        self._figure = LaneFigure(choice.rows(range(watcher.learners)), watcher.began_s)
        self._whole = FigureSelector(site, host, watcher.run.path, ("swimlanes",), "lanes")
        self._words, self._summary = DescribedFigure("lanes", 56), style.pane("", styles={"flex": "20 1 170px"})
        self._ways = style.pane("", styles={"flex": "0 0 90px", "align-self": "end"})
        self._box = pn.Column(sizing_mode="stretch_width", margin=0)

    def parts(self) -> tuple[Any, ...]:
        self._show()
        self.arrange(self.choice)
        return style.beside(self._summary, self._words.pane, self._ways), self._box

    def set_theme(self, theme: Theme) -> None:
        self._theme = theme
        self._figure.set_theme(theme)
        self._whole.set_theme(theme)

    @property
    def is_behind(self) -> bool:
        """Whether another order was chosen, learners were added, or rounds began, since the figure was made."""
        now = self.choice.rows(range(self._watcher.learners)), self._watcher.began_s
        return (self._figure.rows, self._figure.began_s) != now

    def on_message(self, message: dict[str, Any]) -> None:
        status, self._unfolded = self._watcher.status, True
        learners = status["learners"] if status is not None else []
        behind = {learner["learner"]: float(learner.get("behind") or 0.0) for learner in learners}
        self._late = lateness(message, self._late, behind)
        self.arrange(self.choice.on_message(message, range(self._watcher.learners), behind))

    def arrange(self, choice: LaneChoice) -> None:
        """Show lanes in another order, with added learners and the present origin of time."""
        self.choice, learners = choice, range(self._watcher.learners)
        if self.is_behind:
            self._figure = LaneFigure(choice.rows(learners), self._watcher.began_s)
            self._figure.set_theme(self._theme)
            self._whole.draw_with(learners=self._figure.rows)
            self._show()
        colours = "" if self.is_whole else LANES_LEGEND
        self._summary.object = lanes_html(choice, learners, unfolded=self._unfolded, late=self._late, colours=colours)

    def turn(self) -> None:
        """Switch between the whole run so far and its last seconds."""
        self.is_whole = not self.is_whole
        self._whole.soon()
        self._whole.tick(shown=self.is_whole)
        self._show()
        self.arrange(self.choice)

    @property
    def words(self) -> DescribedFigure:
        return self._whole.words if self.is_whole else self._words

    def tick(self, now_s: float, unheard: dict[int, float], *, shown: bool) -> None:
        """Add what is new; ``unheard`` holds silent learners and their silence [s]."""
        self._figure.update(self._watcher.spans, now_s, unheard)
        self._whole.tick(shown=shown and self.is_whole)
        if self._words.tabled and now_s - self._tabled_s >= TABLE_EVERY_S:
            self._tabled_s = now_s
            self._update_description()

    def end(self, *, shown: bool) -> None:
        """Draw the whole run for the last time; the view of its last seconds stays."""
        self._whole.tick(shown=shown and self.is_whole, over=True)

    def _update_description(self) -> None:
        self._words.show("", self._figure.plot, self._figure.names)

    def _show(self) -> None:
        meaning = "whole run: all of it so far, or its last seconds"
        press = style.do("whole", "whole run", meaning, pressed=self.is_whole)
        self._ways.object = html('<p class="dos">{}</p>', press)
        self._box[:] = [*self._whole.parts()] if self.is_whole else [self._words.plot]
        self._words.pane.visible = not self.is_whole
        self._update_description()


TABLE_EVERY_S = 5.0
"""Interval between updates of a table of moving data [s]."""
