"""HTML that escapes by default: a `str` is text, and only a `Markup` is HTML.

`html` fills a template, and `join` concatenates. The building blocks of notebook cards, from `card` to `details`, have
inline styles and no scripts. `data_table` is for pages, which have a style sheet.
"""

import re
from collections.abc import Iterable, Sequence
from functools import lru_cache
from typing import LiteralString, NamedTuple

from markupsafe import Markup, escape

LINE = "1px solid rgba(128,128,128,.35)"
"""CSS of a border that is visible on light and on dark backgrounds."""
FAINT = "opacity:.7"
"""CSS of secondary text."""
_LEFT_CELL = "padding:1px 14px 1px 0;border:0;background:none;text-align:left"
_RIGHT_CELL = "padding:1px 14px 1px 0;border:0;background:none;text-align:right"
_PLAIN_TYPES = frozenset({str, Markup, int})
"""Types whose values `format` writes as `str` does."""


class TableCell(NamedTuple):
    """A cell of a table: a text after a coloured sign."""

    text: str
    sign: str = ""
    colour: str = ""


TableRow = Sequence[TableCell | str]


def html(template: LiteralString, /, *args: object, **kwargs: object) -> Markup:
    """Fill a template as `str.format` does, and escape every value that is not `Markup`.

    >>> html("<b>{}</b> {:.1f}", "<run>", 0.25)
    Markup('<b>&lt;run&gt;</b> 0.2')
    """
    if kwargs or not _has_bare_fields(template) or not _PLAIN_TYPES.issuperset(map(type, args)):
        return Markup(template).format(*args, **kwargs)
    # `Markup.format` parses in Python, which is too slow for the hundreds of cells in each tick of a live page.
    return Markup(template.format(*[value if type(value) is Markup else escape(value) for value in args]))


@lru_cache(maxsize=1024)
def _has_bare_fields(template: str) -> bool:
    """Return whether all fields of a template are ``{}`` or like ``{0}``, so that none alters an escaped value."""
    without_bare_fields = re.sub(r"\{\d*\}", "", template)
    return set("{}").isdisjoint(without_bare_fields)


def join(parts: Iterable[str], separator: str = "") -> Markup:
    """Concatenate text and `Markup`; the text is escaped."""
    return escape(separator).join(parts)


# Notebook cards


def card(title: str, kind: str, parts: Iterable[str]) -> Markup:
    """Return a framed card.

    Parameters
    ----------
    title
        The name of the object that it shows, such as a run's folder.
    kind
        A faint word before the title, such as "tape".
    parts
        The content, as text or `Markup`.
    """
    heading = html('<span style="{};font-weight:400">{}</span> {}', FAINT, kind, title)
    return html(
        '<div style="border:{};border-radius:6px;padding:10px 14px;margin:4px 0;display:inline-block;'
        'min-width:420px;max-width:100%;font-size:13px;line-height:1.5"><div style="font-weight:600">{}</div>{}</div>',
        LINE,
        heading,
        join(parts),
    )


def facts(rows: Iterable[tuple[str, str | None]]) -> Markup:
    """Return names with their values, one a line. A name whose value is empty or None is left out."""
    template = '<tr style="background:none"><td style="{0};{1}">{2}</td><td style="{0}">{3}</td></tr>'
    body = join(html(template, _LEFT_CELL, FAINT, name, value) for name, value in rows if value)
    if not body:
        return Markup()
    return html('<table style="border-collapse:collapse;margin:4px 0;border:0;font-size:inherit">{}</table>', body)


def bar(part: float, text: str, colour: str) -> Markup:
    """Return a progress bar.

    Parameters
    ----------
    part
        The filled share, from 0 to 1. Any share above 0 is drawn wide enough to see.
    text
        The words beside the bar.
    colour
        The CSS colour of the filled share.
    """
    width_percent = max(0.5, min(part, 1.0) * 100)
    if part <= 0:
        width_percent = 0.0
    return html(
        '<div style="display:flex;align-items:center;gap:8px;margin:4px 0">'
        '<div style="width:200px;height:8px;border:{line};border-radius:4px;overflow:hidden">'
        '<div style="width:{percent:.1f}%;height:100%;background:{colour}"></div></div><span>{text}</span></div>',
        line=LINE,
        percent=width_percent,
        colour=colour,
        text=text,
    )


def table(heads: Sequence[str], rows: Iterable[TableRow], right: Sequence[bool] = ()) -> Markup:
    """Return a table for a card.

    Parameters
    ----------
    heads
        The heading of each column.
    rows
        The cells of each row, one for each column.
    right
        For each of the first columns, whether it is aligned right, as numbers are. Any others are aligned left.
    """
    styles = [_RIGHT_CELL if is_right else _LEFT_CELL for is_right in right]
    styles += [_LEFT_CELL] * (len(heads) - len(right))
    head_cells = join(
        html('<th style="{};font-weight:400;{}">{}</th>', style, FAINT, head)
        for head, style in zip(heads, styles, strict=True)
    )
    return html(
        '<table style="border-collapse:collapse;margin:6px 0;border:0;font-size:inherit;'
        'font-variant-numeric:tabular-nums"><tr style="background:none;border-bottom:{}">{}</tr>{}</table>',
        LINE,
        head_cells,
        join(_render_card_row(row, styles) for row in rows),
    )


def _render_card_row(row: TableRow, styles: Sequence[str]) -> Markup:
    cells = []
    for content, style in zip(row, styles, strict=True):
        if isinstance(content, TableCell):
            content = _add_sign(content.sign, content.colour, content.text)
        cells.append(html('<td style="{}">{}</td>', style, content))
    return html('<tr style="background:none">{}</tr>', join(cells))


def note(text: str) -> Markup:
    """Return a faint line."""
    return html('<div style="{};margin-top:4px">{}</div>', FAINT, text)


def paragraph(text: str) -> Markup:
    """Return a text that wraps at a readable width."""
    return html('<div style="max-width:75ch;white-space:normal;margin:4px 0">{}</div>', text)


def verdict(sign: str, colour: str, text: str) -> Markup:
    """Return a line that states an outcome.

    Parameters
    ----------
    sign
        A character before the text, such as "✓". Screen readers skip it, so the text must say the same.
    colour
        The CSS colour of the sign.
    text
        The outcome in words.
    """
    return html('<div style="margin:4px 0">{}</div>', _add_sign(sign, colour, text))


def details(summary: str, content: str) -> Markup:
    """Return a folded section, which a click on its summary opens."""
    return html("<details><summary>{}</summary>{}</details>", summary, content)


def _add_sign(sign: str, colour: str, text: str) -> str:
    """Return a text after a sign in this CSS colour; the text alone if the sign is empty."""
    if not sign:
        return text
    style = f"color:{colour};font-weight:700;display:inline-block;width:1.3em"
    return html('<span aria-hidden="true" style="{}">{}</span>{}', style, sign, text)


# Tables of pages


def data_table(heads: Sequence[str], rows: Iterable[Iterable[str]], css_class: str = "", caption: str = "") -> Markup:
    """Return a table that a page's style sheet styles.

    Parameters
    ----------
    heads
        The heading of each column: text, `Markup`, or a whole ``<th>`` as `Markup`. If empty, there is no such row.
    rows
        For each row its cells, as `table_row` takes them, or a whole row as `Markup`.
    css_class
        The class of the table, if any.
    caption
        The caption of the table, if any.
    """
    parts: list[str] = []
    if caption:
        parts.append(html("<caption>{}</caption>", caption))
    if heads:
        head_cells = [head if _is_cell(head) else html("<th scope='col'>{}</th>", head) for head in heads]
        parts.append(table_row(*head_cells))
    parts += [row if isinstance(row, str) else table_row(*row) for row in rows]

    if css_class:
        return html('<table class="{}">{}</table>', css_class, join(parts))
    return html("<table>{}</table>", join(parts))


def table_row(*cells: str) -> Markup:
    """Return a row of `data_table`. Each cell is text, `Markup`, or a whole ``<td>`` or ``<th>`` as `Markup`."""
    are_cells = tuple(map(_is_cell, cells))
    return html(_make_row_template(are_cells), *cells)


@lru_cache(maxsize=256)
def _make_row_template(are_cells: tuple[bool, ...]) -> LiteralString:
    """Return the template of a row, given for each value whether it is a whole cell already."""
    fields: list[LiteralString] = ["{}" if is_cell else "<td>{}</td>" for is_cell in are_cells]
    return "<tr>" + "".join(fields) + "</tr>"


def table_cell(content: str, css_class: str = "num") -> Markup:
    """Return a cell with a class of the page's style sheet; by default that of numbers."""
    return html('<td class="{}">{}</td>', css_class, content)


def _is_cell(content: str) -> bool:
    """Return whether some content is a whole ``<td>`` or ``<th>`` element already."""
    return isinstance(content, Markup) and content.startswith(("<td", "<th"))
