"""HTML that escapes by default: a `str` is text, and only a `Markup` is HTML.

`html` fills a t-string, and `join` concatenates. The building blocks of notebook cards, from `card` to `details`, have
inline styles and no scripts. `data_table` is for pages, which have a style sheet.
"""

from collections.abc import Iterable, Sequence
from string.templatelib import Interpolation, Template, convert
from typing import NamedTuple

from markupsafe import Markup, escape

LINE = "1px solid rgba(128,128,128,.35)"
"""CSS of a border that is visible on light and on dark backgrounds."""
FAINT = "opacity:.7"
"""CSS of secondary text."""
_LEFT_CELL = "padding:1px 14px 1px 0;border:0;background:none;text-align:left"
_RIGHT_CELL = "padding:1px 14px 1px 0;border:0;background:none;text-align:right"


class TableCell(NamedTuple):
    """A cell of a table: a text after a coloured sign."""

    text: str
    sign: str = ""
    colour: str = ""


type TableRow = Sequence[TableCell | str]


def html(template: Template, /) -> Markup:
    """Format a t-string as an f-string would be, and escape every value that is not `Markup`.

    >>> name, share = "<run>", 0.25
    >>> html(t"<b>{name}</b> {share:.1f}")
    Markup('<b>&lt;run&gt;</b> 0.2')
    """
    if not isinstance(template, Template):
        raise TypeError(f'html takes a t-string, such as t"<b>{{name}}</b>", not {type(template).__name__}')
    return Markup("".join([part if isinstance(part, str) else _render_value(part) for part in template]))


def _render_value(field: Interpolation) -> str:
    value = field.value
    if field.conversion:
        value = convert(value, field.conversion)
    if isinstance(value, Markup):
        if field.format_spec:
            raise ValueError(f"{field.expression} is HTML, which the format {field.format_spec!r} could break")
        return value
    if type(value) is int and not field.format_spec:  # a shortcut for the hundreds of cells in a tick of a live page
        return str(value)
    return escape(format(value, field.format_spec))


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
    heading = html(t'<span style="{FAINT};font-weight:400">{kind}</span> {title}')
    return html(
        t'<div style="border:{LINE};border-radius:6px;padding:10px 14px;margin:4px 0;display:inline-block;'
        t'min-width:420px;max-width:100%;font-size:13px;line-height:1.5"><div style="font-weight:600">{heading}</div>'
        t"{join(parts)}</div>"
    )


def facts(rows: Iterable[tuple[str, str | None]]) -> Markup:
    """Return names with their values, one a line. A name whose value is empty or None is left out."""
    body = join(_render_fact(name, value) for name, value in rows if value)
    if not body:
        return Markup()
    return html(t'<table style="border-collapse:collapse;margin:4px 0;border:0;font-size:inherit">{body}</table>')


def _render_fact(name: str, value: str) -> Markup:
    return html(
        t'<tr style="background:none"><td style="{_LEFT_CELL};{FAINT}">{name}</td>'
        t'<td style="{_LEFT_CELL}">{value}</td></tr>'
    )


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
        t'<div style="display:flex;align-items:center;gap:8px;margin:4px 0">'
        t'<div style="width:200px;height:8px;border:{LINE};border-radius:4px;overflow:hidden">'
        t'<div style="width:{width_percent:.1f}%;height:100%;background:{colour}"></div></div><span>{text}</span></div>'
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
        html(t'<th style="{style};font-weight:400;{FAINT}">{head}</th>')
        for head, style in zip(heads, styles, strict=True)
    )
    body = join(_render_card_row(row, styles) for row in rows)
    return html(
        t'<table style="border-collapse:collapse;margin:6px 0;border:0;font-size:inherit;'
        t'font-variant-numeric:tabular-nums"><tr style="background:none;border-bottom:{LINE}">{head_cells}</tr>'
        t"{body}</table>"
    )


def _render_card_row(row: TableRow, styles: Sequence[str]) -> Markup:
    cells = []
    for content, style in zip(row, styles, strict=True):
        if isinstance(content, TableCell):
            content = _add_sign(content.sign, content.colour, content.text)
        cells.append(html(t'<td style="{style}">{content}</td>'))
    return html(t'<tr style="background:none">{join(cells)}</tr>')


def note(text: str) -> Markup:
    """Return a faint line."""
    return html(t'<div style="{FAINT};margin-top:4px">{text}</div>')


def paragraph(text: str) -> Markup:
    """Return a text that wraps at a readable width."""
    return html(t'<div style="max-width:75ch;white-space:normal;margin:4px 0">{text}</div>')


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
    return html(t'<div style="margin:4px 0">{_add_sign(sign, colour, text)}</div>')


def details(summary: str, content: str) -> Markup:
    """Return a folded section, which a click on its summary opens."""
    return html(t"<details><summary>{summary}</summary>{content}</details>")


def _add_sign(sign: str, colour: str, text: str) -> str:
    """Return a text after a sign in this CSS colour; the text alone if the sign is empty."""
    if not sign:
        return text
    style = f"color:{colour};font-weight:700;display:inline-block;width:1.3em"
    return html(t'<span aria-hidden="true" style="{style}">{sign}</span>{text}')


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
        parts.append(html(t"<caption>{caption}</caption>"))
    if heads:
        head_cells = [head if _is_cell(head) else html(t"<th scope='col'>{head}</th>") for head in heads]
        parts.append(table_row(*head_cells))
    parts += [row if isinstance(row, str) else table_row(*row) for row in rows]

    if css_class:
        return html(t'<table class="{css_class}">{join(parts)}</table>')
    return html(t"<table>{join(parts)}</table>")


def table_row(*cells: str) -> Markup:
    """Return a row of `data_table`. Each cell is text, `Markup`, or a whole ``<td>`` or ``<th>`` as `Markup`."""
    parts: list[str | Interpolation] = ["<tr>"]
    for cell in cells:
        if _is_cell(cell):
            parts.append(Interpolation(cell))
        else:
            parts += "<td>", Interpolation(cell), "</td>"
    parts.append("</tr>")
    return html(Template(*parts))


def table_cell(content: str, css_class: str = "num") -> Markup:
    """Return a cell with a class of the page's style sheet; by default that of numbers."""
    return html(t'<td class="{css_class}">{content}</td>')


def _is_cell(content: str) -> bool:
    """Return whether some content is a whole ``<td>`` or ``<th>`` element already."""
    return isinstance(content, Markup) and content.startswith(("<td", "<th"))
