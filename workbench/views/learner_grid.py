"""The learner grid as a matplotlib figure: a cell for each learner, with its state, step and loss."""

from __future__ import annotations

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

    cells: as `workbench.views.status` makes them
    progress: of an animation, 0 to 1, shown as a bar below the grid
    """

    title: str
    cells: Sequence[LearnerCell]
    progress: float | None = None


def grid_svg(frame: GridFrame, theme: Theme, width: int) -> str:
    """Return a frame of this width [pixels] as an ``<svg>`` element."""
    with static.themed_figure(width, _height(frame, width), theme) as figure:
        GridPainter(figure, theme).draw(frame)
        return static.svg_element(static.encode(figure, "svg"))


def grid_images(frames: Sequence[GridFrame], theme: Theme, width: int) -> Iterator[Image.Image]:
    """Yield frames as RGB images of one size, which has room for learners that join later."""
    height = max(_height(frame, width) for frame in frames)
    with static.themed_figure(width, height, theme) as figure:
        canvas = FigureCanvasAgg(figure)  # one for all frames, because it caches the layout of texts
    for frame in frames:
        with static.themed(theme):
            figure.clear()
            GridPainter(figure, theme).draw(frame)
            canvas.draw()
        yield Image.fromarray(np.asarray(canvas.buffer_rgba())).convert("RGB")


def _columns(frame: GridFrame, width: float) -> int:
    return max(1, min(len(frame.cells), int((width - GAP) // (CELL_WIDTH_MIN + GAP))))


def _height(frame: GridFrame, width: int) -> int:
    rows = ceil(len(frame.cells) / _columns(frame, width))
    return HEAD + rows * (CELL_HEIGHT + GAP) + (0 if frame.progress is None else FOOT)


class GridPainter:
    """Draws a frame into a figure; places are pixels from the upper left corner."""

    def __init__(self, figure: Figure, theme: Theme) -> None:
        self._figure = figure
        self._theme = theme
        self._width, self._height = (round(size) for size in figure.bbox.size)
        to_fraction = Affine2D().scale(1 / self._width, -1 / self._height).translate(0, 1)
        self._transform = to_fraction + figure.transFigure

    def draw(self, frame: GridFrame) -> None:
        inner_width = self._width - 2 * GAP
        self._heading(GAP, 22, frame.title, inner_width)
        columns = _columns(frame, self._width)
        pitch = (self._width - GAP) / columns
        for number, learner in enumerate(frame.cells):
            row, column = divmod(number, columns)
            self._cell(learner, GAP + column * pitch, HEAD + row * (CELL_HEIGHT + GAP), pitch - GAP)
        if frame.progress is not None:
            self._box(GAP, self._height - FOOT, inner_width, 3, self._theme.grid)
            self._box(GAP, self._height - FOOT, frame.progress * inner_width, 3, self._theme.text)

    def _cell(self, learner: LearnerCell, x: float, y: float, width: float) -> None:
        room = width - 18
        quiet = QUIET[self._theme.name]
        self._box(x, y, width, CELL_HEIGHT, self._theme.ground, self._theme.faint)
        self._box(x, y, 5, CELL_HEIGHT, learner["colour"])
        self._heading(x + 14, y + 19, learner["label"], room)
        self._heading(x + 14, y + 38, learner["sign"], room)
        self._heading(x + 32, y + 38, learner["word"], room)
        self._text(x + 14, y + 54, _shortened(learner["numbers"], room, 10.5), 10.5, quiet)
        self._text(x + 14, y + 69, _shortened(learner["note"], room, 10.5), 10.5, quiet)

    def _box(self, x: float, y: float, width: float, height: float, fill: str, edge: str = "none") -> None:
        box = Rectangle((x, y), width, height, facecolor=fill, edgecolor=edge, linewidth=static.POINTS_PER_PIXEL)
        box.set_transform(self._transform)
        self._figure.add_artist(box)

    def _heading(self, x: float, y: float, text: str, room: float) -> None:
        self._text(x, y, _shortened(text, room, 13), 12, self._theme.text, "bold")

    def _text(self, x: float, y: float, text: str, size: float, colour: str, weight: str = "normal") -> None:
        points = size * static.POINTS_PER_PIXEL
        self._figure.text(x, y, text, transform=self._transform, size=points, color=colour, weight=weight)


def _shortened(text: str, room: float, size: float) -> str:
    """Cut a text of this font size to fit into ``room`` [pixels]."""
    letters = max(1, int(room / (LETTER_WIDTH * size)))
    return text if len(text) <= letters else text[: letters - 1] + "…"
