"""Look of all pages: colours, header, cards, banners, as plain HTML that loads nothing, with every text escaped."""

from collections.abc import Callable, Iterable, Sequence
from pathlib import Path
from typing import Any

import panel as pn
from markupsafe import escape

from workbench.views.markup import data_table, html, join
from workbench.views.page_parts import PARTS_CSS, ButtonRank, button_html, declarations
from workbench.views.result import result_html

LINE, CARD, PAST = (f"var(--wb-{name})" for name in ("line", "card", "past"))
"""Variables of `workbench.views.page_parts.COLOURS` for styles that are written in Python."""


def _variables(theme: str) -> str:
    """Return the declarations of our colours, and of those that Panel's widgets use."""
    return (
        f"{declarations(theme)} --design-background-color: var(--wb-card); "
        "--design-background-text-color: var(--wb-text); --design-surface-color: var(--wb-press); "
        "--design-surface-text-color: var(--wb-text); --text-color: var(--wb-text); --background-color: var(--wb-card);"
    )


SCRIPTS = Path(__file__).parents[1] / "scripts"


def sheet(name: str) -> str:
    """Return a style sheet, "" if there is none; it names colours as ``var(--wb-text)``."""
    path = SCRIPTS / f"{name}.css"
    return path.read_text(encoding="utf-8") if path.exists() else ""


SHEET_OF_PAGE = f"""
:root {{ {_variables("light")} }}
:root[data-theme="dark"] {{ {_variables("dark")} }}
{sheet("page")}"""


SHEET_OF_CELL = f"""
:host {{ {_variables("light")} background: var(--wb-ground); color: var(--wb-text); outline: none; }}
:host([data-theme="dark"]) {{ {_variables("dark")} }}
{sheet("page")}"""
SHEET = PARTS_CSS + sheet("pane")

CARD_STYLE = {
    "background": CARD,
    "border": f"1px solid {LINE}",
    "border-radius": "8px",
    "padding": "12px 16px",
    "min-width": "0",
}
SPACE = 8
NO_GAP = ".scroll-button { display: none; }"
"""Panel's hidden button of a column would have a gap beside it."""
WIDGET_SHEET = f":host {{ font-family: system-ui, sans-serif; font-size: 13px; color: var(--wb-text); }} {PARTS_CSS}"
"""Style sheet of Panel's widgets and of our components."""
LOGO = html(
    t'<svg width="18" height="14" aria-hidden="true"><path d="M0 2h18M0 7h7m5 0h6M0 12h18" stroke="var(--wb-accent)" '
    t'stroke-width="3"/></svg>'
)
"""Three lanes, one with a gap."""

do = button_html
finding_html = result_html


class EscapingPane(pn.pane.HTML):
    """The only HTML pane of the pages: it shows `Markup` as HTML, and any other string as text."""

    @classmethod
    def applies(cls, obj: Any) -> float | bool | None:
        return None if isinstance(obj, str) else False  # None: never chosen by pn.panel()

    def _transform_object(self, obj: Any) -> dict[str, Any]:
        return super()._transform_object(str(escape(obj or "")))

    def _process_param_change(self, params: dict[str, Any]) -> dict[str, Any]:
        """Hide by a CSS class: Panel's view raises if ``visible`` becomes true while its page loads."""
        if params.keys() & {"visible", "css_classes"}:
            classes = self.css_classes if self.visible else [*self.css_classes, "wb-hidden"]
            params = {**params, "visible": True, "css_classes": classes}
        return super()._process_param_change(params)


def pane(text: str, **options: Any) -> pn.pane.HTML:
    """Return a pane in the look of the pages."""
    options.setdefault("sizing_mode", "stretch_width")
    return EscapingPane(text, stylesheets=[SHEET], margin=0, **options)


def page(*parts: Any) -> pn.Column:
    styles = {"gap": f"{SPACE}px"}
    return pn.Column(*parts, sizing_mode="stretch_width", margin=(2, 16, 12, 16), styles=styles, stylesheets=[NO_GAP])


def cell(*parts: Any) -> pn.Column:
    """Return the outermost box of a view in a notebook, which carries the colours that a page has in its head."""
    styles = {"gap": f"{SPACE}px", "padding": f"{SPACE}px", "border-radius": "6px"}
    sheets = [NO_GAP, SHEET_OF_CELL]
    return pn.Column(*parts, sizing_mode="stretch_width", styles=styles, stylesheets=sheets, css_classes=["wb-cell"])


def card(*parts: Any, **options: Any) -> pn.Column:
    """Return a card; strings among its parts become panes."""
    shown = (pane(part) if isinstance(part, str) else part for part in parts)
    return pn.Column(*shown, sizing_mode="stretch_width", margin=0, styles={**CARD_STYLE, **options})


def scrolled(most: int, part: Any) -> pn.Column:
    """Return a box that scrolls beyond a height [pixels]."""
    return pn.Column(part, styles={"max-height": f"{most}px", "overflow-y": "auto"}, sizing_mode="stretch_width")


def button(
    name: str, pressed: Callable[..., Any], *, primary: bool = False, rank: ButtonRank = "secondary", **options: Any
) -> Any:
    """Return a button of a rank; ``primary`` is short for ``rank="primary"``."""
    css_classes = ["primary" if primary else rank]
    widget = pn.widgets.Button(label=name, stylesheets=[WIDGET_SHEET], css_classes=css_classes, **options)
    widget.on_click(pressed)
    return widget


def checkbox(name: str, **options: Any) -> Any:
    return pn.widgets.Checkbox(label=name, stylesheets=[WIDGET_SHEET], **options)


def beside(*parts: Any) -> pn.FlexBox:
    """Return boxes side by side if they fit, else in a column."""
    return pn.FlexBox(*parts, gap=f"{SPACE}px", sizing_mode="stretch_width", margin=0, align_items="stretch")


def stack(*parts: Any) -> pn.Column:
    """Return boxes above each other, with the usual gap."""
    return pn.Column(*parts, sizing_mode="stretch_width", margin=0, styles={"gap": f"{SPACE}px"}, stylesheets=[NO_GAP])


def column(*parts: Any, share: int = 1, least: int = 420) -> pn.Column:
    """Return the style of a column of `beside`: its share of the width, and its least width [pixels]."""
    styles = {"flex": f"{share} 1 {least}px", "min-width": "0", "gap": f"{SPACE}px", "height": "auto"}
    return pn.Column(*parts, sizing_mode="stretch_width", margin=0, styles=styles, stylesheets=[NO_GAP])


def header_html(
    name: str,
    badges: Sequence[str],
    links: Iterable[tuple[str, str]],
    pages: Sequence[tuple[str, str]] = (),
    current: str = "",
) -> str:
    """Return the bar that all pages have, and below it the title of a page that is none of ``pages``.

    Parameters
    ----------
    name
        Title of the page; "" if it has a heading of its own.
    links, pages
        Text and address of this page's links, and of the pages that every header offers.
    current
        Text of the entry of ``pages`` that is open.
    """
    entries = join(_page_link_html(text, to, is_current=text == current) for text, to in pages)
    badges_html = join(html(t'<span class="badge">{badge}</span>') for badge in badges if badge)
    title = html(t'<h1 class="unseen">{current}</h1>') if current else ""
    if name and name != current:
        title = html(t'<div class="run-title"><h1>{name}</h1>{badges_html}</div>')
        badges_html = html(t"")
    tools = [
        do("commands", "⋯", "commands", rank="quiet"),
        do("theme", "◐", "dark or light", rank="quiet"),
    ]
    navigation = html(t'<nav aria-label="pages">{entries}</nav>') if entries else ""
    links_html = join(html(t'<a href="{to}">{text}</a>') for text, to in links)
    return html(
        t'<div class="head"><span class="brand">{LOGO}workbench</span>{navigation}'
        t'<div class="right">{badges_html}{links_html}{join(tools)}</div></div>{title}'
    )


def _page_link_html(text: str, to: str, *, is_current: bool) -> str:
    mark = html(t' aria-current="page"') if is_current else ""
    return html(t'<a href="{to}"{mark}>{text}</a>')


def table(label: str, heads: Sequence[str], rows: Iterable[str | Iterable[str]], css_class: str = "") -> str:
    """Return a table of `data_table` that scrolls sideways if it is too wide; its first column stays."""
    return region(label, data_table(heads, rows, css_class))


def region(label: str, inner: str, css_class: str = "wide") -> str:
    """Return a part that scrolls, and can be reached by keyboard."""
    return html(t'<div class="{css_class}" tabindex="0" role="region" aria-label="{label}">{inner}</div>')


def show_banner(pane: Any, sentence: str, *, bad: bool = False) -> None:
    """Show a banner in a pane that is hidden at first."""
    pane.param.update(object=banner_html(sentence, bad=bad), visible=True)


def banner(sentence: str, next_step: str = "", *, bad: bool = False) -> pn.pane.HTML:
    return pane(banner_html(sentence, next_step, bad=bad))


def banner_html(sentence: str, next_step: str = "", *, bad: bool = False) -> str:
    """Return a prominent sentence with the next step."""
    more = html(t'<p class="quiet">{next_step}</p>') if next_step else ""
    bad_class = " bad" if bad else ""
    return html(t'<div class="banner{bad_class}" role="status"><p>{sentence}</p>{more}</div>')


def metric_card(what: str, number: str, more: str, meaning: str, *, bad: bool = False) -> str:
    """Return a number with its name, a second line, and its definition on hover."""
    bad_class = " bad" if bad else ""
    return html(
        t'<div class="vital{bad_class}" title="{meaning}"><div class="what">{what}</div>'
        t'<div class="number">{number}</div><div class="more">{more}</div></div>'
    )


def metric_cards(cards: Iterable[str], css_class: str = "vitals") -> str:
    return html(t'<div class="{css_class}">{join(cards)}</div>')


def copied_html(codes: dict[str, str], *parts: tuple[str, str]) -> str:
    """Return pieces of code with a name and a button that copies them, each given as (key, name)."""
    pieces = []
    for key, name in parts:
        copy_button = do("copy", "copy", f"copy: {name}", rank="quiet", which=key)
        pieces.append(html(t'<div class="dos"><span>{name}</span>{copy_button}</div>'))
        pieces.append(html(t'<pre tabindex="0">{codes[key]}</pre>'))
    return join(pieces)
