"""Parts that all pages and shared files are made of: colours, the heading of a run, buttons and tabs.

They are plain HTML that loads nothing, with every text escaped. `PARTS_CSS` styles them.
"""

from collections.abc import Iterable, Sequence
from pathlib import Path
from typing import Literal, NamedTuple

from markupsafe import Markup

from workbench.views.markup import html, join
from workbench.views.palette import BLUE, DARK, GREEN, LIGHT, PURPLE, QUIET, SKY, VERMILLION

COLOURS = {
    "text": (LIGHT.text, DARK.text),
    "quiet": (QUIET["light"], QUIET["dark"]),
    "line": ("#d8dee4", "#343b44"),
    "hair": ("#eaeef2", "#272d34"),
    "field": ("#8c959f", "#6e7781"),
    "ground": ("#f6f8fa", "#0f1215"),
    "card": (LIGHT.ground, DARK.ground),
    "link": ("#0550ae", "#79b8ff"),
    "accent": (BLUE, SKY),
    "on-accent": ("#ffffff", "#0f1215"),
    "now": ("#fff4d6", "#40351a"),
    "hover": ("#f0f4f8", "#22282f"),
    "past": (BLUE, SKY),
    "future": (GREEN, DARK.lines[2]),
    "good": (GREEN, DARK.lines[2]),
    "bad": (VERMILLION, DARK.lines[4]),
    "bad-text": ("#a84300", "#ff9a57"),
    "press": ("#f6f8fa", "#22282f"),
    "fault": (VERMILLION, VERMILLION),
    "exclusion": (PURPLE, PURPLE),
}
"""Colours of a light and of a dark page; style sheets name them ``var(--wb-text)``, …"""

PARTS_CSS = Path(__file__).with_suffix(".css").read_text(encoding="utf-8")
"""Style sheet of the parts, and of plain selects and inputs."""

type ButtonRank = Literal["primary", "secondary", "quiet", "danger"]
"""Emphasis of a button.

``primary`` is for the one next step of a screen, and ``secondary`` for any other action. ``quiet`` is for a tool that
is seldom needed, and ``danger`` for an action that destroys something.
"""
type StateTone = Literal["", "live", "bad"]
"""CSS class of the badge with a run's state: neutral, running, or failed."""


def declarations(theme: str) -> str:
    """Return the CSS declarations of `COLOURS` in the theme ``light`` or ``dark``."""
    css = ""
    for name, (light, dark) in COLOURS.items():
        colour = dark if theme == "dark" else light
        css += f"--wb-{name}: {colour}; "
    return f"{css}color-scheme: {theme};"


def variables_css() -> str:
    """Return the rules that define the colours of a document: dark if its root has ``data-theme="dark"``."""
    return f':root {{ {declarations("light")} }}\n:root[data-theme="dark"] {{ {declarations("dark")} }}\n'


class KeyFigure(NamedTuple):
    """A number in the heading of a run.

    Attributes
    ----------
    label : str
    value : str
    detail : str
        A few words below the value.
    help : str
        The definition, which is shown on hover.
    """

    label: str
    value: str
    detail: str = ""
    help: str = ""


def heading_html(
    name: str, state: str, sentence: str, figures: Sequence[KeyFigure] = (), note: str = "", tone: StateTone = ""
) -> Markup:
    """Return the heading of a run or a study.

    Parameters
    ----------
    name
        The title.
    state
        The word in a badge after the title. If empty, there is no badge.
    sentence
        The line below the title.
    figures
        The numbers beside title and sentence.
    note
        The user's note, which follows the badge.
    tone
        The style of the badge.
    """
    title = html(t"<h1>{name}</h1>")
    if state:
        title += html(t'<span class="badge state {tone}">{state}</span>')
    if note:
        title += html(t'<span class="run-note" title="{note}">{note}</span>')
    key_figures = join(map(_key_figure_html, figures))
    return html(
        t'<div class="run-heading"><div class="run-words"><div class="run-title">{title}</div>'
        t'<p class="sentence">{sentence}</p></div><div class="key-figures">{key_figures}</div></div>'
    )


def _key_figure_html(figure: KeyFigure) -> Markup:
    return html(
        t'<div class="key-figure" data-figure="{figure.label}" title="{figure.help}">'
        t'<div class="label">{figure.label}</div><div class="value">{figure.value}</div>'
        t'<div class="detail">{figure.detail}</div></div>'
    )


def button_html(
    do: str,
    text: str,
    title: str = "",
    /,
    *,
    rank: ButtonRank = "secondary",
    pressed: bool | None = None,
    **data: object,
) -> Markup:
    """Return a button. On a click, the page's script sends its ``do`` and its ``data``.

    Parameters
    ----------
    do
        The name of the action.
    text
        The words on the button.
    title
        Tooltip and accessible name; it should begin with ``text``.
    rank
        The emphasis of the button.
    pressed
        State of a toggle; None for other buttons.
    **data
        The arguments of the action. Each becomes a ``data-`` attribute.
    """
    attributes = [html(t' data-{key}="{value!s}"') for key, value in data.items()]
    if title:
        attributes.append(html(t' title="{title}" aria-label="{title}"'))
    if pressed is not None:
        pressed_word = str(pressed).lower()
        attributes.append(html(t' aria-pressed="{pressed_word}"'))
    css_class = "do"
    if rank != "secondary":
        css_class += f" {rank}"
    return html(t'<button type="button" class="{css_class}" data-do="{do}"{join(attributes)}>{text}</button>')


def tabs_html(names: Iterable[str], chosen: str) -> Markup:
    """Return a row of tabs; each has ``data-do="tab"`` and its name in ``data-name``."""
    tabs = join(_tab_html(name, is_selected=name == chosen) for name in names)
    return html(t'<div class="tabs" role="tablist">{tabs}</div>')


def _tab_html(name: str, *, is_selected: bool) -> Markup:
    selected = str(is_selected).lower()
    return html(
        t'<button type="button" role="tab" data-do="tab" data-name="{name}" aria-selected="{selected}">{name}</button>'
    )
