"""A result as HTML: one sentence, a table with a forest plot, and the caveats.

The plot consists of boxes with inline styles, because Jupyter removes SVG and style sheets from a notebook that is not
trusted yet. Texts inherit their colour, and the marks stand out on light and on dark backgrounds.
"""

from collections.abc import Iterator, Sequence

from markupsafe import Markup

from workbench.reporting.caveat import Caveat
from workbench.reporting.finding import Finding, head_of
from workbench.reporting.forest import Forest, ForestMark, fit_forest
from workbench.reporting.result_table import WORD_COLUMNS, ResultRow, ResultTable
from workbench.views.markup import FAINT, LINE, html, join
from workbench.views.palette import ORANGE

FOREST_WIDTH_PX = 200
ROW_HEIGHT_PX = 26
DOT_PX = 10
"""Diameter of the dot of a difference, and size of an arrow."""
DIGIT_PX = 7
"""Width of a digit on the axis."""
REFERENCE_PX = 7
"""Side of the square that marks the reference."""
UNBROKEN_MAX = 24
"""Longest text of a column that never wraps [characters]."""
RESOLVED_COLOUR = "#2b8fd0"
"""Colour of an interval that excludes zero."""
NEUTRAL_COLOUR = "#848d97"
CELL_STYLE = "padding:0 16px 0 0;border:0;background:none;max-width:none"
NOTE_STYLE = "font-size:12.5px;line-height:1.4;margin:4px 0;overflow-wrap:break-word"
NO_MATH = "tex2jax_ignore mathjax_ignore"
"""Classes within which MathJax leaves a name with dollar signs as it is."""


def result_html(finding: Finding, figure: str = "") -> Markup:
    """Return a finding for a notebook, a page or a shared file, with the HTML of any ``figure`` beside its table."""
    evidence = table_html(finding.table)
    if figure:
        row_style = "display:flex;flex-wrap:wrap;gap:8px 32px;align-items:center"
        evidence = html(t'<div style="{row_style}">{figure}{evidence}</div>')

    claim_style = "font-size:16px;font-weight:600;line-height:1.4;margin:4px 0;overflow-wrap:break-word"
    parts = [caveat_html(caveat, head_of(caveat)) for caveat in finding.first_caveats]
    parts += [html(t'<p class="answer" style="{claim_style}">{finding.claim}</p>'), evidence]
    parts += [html(t'<p style="{NOTE_STYLE}">{note}</p>') for note in finding.notes]
    if finding.basis:
        parts.append(html(t'<p style="{NOTE_STYLE};{FAINT}">{finding.basis}</p>'))
    parts += map(caveat_html, finding.last_caveats)
    return html(t'<div class="{NO_MATH}" style="margin-bottom:10px">{join(parts)}</div>')


def caveat_html(caveat: Caveat, head: str = "Caveat") -> Markup:
    """Return a caveat as a marked paragraph that begins with ``head``."""
    style = f"{NOTE_STYLE};border-left:2px solid {ORANGE};padding-left:8px"
    return html(t'<p class="caveat" data-code="{caveat.code}" style="{style}">{head}: {caveat.text}</p>')


def table_html(table: ResultTable) -> Markup:
    """Return a table with the forest plot as the column beside the differences; nothing if it has no rows."""
    if not table.rows:
        return Markup()
    columns = [
        _render_column(column, is_numeric=index >= WORD_COLUMNS) for index, column in enumerate(table.main_columns)
    ]
    if forest := fit_forest(table.rows):
        plots = [_draw_row(forest, row) for row in table.rows]
        columns.append(_render_column([_draw_axis(forest), *plots]))
    columns += map(_render_column, table.further_columns)

    rows = (
        html(t'<tr style="background:none;border-bottom:{LINE}">{join(cells)}</tr>')
        for cells in zip(*columns, strict=True)
    )
    return html(
        t'<div style="overflow-x:auto" tabindex="0"><table class="result" style="width:auto;table-layout:auto;border:0;'
        t'border-collapse:collapse;margin:6px 0;font-size:13px;font-variant-numeric:tabular-nums">{join(rows)}</table>'
        t"</div>"
    )


def _render_column(column: Sequence[str], is_numeric: bool = True) -> list[Markup]:
    """Return the cells of a column, given its heading and then its texts.

    Numbers are aligned right and never wrap. Words are aligned left, and wrap if any text is long.
    """
    head, *texts = column
    alignment = "right" if is_numeric else "left"
    wrapping = "white-space:nowrap"
    if not is_numeric and max(map(len, texts)) > UNBROKEN_MAX:
        wrapping = "min-width:14em"

    style = f"{CELL_STYLE};text-align:{alignment}"
    head_style = f"{style};vertical-align:bottom;font-weight:400;color:inherit;{FAINT}"
    body_style = f"{style};vertical-align:middle;{wrapping}"
    return [
        html(t'<th scope="col" style="{head_style}">{head}</th>'),
        *(html(t'<td style="{body_style}">{text}</td>') for text in texts),
    ]


# The forest plot


def _draw_axis(forest: Forest) -> Markup:
    """Draw the label of zero, and that of each end of the axis if there is room for it."""
    zero_px = _to_pixels(forest.place(0))
    low_label, high_label = forest.end_labels
    labels = [_draw_label(f"left:{zero_px - DIGIT_PX / 2:.1f}px", "0")]
    if (len(low_label) + 1) * DIGIT_PX < zero_px:
        labels.append(_draw_label("left:0", low_label))
    if (len(high_label) + 1) * DIGIT_PX < FOREST_WIDTH_PX - zero_px:
        labels.append(_draw_label("right:0", high_label))
    return _frame_shapes(labels)


def _draw_label(position_css: str, text: str) -> Markup:
    return html(t'<span style="position:absolute;bottom:0;font-size:11px;{position_css}">{text}</span>')


def _draw_row(forest: Forest, row: ResultRow) -> Markup:
    """Draw the line at zero, and on it the reference's square, or else the row's difference."""
    zero_px = _to_pixels(forest.place(0))
    fill = f"background:{NEUTRAL_COLOUR}"
    shapes = [_draw_box(zero_px, width_px=1, height_px=ROW_HEIGHT_PX, style=fill)]
    if row.is_reference:
        shapes.append(_draw_box(zero_px, width_px=REFERENCE_PX, height_px=REFERENCE_PX, style=fill))
    elif mark := forest.mark(row):
        colour = RESOLVED_COLOUR if mark.excludes_zero else NEUTRAL_COLOUR
        shapes += _draw_interval(mark, colour)
        shapes += _draw_overflow(mark, colour)
    return _frame_shapes(shapes)


def _draw_interval(mark: ForestMark, colour: str) -> Iterator[Markup]:
    """Yield the whiskers of an interval, and the dot of its difference. The dot is filled if zero is excluded."""
    fill = f"background:{colour}"
    low_px, middle_px, high_px = map(_to_pixels, (mark.low, mark.middle, mark.high))
    has_dot = 0 <= mark.middle <= 1  # the axis runs from 0 to 1
    radius_px = DOT_PX / 2 if has_dot else 0

    # The whiskers end at the dot, so that an empty one stays empty.
    for start_px, end_px in ((low_px, middle_px - radius_px), (middle_px + radius_px, high_px)):
        if start_px < end_px:
            yield _draw_box((start_px + end_px) / 2, width_px=end_px - start_px + 1, height_px=2, style=fill)
    if has_dot:
        style = f"border:2px solid {colour};border-radius:50%"
        if mark.excludes_zero:
            style += f";{fill}"
        yield _draw_box(middle_px, width_px=DOT_PX, height_px=DOT_PX, style=style)


def _draw_overflow(mark: ForestMark, colour: str) -> Iterator[Markup]:
    """Yield an arrow at each end of the axis that an interval exceeds, and a note if all of it lies beyond.

    The positions of ``mark`` are 0 at the left end of the axis, and 1 at its right end.
    """
    # An arrow is a box with one coloured border between two transparent ones.
    slopes = f"border-top:{DOT_PX // 2}px solid transparent;border-bottom:{DOT_PX // 2}px solid transparent"
    if mark.low < 0:
        yield _draw_box(0, DOT_PX, DOT_PX, f"{slopes};border-right:{DOT_PX}px solid {colour}")
    if mark.high > 1:
        yield _draw_box(FOREST_WIDTH_PX, DOT_PX, DOT_PX, f"{slopes};border-left:{DOT_PX}px solid {colour}")
    if mark.low > 1 or mark.high < 0:
        side = "right" if mark.low > 1 else "left"
        style = f"position:absolute;{side}:{DOT_PX}px;font-size:11px;line-height:{ROW_HEIGHT_PX}px;{FAINT}"
        yield html(t'<span style="{style}">off scale</span>')


def _to_pixels(place: float) -> float:
    """Convert a place on the axis, from 0 to 1, to pixels from its left end. A place beyond it is clipped."""
    return FOREST_WIDTH_PX * min(max(place, 0), 1)


def _draw_box(centre_px: float, width_px: float, height_px: float, style: str) -> Markup:
    """Draw a box around the horizontal position ``centre_px``, in the vertical middle of its row."""
    position = f"left:{centre_px - width_px / 2:.1f}px;top:{(ROW_HEIGHT_PX - height_px) / 2:g}px"
    size = f"width:{width_px:.1f}px;height:{height_px}px"
    return html(t'<span style="position:absolute;box-sizing:border-box;{position};{size};{style}"></span>')


def _frame_shapes(shapes: Sequence[Markup]) -> Markup:
    """Return one row of the plot. Screen readers skip it, since the cell before it has its numbers."""
    size = f"width:{FOREST_WIDTH_PX}px;height:{ROW_HEIGHT_PX}px"
    style = f"position:relative;{size};margin:0 {DOT_PX}px;print-color-adjust:exact"
    return html(t'<div aria-hidden="true" style="{style}">{join(shapes)}</div>')
