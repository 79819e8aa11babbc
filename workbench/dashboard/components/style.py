"""Look of all pages: colours, header, cards, banners, as plain HTML that loads nothing, with every text escaped."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Sequence
from functools import partial
from pathlib import Path
from typing import Any

import panel as pn
from markupsafe import escape

from workbench.dashboard.components.callbacks import after_event, in_kernel_event
from workbench.views.markup import data_table, html, join
from workbench.views.palette import BLUE, DARK, GREEN, LIGHT, PURPLE, QUIET, SKY, VERMILLION

COLOURS = {
    "text": (LIGHT.text, DARK.text),
    "quiet": (QUIET["light"], QUIET["dark"]),
    "line": ("#d0d7de", "#3a424c"),
    "hair": ("#eaeef2", "#272d34"),
    "ground": ("#f6f8fa", "#0f1215"),
    "card": (LIGHT.ground, DARK.ground),
    "link": ("#0550ae", "#79b8ff"),
    "now": ("#fff4d6", "#40351a"),
    "hover": ("#f0f4f8", "#22282f"),
    "past": (BLUE, SKY),
    "future": (GREEN, DARK.lines[2]),
    "bad": (VERMILLION, DARK.lines[4]),
    "press": ("#f6f8fa", "#22282f"),
    "fault": (VERMILLION, VERMILLION),
    "exclusion": (PURPLE, PURPLE),
}
"""Colours of a light and of a dark page; style sheets name them ``var(--wb-text)``, …"""

TEXT, LINE, CARD, PAST, FUTURE = (f"var(--wb-{name})" for name in ("text", "line", "card", "past", "future"))
"""Variables of `COLOURS` for styles that are written in Python."""


def _variables(scheme: str) -> str:
    colours = {name: pair[scheme == "dark"] for name, pair in COLOURS.items()}
    declarations = "; ".join(f"--wb-{name}: {colour}" for name, colour in colours.items())
    widgets = (
        f"--design-background-color: {colours['card']}; --design-background-text-color: {colours['text']}; "
        f"--design-surface-color: {colours['press']}; --design-surface-text-color: {colours['text']}; "
        f"--text-color: {colours['text']}; --background-color: {colours['card']}"
    )
    return f"{declarations}; {widgets}; color-scheme: {scheme};"


SCRIPTS = Path(__file__).parents[1] / "scripts"


def sheet(name: str) -> str:
    """Return a style sheet, "" if there is none; it uses the variables of `COLOURS`, as ``var(--wb-text)``."""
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
SHEET = sheet("pane")

CARD_STYLE = {
    "background": CARD,
    "border": f"1px solid {LINE}",
    "border-radius": "6px",
    "padding": "10px 14px",
    "min-width": "0",
}
SPACE = 8
NO_GAP = ".scroll-button { display: none; }"
"""Panel's hidden button of a column would have a gap beside it."""
SELECT = """select.bk-input:not([multiple]) { background-image: url('data:image/svg+xml;utf8,<svg version="1.1" \
viewBox="0 0 25 20" xmlns="http://www.w3.org/2000/svg"><path d="M 0,0 25,0 12.5,20 Z" fill="%23808890"/></svg>'); }"""


FOCUS = f".bk-btn:focus-visible {{ outline: 3px solid {TEXT} !important; outline-offset: 2px; }}"
"""Outline of the focused element, visible on every background."""


class EscapingPane(pn.pane.HTML):
    """The only HTML pane of the pages: it shows `Markup` as HTML, and any other string as text."""

    @classmethod
    def applies(cls, obj: Any) -> float | bool | None:
        return None if isinstance(obj, str) else False  # None: never chosen by pn.panel()

    def _transform_object(self, obj: Any) -> dict[str, Any]:
        return super()._transform_object(str(escape(obj or "")))


def pane(text: str, **options: Any) -> pn.pane.HTML:
    """Return a pane in the look of the pages."""
    options.setdefault("sizing_mode", "stretch_width")
    return EscapingPane(text, stylesheets=[SHEET], margin=0, **options)


def page(*parts: Any) -> pn.Column:
    styles = {"gap": f"{SPACE}px"}
    return pn.Column(*parts, sizing_mode="stretch_width", margin=(8, 14), styles=styles, stylesheets=[NO_GAP])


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


def button(name: str, pressed: Callable[..., Any], *, primary: bool = False, **options: Any) -> Any:
    """Return a button. The name of its colour differs between Panel 1.9 and 1.10."""
    colour = "color" if "variant" in pn.widgets.Button.param else "button_type"
    colour_options = {colour: "primary"} if primary else {}
    widget = pn.widgets.Button(name=name, stylesheets=[FOCUS], **colour_options, **options)
    widget.on_click(pressed)
    return widget


def select(
    name: str, options: Any, value: Any, width: int, chosen: Callable[[Any], Any] = lambda _: None, margin: int = 0
) -> Any:
    """Return a choice whose mark is visible on dark backgrounds too; ``chosen`` is called with a new value."""
    widget: Any = pn.widgets.Select(
        name=name, options=options, value=value, width=width, margin=margin, stylesheets=[SELECT]
    )

    def changed(event: Any) -> None:
        if in_kernel_event():
            after_event(widget, partial(chosen, event.new))
        else:
            chosen(event.new)

    widget.param.watch(changed, "value")
    return widget


def beside(*parts: Any) -> pn.FlexBox:
    """Return boxes side by side if they fit, else in a column."""
    return pn.FlexBox(*parts, gap=f"{SPACE}px", sizing_mode="stretch_width", margin=0, align_items="stretch")


def column(*parts: Any, share: int = 1, least: int = 420) -> pn.Column:
    """Return the style of a column of `beside`: its share of the width, and its least width [pixels]."""
    styles = {"flex": f"{share} 1 {least}px", "min-width": "0", "gap": f"{SPACE}px", "height": "auto"}
    return pn.Column(*parts, sizing_mode="stretch_width", margin=0, styles=styles, stylesheets=[NO_GAP])


def header(name: str, badges: str | Sequence[str], links: Iterable[tuple[str, str]]) -> pn.pane.HTML:
    """Return the header: the page's subject, its badges and links."""
    return pane(header_html(name, [badges] if isinstance(badges, str) else badges, links))


def header_html(name: str, badges: Sequence[str], links: Iterable[tuple[str, str]]) -> str:
    badges_html = join(html('<span class="badge">{}</span>', badge) for badge in badges if badge)
    anchors = join(html('<a href="{}">{}</a>', to, text) for text, to in links)
    return html(
        '<div class="head"><h1><span class="brand">workbench</span> <span class="name">{}</span></h1>{}<nav '
        'class="right" aria-label="pages">{}{}{}{}</nav></div>',
        name,
        badges_html,
        anchors,
        do("commands", "⋯", "commands"),
        do("sheet", "?", "keys of this page"),
        do("theme", "◐", "dark or light"),
    )


def table(label: str, heads: Sequence[str], rows: Iterable[str | Iterable[str]], css_class: str = "") -> str:
    """Return a table of `data_table` that scrolls sideways if it is too wide; its first column stays."""
    return region(label, data_table(heads, rows, css_class))


def region(label: str, inner: str, css_class: str = "wide") -> str:
    """Return a part that scrolls, and can be reached by keyboard."""
    return html('<div class="{}" tabindex="0" role="region" aria-label="{}">{}</div>', css_class, label, inner)


def do(name: str, text: str, title: str = "", /, *, pressed: bool | None = None, **data: object) -> str:
    """Return an HTML button whose data the browser component sends; ``pressed`` buttons look pressed."""
    more = join(html(' data-{}="{}"', key, str(value)) for key, value in data.items())
    label = html(' title="{}" aria-label="{}"', title, title) if title else ""
    label += "" if pressed is None else html(' aria-pressed="{}"', str(pressed).lower())
    return html('<button type="button" class="do" data-do="{}"{}{}>{}</button>', name, more, label, text)


def show_banner(pane: Any, sentence: str, *, bad: bool = False) -> None:
    """Show a banner in a pane that is hidden at first."""
    pane.param.update(object=banner_html(sentence, bad=bad), visible=True)


def banner(sentence: str, next_step: str = "", *, bad: bool = False) -> pn.pane.HTML:
    return pane(banner_html(sentence, next_step, bad=bad))


def banner_html(sentence: str, next_step: str = "", *, bad: bool = False) -> str:
    """Return a prominent sentence with the next step."""
    more = html('<p class="quiet">{}</p>', next_step) if next_step else ""
    return html('<div class="banner{}" role="status"><p>{}</p>{}</div>', " bad" if bad else "", sentence, more)


def verdict_html(headline: str, caveats: Iterable[str], css_class: str = "answer") -> str:
    """Return a verdict with its caveats; no page shows the one without the others."""
    notes = join(html('<p class="caveat"><b>Caveat:</b> {}</p>', caveat) for caveat in caveats)
    return html('<p class="{}">{}</p>{}', css_class, headline, notes)


def metric_card(what: str, number: str, more: str, meaning: str, *, bad: bool = False) -> str:
    """Return a number with its name, a second line, and its definition on hover."""
    return html(
        '<div class="vital{}" title="{}"><div class="what">{}</div><div class="number">{}</div><div '
        'class="more">{}</div></div>',
        " bad" if bad else "",
        meaning,
        what,
        number,
        more,
    )


def metric_cards(cards: Iterable[str], css_class: str = "vitals") -> str:
    return html('<div class="{}">{}</div>', css_class, join(cards))


def copied_html(codes: dict[str, str], *parts: tuple[str, str]) -> str:
    """Return pieces of code with a name and a button that copies them, each given as (key, name)."""
    return join(
        html(
            '<div class="dos"><span>{}</span>{}</div><pre tabindex="0">{}</pre>',
            name,
            do("copy", "copy", f"copy: {name}", which=key),
            codes[key],
        )
        for key, name in parts
    )
