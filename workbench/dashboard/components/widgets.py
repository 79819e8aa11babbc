"""Widgets that Panel lacks, each one component with a small script; texts are set as text, never as HTML."""

import base64
from collections import deque
from collections.abc import Callable
from functools import partial
from typing import Any, ClassVar

import panel as pn
import param
import xxhash

from workbench.dashboard.components import style
from workbench.dashboard.components.callbacks import after_event
from workbench.dashboard.components.style import SCRIPTS, WIDGET_SHEET, sheet
from workbench.views.figure_tables import figure_table_html
from workbench.views.markup import html, join
from workbench.views.status import STATES


def script(*names: str) -> str:
    """Return the script of a component: its own file, preceded by those that it uses."""
    return "".join((SCRIPTS / f"{name}.js").read_text(encoding="utf-8") for name in names)


class Component(pn.custom.JSComponent):
    """A component that passes the messages of its script to ``on_message``.

    scripts: files that it uses, the last its own; its style sheet has the same name
    """

    on_message: Callable[[dict[str, Any]], None] | None = None
    scripts: ClassVar[tuple[str, ...]] = ()

    def __init_subclass__(cls) -> None:
        super().__init_subclass__()
        if cls.scripts:
            cls._esm = script(*cls.scripts)
            cls._stylesheets = [WIDGET_SHEET, sheet(cls.scripts[-1])]

    def __init__(self, **options: Any) -> None:
        super().__init__(**{"sizing_mode": "stretch_width", **options})
        self._is_served = False
        self._unhandled_events: deque[Any] = deque()  # in the order of their arrival at a server

    def _get_properties(self, doc: Any) -> dict[str, Any]:
        """Name the script as a bundle: Panel would else search it for TypeScript and JSX in each browser tab."""
        properties = super()._get_properties(doc)
        return properties | {"bundle": xxhash.xxh3_64_hexdigest(properties["esm"].encode())}

    def _server_event(self, doc: Any, event: Any) -> None:
        self._is_served = True
        self._unhandled_events.append(event)
        super()._server_event(doc, event)

    def _process_event(self, event: Any) -> None:
        """Handle an event once, after all that arrived before it, so that the end of a drag comes last.

        Panel postpones an event while a change of any property is pending, such as a scroll position. The next event
        can then overtake it. A notebook's events take another route, which keeps their order.
        """
        if not self._is_served:
            super()._process_event(event)
        while event in self._unhandled_events:
            super()._process_event(self._unhandled_events.popleft())

    def _handle_msg(self, data: Any) -> None:
        if self.on_message is not None and isinstance(data, dict):
            after_event(self, partial(self.on_message, data))


class LearnerGrid(Component):
    """A cell for each learner: colour, sign and word of its state, and its numbers.

    cells: label, sign, word, colour, numbers, note
    chosen: the selected learner, -1 for none
    """

    scripts = ("make", "grid")
    cells = param.List(default=[])
    chosen = param.Integer(default=-1)


class EventList(Component):
    """A list of events; those of a tape can be selected.

    rows: event (-1: cannot be chosen), time, who, text, rel (now, past, future, beside or ""), at (whether the cursor
      stands there)
    """

    scripts = ("make", "events")
    rows = param.List(default=[])
    label = param.String(default="events")


class Dial(Component):
    """A value that is dragged over stops or typed; its message is ``{"text": …, "end": not dragged any more}``.

    text: the value, as in the field
    stops: values of the slider
    at: the stop that is nearest to the value
    hint, problem: the line below; a problem takes the place of the hint
    """

    scripts = ("dial",)
    label = param.String(default="")
    unit = param.String(default="")
    text = param.String(default="")
    stops = param.List(default=[])
    at = param.Integer(default=0)
    hint = param.String(default="")
    problem = param.String(default="")


type PaletteCommand = list[Any]
"""Name of a command, its key (``M``, ``Shift ←``; "" for none), and the message that both send: ``{"do": …}``."""
COMMON: tuple[PaletteCommand, ...] = (
    ["dark or light", "T", {"do": "theme"}],
    ["keyboard shortcuts", "?", {"do": "sheet"}],
)
"""Commands of every page."""


def _list_signs() -> list[list[str]]:
    """Return each sign of learners with the states that it stands for."""
    states_by_sign: dict[str, list[str]] = {}
    for state, sign in STATES.items():
        states_by_sign.setdefault(sign, []).append(state)
    return [[sign, ", ".join(states)] for sign, states in states_by_sign.items()]


TAKE = {
    "link": ("copy link", "a read-only link to this view"),
    "code": ("copy as code", "Python code that opens this view in a notebook"),
    "png": ("PNG", "the current figures as images"),
    "svg": ("SVG", "the current figures, for papers"),
    "grid": ("grid SVG", "the learners at the cursor"),
    "lanes_svg": ("lanes SVG", "the visible lanes"),
    "gif": ("GIF", "the learners over the selection, or over the whole run"),
    "perfetto": ("Perfetto", "a trace for ui.perfetto.dev"),
    "csv": ("CSV", "all tables of the tape"),
    "report": ("share", "a standalone HTML file with the result and timeline; works offline"),
}
"""Buttons that copy or save a view: text and meaning."""


def take_commands(*names: str) -> list[PaletteCommand]:
    """Return some of these buttons as commands for the list on Ctrl+K."""
    commands = []
    for name in names:
        text, meaning = TAKE[name]
        commands.append([f"export {text}: {meaning}", "", {"do": name}])
    return commands


def take_html(*names: str) -> str:
    """Return some of the buttons of `TAKE`."""
    buttons = []
    for name in names:
        text, meaning = TAKE[name]
        buttons.append(style.do(name, text, f"{text}: {meaning}"))
    return join(buttons)


class Browser(Component):
    """Connection of a page to its browser; keys in text fields are left alone.

    Its messages are those of the commands, ``{"search": …}`` after a step back to an earlier address,
    ``{"theme": …}``, and ``{"layout": …}`` with the text of a file.
    A click on an element with ``data-do`` sends its data attributes.

    place: ``address`` to show in the address line without loading a page; ``replace``: without an entry in the history
    to: address that the browser opens once this is set
    signs: signs of the states of learners with their meanings, shown on ``?`` below the keys
    commands: offered on Ctrl+K, and run by their keys
    places: example of a place that may be typed there; it comes as ``{"do": "find", "text": …}``. "" on other pages.
    seen: tag of the part to scroll to
    text, file: text to copy (``title``, ``text``); file to save (``name``, ``type``, ``data`` in base64)
    image_name: name of the images that are saved
    share_token: token that "copy link" puts in the place of the address's own; "": the link has none
    embedded: the view is a pane in a notebook or in another app: it handles only its own keys and clicks, leaves the
      address alone, and sends ``{"ping": True}`` every few seconds
    pong: counts the answers to pings; -1 asks for no more
    """

    scripts = ("make", "known", "palette", "cell", "clicks", "browser")
    place = param.Dict(default={})
    to = param.String(default="")
    signs = param.List(default=_list_signs())
    commands = param.List(default=list(COMMON))
    places = param.String(default="")
    seen = param.String(default="")
    text = param.Dict(default={})
    file = param.Dict(default={})
    image_name = param.String(default="workbench")
    notice = param.String(default="")
    share_token = param.String(default="")
    embedded = param.Boolean(default=False)
    pong = param.Integer(default=0)

    def go(self, to: str) -> None:
        self.to = to

    def set_theme(self, theme: str) -> None:
        """Switch to ``light`` or ``dark``; "" changes nothing."""
        self._send_msg({"theme": theme})

    def reveal(self, tag: str) -> None:
        """Scroll to the part of the page with this tag, unless it is in view."""
        self.seen = tag
        self.seen = ""

    def offer_text(self, title: str, text: str) -> None:
        """Copy a text to the clipboard, and show it."""
        self.text = {"title": title, "text": text}
        self.text = {}

    def offer_file(self, name: str, kind: str, data: bytes) -> None:
        """Have the browser save a file; ``kind`` is its MIME type."""
        self.file = {"name": name, "type": kind, "data": base64.b64encode(data).decode()}
        self.file = {}


class DescribedFigure:
    """A figure, a sentence about it, and on request its numbers as a table.

    which: name of the figure's place on its page, sent by the button: ``{"do": "table", "which": …}``
    plot, pane: panes of the figure, and of its text
    tabled: whether the table is shown
    """

    def __init__(self, which: str, **options: Any) -> None:
        self._which = which
        self.tabled = False
        self._sentence = ""
        self._figure: Any = None
        self.plot = pn.pane.Bokeh(None, sizing_mode="stretch_width", margin=0, **options)
        self.pane = style.pane("")

    def show(self, sentence: str, figure: Any) -> None:
        self._sentence = sentence
        self._figure = figure
        if self.plot.object is not figure:
            self.plot.object = figure

        caption = ""
        if sentence:
            caption = html(t'<span class="quiet grow">{sentence}</span>')
        title = f"table: the numbers of the {self._which}"
        button = style.do("table", "table", title, rank="quiet", pressed=self.tabled, which=self._which)
        table = ""
        if self.tabled and figure is not None:
            table = style.region(f"numbers of the {self._which}", figure_table_html(figure), "scrolled")
        self.pane.object = html(t'<p class="dos">{caption} {button}</p>{table}')

    def turn(self) -> None:
        """Show or hide the table."""
        self.tabled = not self.tabled
        self.show(self._sentence, self._figure)
