"""The learner grid as a picture: a cell for each learner, with its state, step and loss.

A frame is laid out as boxes and labels. Matplotlib draws them for an SVG. Pillow draws them for the frames of an
animation, since matplotlib takes several milliseconds for each label.
"""

from collections.abc import Iterable, Iterator, Sequence
from functools import cache
from itertools import groupby
from math import ceil
from typing import NamedTuple

from matplotlib.figure import Figure
from matplotlib.font_manager import FontProperties, findfont
from matplotlib.patches import Rectangle
from matplotlib.transforms import Affine2D
from PIL import Image, ImageDraw, ImageFont

from workbench.views import static
from workbench.views.palette import QUIET, Theme
from workbench.views.status import LearnerCell

CELL_WIDTH_MIN = 148
"""Minimum width of a cell [pixels]."""
CELL_HEIGHT = 78
"""Height of a cell [pixels]."""
CELL_PADDING = 18
"""Part of a cell's width that holds no text [pixels]."""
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


class _Box(NamedTuple):
    """A rectangle. Places and sizes are in pixels, counted from the picture's upper left corner."""

    x: float
    y: float
    width: float
    height: float
    fill: str
    edge: str | None = None


class _Label(NamedTuple):
    """A text whose baseline begins at ``x`` and ``y``; ``size`` is that of its font [pixels]."""

    x: float
    y: float
    text: str
    size: float
    colour: str
    weight: str = "normal"


type _Mark = _Box | _Label


def grid_svg(frame: GridFrame, theme: Theme, width: int) -> str:
    """Return a frame of this width [pixels] as an ``<svg>`` element."""
    height = _measure_height(frame, width)
    marks = [*_lay_out_states(frame, theme, width), *_lay_out_counts(frame, theme, width, height)]
    with static.themed_figure(width, height, theme) as figure:
        _draw_on_figure(figure, marks)
        return static.svg_element(static.encode(figure, "svg"))


def grid_images(frames: Sequence[GridFrame], theme: Theme, width: int) -> Iterator[Image.Image]:
    """Yield frames as RGB images of one size, which has room for learners that join later."""
    height = max(_measure_height(frame, width) for frame in frames)
    for states, alike in groupby(frames, key=lambda frame: list(_lay_out_states(frame, theme, width))):
        background = Image.new("RGB", (int(width), height), theme.ground)
        _draw_on_image(background, states)
        for frame in alike:
            image = background.copy()
            _draw_on_image(image, _lay_out_counts(frame, theme, width, height))
            yield image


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


def _place_cells(frame: GridFrame, width: int) -> Iterator[tuple[LearnerCell, float, float, float]]:
    """Yield each cell with its x, y and width [pixels]."""
    columns = _count_columns(frame, width)
    column_width = (width - GAP) / columns
    for number, learner in enumerate(frame.cells):
        row, column = divmod(number, columns)
        yield learner, GAP + column * column_width, HEAD + row * (CELL_HEIGHT + GAP), column_width - GAP


def _lay_out_states(frame: GridFrame, theme: Theme, width: int) -> Iterator[_Mark]:
    """Yield each learner's framed cell, with a stripe in its state's colour, its name and its state."""
    for learner, x, y, cell_width in _place_cells(frame, width):
        room = cell_width - CELL_PADDING
        yield _Box(x, y, cell_width, CELL_HEIGHT, fill=theme.ground, edge=theme.faint)
        yield _Box(x, y, width=5, height=CELL_HEIGHT, fill=learner["colour"])
        yield _make_heading(x + 14, y + 19, learner["label"], room, theme)
        yield _make_heading(x + 14, y + 38, learner["sign"], room, theme)
        yield _make_heading(x + 32, y + 38, learner["word"], room, theme)


def _lay_out_counts(frame: GridFrame, theme: Theme, width: int, height: int) -> Iterator[_Mark]:
    """Yield what changes from frame to frame: the title, each learner's numbers and note, and the progress."""
    inner_width = width - 2 * GAP
    yield _make_heading(x=GAP, y=22, text=frame.title, room=inner_width, theme=theme)
    quiet = QUIET[theme.name]
    for learner, x, y, cell_width in _place_cells(frame, width):
        room = cell_width - CELL_PADDING
        yield _Label(x + 14, y + 54, _shorten(learner["numbers"], room, size=10.5), size=10.5, colour=quiet)
        yield _Label(x + 14, y + 69, _shorten(learner["note"], room, size=10.5), size=10.5, colour=quiet)
    if frame.progress is not None:
        yield _Box(GAP, height - FOOT, inner_width, height=3, fill=theme.grid)
        yield _Box(GAP, height - FOOT, frame.progress * inner_width, height=3, fill=theme.text)


def _make_heading(x: float, y: float, text: str, room: float, theme: Theme) -> _Label:
    """Return a bold text, cut to the width ``room`` [pixels]."""
    return _Label(x, y, _shorten(text, room, size=13), size=12, colour=theme.text, weight="bold")


def _draw_on_figure(figure: Figure, marks: Iterable[_Mark]) -> None:
    width, height = (round(size) for size in figure.bbox.size)
    transform = Affine2D().scale(1 / width, -1 / height).translate(0, 1) + figure.transFigure
    for mark in marks:
        if isinstance(mark, _Label):
            points = mark.size * static.POINTS_PER_PIXEL
            figure.text(mark.x, mark.y, mark.text, transform=transform, size=points, c=mark.colour, weight=mark.weight)
        else:
            box = Rectangle((mark.x, mark.y), mark.width, mark.height, transform=transform)
            box.set(facecolor=mark.fill, edgecolor=mark.edge or "none", linewidth=static.POINTS_PER_PIXEL)
            figure.add_artist(box)


def _draw_on_image(image: Image.Image, marks: Iterable[_Mark]) -> None:
    pen = ImageDraw.Draw(image)
    for mark in marks:
        if isinstance(mark, _Label):
            pen.text((mark.x, mark.y), mark.text, mark.colour, _load_font(mark.size, mark.weight), anchor="ls")
            continue
        # Pillow includes the last row and column. An edge lies on them, while a plain box ends before them.
        inset = 0 if mark.edge else 1
        left = round(mark.x)
        right = round(mark.x + mark.width) - inset
        if right >= left:
            pen.rectangle((left, mark.y, right, mark.y + mark.height - inset), mark.fill, mark.edge)


@cache
def _load_font(size: float, weight: str) -> ImageFont.FreeTypeFont:
    """Return the font that comes with matplotlib, at this size [pixels]."""
    path = findfont(FontProperties(family=["DejaVu Sans"], weight=weight))
    return ImageFont.truetype(path, size, layout_engine=ImageFont.Layout.BASIC)


def _shorten(text: str, room: float, size: float) -> str:
    """Cut a text of this font size to fit into ``room`` [pixels]."""
    letters = max(1, int(room / (LETTER_WIDTH * size)))
    if len(text) <= letters:
        return text
    return text[: letters - 1] + "…"
