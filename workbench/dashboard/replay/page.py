"""Replay page: the heading of a recorded run, its timeline, and tabs. What is shown is part of the address."""

from asyncio import wrap_future
from collections.abc import Callable
from functools import cached_property, partial
from typing import Any

from workbench.analysis.patterns import parts_of
from workbench.analysis.timelines import NAMES
from workbench.dashboard.components import style
from workbench.dashboard.components.effect_feed import EffectFeed
from workbench.dashboard.components.layouts import choice_in, lane_commands, lanes_html, lateness
from workbench.dashboard.components.select import select
from workbench.dashboard.components.tabs import Tabs
from workbench.dashboard.components.timeline import Timeline
from workbench.dashboard.components.widgets import COMMON, TAKE, Browser, PaletteCommand, take_commands
from workbench.dashboard.folders import has_live_page
from workbench.dashboard.layout_files import LOAD_LAYOUT, open_layout
from workbench.dashboard.replay.exports import ShareCard
from workbench.dashboard.replay.feed import TimelineFeed, View
from workbench.dashboard.replay.figure_updates import RUN_FIGURES, SMOOTHED, SMOOTHINGS, USUAL_FIGURE, ReplayFigures
from workbench.dashboard.replay.playback import COMMANDS
from workbench.dashboard.replay.recording import STEPS, EventDetails, Recording
from workbench.dashboard.replay.result import ResultPanel, interesting_event, worst_fault_s
from workbench.dashboard.replay.search import EXAMPLE, PatternSearch, event_of, is_meant, known_pattern
from workbench.dashboard.replay.tabs import CurvesTab, EventsTab, settings_html
from workbench.dashboard.replay.what_if_form import ForkForm
from workbench.dashboard.session import Session, opening, unread_banner
from workbench.dashboard.urls import AXES, COMPARE, LIVE, NEW, SHOWN, TABS, PageAddress, address_in
from workbench.effects.findings import ProposedChange
from workbench.errors import ConfigError
from workbench.tape import TapeError, being_written
from workbench.views.markup import html
from workbench.views.status import count_recorded_lags

CURVES, EVENTS, WHAT_IF, SETTINGS, EXPORT = TABS
DEPTHS = {"past and future hidden": 0, "direct": -1, "2 deep": 2, "3 deep": 3, "4 deep": 4, "6 deep": 6}
"""Depths of the arrows from causes to effects, in words and as in an address."""
CHOICES: dict[str, tuple[str, dict[str, Any], int]] = {
    "figure": ("figure", {name.replace("_", " "): "" if name == USUAL_FIGURE else name for name in RUN_FIGURES}, 160),
    "smooth": ("smoothing", SMOOTHINGS, 120),
    "show": ("list", dict(zip(SHOWN, SHOWN, strict=True)), 140),
    "axis": ("axis", {NAMES[name]: name for name in AXES}, 170),
    "depth": ("arrows", DEPTHS, 190),
}
"""Selections, by the field of the address that they set: label, options by name, width [pixels]."""
TAB_OF = {"figure": CURVES, "smooth": CURVES, "show": EVENTS, "held": EVENTS, "low": EVENTS}
"""Tab that shows a field of the address; it is opened for a link or a command that sets the field."""
VIEW_LEAST_MS = 20
DEPTH_MAX = 6
SMOOTH_MAX = 99
PLACED = ("event", "held", "learner", "low", "high", "find")
"""Fields of an address that a tape may lack."""


def option(key: str, at: PageAddress) -> Any:
    """Return the option that shows a field of an address: the usual one if there is none for it."""
    return next((value for value in CHOICES[key][1].values() if value == getattr(at, key)), getattr(PageAddress(), key))


def commands(recording: Recording) -> list[PaletteCommand]:
    """Return name, keys and message of each command."""
    learners = recording.tape.wb.learners
    return [
        *COMMANDS,
        *([f"choose L{m}", str(m + 1) if m < 9 else "", {"do": "learner", "learner": str(m)}] for m in learners),
        *([f"open the tab: {name}", "", {"do": "tab", "name": name}] for name in TABS),
        *(
            [f"{label}: {name}", "", {"do": "choose", key: value}]
            for key, (label, options, _) in CHOICES.items()
            for name, value in options.items()
        ),
        *lane_commands(learners),
        LOAD_LAYOUT,
        *take_commands(*TAKE),
        *map(list, COMMON),
    ]


def make(session: Session) -> Any:
    """Return the page: a note while the tape opens, then the tape or the error."""
    name = session.address.run
    path = session.site.folders.path(name)
    return opening(
        session,
        name,
        f"Opening the tape of {name}.",
        lambda: session.site.recording(path),
        lambda recording, theme: ReplayView(session, recording, being_written(path), theme).parts(),
    )


class ReplayView:
    """One browser tab's cursor on a tape.

    The timeline moves its cursor by itself and reports it; this view then adds what needs the tape.

    at: everything that the user chose; the address line holds the same
    moved: called after ``at`` has changed
    """

    def __init__(self, session: Session, recording: Recording, is_running: bool, theme: str) -> None:
        self.session = session
        self.recording = recording
        self.is_running = is_running
        self._host = session.host
        self._feed = TimelineFeed(recording)
        self.moved: Callable[[], None] = lambda: None
        at = self._checked(session.address)
        implied = (tab for key, tab in TAB_OF.items() if getattr(at, key) != getattr(PageAddress(), key))
        self.at = self._addressed = at._replace(tab=at.tab or next(implied, ""))
        self._cursor_s = recording.seconds(at.event)
        self._view = self._feed.view_around(self._cursor_s, self._width_s)
        if session.address.event < 0 and at.wide < 0 and not is_running and (fault_s := worst_fault_s(recording)):
            self._view = self._feed.view_of(*fault_s)
        self._outdated = True
        self._must_place = True
        self._busy = False
        self._begun_s: float | None = None
        self._late = ""
        self._noted_event = -1
        name = session.address.run.rpartition("/")[2]
        self.browser = Browser(places=EXAMPLE, image_name=name, share_token=session.share_token)
        self.browser.on_message = self._on_message
        self.browser.commands = commands(recording)
        can_ask = session.may_control and not recording.tape.attrs.get("imported")
        self.timeline = Timeline(can_ask=can_ask, page_keys=not session.embedded, tags=["timeline"])
        self.timeline.on_message = self._on_timeline
        self.effects = EffectFeed(session, recording.path, self.timeline)
        self._note = style.pane("", visible=False)
        self._lane_box = style.pane("")
        self.result = ResultPanel(session, recording, is_running, self.timeline)
        self.search = PatternSearch(session, recording, self.move, at.find)
        self.share = ShareCard(session, recording, self.browser)
        self.fork = ForkForm(session, recording, self._propose)
        self.tabs = self._make_tabs(theme)

    def _make_tabs(self, theme: str) -> Tabs:
        session = self.session
        recording = self.recording
        result = self.result
        self.selects = selects = {
            key: select(label, options, option(key, self.at), width, partial(self._select, key))
            for key, (label, options, width) in CHOICES.items()
        }
        figures = ReplayFigures(session, recording, self.choose_part, self._pick)
        self.curves = CurvesTab(session, recording, figures, theme, result.sums, [selects["figure"], selects["smooth"]])
        self.events = EventsTab(session, recording, result.story, selects["show"], self.go, self.choose)
        choices = style.beside(selects["axis"], selects["depth"])
        view = style.card(html(t"<h2>Timeline</h2>"), choices, self._lane_box, gap=f"{style.SPACE}px")
        self._show_lane_choice()
        contents = {
            CURVES: self.curves.layout,
            EVENTS: self.events.layout,
            WHAT_IF: self.fork.panel(result.remedies),
            SETTINGS: style.beside(style.column(style.card(settings_html(recording))), style.column(view)),
            EXPORT: self.share.panel(),
        }
        return Tabs(contents, self.at.tab)

    def parts(self) -> list[Any]:
        """Return the layout of a page."""
        name = self.session.address.run
        links = (
            [("live", self.session.link(LIVE, name))] if self.is_running and has_live_page(self.recording.path) else []
        )
        links += [("clone", self.session.link(NEW, name))] if self.session.may_control else []
        links += [("compare", self.session.link(COMPARE, name))]
        given = self.session.address._asdict()
        used = self.at._asdict()
        lacking = [f"{key} = {given[key]}" for key in PLACED if given[key] not in ("", -1, used[key])]
        unread = [*self.session.unread, *lacking]
        if unread:  # the address line leaves it out too
            self.browser.place = {"address": self.at.query(self.session.token), "replace": True}
        banners = [unread_banner(unread)] if unread else []
        return [self.session.header("", "", *links), *banners, *self.cell_parts(), self.browser]

    def cell_parts(self) -> list[Any]:
        """Return the layout for a notebook, which is that of a page without its header."""
        self._host.soon(self._follow)
        self._host.soon(self.result.start)
        return [self.result.heading, self._note, self.search.pane, self.timeline, self.tabs.layout]

    @cached_property
    def _opening_event(self) -> int:
        return self.recording.count - 1 if self.is_running else interesting_event(self.recording)

    @property
    def _width_s(self) -> float:
        return self.at.wide / 1e3 if self.at.wide >= 0 else self._feed.usual_width_s

    def _checked(self, asked: PageAddress) -> PageAddress:
        last = self.recording.count - 1
        return asked._replace(
            event=min(asked.event, last) if asked.event >= 0 else self._opening_event,
            held=min(asked.held, last),
            learner=asked.learner if asked.learner in self.recording.tape.wb.learners else -1,
            figure=asked.figure if asked.figure in RUN_FIGURES else "",
            wide=max(asked.wide, VIEW_LEAST_MS) if asked.wide >= 0 else -1,
            lanes=choice_in(asked.lanes).text,
            smooth=min(asked.smooth, SMOOTH_MAX) or -1,
            depth=min(asked.depth, DEPTH_MAX) if asked.depth != 1 else -1,
            find=known_pattern(asked.find),
            low=asked.low if asked.span_s is not None else -1,
            high=asked.high if asked.span_s is not None else -1,
            tab=asked.tab if asked.tab in TABS else "",
        )

    def go(self, event: Any) -> None:
        if isinstance(event, int) and 0 <= event < self.recording.count:
            self.move(event=event)

    def choose(self, learner: Any) -> None:
        """Choose a learner; the chosen one, or -1, chooses none."""
        if isinstance(learner, int):
            self.move(learner=-1 if learner == self.at.learner or learner < 0 else learner)

    def choose_part(self, start_s: float, end_s: float) -> None:
        low, high = (max(0, round(time_s * 1e3)) for time_s in (start_s, end_s))
        if low < high:
            self.move(low=low, high=high)

    def move(self, quiet: bool = False, **changes: Any) -> None:
        """Change fields of the address; ``quiet`` leaves the step out of the browser's history."""
        self.at = self._checked(self.at._replace(**changes))
        if "event" in changes:
            self._cursor_s = self.recording.seconds(self.at.event)
        if "wide" in changes or ("event" in changes and not self._view[0] <= self._cursor_s <= self._view[1]):
            self._view = self._feed.view_around(self._cursor_s, self._width_s)
        self._must_place |= "event" in changes or "wide" in changes
        self._changed()
        self._write_address(replacing=quiet)

    def _changed(self) -> None:
        self._outdated = True
        self._host.soon(self._follow)
        self.moved()

    def _write_address(self, *, replacing: bool) -> None:
        if self.at != self._addressed and not self.session.embedded:
            self._addressed = self.at
            self.browser.place = {"address": self.at.query(self.session.token), "replace": replacing}

    def _on_timeline(self, message: dict[str, Any]) -> None:
        """Follow what the user did in the timeline, which shows it already."""
        changes: dict[str, Any] = {}
        if "view" in message:
            start_s = float(message["view"][0])
            end_s = float(message["view"][1])
            self._view = (start_s, end_s)
            is_usual = abs(end_s - start_s - self._feed.usual_width_s) < 1e-3
            changes["wide"] = -1 if is_usual else round((end_s - start_s) * 1e3)
        if "cursor_s" in message:
            self._cursor_s = float(message["cursor_s"])
            self._must_place = False
            snapped = message.get("event")
            changes["event"] = snapped if isinstance(snapped, int) else self.recording.at_time(self._cursor_s)
        if "learner" in message:
            changes["learner"] = int(message["learner"])
        if "selection" in message:
            changes["low"], changes["high"] = (round(time_s * 1e3) for time_s in message["selection"] or (0, 0))
            changes["tab"] = EVENTS if message["selection"] else self.at.tab
        if changes:
            self.at = self._checked(self.at._replace(**changes))
            self._changed()
            if message.get("end") is not False:  # a drag is one step of the history
                self._write_address(replacing=set(changes) == {"wide"})
        if "step" in message:
            self._step(str(message["step"]), bool(message.get("forward")))
        if "logged" in message:
            self._feed.logged = str(message["logged"])
            self._changed()
        self.effects.on_message(message)

    def _on_message(self, message: dict[str, Any]) -> None:
        if self.curves.on_message(message):
            return
        if "search" in message:  # a step through the browser's history
            self._addressed = self._checked(address_in(str(message["search"])))
            self.browser.place = {}
            self.move(**self._addressed._asdict())
        elif "layout" in message:
            self._load_layout(str(message["layout"]))
        elif "theme" in message:
            self._changed()
        else:
            self._do(str(message.get("do")), message)

    def _do(self, what: str, message: dict[str, Any]) -> None:
        at = self.at
        text = partial(_text_of, message)
        actions: dict[str, Callable[[], Any]] = {
            "act": lambda: self.timeline.act(text("action")),
            "step": lambda: self._step(text("by"), bool(message.get("forward"))),
            "go": lambda: self.go(_number_of(message, "event")),
            "learner": lambda: self.choose(_number_of(message, "learner")),
            "find": lambda: self._find(text("text")),
            "match": lambda: self._match(text("how")),
            "hold": lambda: self.move(held=at.event if at.held < 0 else -1),
            "cone": lambda: self.move(depth=-1 if at.depth == 0 else 0),
            "range": lambda: self._range(text("how")),
            "tab": lambda: self._open(text("name")),
            "choose": lambda: self._choose_options(message),
            "lanes": lambda: self._arrange_lanes(message),
            "ask": lambda: self.fork.fill(text("key"), text("to"), more=text("more")),
        }
        if what in actions:
            actions[what]()
        else:
            rows = choice_in(at.lanes).rows(self.recording.tape.wb.learners)
            lanes = {"start_s": self._view[0], "end_s": self._view[1], "learners": rows}
            self.share.take(what, at, self.curves.theme, lanes)

    def _step(self, by: str, forward: bool) -> None:
        if by in (*STEPS, "lane"):
            self.go(self.recording.step(self.at.event, by, forward, self.at.learner))

    def _open(self, tab: str) -> None:
        self.move(tab=tab)
        self.browser.reveal("tabs")

    def _find(self, text: str) -> None:
        try:
            if is_meant(text):
                self.search.first_of(", ".join(parts_of(text)))
            else:
                self.go(event_of(self.recording, text))
        except ConfigError as error:
            self.show_banner(str(error))

    def _match(self, how: str) -> None:
        if how == "clear":
            self.move(find="")
        else:
            self.search.step(self.at.event, forward=how == "next")

    def _range(self, how: str) -> None:
        """Begin, end, drop or zoom to a part of the run."""
        if how == "fit" and self.at.span_s is not None:
            self.move(event=self.recording.at_time(sum(self.at.span_s) / 2), wide=self.at.high - self.at.low)
        elif how == "clear":
            self._begun_s = None
            self.move(low=-1, high=-1)
        elif how == "here" and self._begun_s is None:
            self._begun_s = self._cursor_s
            self.show_banner(f"The selection begins at {self._cursor_s:.3f} s; press R where it ends.")
        elif how == "here" and self._begun_s is not None:
            begun_s = self._begun_s
            self._begun_s = None
            self.at = self.at._replace(tab=EVENTS)
            self.choose_part(*sorted((begun_s, self._cursor_s)))

    def _select(self, key: str, value: Any) -> None:
        if value != option(key, self.at):  # else the select has followed the address
            self.move(**{key: value})

    def _choose_options(self, message: dict[str, Any]) -> None:
        for key, (_, options, _) in CHOICES.items():
            if key in message and message[key] in options.values():
                self.move(**{key: message[key]}, tab=TAB_OF.get(key, self.at.tab))

    def _pick(self, figure: str, x: float) -> None:
        self.go(self.recording.picked(figure, x))

    def _arrange_lanes(self, message: dict[str, Any]) -> None:
        behind = count_recorded_lags(self.recording.tape.wb.at(self.at.event))
        self._late = lateness(message, self._late, behind, f"at event {self.at.event:,}")
        self.move(lanes=choice_in(self.at.lanes).on_message(message, self.recording.tape.wb.learners, behind).text)

    def _load_layout(self, text: str) -> None:
        try:
            layout = open_layout(text, self.at, self.recording.tape.wb.learners, RUN_FIGURES)
        except ConfigError as error:
            self.show_banner(str(error), bad=True)
        else:
            self._late = ""
            self.move(**{key: new for key, new in layout.address._asdict().items() if new != getattr(self.at, key)})
            self.browser.set_theme(layout.theme)
            self.show_banner(layout.sentence)

    def _show_lane_choice(self) -> None:
        learners = self.recording.tape.wb.learners
        self._lane_box.object = lanes_html(choice_in(self.at.lanes), learners, late=self._late)

    def _propose(self, change: ProposedChange) -> None:
        self.effects.ask(change)
        self.browser.reveal("timeline")

    def show_banner(self, text: str, *, bad: bool = False) -> None:
        """Show a sentence above the timeline until the cursor moves."""
        style.show_banner(self._note, text, bad=bad)
        self._noted_event = self.at.event

    async def _follow(self) -> None:
        """Show the newest state and skip those in between."""
        if self._busy:
            return
        self._busy = True
        try:
            while self._outdated:
                at = self.at
                self._outdated = False
                reading = self.session.site.tape_pool.submit(self._read, at, self._cursor_s, self._view)
                self._show(at, *await wrap_future(reading))
        except TapeError as error:
            self.show_banner(str(error), bad=True)
        finally:
            self._busy = False

    def _read(self, at: PageAddress, cursor_s: float, view: View) -> tuple[dict[str, Any], EventDetails | None]:
        asked = at.event, at.held, at.show, at.learner, at.deep
        details = self.recording.event_details(*asked) if at.tab == EVENTS else None
        return self._feed.changes(at, cursor_s, view), details

    def _show(self, at: PageAddress, changes: dict[str, Any], details: EventDetails | None) -> None:
        with self._host.batch():
            newest = self.at  # what the user chooses follows the newest choice, not the one that is being drawn
            selection = list(newest.span_s) if newest.span_s else None
            self.timeline.param.update(**changes, learner=newest.learner, selection=selection)
            if "data" in changes:
                self.effects.add_stored(changes["data"]["effects"])
                self.effects.update()
            if self._must_place:
                self._must_place = False
                self.timeline.place(self._cursor_s, self._view)
            for key, widget in self.selects.items():
                widget.value = option(key, newest)
            self.selects["smooth"].disabled = (newest.figure or USUAL_FIGURE) not in SMOOTHED
            self.tabs.choose(newest.tab)
            if self._note.visible and newest.event != self._noted_event:
                self._note.visible = False
            if self.search.show(at.find, at.event):
                self._host.soon(self.search.run_search)
            self.fork.move(at.event)
            if details is not None:
                self.events.show(at, details)
            elif at.tab == CURVES:
                self.curves.show(at)
            elif at.tab == SETTINGS:
                self._show_lane_choice()


def _text_of(message: dict[str, Any], key: str) -> str:
    return str(message.get(key, ""))


def _number_of(message: dict[str, Any], key: str) -> int:
    """Return a number that a button sent as text; -1 for none."""
    text = _text_of(message, key)
    return int(text) if text.isdecimal() else -1
