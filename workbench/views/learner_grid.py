"""The learner grid as a matplotlib figure: a cell for each learner, with its state, step and loss."""

from collections.abc import Iterator, Sequence
from math import ceil
from typing import NamedTuple

import numpy as np
from matplotlib.backends.backend_agg import FigureCanvasAgg
from matplotlib.figure import Figure
from matplotlib.patches import Rectangle
from matplotlib.transforms import Affine2D
from PIL import Image

from workbench.views import static
from workbench.views.palette import QUIET, Theme
from workbench.views.status import LearnerCell

CELL_WIDTH_MIN = 148
"""Minimum width of a cell [pixels]."""
CELL_HEIGHT = 78
"""Height of a cell [pixels]."""
GAP = 8
"""Margin of a cell [pixels]."""
HEAD = 34
"""Room for the title [pixels]."""
FOOT = 10
"""Room for the progress bar [pixels]."""
LETTER_WIDTH = 0.56
"""Mean width of a letter, as a share of the font size."""


class GridFrame(NamedTuple):
    """The learners at one time.

    Attributes
    ----------
    cells
        One for each learner, as `workbench.views.status` makes them.
    progress
        The share of an animation that has been played, shown as a bar below the grid. With None there is no bar.
    """

    title: str
    cells: Sequence[LearnerCell]
    progress: float | None = None


def grid_svg(frame: GridFrame, theme: Theme, width: int) -> str:
    """Return a frame of this width [pixels] as an ``<svg>`` element."""
    with static.themed_figure(width, _measure_height(frame, width), theme) as figure:
        GridPainter(figure, theme).draw(frame)
        return static.svg_element(static.encode(figure, "svg"))


def grid_images(frames: Sequence[GridFrame], theme: Theme, width: int) -> Iterator[Image.Image]:
    """Yield frames as RGB images of one size, which has room for learners that join later."""
    height = max(_measure_height(frame, width) for frame in frames)
    with static.themed_figure(width, height, theme) as figure:
        canvas = FigureCanvasAgg(figure)  # one for all frames, because it caches the layout of texts
    for frame in frames:
        with static.themed(theme):
            figure.clear()
            GridPainter(figure, theme).draw(frame)
            canvas.draw()
        yield Image.fromarray(np.asarray(canvas.buffer_rgba())).convert("RGB")


def _count_columns(frame: GridFrame, width: float) -> int:
    """Return the number of cells in a row of the grid at this width [pixels]; at least 1."""
    fitting = (width - GAP) // (CELL_WIDTH_MIN + GAP)
    return max(1, min(len(frame.cells), int(fitting)))


def _measure_height(frame: GridFrame, width: int) -> int:
    rows = ceil(len(frame.cells) / _count_columns(frame, width))
    height = HEAD + rows * (CELL_HEIGHT + GAP)
    if frame.progress is not None:
        height += FOOT
    return height


class GridPainter:
    """A painter of frames into a figure. Positions and sizes are in pixels, counted from the upper left corner."""

    def __init__(self, figure: Figure, theme: Theme) -> None:
        self._figure = figure
        self._theme = theme
        self._width, self._height = (round(size) for size in figure.bbox.size)
        to_fraction = Affine2D().scale(1 / self._width, -1 / self._height).translate(0, 1)
        self._transform = to_fraction + figure.transFigure

    def draw(self, frame: GridFrame) -> None:
        inner_width = self._width - 2 * GAP
        self._draw_heading(x=GAP, y=22, text=frame.title, room=inner_width)
        columns = _count_columns(frame, self._width)
        column_width = (self._width - GAP) / columns
        for number, learner in enumerate(frame.cells):
            row, column = divmod(number, columns)
            self._draw_cell(learner, GAP + column * column_width, HEAD + row * (CELL_HEIGHT + GAP), column_width - GAP)
        if frame.progress is not None:
            self._draw_box(GAP, self._height - FOOT, inner_width, height=3, fill=self._theme.grid)
            self._draw_box(GAP, self._height - FOOT, frame.progress * inner_width, height=3, fill=self._theme.text)

    def _draw_cell(self, learner: LearnerCell, x: float, y: float, width: float) -> None:
        """Draw a learner's framed cell, with a stripe in its state's colour and four lines of text."""
        room = width - 18
        quiet = QUIET[self._theme.name]
        self._draw_box(x, y, width, CELL_HEIGHT, fill=self._theme.ground, edge=self._theme.faint)
        self._draw_box(x, y, width=5, height=CELL_HEIGHT, fill=learner["colour"])
        self._draw_heading(x + 14, y + 19, learner["label"], room)
        self._draw_heading(x + 14, y + 38, learner["sign"], room)
        self._draw_heading(x + 32, y + 38, learner["word"], room)
        self._draw_text(x + 14, y + 54, _shorten(learner["numbers"], room, size=10.5), size=10.5, colour=quiet)
        self._draw_text(x + 14, y + 69, _shorten(learner["note"], room, size=10.5), size=10.5, colour=quiet)

    def _draw_box(self, x: float, y: float, width: float, height: float, fill: str, edge: str = "none") -> None:
        box = Rectangle((x, y), width, height, facecolor=fill, edgecolor=edge, linewidth=static.POINTS_PER_PIXEL)
        box.set_transform(self._transform)
        self._figure.add_artist(box)

    def _draw_heading(self, x: float, y: float, text: str, room: float) -> None:
        """Draw a bold text, cut to the width ``room`` [pixels]."""
        self._draw_text(x, y, _shorten(text, room, size=13), size=12, colour=self._theme.text, weight="bold")

    def _draw_text(self, x: float, y: float, text: str, size: float, colour: str, weight: str = "normal") -> None:
        points = size * static.POINTS_PER_PIXEL
        self._figure.text(x, y, text, transform=self._transform, size=points, color=colour, weight=weight)


def _shorten(text: str, room: float, size: float) -> str:
    """Cut a text of this font size to fit into ``room`` [pixels]."""
    letters = max(1, int(room / (LETTER_WIDTH * size)))
    if len(text) <= letters:
        return text
    return text[: letters - 1] + "…"
