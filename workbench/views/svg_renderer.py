"""Pictures made of plain shapes, written as SVG, as pixels or as a GIF; texts are escaped."""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from functools import cache
from math import cos, pi, sin
from pathlib import Path
from typing import Any, NamedTuple

from markupsafe import escape
from PIL import Image, ImageDraw, ImageFont

Point = tuple[float, float]
FONT = "system-ui, -apple-system, 'Segoe UI', Roboto, sans-serif"
LETTER = 0.56
"""Mean width of a letter as a share of its size."""


class Box(NamedTuple):
    """A rectangle [pixels].

    x, y, width, height: from the upper left corner
    fill, line: colours, "" for none
    hatched: with slanted lines
    tooltip: text shown on hover
    """

    x: float
    y: float
    width: float
    height: float
    fill: str = ""
    line: str = ""
    opacity: float = 1.0
    hatched: bool = False
    tooltip: str = ""


class Stroke(NamedTuple):
    """A line through points, or the area within it.

    points: [pixels]
    line, fill: colours, "" for none
    width: [pixels]
    """

    points: Sequence[Point]
    line: str = ""
    fill: str = ""
    width: float = 1.0
    opacity: float = 1.0


class TextShape(NamedTuple):
    """A line of text; ``y`` is its baseline, ``anchor`` says which end ``x`` is."""

    x: float
    y: float
    text: str
    colour: str
    size: float = 12.0
    bold: bool = False
    anchor: str = "start"


CanvasShape = Box | Stroke | TextShape


class Canvas(NamedTuple):
    """Shapes from back to front.

    width, height: [pixels]
    ground: colour behind everything
    title: text for screen readers
    """

    width: int
    height: int
    ground: str
    shapes: list[CanvasShape]
    title: str = ""


def shortened(text: str, room: float, size: float) -> str:
    """Cut a text to fit into ``room`` [pixels]."""
    letters = max(1, int(room / (LETTER * size)))
    return text if len(text) <= letters else text[: letters - 1] + "…"


def to_svg(picture: Canvas) -> str:
    inner = "\n".join(_element(shape) for shape in picture.shapes)
    size = f'width="{picture.width}" height="{picture.height}" viewBox="0 0 {picture.width} {picture.height}"'
    return (
        f'<svg xmlns="http://www.w3.org/2000/svg" {size} role="img" font-family="{FONT}">\n'
        f"<title>{escape(picture.title)}</title>\n"
        '<defs><pattern id="hatch" width="6" height="6" patternUnits="userSpaceOnUse" patternTransform="rotate(45)">'
        '<path d="M0 0V6" stroke="#24292f" stroke-width="1.4"/></pattern></defs>\n'
        f'<rect width="100%" height="100%" fill="{picture.ground}"/>\n{inner}\n</svg>\n'
    )


def _element(shape: CanvasShape) -> str:
    if isinstance(shape, TextShape):
        bold = ' font-weight="600"' if shape.bold else ""
        anchor = "" if shape.anchor == "start" else f' text-anchor="{shape.anchor}"'
        place = f'x="{_number(shape.x)}" y="{_number(shape.y)}" font-size="{_number(shape.size)}"'
        return f'<text {place} fill="{shape.colour}"{bold}{anchor}>{escape(shape.text)}</text>'
    if isinstance(shape, Stroke):
        points = " ".join(f"{_number(x)},{_number(y)}" for x, y in shape.points)
        attributes = f'fill="{shape.fill or "none"}"' + (
            f' stroke="{shape.line}" stroke-width="{_number(shape.width)}"' if shape.line else ""
        )
        return f'<{"polygon" if shape.fill else "polyline"} points="{points}" {attributes}{_opacity(shape.opacity)}/>'
    place = " ".join(f'{name}="{_number(getattr(shape, name))}"' for name in ("x", "y", "width", "height"))
    line = f' stroke="{shape.line}"' if shape.line else ""
    title = f"<title>{escape(shape.tooltip)}</title>" if shape.tooltip else ""
    drawn = f'<rect {place} fill="{shape.fill or "none"}"{line}{_opacity(shape.opacity)}>{title}</rect>'
    return drawn + (f'<rect {place} fill="url(#hatch)" opacity="0.5"/>' if shape.hatched else "")


def _opacity(value: float) -> str:
    return "" if value >= 1 else f' opacity="{value:g}"'


def _number(value: float) -> str:
    return f"{value:.2f}".rstrip("0").rstrip(".")


Polylines = tuple[tuple[Point, ...], ...]


def _circle(
    radius: float, x: float = 0.0, y: float = 0.0, begin: float = 0.0, end: float = 2 * pi
) -> tuple[Point, ...]:
    angles = [begin + (end - begin) * n / 20 for n in range(21)]
    return tuple((x + radius * cos(a), y + radius * sin(a)) for a in angles)


_WAVE = tuple((n / 8 - 1.0, 0.45 * sin(pi * n / 8)) for n in range(17))
FILLED: dict[str, Polylines] = {
    "▸": (((-0.6, -0.9), (0.8, 0.0), (-0.6, 0.9)),),
    "…": tuple(_circle(0.2, x) for x in (-0.8, 0.0, 0.8)),
    "·": (_circle(0.25),),
}
DRAWN: dict[str, Polylines] = {
    "↻": (_circle(0.8, begin=-0.3 * pi, end=1.5 * pi), ((0.05, -1.2), (0.0, -0.8), (0.45, -0.55))),
    "⊘": (_circle(0.85), ((-0.6, 0.6), (0.6, -0.6))),
    "~": (_WAVE,),
    "‖": (((-0.35, -0.9), (-0.35, 0.9)), ((0.35, -0.9), (0.35, 0.9))),
    "⇎": (
        ((-1.0, 0.0), (1.0, 0.0)),
        ((-0.5, -0.5), (-1.0, 0.0), (-0.5, 0.5)),
        ((0.5, -0.5), (1.0, 0.0), (0.5, 0.5)),
        ((-0.35, 0.9), (0.35, -0.9)),
    ),
    "✕": (((-0.75, -0.75), (0.75, 0.75)), ((-0.75, 0.75), (0.75, -0.75))),
}


def sign(which: str, x: float, y: float, size: float, colour: str) -> list[CanvasShape]:
    """Draw a sign centred on a point, ``size`` pixels in each direction."""

    def placed(points: tuple[Point, ...]) -> list[Point]:
        return [(x + size * px, y + size * py) for px, py in points]

    filled: list[CanvasShape] = [Stroke(placed(points), fill=colour) for points in FILLED.get(which, ())]
    return filled + [Stroke(placed(points), line=colour, width=size / 2.8) for points in DRAWN.get(which, ())]


FINER = 2
"""Factor by which pictures are drawn larger and then shrunk, for smooth slanted lines."""
COLOURS = 128
HATCH = 8.0
"""Distance between hatching lines [pixels]."""


def to_image(picture: Canvas) -> Image.Image:
    image = Image.new("RGB", (picture.width * FINER, picture.height * FINER), picture.ground)
    pen = ImageDraw.Draw(image, "RGBA")
    for shape in picture.shapes:
        if isinstance(shape, Box):
            _box(pen, shape)
        elif isinstance(shape, Stroke):
            points = [(x * FINER, y * FINER) for x, y in shape.points]
            if shape.fill:
                pen.polygon(points, fill=_colour(shape.fill, shape.opacity))
            if shape.line:
                pen.line(points, _colour(shape.line, shape.opacity), max(1, round(shape.width * FINER)), joint="curve")
        else:
            place, anchor = (
                (shape.x * FINER, shape.y * FINER),
                {"start": "ls", "middle": "ms", "end": "rs"}[shape.anchor],
            )
            text_options = {"fill": shape.colour, "font": _font(shape.size), "stroke_width": 0.5 if shape.bold else 0}
            pen.text(place, shape.text, anchor=anchor, **text_options)
    return image.resize((picture.width, picture.height), Image.Resampling.BOX)


def write_gif(pictures: Iterable[Canvas], colours: Canvas, every_s: float, path: Path) -> int:
    """Write a GIF that loops; return the number of its pictures.

    pictures: one at least, all of one size
    colours: holds every colour that they hold: so that no colour changes from one to the next
    every_s: how long each is seen [s]
    """
    palette = to_image(colours).quantize(COLOURS)
    drawn = [to_image(picture).quantize(palette=palette, dither=Image.Dither.NONE) for picture in pictures]
    drawn[0].save(
        path,
        format="GIF",
        save_all=True,
        append_images=drawn[1:],
        duration=round(every_s * 1e3),
        loop=0,
        optimize=False,
    )
    return len(drawn)


def _box(pen: Any, box: Box) -> None:
    corners = [
        box.x * FINER,
        box.y * FINER,
        max((box.x + box.width) * FINER - 1, box.x * FINER),
        max((box.y + box.height) * FINER - 1, box.y * FINER),
    ]
    fill, line = (_colour(name, box.opacity) for name in (box.fill, box.line))
    pen.rectangle(corners, fill=fill, outline=line, width=FINER if line else 0)
    if box.hatched:
        left, top, right, bottom = corners
        start = left - (bottom - top)
        while start < right:
            low, high = max(start, left), min(start + bottom - top, right)
            if high > low:
                pen.line([low, bottom - (low - start), high, bottom - (high - start)], (36, 41, 47, 128), FINER)
            start += HATCH * FINER


def _colour(name: str, opacity: float) -> tuple[int, ...] | None:
    if not name:
        return None
    rgb = tuple(int(name[i : i + 2], 16) for i in (1, 3, 5))
    return (*rgb, round(255 * opacity))


@cache
def _font(size: float) -> Any:
    return ImageFont.load_default(size * FINER)
