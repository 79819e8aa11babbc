"""Lanes and the learner grid as files: SVG, and a GIF of the grid over time."""

import tomllib
from collections.abc import Iterable, Iterator, Sequence
from os import PathLike
from pathlib import Path
from typing import Any

import numpy as np
import xarray as xr
from PIL import Image

from workbench.analysis.tables import tables_of
from workbench.errors import ConfigError
from workbench.exporters.api import AtomicOutput
from workbench.utils.paths import local_path
from workbench.utils.scalars import takes_table_values
from workbench.views import static
from workbench.views.lanes import swimlanes
from workbench.views.learner_grid import GridFrame, grid_images, grid_svg
from workbench.views.palette import get_theme
from workbench.views.sources import FigureSource, load_source, measure_run_s
from workbench.views.status import STATES, make_cell, make_recorded_cells

WIDTH = 640
"""Default width of the grid [pixels]."""
LANES_WIDTH = 1000
"""Default width of the lanes [pixels]."""
COLOURS = 128
"""Size of a GIF's palette."""
DURATION_MAX_S = 20.0
"""Longest animation at its usual speed [s]."""
FRAMES_MAX = 1500
PER_SECOND = 8.0
"""Default number of frames in a second of a GIF."""
PER_SECOND_MAX = 50.0
WHAT = ("lanes", "grid")
"""The pictures that `svg` can draw."""


class GridAnimation:
    """Pictures of the learner grid, from one time of a tape to another.

    Parameters
    ----------
    source : tape, run folder or run
    start_s, end_s : float, optional
        [s from the start of training]; the whole run by default.
    speed : float, optional
        Seconds of the run in one second of the GIF. By default the GIF lasts `DURATION_MAX_S`, or as long as the run if
        that is shorter.
    per_second : float
        Frames in a second of the GIF.
    theme : {"light", "dark"}
    width : int
        [pixels]

    Raises
    ------
    ConfigError
        The numbers make no GIF, or one with too many frames.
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
        self._tape = _load_tape(source)
        self._theme = get_theme(theme)
        self._width = width
        self._name = _name_run(self._tape)
        self.start_s, self.end_s = _choose_span(self._tape, start_s, end_s)

        length_s = self.end_s - self.start_s
        if speed is None:
            speed = max(1.0, length_s / DURATION_MAX_S)
        if not (speed > 0 and 0 < per_second <= PER_SECOND_MAX):
            raise ConfigError(
                f"speed = {speed:g}, per_second = {per_second:g}; "
                f"allowed: above 0, and above 0 up to {PER_SECOND_MAX:g}"
            )
        self.speed = speed
        self.every_s = 1.0 / per_second
        self.count = 1 + round(length_s / speed * per_second)
        if self.count > FRAMES_MAX:
            raise ConfigError(
                f"{self.count:,} frames are too many for a GIF; allowed: {FRAMES_MAX:,}, "
                f"give a speed of {length_s * per_second / (FRAMES_MAX - 1):.3g}"
            )

        # The times of a tape's events may step back, so each is raised to the latest before it.
        event_s = tables_of(self._tape).since_began(self._tape["events"].dataset["time_ns"].values)
        self._reached_s = np.maximum.accumulate(event_s)

    def frames(self) -> Iterator[GridFrame]:
        """Yield all frames, at equal distances from the start to the end."""
        for number in range(self.count):
            progress = number / max(1, self.count - 1)
            yield self.frame(self.start_s + progress * (self.end_s - self.start_s), progress)

    def frame(self, time_s: float, progress: float | None = None) -> GridFrame:
        """Return the frame of the last event up to a time [s]. ``progress`` is as in `GridFrame`."""
        event_count = int(self._reached_s.searchsorted(time_s, "right"))
        return self.at(max(event_count - 1, 0), time_s, progress)

    def at(self, event: int, time_s: float | None = None, progress: float | None = None) -> GridFrame:
        """Return the frame at the event of this number. Its title names ``time_s``, by default the event's time."""
        moment = self._tape.wb.at(event)
        if time_s is None:
            time_s = self._reached_s[event]
        title = f"{self._name} · {time_s:.1f} s · {moment.merges:,} merges"
        return GridFrame(title=title, cells=make_recorded_cells(moment), progress=progress)

    def svg_text(self, frame: GridFrame) -> str:
        return grid_svg(frame, self._theme, self._width)

    def write(self, path: Path) -> None:
        """Write all frames as a GIF."""
        # A frame with a learner in every state has all colours that the palette needs.
        cells = [
            make_cell(f"L{number}", state, step=number, behind=0.0, loss=1.0, notes=[])
            for number, state in enumerate(STATES)
        ]
        [sample] = grid_images([GridFrame(title=self._name, cells=cells, progress=0.5)], self._theme, self._width)
        images = grid_images(list(self.frames()), self._theme, self._width)
        write_gif(images, sample, self.every_s, path)


def write_gif(images: Iterable[Image.Image], sample: Image.Image, every_s: float, path: Path) -> None:
    """Write images as a GIF that loops.

    Parameters
    ----------
    images : iterable of PIL.Image.Image
        RGB, all of one size.
    sample : PIL.Image.Image
        An image with all their colours. With one palette for all, no colour flickers, and only changes are stored.
    every_s : float
        The time for which each image is shown [s].
    """
    palette = sample.quantize(COLOURS, Image.Quantize.FASTOCTREE)
    first, *others = (image.quantize(palette=palette, dither=Image.Dither.NONE) for image in images)
    first.save(path, format="GIF", save_all=True, append_images=others, duration=round(every_s * 1e3), loop=0)


@takes_table_values
def gif(source: FigureSource, path: str | PathLike[str], *, force: bool = False, **options: Any) -> Path:
    """Write the learner grid over time as a GIF; return the file.

    Parameters
    ----------
    source : tape, run folder or run
        The run to draw.
    path : path
        Ends in .gif.
    force : bool
        Whether to replace a file that exists.
    **options
        ``start_s`` and ``end_s`` [s from the start of training], ``speed`` (seconds of the run in one of the GIF),
        ``per_second`` (frames), ``theme`` and ``width`` [pixels]. See `GridAnimation`.

    Returns
    -------
    pathlib.Path
        The file that was written.

    Raises
    ------
    ConfigError
        For another suffix, a file that exists, or numbers that make no GIF.
    """
    target = _prepare_output(path, ".gif", force)
    animation = GridAnimation(source, **options)
    with target as partial:
        animation.write(partial)
    return target.path


@takes_table_values
def svg(
    source: FigureSource, path: str | PathLike[str], *, what: str = "lanes", force: bool = False, **options: Any
) -> Path:
    """Write lanes, or the learner grid at one time, as SVG; return the file.

    Parameters
    ----------
    source : tape, run folder or run
        The run to draw.
    path : path
        Ends in .svg.
    what : str
        ``lanes``, or ``grid`` for the learners at ``end_s``.
    force : bool
        Whether to replace a file that exists.
    **options
        ``start_s`` and ``end_s`` [s from the start of training], ``theme`` and ``width`` [pixels]. Lanes also take
        ``learners``, as in `swimlanes`.

    Returns
    -------
    pathlib.Path
        The file that was written.

    Raises
    ------
    ConfigError
        For another suffix, a file that exists, or a source with nothing to draw.
    """
    target = _prepare_output(path, ".svg", force)
    text = svg_text(source, what, **options)
    with target as partial:
        partial.write_text(text, encoding="utf-8")
    return target.path


def svg_text(source: FigureSource, what: str = "lanes", **options: Any) -> str:
    """Return the text that `svg` writes."""
    if what not in WHAT:
        raise ConfigError(f"what = {what!r}; allowed: {', '.join(WHAT)}")
    if what == "grid":
        animation = GridAnimation(source, **options, speed=1e12)  # so that no run has too many frames
        return animation.svg_text(animation.frame(animation.end_s))
    return _draw_lanes_svg(_load_tape(source), **options)


def _draw_lanes_svg(
    tape: xr.DataTree,
    start_s: float | None = None,
    end_s: float | None = None,
    theme: str = "light",
    width: int | None = None,
    learners: Sequence[int] | None = None,
) -> str:
    """Return `swimlanes` as SVG, under a heading with the run's name and the shown span."""
    start_s, end_s = _choose_span(tape, start_s, end_s)
    figure = swimlanes(tape, start_s=start_s, end_s=end_s, learners=learners, theme=theme, width=width or LANES_WIDTH)
    return static.svg_text({f"{_name_run(tape)} · {start_s:.2f} to {end_s:.2f} s": figure})


def _prepare_output(path: str | PathLike[str], suffix: str, force: bool) -> AtomicOutput:
    """Check the suffix of a path, and return its atomic writer. With ``force`` that may replace a file."""
    target = local_path(path)
    if target.suffix != suffix:
        raise ConfigError(f"{target} does not end in {suffix}; type {target.with_suffix(suffix)}")
    return AtomicOutput(target, folder=False, force=force)


def _load_tape(source: FigureSource) -> xr.DataTree:
    tape = load_source(source)
    if not isinstance(tape, xr.DataTree):
        raise ConfigError("pictures are drawn from a whole tape; give a tape, a run folder or a run")
    if not tape["events"].sizes["event"]:
        raise ConfigError("this tape has no events yet; wait until the run has started")
    return tape


def _choose_span(tape: xr.DataTree, start_s: float | None, end_s: float | None) -> tuple[float, float]:
    """Return the start and the end of what is shown [s]; None stands for that end of the run."""
    run_s = measure_run_s(tape)
    if start_s is None:
        start_s = 0.0
    if end_s is None:
        end_s = run_s
    if not start_s < end_s:
        raise ConfigError(f"from {start_s:g} s to {end_s:g} s is an empty range; the run is {run_s:.1f} s long")
    return start_s, end_s


def _name_run(tape: xr.DataTree) -> str:
    """Return the run's name, followed by its preset and its seed if they are recorded."""
    config = tomllib.loads(str(tape.attrs.get("config") or ""))
    details = [f"{key} {config[key]}" for key in ("preset", "seed") if config.get(key, "") != ""]
    return " · ".join([str(tape.name or "run"), *details])
