"""A result as HTML: one sentence, a table with a forest plot, and the caveats.

The plot consists of boxes with inline styles, because Jupyter removes SVG and style sheets from a notebook that is not
trusted yet. Texts inherit their colour, and the marks stand out on light and on dark backgrounds.
"""

from __future__ import annotations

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
DIGIT_PX = 7
UNBROKEN_MAX = 24
"""Longest text of a column that never wraps [characters]."""
RESOLVED_COLOUR = "#2b8fd0"
NEUTRAL_COLOUR = "#848d97"
CELL_STYLE = "padding:0 16px 0 0;border:0;background:none;max-width:none"
NOTE_STYLE = "font-size:12.5px;line-height:1.4;margin:4px 0;overflow-wrap:break-word"
NO_MATH = "tex2jax_ignore mathjax_ignore"
"""Classes within which MathJax leaves a name with dollar signs as it is."""


def result_html(finding: Finding, figure: str = "") -> Markup:
    """Return a finding for a notebook, a page or a shared file, with any ``figure`` beside its table."""
    numbers = table_html(finding.table)
    if figure:
        row_style = "display:flex;flex-wrap:wrap;gap:8px 32px;align-items:center"
        numbers = html('<div style="{}">{}{}</div>', row_style, figure, numbers)
    claim_style = "font-size:16px;font-weight:600;line-height:1.4;margin:4px 0;overflow-wrap:break-word"
    parts = [caveat_html(caveat, head_of(caveat)) for caveat in finding.first_caveats]
    parts += [html('<p class="answer" style="{}">{}</p>', claim_style, finding.claim), numbers]
    parts += [html('<p style="{}">{}</p>', NOTE_STYLE, note) for note in finding.notes]
    if finding.basis:
        parts.append(html('<p style="{};{}">{}</p>', NOTE_STYLE, FAINT, finding.basis))
    parts += map(caveat_html, finding.last_caveats)
    return html('<div class="{}" style="margin-bottom:10px">{}</div>', NO_MATH, join(parts))


def caveat_html(caveat: Caveat, head: str = "Caveat") -> Markup:
    style = f"{NOTE_STYLE};border-left:2px solid {ORANGE};padding-left:8px"
    return html('<p class="caveat" data-code="{0.code}" style="{1}">{2}: {0.text}</p>', caveat, style, head)


def table_html(table: ResultTable) -> Markup:
    """Return a table with the forest plot as the column beside the differences."""
    if not table.rows:
        return Markup()
    columns = [_column_cells(column, index >= WORD_COLUMNS) for index, column in enumerate(table.main_columns)]
    if forest := fit_forest(table.rows):
        columns.append(_column_cells([_draw_axis(forest), *(_draw_row(forest, row) for row in table.rows)]))
    columns += map(_column_cells, table.further_columns)
    rows = (
        html('<tr style="background:none;border-bottom:{}">{}</tr>', LINE, join(cells))
        for cells in zip(*columns, strict=True)
    )
    return html(
        '<div style="overflow-x:auto" tabindex="0"><table class="result" style="width:auto;table-layout:auto;border:0;'
        'border-collapse:collapse;margin:6px 0;font-size:13px;font-variant-numeric:tabular-nums">{}</table></div>',
        join(rows),
    )


def _column_cells(column: Sequence[str], is_numeric: bool = True) -> list[Markup]:
    head, *texts = column
    style = f"{CELL_STYLE};text-align:{'right' if is_numeric else 'left'}"
    head_style = f"{style};vertical-align:bottom;font-weight:400;color:inherit;{FAINT}"
    may_wrap = not is_numeric and max(map(len, texts)) > UNBROKEN_MAX
    body_style = f"{style};vertical-align:middle;{'min-width:14em' if may_wrap else 'white-space:nowrap'}"
    return [
        html('<th scope="col" style="{}">{}</th>', head_style, head),
        *(html('<td style="{}">{}</td>', body_style, text) for text in texts),
    ]


def _draw_axis(forest: Forest) -> Markup:
    zero_px = _to_pixels(forest.place(0))
    low, high = forest.end_labels
    labels = {f"left:{zero_px - DIGIT_PX / 2:.1f}px": "0"}
    if (len(low) + 1) * DIGIT_PX < zero_px:
        labels["left:0"] = low
    if (len(high) + 1) * DIGIT_PX < FOREST_WIDTH_PX - zero_px:
        labels["right:0"] = high
    template = '<span style="position:absolute;bottom:0;font-size:11px;{}">{}</span>'
    return _frame([html(template, place, text) for place, text in labels.items()])


def _draw_row(forest: Forest, row: ResultRow) -> Markup:
    zero_px = _to_pixels(forest.place(0))
    shapes = [_draw_box(zero_px, 1, ROW_HEIGHT_PX, f"background:{NEUTRAL_COLOUR}")]
    if row.is_reference:
        shapes.append(_draw_box(zero_px, 7, 7, f"background:{NEUTRAL_COLOUR}"))
    elif mark := forest.mark(row):
        shapes += _draw_mark(mark)
    return _frame(shapes)


def _draw_mark(mark: ForestMark) -> Iterator[Markup]:
    colour = RESOLVED_COLOUR if mark.excludes_zero else NEUTRAL_COLOUR
    fill = f"background:{colour}"
    low_px, middle_px, high_px = map(_to_pixels, (mark.low, mark.middle, mark.high))
    radius_px = DOT_PX / 2 if 0 <= mark.middle <= 1 else 0
    for start_px, end_px in ((low_px, middle_px - radius_px), (middle_px + radius_px, high_px)):
        if start_px < end_px:
            yield _draw_box((start_px + end_px) / 2, end_px - start_px + 1, 2, fill)
    if radius_px:
        ring = f"border:2px solid {colour};border-radius:50%"
        yield _draw_box(middle_px, DOT_PX, DOT_PX, f"{ring};{fill}" if mark.excludes_zero else ring)
    slopes = f"border-top:{DOT_PX // 2}px solid transparent;border-bottom:{DOT_PX // 2}px solid transparent"
    if mark.low < 0:
        yield _draw_box(0, DOT_PX, DOT_PX, f"{slopes};border-right:{DOT_PX}px solid {colour}")
    if mark.high > 1:
        yield _draw_box(FOREST_WIDTH_PX, DOT_PX, DOT_PX, f"{slopes};border-left:{DOT_PX}px solid {colour}")
    if mark.low > 1 or mark.high < 0:
        side = "right" if mark.low > 1 else "left"
        style = f"position:absolute;{side}:{DOT_PX}px;font-size:11px;line-height:{ROW_HEIGHT_PX}px;{FAINT}"
        yield html('<span style="{}">off scale</span>', style)


def _to_pixels(place: float) -> float:
    return FOREST_WIDTH_PX * min(max(place, 0), 1)


def _draw_box(centre_px: float, width_px: float, height_px: float, style: str) -> Markup:
    place = f"left:{centre_px - width_px / 2:.1f}px;top:{(ROW_HEIGHT_PX - height_px) / 2:g}px"
    size = f"width:{width_px:.1f}px;height:{height_px}px"
    return html('<span style="position:absolute;box-sizing:border-box;{};{};{}"></span>', place, size, style)


def _frame(shapes: Sequence[Markup]) -> Markup:
    """Return one row of the plot. Screen readers skip it, since the cell before it has its numbers."""
    size = f"width:{FOREST_WIDTH_PX}px;height:{ROW_HEIGHT_PX}px"
    style = f"position:relative;{size};margin:0 {DOT_PX}px;print-color-adjust:exact"
    return html('<div aria-hidden="true" style="{}">{}</div>', style, join(shapes))
