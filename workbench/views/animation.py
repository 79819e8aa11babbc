"""Lanes and the learner grid as files: SVG, and a GIF of the grid over time."""

from __future__ import annotations

import tomllib
from collections.abc import Iterator, Sequence
from os import PathLike
from pathlib import Path
from typing import Any

import numpy as np
import xarray as xr

from workbench.analysis.tables import tables_of
from workbench.errors import ConfigError
from workbench.exporters.api import AtomicOutput
from workbench.utils.paths import local_path
from workbench.views.palette import QUIET, Theme, theme_of
from workbench.views.sources import FigureSource, known, span_s
from workbench.views.status import STATES, LearnerCell, cell, then_cells
from workbench.views.svg_renderer import Box, Canvas, CanvasShape, TextShape, shortened, sign, to_svg

LEAST, HEIGHT, GAP, HEAD = 148, 78, 8, 34
"""Least width, height and margin of a cell, and height of the title [pixels]."""
FOOT = 10
WIDTH = 640
LANES_WIDTH = 1000


def grid_picture(
    cells: Sequence[LearnerCell], theme: Theme, title: str, width: int = WIDTH, part: float | None = None
) -> Canvas:
    """Draw the grid.

    cells: as `workbench.views.status` makes them
    title: stands above it
    width: [pixels]
    part: progress of an animation, 0 to 1, shown as a bar below the grid
    """
    columns = max(1, min(len(cells), (width - GAP) // (LEAST + GAP)))
    rows = -(-len(cells) // columns) if cells else 0
    height = HEAD + rows * (HEIGHT + GAP) + (FOOT if part is not None else 0)
    room = (width - GAP) / columns
    shapes: list[CanvasShape] = [TextShape(GAP, 22, shortened(title, width - 2 * GAP, 13), theme.text, 13, bold=True)]
    for number, learner_cell in enumerate(cells):
        x, y = GAP + number % columns * room, HEAD + number // columns * (HEIGHT + GAP)
        shapes += _cell(learner_cell, theme, x, float(y), room - GAP)
    if part is not None:
        y = height - FOOT
        shapes += [Box(GAP, y, width - 2 * GAP, 3, theme.grid), Box(GAP, y, part * (width - 2 * GAP), 3, theme.text)]
    return Canvas(width, height, theme.ground, shapes, title)


def _cell(learner_cell: LearnerCell, theme: Theme, x: float, y: float, width: float) -> list[CanvasShape]:
    quiet, room = QUIET[theme.name], width - 22
    return [
        Box(x, y, width, HEIGHT, theme.ground, theme.faint, tooltip=f"{learner_cell['label']} {learner_cell['word']}"),
        Box(x, y, 5, HEIGHT, learner_cell["colour"]),
        TextShape(x + 14, y + 19, learner_cell["label"], theme.text, 13, bold=True),
        *sign(learner_cell["sign"], x + 20, y + 34, 5, theme.text),
        TextShape(x + 32, y + 38, learner_cell["word"], theme.text, 13, bold=True),
        TextShape(x + 14, y + 54, shortened(learner_cell["numbers"], room, 11.5), quiet, 11.5),
        TextShape(x + 14, y + 69, shortened(learner_cell["note"], room, 11.5), quiet, 11.5),
    ]


DURATION_MAX_S = 20.0
"""Longest animation at its usual speed [s]."""
FRAMES_MAX = 1500
PER_SECOND = 8.0
PER_SECOND_MAX = 50.0
WHAT = ("lanes", "grid")


class GridAnimation:
    """Pictures of the learner grid, from one time of a tape to another. Raises ConfigError: numbers that make no GIF,
    or one with too many pictures.

    start_s, end_s: [s from the start of rounds]; the whole run by default
    speed: seconds of the run in one of the GIF; by default what makes it `DURATION_MAX_S` long, and never less than 1
    per_second: frames in a second of the GIF
    theme: ``light`` or ``dark``
    width: [pixels]
    """

    def __init__(
        self,
        source: FigureSource,
        start_s: float | None = None,
        end_s: float | None = None,
        speed: float | None = None,
        per_second: float = PER_SECOND,
        theme: str = "light",
        width: int = WIDTH,
    ) -> None:
        self._tape, self._theme, self._width = _tape(source), theme_of(theme), width
        self.start_s, self.end_s = _span(self._tape, start_s, end_s)
        length_s = self.end_s - self.start_s
        self.speed = max(1.0, length_s / DURATION_MAX_S) if speed is None else speed
        if not self.speed > 0 or not 0 < per_second <= PER_SECOND_MAX:
            allowed = f"above 0, and above 0 up to {PER_SECOND_MAX:g}"
            raise ConfigError(f"speed = {self.speed:g}, per_second = {per_second:g}; allowed: {allowed}")
        self.every_s = 1.0 / per_second
        self.count = 1 + round(length_s / self.speed * per_second)
        if self.count > FRAMES_MAX:
            helps = f"give a speed of {length_s * per_second / (FRAMES_MAX - 1):.3g}"
            raise ConfigError(f"{self.count:,} pictures are too many for a GIF; allowed: {FRAMES_MAX:,}, {helps}")
        events = self._tape["events"].dataset
        times = np.asarray(tables_of(self._tape).since_began(events["time_ns"].values), float)
        self._until_s = np.maximum.accumulate(times)

    def pictures(self) -> Iterator[Canvas]:
        for number in range(self.count):
            part = number / max(1, self.count - 1)
            yield self.picture(self.start_s + part * (self.end_s - self.start_s), part)

    def picture(self, time_s: float, part: float | None = None) -> Canvas:
        event = int(np.clip(np.searchsorted(self._until_s, time_s, "right") - 1, 0, len(self._until_s) - 1))
        return self.at(event, time_s, part)

    def at(self, event: int, time_s: float | None = None, part: float | None = None) -> Canvas:
        moment = self._tape.wb.at(event)
        heading = f"{_name(self._tape)} · {self._until_s[event] if time_s is None else time_s:.1f} s"
        title = f"{heading} · {moment.merges:,} merges"
        return grid_picture(then_cells(moment), self._theme, title, self._width, part)

    def frames(self) -> list[Canvas]:
        """Return all pictures in one size, with room for learners that come later."""
        drawn = list(self.pictures())
        height = max(picture.height for picture in drawn)
        return [picture._replace(height=height) for picture in drawn]

    def colours(self) -> Canvas:
        """Return a picture with every colour of the animation."""
        cells = [cell(f"L{n}", state, n, 0.0, 1.0, [], "") for n, state in enumerate(STATES)]
        return grid_picture(cells, self._theme, self.picture(self.end_s).title, self._width, 0.5)


def gif(source: FigureSource, path: str | PathLike[str], *, force: bool = False, **options: Any) -> Path:
    """Write the learner grid over time as a GIF; return the file.

    Parameters
    ----------
    source : tape, run folder or run
    path : path
        Ends in .gif.
    force : bool
        Replace what is there.
    **options
        As `GridAnimation` takes them: ``start_s``, ``end_s``, ``speed``, ``per_second``, ``theme``, ``width``.

    Raises
    ------
    ConfigError
        Another ending, a name that is taken, or numbers that make no GIF.
    """
    from workbench.views.svg_renderer import write_gif

    target = _target(path, ".gif", force)
    animation = GridAnimation(source, **options)
    with target as partial:
        write_gif(animation.frames(), animation.colours(), animation.every_s, partial)
    return target.path


def svg(
    source: FigureSource, path: str | PathLike[str], *, what: str = "lanes", force: bool = False, **options: Any
) -> Path:
    """Write lanes, or the learner grid at one time, as SVG; return the file.

    Parameters
    ----------
    source : tape, run folder or run
    path : path
        Ends in .svg.
    what : str
        ``lanes``, or ``grid``: at the end of the time that is shown.
    force : bool
        Replace what is there.
    **options
        ``start_s``, ``end_s`` [s from the start of rounds], ``theme``, ``width`` [pixels]; of lanes ``learners``.

    Raises
    ------
    ConfigError
        Another ending, a name that is taken, or nothing that can be drawn.
    """
    target = _target(path, ".svg", force)
    text = svg_text(source, what, **options)
    with target as partial:
        partial.write_text(text, encoding="utf-8")
    return target.path


def svg_text(source: FigureSource, what: str = "lanes", **options: Any) -> str:
    """Return the text that `svg` writes."""
    if what not in WHAT:
        raise ConfigError(f"what = {what!r}; allowed: {', '.join(WHAT)}")
    if what == "grid":
        animation = GridAnimation(source, **options, speed=1e12)
        return to_svg(animation.picture(animation.end_s))
    return _lanes(_tape(source), **options)


def _lanes(
    tape: xr.DataTree,
    start_s: float | None = None,
    end_s: float | None = None,
    theme: str = "light",
    width: int | None = None,
    learners: Sequence[int] | None = None,
) -> str:
    from workbench.views import static
    from workbench.views.lanes import swimlanes

    low, high = _span(tape, start_s, end_s)
    figure = swimlanes(tape, start_s=low, end_s=high, learners=learners, theme=theme, width=width or LANES_WIDTH)
    return static.svg_text({f"{_name(tape)} · {low:.2f} to {high:.2f} s": figure})


def _target(path: str | PathLike[str], suffix: str, force: bool) -> AtomicOutput:
    target = local_path(path)
    if target.suffix != suffix:
        raise ConfigError(f"{target} does not end in {suffix}; type {target.with_suffix(suffix)}")
    return AtomicOutput(target, folder=False, force=force)


def _tape(source: FigureSource) -> xr.DataTree:
    tape = known(source)
    if not isinstance(tape, xr.DataTree):
        raise ConfigError("pictures are drawn from a whole tape; give a tape, a run folder or a run")
    if not tape["events"].sizes["event"]:
        raise ConfigError("this tape holds no event yet; wait until its run has begun")
    return tape


def _span(tape: xr.DataTree, start_s: float | None, end_s: float | None) -> tuple[float, float]:
    run_span = span_s(tape) or (0.0, 1.0)
    low, high = run_span[0] if start_s is None else start_s, run_span[1] if end_s is None else end_s
    if not low < high:
        raise ConfigError(f"from {low:g} s to {high:g} s is no time; the run is {run_span[1]:.1f} s long")
    return low, high


def _name(tape: xr.DataTree) -> str:
    """Return the run's name with a detail that distinguishes it."""
    config = tomllib.loads(str(tape.attrs.get("config") or ""))
    named = [f"{key} {config[key]}" for key in ("preset", "seed") if config.get(key, "") != ""]
    return " · ".join([str(tape.name or "run"), *named])
