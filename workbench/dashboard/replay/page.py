"""Replay page: the heading of a recorded run, its timeline, and tabs. What is shown is part of the address."""

import sys
from asyncio import wrap_future
from collections.abc import Callable
from functools import cached_property, partial
from typing import Any, NamedTuple

from workbench.analysis.patterns import parts_of
from workbench.analysis.timelines import NAMES
from workbench.dashboard.components import style
from workbench.dashboard.components.effect_feed import EffectFeed
from workbench.dashboard.components.fields import count_of
from workbench.dashboard.components.layouts import choice_in, lane_commands, lanes_html, lateness
from workbench.dashboard.components.select import labelled, select
from workbench.dashboard.components.tabs import Tabs
from workbench.dashboard.components.timeline import Timeline
from workbench.dashboard.components.widgets import COMMON, TAKE, Browser, PaletteCommand, take_commands
from workbench.dashboard.folders import has_live_page
from workbench.dashboard.layout_files import LOAD_LAYOUT, open_layout
from workbench.dashboard.replay.efficiency import EfficiencyCard, read_loss
from workbench.dashboard.replay.exports import ShareCard
from workbench.dashboard.replay.feed import TimelineFeed, View
from workbench.dashboard.replay.figure_updates import RUN_FIGURES, SMOOTHED, SMOOTHINGS, USUAL_FIGURE, ReplayFigures
from workbench.dashboard.replay.playback import COMMANDS
from workbench.dashboard.replay.recording import STEPS, EventDetails, Recording
from workbench.dashboard.replay.result import ResultPanel, interesting_event, worst_fault_s
from workbench.dashboard.replay.search import EXAMPLE, PatternSearch, event_of, is_meant_as_pattern, normalize_pattern
from workbench.dashboard.replay.tabs import CurvesTab, EventsTab, settings_html
from workbench.dashboard.replay.what_if_form import ForkForm
from workbench.dashboard.session import Session, opening, unread_banner
from workbench.dashboard.urls import AXES, COMPARE, LIVE, NEW, SHOWN, TABS, PageAddress, address_in
from workbench.effects.proposals import ProposedChange
from workbench.errors import ConfigError
from workbench.tape import TapeError, being_written
from workbench.tape.outages import SIMULATED
from workbench.views.markup import html
from workbench.views.status import count_recorded_lags

CURVES, EVENTS, WHAT_IF, SETTINGS, EXPORT = TABS
DEPTHS = {"past and future hidden": 0, "direct": -1, "2 deep": 2, "3 deep": 3, "4 deep": 4, "6 deep": 6}
"""Depths of the arrows from causes to effects, in words and as in an address."""
FIGURE_OPTIONS = {name.replace("_", " "): name for name in RUN_FIGURES} | {USUAL_FIGURE.replace("_", " "): ""}
"""Figures, in words and as in an address, which does not name the usual one."""
UNSET = PageAddress()
"""The value that each field has in an address that leaves it out."""


class _AddressSelect(NamedTuple):
    """A select that sets a field of the address."""

    label: str
    options: dict[str, Any]  # values of the field, by their words
    width_px: int


CHOICES = {
    "figure": _AddressSelect("figure", FIGURE_OPTIONS, width_px=160),
    "smooth": _AddressSelect("smoothing", SMOOTHINGS, width_px=120),
    "show": _AddressSelect("list", labelled(SHOWN), width_px=140),
    "axis": _AddressSelect("axis", {NAMES[name]: name for name in AXES}, width_px=170),
    "depth": _AddressSelect("arrows", DEPTHS, width_px=190),
}
"""Selects, by the field of the address that they set."""
TAB_OF = {
    "ask": WHAT_IF,
    "figure": CURVES,
    "smooth": CURVES,
    "loss": CURVES,
    "show": EVENTS,
    "held": EVENTS,
    "low": EVENTS,
}
"""Tab that shows a field of the address; it is opened for a link or a command that sets the field."""
LEARNER_KEYS = 9
"""Number of learners that a digit chooses."""
VIEW_LEAST_MS = 20
DEPTH_MAX = 6
SMOOTH_MAX = 99
PLACED = ("event", "held", "learner", "low", "high", "find", "loss")
"""Fields of an address that a tape may lack."""


def _find_option(key: str, at: PageAddress) -> Any:
    """Return the option that shows a field of an address: the usual one if there is none for it."""
    value = getattr(at, key)
    if value in CHOICES[key].options.values():
        return value
    return getattr(UNSET, key)


def _choose_first_tab(at: PageAddress) -> str:
    """Return the tab that an address names, or else the first that shows one of its fields."""
    if at.tab:
        return at.tab
    for key, tab in TAB_OF.items():
        if getattr(at, key) != getattr(UNSET, key):
            return tab
    return UNSET.tab


def commands(recording: Recording) -> list[PaletteCommand]:
    """Return name, keys and message of each command."""
    learners = recording.tape.wb.learners
    rows = list(COMMANDS)
    for learner in learners:
        digit = str(learner + 1) if learner < LEARNER_KEYS else ""
        rows.append([f"choose L{learner}", digit, {"do": "learner", "learner": str(learner)}])
    for name in TABS:
        rows.append([f"open the tab: {name}", "", {"do": "tab", "name": name}])
    rows.append(["sample efficiency: the tokens to a loss", "", {"do": "tab", "name": CURVES}])
    for key, choice in CHOICES.items():
        for name, value in choice.options.items():
            rows.append([f"{choice.label}: {name}", "", {"do": "choose", key: value}])
    return [*rows, *lane_commands(learners), LOAD_LAYOUT, *take_commands(*TAKE), *map(list, COMMON)]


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

        at = self._clamp_address(session.address)
        self.at = at._replace(tab=_choose_first_tab(at))
        self._written_address = self.at  # the one that the address line shows
        self._cursor_s = recording.seconds(at.event)
        self._view = self._feed.view_around(self._cursor_s, self._width_s)
        names_place = session.address.event >= 0 or at.wide >= 0
        if not names_place and not is_running and (fault_s := worst_fault_s(recording)):
            self._view = self._feed.view_of(*fault_s)

        self._is_outdated = True
        self._must_place = True  # the browser has yet to learn of a cursor or a view that was set here
        self._is_busy = False
        self._owes_data = False  # the tab of events was shown ahead of the timeline's data
        self._selection_start_s: float | None = None
        self._lag_text = ""
        self._noted_event: int | None = None  # the cursor at which the banner was shown

        name = session.address.run.rpartition("/")[2]
        self.browser = Browser(places=EXAMPLE, image_name=name, share_token=session.share_token)
        self.browser.on_message = self._on_message
        self.browser.commands = commands(recording)
        has_weights = not (recording.tape.attrs.get("imported") or recording.tape.attrs.get(SIMULATED))
        can_ask = session.may_control and has_weights
        self.timeline = Timeline(can_ask=can_ask, page_keys=not session.embedded, tags=["timeline"])
        self.timeline.on_message = self._on_timeline
        self.effects = EffectFeed(session, recording.path, self.timeline)
        self._note = style.pane("", visible=False)
        self._lane_box = style.pane("")
        self.result = ResultPanel(session, recording, is_running, self.timeline)
        self.search = PatternSearch(session, recording, self.move, at.find)
        self.share = ShareCard(session, recording, self.browser)
        self.fork = ForkForm(session, recording, self._propose, on_link=lambda text: self.move(ask=text))
        self._linked_incident = self.fork.open_link(at.ask)  # its row opens with the page
        self.efficiency = EfficiencyCard(session, recording, choose=lambda text: self.move(quiet=True, loss=text))
        self.tabs = self._make_tabs(theme)

    def _make_tabs(self, theme: str) -> Tabs:
        session = self.session
        recording = self.recording
        result = self.result
        selects = {}
        for key, choice in CHOICES.items():
            value = _find_option(key, self.at)
            selects[key] = select(choice.label, choice.options, value, choice.width_px, partial(self._select, key))
        self.selects = selects

        figures = ReplayFigures(session, recording, self.choose_part, self._pick)
        numbers = [result.sums, self.efficiency.layout]
        self.curves = CurvesTab(session, recording, figures, theme, numbers, [selects["figure"], selects["smooth"]])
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
        session = self.session
        name = session.address.run
        links = []
        if self.is_running and has_live_page(self.recording.path):
            links.append(("live", session.link(LIVE, name)))
        if session.may_control:
            links.append(("clone", session.link(NEW, name)))
        links.append(("compare", session.link(COMPARE, name)))

        unread = list(session.unread)
        for key in PLACED:
            given = getattr(session.address, key)
            if given not in (getattr(UNSET, key), getattr(self.at, key)):
                unread.append(f"{key} = {given}")
        banners = []
        if unread:  # the address line leaves it out too
            self.browser.place = {"address": self.at.query(session.token), "replace": True}
            banners.append(unread_banner(unread))
        return [session.header("", "", *links), *banners, *self.cell_parts(), self.browser]

    def cell_parts(self) -> list[Any]:
        """Return the layout for a notebook, which is that of a page without its header."""
        self._host.soon(self._follow)
        self._host.soon(self._start_whole_run)
        return [self.result.heading, self._note, self.search.pane, self.timeline, self.tabs.layout]

    def _start_whole_run(self) -> None:
        """Read what needs the whole run in another thread, while the timeline is in use."""
        if not self._feed.has_whole_run:
            reading = self.session.site.ledger_pool.submit(self._feed.read_whole_run)
            reading.add_done_callback(lambda _: self._host.soon(self._request_update))
        self.result.start()  # it fails as well if the tape cannot be read, and says why

    @cached_property
    def _opening_event(self) -> int:
        if self.is_running:
            return self.recording.count - 1
        return interesting_event(self.recording)

    @property
    def _width_s(self) -> float:
        if self.at.wide < 0:
            return self._feed.usual_width_s
        return self.at.wide / 1e3

    def _clamp_address(self, asked: PageAddress) -> PageAddress:
        """Return an address within the limits of this tape and page. A field that names nothing here is unset."""
        last_event = self.recording.count - 1
        at = asked._replace(
            event=min(asked.event, last_event),
            held=min(asked.held, last_event),
            wide=max(asked.wide, VIEW_LEAST_MS),
            lanes=choice_in(asked.lanes).text,
            smooth=min(asked.smooth, SMOOTH_MAX),
            depth=min(asked.depth, DEPTH_MAX),
            find=normalize_pattern(asked.find),
        )
        if asked.event < 0:
            at = at._replace(event=self._opening_event)
        if asked.learner not in self.recording.tape.wb.learners:
            at = at._replace(learner=UNSET.learner)
        if asked.figure not in RUN_FIGURES:
            at = at._replace(figure=UNSET.figure)
        if asked.tab not in TABS:
            at = at._replace(tab=UNSET.tab)
        if read_loss(asked.loss) is None:
            at = at._replace(loss=UNSET.loss)
        if asked.span_s is None:
            at = at._replace(low=UNSET.low, high=UNSET.high)

        # These values mean the same as an unset field, and a view has only one address.
        if asked.wide < 0:
            at = at._replace(wide=UNSET.wide)
        if asked.smooth == 0:
            at = at._replace(smooth=UNSET.smooth)
        if asked.depth == 1:
            at = at._replace(depth=UNSET.depth)
        return at

    def go(self, event: Any) -> None:
        if isinstance(event, int) and 0 <= event < self.recording.count:
            self.move(event=event)

    def choose(self, learner: Any) -> None:
        """Choose a learner; the chosen one, or -1, chooses none."""
        if not isinstance(learner, int):
            return
        if learner == self.at.learner or learner < 0:
            learner = UNSET.learner
        self.move(learner=learner)

    def choose_part(self, start_s: float, end_s: float) -> None:
        low_ms = max(0, round(start_s * 1e3))
        high_ms = max(0, round(end_s * 1e3))
        if low_ms < high_ms:
            self.move(low=low_ms, high=high_ms)

    def move(self, quiet: bool = False, **changes: Any) -> None:
        """Change fields of the address; ``quiet`` leaves the step out of the browser's history."""
        self.at = self._clamp_address(self.at._replace(**changes))
        if "event" in changes:
            self._cursor_s = self.recording.seconds(self.at.event)
        start_s, end_s = self._view
        has_left_view = "event" in changes and not start_s <= self._cursor_s <= end_s
        if "wide" in changes or has_left_view:
            self._view = self._feed.view_around(self._cursor_s, self._width_s)
        if "event" in changes or "wide" in changes:
            self._must_place = True
        self._request_update()
        self._write_address(replacing=quiet)

    def _request_update(self) -> None:
        self._is_outdated = True
        self._host.soon(self._follow)
        self.moved()

    def _write_address(self, *, replacing: bool) -> None:
        if self.at != self._written_address and not self.session.embedded:
            self._written_address = self.at
            self.browser.place = {"address": self.at.query(self.session.token), "replace": replacing}

    def _on_timeline(self, message: dict[str, Any]) -> None:
        """Follow what the user did in the timeline, which shows it already."""
        changes = self._take_timeline_state(message)
        if changes:
            self.at = self._clamp_address(self.at._replace(**changes))
            self._request_update()
            if message.get("end") is not False:  # a drag is one step of the history
                self._write_address(replacing=set(changes) == {"wide"})
        if "step" in message:
            self._step(str(message["step"]), bool(message.get("forward")))
        if "logged" in message:
            self._feed.logged = str(message["logged"])
            self._request_update()
        self.effects.on_message(message)

    def _take_timeline_state(self, message: dict[str, Any]) -> dict[str, Any]:
        """Take over the browser's view and cursor, and return the fields of the address that its message changes."""
        changes: dict[str, Any] = {}
        if "view" in message:
            start_s = float(message["view"][0])
            end_s = float(message["view"][1])
            self._view = (start_s, end_s)
            width_s = end_s - start_s
            if abs(width_s - self._feed.usual_width_s) < 1e-3:
                changes["wide"] = UNSET.wide
            else:
                changes["wide"] = round(width_s * 1e3)

        if "cursor_s" in message:
            self._cursor_s = float(message["cursor_s"])
            self._must_place = False
            event = message.get("event")
            if not isinstance(event, int):  # the cursor has snapped to none
                event = self.recording.at_time(self._cursor_s)
            changes["event"] = event

        if "learner" in message:
            changes["learner"] = _read_number(message, "learner")

        if message.get("selection"):
            low_s, high_s = message["selection"]
            changes.update(low=round(low_s * 1e3), high=round(high_s * 1e3), tab=EVENTS)
        elif "selection" in message:
            changes.update(low=UNSET.low, high=UNSET.high)
        return changes

    def _on_message(self, message: dict[str, Any]) -> None:
        if self.curves.on_message(message):
            return
        if "search" in message:  # a step through the browser's history
            self._written_address = self._clamp_address(address_in(str(message["search"])))
            self.browser.place = {}
            self.move(**self._written_address._asdict())
        elif "layout" in message:
            self._load_layout(str(message["layout"]))
        elif "theme" in message:
            self._request_update()
        else:
            self._run_command(str(message.get("do")), message)

    def _run_command(self, name: str, message: dict[str, Any]) -> None:
        """Do what a button or a key asks for."""
        text = partial(_read_text, message)
        match name:
            case "act":
                self.timeline.act(text("action"))
            case "step":
                self._step(text("by"), bool(message.get("forward")))
            case "go":
                self.go(_read_number(message, "event"))
            case "learner":
                self.choose(_read_number(message, "learner"))
            case "find":
                self._find(text("text"))
            case "match":
                self._step_to_match(text("how"))
            case "hold" if self.at.held < 0:
                self.move(held=self.at.event)
            case "hold":
                self.move(held=UNSET.held)
            case "cone" if self.at.depth == 0:
                self.move(depth=UNSET.depth)
            case "cone":
                self.move(depth=0)
            case "range":
                self._edit_selection(text("how"))
            case "tab":
                self._open_tab(text("name"))
            case "choose":
                self._choose_options(message)
            case "lanes":
                self._arrange_lanes(message)
            case "ask":
                self.fork.fill(text("key"), text("to"), more=text("more"))
            case _:
                self._export(name)

    def _export(self, name: str) -> None:
        start_s, end_s = self._view
        learners = choice_in(self.at.lanes).rows(self.recording.tape.wb.learners)
        lanes = {"start_s": start_s, "end_s": end_s, "learners": learners}
        self.share.take(name, self.at, self.curves.theme, lanes)

    def _step(self, by: str, forward: bool) -> None:
        if by in (*STEPS, "lane"):
            self.go(self.recording.step(self.at.event, by, forward, self.at.learner))

    def _open_tab(self, tab: str) -> None:
        self.move(tab=tab)
        self.browser.reveal("tabs")

    def _find(self, text: str) -> None:
        try:
            if is_meant_as_pattern(text):
                self.search.first_of(", ".join(parts_of(text)))
            else:
                self.go(event_of(self.recording, text))
        except ConfigError as error:
            self.show_banner(str(error))

    def _step_to_match(self, how: str) -> None:
        if how == "clear":
            self.move(find=UNSET.find)
        else:
            self.search.step(self.at.event, forward=how == "next")

    def _edit_selection(self, how: str) -> None:
        """Begin, end, drop or zoom to a part of the run."""
        if how == "fit" and self.at.span_s is not None:
            middle_event = self.recording.at_time(sum(self.at.span_s) / 2)
            self.move(event=middle_event, wide=self.at.high - self.at.low)
        elif how == "clear":
            self._selection_start_s = None
            self.move(low=UNSET.low, high=UNSET.high)
        elif how == "here" and self._selection_start_s is None:
            self._selection_start_s = self._cursor_s
            self.show_banner(f"The selection begins at {self._cursor_s:.3f} s; press R where it ends.")
        elif how == "here" and self._selection_start_s is not None:
            start_s, end_s = sorted((self._selection_start_s, self._cursor_s))
            self._selection_start_s = None
            self.at = self.at._replace(tab=EVENTS)
            self.choose_part(start_s, end_s)

    def _select(self, key: str, value: Any) -> None:
        if value != _find_option(key, self.at):  # else the select has followed the address
            self.move(**{key: value})

    def _choose_options(self, message: dict[str, Any]) -> None:
        for key, choice in CHOICES.items():
            if key in message and message[key] in choice.options.values():
                self.move(**{key: message[key]}, tab=TAB_OF.get(key, self.at.tab))

    def _pick(self, figure: str, x: float) -> None:
        self.go(self.recording.picked(figure, x))

    def _arrange_lanes(self, message: dict[str, Any]) -> None:
        behind = count_recorded_lags(self.recording.tape.wb.at(self.at.event))
        self._lag_text = lateness(message, self._lag_text, behind, f"at event {self.at.event:,}")
        choice = choice_in(self.at.lanes).on_message(message, self.recording.tape.wb.learners, behind)
        self.move(lanes=choice.text)

    def _load_layout(self, text: str) -> None:
        try:
            layout = open_layout(text, self.at, self.recording.tape.wb.learners, RUN_FIGURES)
        except ConfigError as error:
            self.show_banner(str(error), bad=True)
            return
        self._lag_text = ""
        changes = {key: value for key, value in layout.address._asdict().items() if value != getattr(self.at, key)}
        self.move(**changes)
        self.browser.set_theme(layout.theme)
        self.show_banner(layout.sentence)

    def _show_lane_choice(self) -> None:
        learners = self.recording.tape.wb.learners
        self._lane_box.object = lanes_html(choice_in(self.at.lanes), learners, late=self._lag_text)

    def _propose(self, change: ProposedChange) -> None:
        self.effects.ask(change)
        self.browser.reveal("timeline")

    def show_banner(self, text: str, *, bad: bool = False) -> None:
        """Show a sentence above the timeline until the cursor moves."""
        style.show_banner(self._note, text, bad=bad)
        self._noted_event = self.at.event

    async def _follow(self) -> None:
        """Show the newest state and skip those in between."""
        if self._is_busy:
            return
        self._is_busy = True
        try:
            while self._is_outdated:
                at = self.at
                self._is_outdated = False
                # The timeline has moved already, so the events must not wait until its next part is loaded.
                may_wait = at.tab == EVENTS and not (self._must_place or self._owes_data)
                self._owes_data = may_wait and self._feed.needs_data(at, self._view)
                view = None if self._owes_data else self._view
                reading = self.session.site.tape_pool.submit(self._read, at, self._cursor_s, view)
                changes, details = await wrap_future(reading)
                self._show(at, changes, details)
                if self._owes_data:  # the browser gets what a callback has changed when that ends
                    self._request_update()
                    return
        except (TapeError, OSError) as error:
            self.show_banner(str(error), bad=True)
        finally:
            self._is_busy = False

    def _read(self, at: PageAddress, cursor_s: float, view: View | None) -> tuple[dict[str, Any], EventDetails | None]:
        """Return the timeline's new parameters, and the details of the cursor if their tab is open. This blocks.

        Without a ``view``, no data are loaded.
        """
        details = None
        if at.tab == EVENTS:
            details = self.recording.event_details(at.event, at.held, at.show, at.learner, depth=at.deep)
        if view is None:
            return self._feed.cursor_changes(at, cursor_s), details
        return self._feed.changes(at, cursor_s, view), details

    def _show(self, at: PageAddress, changes: dict[str, Any], details: EventDetails | None) -> None:
        with self._host.batch():
            newest = self.at  # what the user chooses follows the newest choice, not the one that is being drawn
            selection = None
            if newest.span_s is not None:
                selection = list(newest.span_s)
            self.timeline.param.update(**changes, learner=newest.learner, selection=selection)
            if "data" in changes:
                self.effects.add_stored(changes["data"]["effects"])
                self.effects.update()
            self.fork.open_link(newest.ask)
            if self._must_place:
                self._must_place = False
                self.timeline.place(self._cursor_s, self._view, self._linked_incident)
                self._linked_incident = None
            for key, widget in self.selects.items():
                widget.value = _find_option(key, newest)
            self.selects["smooth"].disabled = (newest.figure or USUAL_FIGURE) not in SMOOTHED
            self.tabs.choose(newest.tab)
            if self._note.visible and newest.event != self._noted_event:
                self._note.visible = False
            if self.search.show(at.find, at.event):
                self._host.soon(self.search.run_search)
            if details is not None:
                self.events.show(at, details)
            elif at.tab == CURVES:
                self.curves.show(at)
                self.efficiency.show(newest.loss)
            elif at.tab == WHAT_IF:
                self.fork.move(newest.event)
            elif at.tab == SETTINGS:
                self._show_lane_choice()


def _read_text(message: dict[str, Any], key: str) -> str:
    return str(message.get(key, ""))


def _read_number(message: dict[str, Any], key: str) -> int:
    """Return a number that a button sent as text; -1 for none, as in an address."""
    number = count_of(_read_text(message, key), least=0, most=sys.maxsize)
    return -1 if number is None else number
