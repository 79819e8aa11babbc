"""Replay page: grid, lanes, figures and events at a cursor that steps, plays and is part of the address."""

from __future__ import annotations

from asyncio import wrap_future
from collections.abc import Callable
from functools import partial
from typing import Any

from workbench.analysis.patterns import parts_of
from workbench.analysis.timelines import NAMES
from workbench.dashboard.components import curve_grid, style
from workbench.dashboard.components.curve_grid import CurveGrid
from workbench.dashboard.components.event_text import row_of
from workbench.dashboard.components.layouts import (
    IDLE,
    LaneChoice,
    PageLayout,
    Panes,
    choice_in,
    lane_commands,
    lanes_html,
    lateness,
    layout_of,
)
from workbench.dashboard.components.metrics import metric_cards_at
from workbench.dashboard.components.widgets import (
    COMMON,
    TAKE,
    Browser,
    EventList,
    LearnerGrid,
    sheet_of,
    take_commands,
)
from workbench.dashboard.folders import CAPTIONS, DEMO
from workbench.dashboard.replay.exports import ShareCard
from workbench.dashboard.replay.figure_updates import (
    DEPTHS,
    DESCRIBED_FIGURES,
    RUN_FIGURES,
    SMOOTHED,
    SMOOTHINGS,
    LaneView,
    ReplayFigures,
    cone_of,
    window_s,
)
from workbench.dashboard.replay.inspector import NOTHING, inspector_html, range_html
from workbench.dashboard.replay.playback import COMMANDS, SHEET, PlaybackControls
from workbench.dashboard.replay.recording import EventDetails, Recording
from workbench.dashboard.replay.result import ResultPanel, interesting_event
from workbench.dashboard.replay.search import EXAMPLE, PatternSearch, event_of, is_meant, known_pattern
from workbench.dashboard.replay.what_if_form import ForkForm
from workbench.dashboard.session import Session, opening, unread_banner
from workbench.dashboard.urls import AXES, COMPARE, LIVE, NEW, REPLAY, SHOWN, PageAddress, address_in
from workbench.errors import ConfigError
from workbench.tape import TapeError, being_written
from workbench.views.markup import html, join
from workbench.views.status import behind_then, then_cells

FIGURE = next(iter(RUN_FIGURES))
CHOICES: dict[str, tuple[str, dict[str, Any], int]] = {
    "figure": ("figure", {name.replace("_", " "): "" if name == FIGURE else name for name in RUN_FIGURES}, 160),
    "show": ("list", dict(zip(SHOWN, SHOWN, strict=True)), 140),
    "axis": ("timeline", {NAMES[name]: name for name in AXES}, 150),
    "smooth": ("smoothing", SMOOTHINGS, 120),
    "depth": ("arrows", DEPTHS, 190),
}
"""Selections, by the field of the address that they set: label, options by name, width [pixels]."""


def option(key: str, at: PageAddress) -> Any:
    """Return the option that shows a field of an address: the usual one if there is none for it."""
    return next((value for value in CHOICES[key][1].values() if value == getattr(at, key)), getattr(PageAddress(), key))


def commands(recording: Recording, panes: Panes) -> list[list[Any]]:
    """Return name, keys and message of each command."""
    learners, ends = recording.tape.wb.learners, (("first", "Home", 0), ("last", "End", recording.count - 1))
    return [
        *COMMANDS,
        *([f"{name} event", key, {"do": "go", "event": str(at)}] for name, key, at in ends),
        *([f"choose L{m}", str(m + 1) if m < 9 else "", {"do": "learner", "learner": str(m)}] for m in learners),
        *(
            [f"{label}: {name}", "", {"do": "choose", key: value}]
            for key, (label, options, _) in CHOICES.items()
            for name, value in options.items()
        ),
        *([f"the numbers of the {name} as a table", "", {"do": "table", "which": name}] for name in DESCRIBED_FIGURES),
        ["search for a pattern: sent, excluded, sent", "", {"do": "find", "text": "sent, excluded, sent"}],
        ["clear the selection", "", {"do": "range", "how": "clear"}],
        *lane_commands(learners),
        [IDLE[2], "", {"do": "lanes", "how": IDLE[0]}],
        *panes.commands(),
        *take_commands(*TAKE),
        *map(list, COMMON),
    ]


LANES_LEAST_MS = 200
"""Narrowest view of the lanes [ms]."""
DEPTH_MAX, SMOOTH_MAX = 6, 99
PLACED = ("event", "held", "learner", "low", "high", "find")
"""Fields of an address that a tape may lack."""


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


USUAL = LaneView()


class ReplayView:
    """One tab's cursor on a tape.

    at: everything that the user chose; the address line holds the same
    moved: called after ``at`` has changed
    """

    def __init__(self, session: Session, recording: Recording, is_running: bool, theme: str) -> None:
        self.session = session
        self.recording = recording
        self._host = session.host
        self.is_running = is_running
        self.moved: Callable[[], None] = lambda: None
        self._opening = recording.count - 1 if is_running else interesting_event(recording)
        self.at = self._checked(session.address)
        self._shown, self._busy = PageAddress(), False
        self._begun_s: float | None = None
        name = session.address.run.rpartition("/")[2]
        self.browser = Browser(sheet=sheet_of(*SHEET), places=EXAMPLE, image_name=name, share_token=session.share_token)
        self.browser.on_message = self._on_message
        self._unfolded, self._late, at = False, "", self.at
        self._ranged: tuple[float, float] | None = None
        self._seen: EventDetails | None = None
        self._counting = False
        self.panes, self.result = Panes(), ResultPanel(session, recording, is_running)
        self.metric_cards = style.pane("")
        self.inspector = style.pane("")
        self._chosen = style.pane(NOTHING)
        self._note, self._lane_box = style.pane("", visible=False), style.pane("")
        self.grid = LearnerGrid(chosen=at.learner)
        self.grid.on_message = lambda message: self.choose(message.get("choose", -1))
        self.events = EventList(label="events around the cursor")
        self.events.on_message = lambda message: self.go(message.get("event"))
        self.selects = {
            key: style.select(label, options, option(key, at), width, partial(self._select, key))
            for key, (label, options, width) in CHOICES.items()
        }
        self.playback = PlaybackControls(recording, self.go, self.selects["axis"], at.event, at.axis, self._host)
        self.playback.released = self._settle
        self.share, self.fork = ShareCard(session, recording, self.browser), ForkForm(session, recording)
        self.run_figures = ReplayFigures(
            session.site, recording, self._host, self.inspector, theme, self.choose_part, self._pick
        )
        self.search = PatternSearch(session, recording, self.move, at.find)
        self.curves = CurveGrid(session, theme, several=False)

    def _checked(self, asked: PageAddress) -> PageAddress:
        last = self.recording.count - 1
        return asked._replace(
            event=min(asked.event, last) if asked.event >= 0 else self._opening,
            held=min(asked.held, last),
            learner=asked.learner if asked.learner in self.recording.tape.wb.learners else -1,
            figure=asked.figure if asked.figure in CHOICES["figure"][1].values() else "",
            wide=max(asked.wide, LANES_LEAST_MS) if asked.wide >= 0 else -1,
            lanes=choice_in(asked.lanes).text,
            smooth=min(asked.smooth, SMOOTH_MAX) or -1,
            depth=min(asked.depth, DEPTH_MAX) if asked.depth != 1 else -1,
            find=known_pattern(asked.find),
            low=asked.low if asked.span_s is not None else -1,
            high=asked.high if asked.span_s is not None else -1,
        )

    def _unread(self) -> list[str]:
        given, used = self.session.address._asdict(), self.at._asdict()
        moved = [f"{key} = {given[key]}" for key in PLACED if given[key] not in ("", -1, used[key])]
        return [*self.session.unread, *moved]

    def parts(self) -> list[Any]:
        self._host.soon(self._follow)
        name = self.session.address.run
        links = [("live", self.session.link(LIVE, name))] if self.is_running else []
        links += [("result", self.session.link(REPLAY, name))] if self.session.address.event >= 0 else []
        links += [("clone", self.session.link(NEW, name))] if self.session.may_control else []
        links += [("compare", self.session.link(COMPARE, name))]
        shown = self._panes()
        self.browser.commands = commands(self.recording, self.panes)
        unread = self._unread()
        banners = [unread_banner(unread)] if unread else []
        if unread:  # the address line leaves it out too
            self.browser.place = {"address": self.at.query(self.session.token), "replace": True}
        return [self.session.header(name, self._badges(), *links), *banners, *self._captions(), *shown, self.browser]

    def cell_parts(self) -> list[Any]:
        """Return the layout for a notebook: one column, with the rarely used panes hidden."""
        self._host.soon(self._follow)
        self._show_lanes()
        panes = self.panes
        scrubber = [panes.keep("cursor", self.playback.panel()), self._note, self.search.pane]
        figures = [panes.keep("vitals", self.metric_cards), self._lanes_card(), self._figure_card()]
        why = style.column(panes.card("why", self.inspector))
        what_if = style.column(panes.keep("fork", self.fork.panel()), panes.card("chosen part", self._chosen))
        folded = [self._learners_card(), self._events_card(), panes.keep("take away", self.share.panel())]
        folded.insert(0, self._curves_card())
        panes.hide(["learners", "events", "take away", curve_grid.NAME])
        self.browser.commands = commands(self.recording, panes)
        return [*scrubber, *figures, style.beside(why, what_if), panes.panel(), *folded]

    def _badges(self) -> list[str]:
        attrs = self.recording.tape.attrs
        parent = attrs.get("parent")
        lineage = parent if isinstance(parent, dict) else {}
        fork = [f"fork of {lineage.get('run_id', '')[:8]}, {lineage.get('class', '')}"] if lineage else []
        note = "◂ tape so far, the run goes on" if self.is_running else "◂ replay"
        return [note, *fork, *self.recording.badges(), f"source hash {attrs.get('code_version', '')[:16]}"]

    def _captions(self) -> list[Any]:
        if self.recording.path != DEMO.resolve():
            return []
        shown = join(
            html(
                "<li>{} {}</li>",
                style.do("go", caption.title, "", event=self.recording.at_time(caption.time_s)),
                caption.text,
            )
            for caption in CAPTIONS
        )
        tour = html("<details><summary>Tour of the demo tape</summary><ol>{}</ol></details>", shown)
        return [style.card(tour)]

    def go(self, event: Any, quiet: bool = False) -> None:
        """Move the cursor; ``quiet`` leaves the step out of the browser's history."""
        if isinstance(event, int) and 0 <= event < self.recording.count:
            self.move(quiet, event=event)

    def choose(self, learner: Any) -> None:
        if isinstance(learner, int):
            self.move(learner=-1 if learner == self.at.learner or learner < 0 else learner)

    def move(self, quiet: bool = False, **changes: Any) -> None:
        before, self.at = self.at, self._checked(self.at._replace(**changes))
        if self.at != before and not self.session.embedded:
            self.browser.place = {"address": self.at.query(self.session.token), "replace": quiet}
        self._host.soon(self._follow)
        self.moved()

    def _on_message(self, message: dict[str, Any]) -> None:
        if self.curves.on_message(message):
            return
        if "search" in message:
            self.at = self._checked(address_in(str(message["search"])))
            self.browser.place = {}
            self._host.soon(self._follow)
        elif "theme" in message:
            self.run_figures.set_theme(str(message["theme"]))
        elif "layout" in message:
            self._load(str(message["layout"]))
        else:
            self._do(str(message.get("do")), message)

    def _do(self, what: str, message: dict[str, Any]) -> None:
        at = self.at
        if what == "find":
            self._find(str(message.get("text", "")))
        elif what == "match" and message.get("how") == "clear":
            self.move(find="")
        elif what == "match":
            self.search.step(at.event, forward=message.get("how") == "next")
        elif what == "play":
            self.playback.toggle(at.event)
        elif what == "step":
            self.go(self.recording.step(at.event, str(message.get("by")), bool(message.get("forward")), at.learner))
        elif what == "hold":
            self.move(held=at.event if at.held < 0 else -1)
        elif what == "cone":
            self.move(depth=-1 if at.depth == 0 else 0)
        elif what == "zoom":
            self._zoom(str(message.get("how")))
        elif what == "range":
            self._range(str(message.get("how")))
        elif what == "layout":
            theme = self.run_figures.theme
            layout = PageLayout("replay", self.panes.hidden, self._lanes, theme, at.axis, at.show, at.figure)
            self.browser.offer_file("layout.json", "application/json", layout.to_json().encode())
        elif what == "pane":
            self.panes.turn(name := str(message.get("name")))
            if name not in self.panes.hidden:
                self.browser.reveal(name)
        elif what == "lanes" and "how" in message:
            self._unfolded = True
            behind = behind_then(self._seen.moment) if self._seen is not None else {}
            self._late = lateness(message, self._late, behind, f"at event {at.event:,}")
            self._arrange(self._lanes.on_message(message, self.recording.tape.wb.learners, behind))
        elif what == "table" and message.get("which") in self.run_figures.words:
            self.run_figures.words[message["which"]].turn()
        elif what == "nobody":
            self.choose(-1)
        elif what in ("go", "learner", "choose"):
            self._choose(message)
        elif what == "ask":
            self.fork.fill(*(str(message.get(name, "")) for name in ("key", "to", "without")))
            self.browser.reveal("fork")
        else:
            self.share.take(what, at, self.run_figures.theme, self._shown_lanes(at))

    def _find(self, text: str) -> None:
        try:
            if is_meant(text):
                self.search.first_of(", ".join(parts_of(text)))
            else:
                self.go(event_of(self.recording, text))
        except ConfigError as error:
            self.show_banner(str(error))

    def _zoom(self, how: str) -> None:
        whole_ms = max(1, round(float(self.recording.time_s.max(initial=0.0)) * 1e3))
        usual_ms = round(USUAL.wide_s * 1e3)
        wide_ms = min(self.at.wide if self.at.wide >= 0 else usual_ms, max(whole_ms, LANES_LEAST_MS))
        if how in ("back", "forth"):
            by_s = wide_ms / 5e3 * (1 if how == "forth" else -1)
            self.go(self.recording.at_time(float(self.recording.time_s[self.at.event]) + by_s))
            return
        whole = usual_ms if wide_ms >= whole_ms else whole_ms
        new_ms = {"closer": wide_ms // 2, "further": min(wide_ms * 2, whole_ms), "whole": whole}.get(how, wide_ms)
        self.move(wide=-1 if new_ms == usual_ms else new_ms)

    def _range(self, how: str) -> None:
        """Begin, end, drop or zoom to a part of the run."""
        if how == "fit" and self.at.span_s is not None:
            start_s, end_s = self.at.span_s
            self.move(event=self.recording.at_time((start_s + end_s) / 2), wide=self.at.high - self.at.low)
        elif how == "clear":
            self._begun_s = None
            self.move(low=-1, high=-1)
        elif how == "here":
            here_s = float(self.recording.time_s[self.at.event])
            if self._begun_s is None:
                self._begun_s = here_s
                self.show_banner(f"The selection begins at {here_s:.3f} s; press R where it ends.")
            else:
                begun_s, self._begun_s = self._begun_s, None
                self.choose_part(*sorted((begun_s, here_s)))

    async def _follow(self) -> None:
        """Show the newest cursor and skip those in between."""
        if self._busy:
            return
        self._busy = True
        try:
            while self._shown != self.at:
                at = self.at
                asked = at.event, at.held, at.show, at.learner, at.deep
                self._show(
                    at, await wrap_future(self.session.site.tape_pool.submit(self.recording.event_details, *asked))
                )
        except TapeError as error:
            self.show_banner(str(error), bad=True)
        finally:
            self._busy = False

    def _show(self, at: PageAddress, details: EventDetails) -> None:
        with self._host.batch():
            before, recording, self._seen, self._shown = self._shown, self.recording, details, at
            if self._note.visible:
                self._note.visible = False
            self._show_metric_cards(details)
            self.grid.param.update(cells=then_cells(details.moment), chosen=at.learner)
            self.events.rows = [
                row_of(event, float(recording.time_s[event]), recording.record(event), rel, at=event == at.event)
                for event, rel in details.rows
            ]
            self.inspector.object = inspector_html(recording, details, at.held >= 0)
            self._set_selects()
            if before.axis != at.axis:
                self.playback.show_axis(at.axis)
            if self.search.show(at.find, at.event):
                self._host.soon(self.search.run_search)
            if before.lanes != at.lanes:
                self._show_lanes()
            self.playback.span_s = at.span_s
            self.playback.show(at.event, float(recording.time_s[at.event]))
            self._move_lanes(at, details)
            self.run_figures.draw_run_figure(at.figure or FIGURE, at.smooth)
            self.fork.move(at.event)
            if at.span_s != self._ranged:
                self._ranged = at.span_s
                self._host.soon(self._show_part)

    def _select(self, key: str, value: Any) -> None:
        self.move(**{key: value})

    @property
    def _lanes(self) -> LaneChoice:
        return choice_in(self.at.lanes)

    def _panes(self) -> list[Any]:
        """Return the layout: the result of the run comes first, or the cursor if the address has one."""
        self._host.soon(self.result.fill)
        panes = self.panes
        fork, figure = panes.keep("fork", self.fork.panel()), self._figure_card()
        if self.session.address.event >= 0:
            self.curves.card.visible = False
            return [*self._cursor([fork]), self._curves_card(), *self.result.parts(panes, figure)]
        return [*self.result.parts(panes, figure, fork), self._curves_card(), *self._cursor([])]

    def _figure_card(self) -> Any:
        figure = self.run_figures.words["figure"]
        choices = style.beside(self.selects["figure"], self.selects["smooth"])
        return self.panes.card("figure", choices, figure.plot, figure.pane)

    def _curves_card(self) -> Any:
        self.curves.show(self.recording.tape)
        return self.panes.keep(curve_grid.NAME, self.curves.card)

    def _learners_card(self) -> Any:
        return self.panes.card("learners", html("<h2>Learners at the cursor</h2>"), self.grid)

    def _lanes_card(self) -> Any:
        lanes, arrows = self.run_figures.words["lanes"], self.selects["depth"]
        return self.panes.card("lanes", self._lane_box, lanes.plot, lanes.pane, arrows, self.run_figures.arrows_caption)

    def _events_card(self) -> Any:
        heading = html("<h2>Events around the cursor</h2>")
        return self.panes.card("events", heading, self.selects["show"], style.scrolled(360, self.events))

    def _cursor(self, beside: list[Any]) -> list[Any]:
        self._show_lanes()
        panes = self.panes
        wide = [self._learners_card(), self._lanes_card(), self._events_card()]
        narrow = [
            *beside,
            panes.card("why", self.inspector),
            panes.card("chosen part", self._chosen),
            panes.keep("take away", self.share.panel()),
            panes.panel(),
        ]
        return [
            panes.keep("cursor", self.playback.panel()),
            self._note,
            self.search.pane,
            panes.keep("vitals", self.metric_cards),
            style.beside(style.column(*wide, share=7), style.column(*narrow, share=5)),
        ]

    def show_banner(self, text: str, *, bad: bool = False) -> None:
        """Show a sentence above everything until the cursor moves."""
        style.show_banner(self._note, text, bad=bad)

    def choose_part(self, start_s: float, end_s: float) -> None:
        low, high = (max(0, round(time_s * 1e3)) for time_s in (start_s, end_s))
        if low < high:
            self.move(low=low, high=high)

    def _pick(self, name: str, x: float, y: float) -> None:
        event = self.recording.picked(name, x, int(y))
        if event >= 0:
            self.go(event)

    def _choose(self, message: dict[str, Any]) -> None:
        for name, ask in (("event", self.go), ("learner", self.choose)):
            if str(message.get(name, "")).isdecimal():
                ask(int(message[name]))
        self.move(
            **{key: message[key] for key in CHOICES if key in message and message[key] in CHOICES[key][1].values()}
        )

    def _load(self, text: str) -> None:
        try:
            layout = layout_of(text)
        except ConfigError as error:
            self.show_banner(str(error), bad=True)
            return
        self.panes.hide(layout.hidden)
        self._arrange(layout.lanes)
        chosen = {name: getattr(layout, name) for name in ("axis", "show", "figure")}
        self.move(**{name: value for name, value in chosen.items() if value or name == "figure"})
        if layout.theme:
            self.browser.turn(layout.theme)

    def _arrange(self, lanes: LaneChoice) -> None:
        self.move(lanes=lanes.text)
        self._show_lanes()

    def _show_lanes(self) -> None:
        self._lane_box.object = lanes_html(
            self._lanes, self.recording.tape.wb.learners, unfolded=self._unfolded, can_collapse=True, late=self._late
        )

    def _view(self, at: PageAddress) -> LaneView:
        return LaneView(at.wide / 1e3 if at.wide >= 0 else USUAL.wide_s, choice_in(at.lanes))

    def _shown_lanes(self, at: PageAddress) -> dict[str, Any]:
        view, time_s = self._view(at), float(self.recording.time_s[at.event])
        low, high = window_s(self.recording, time_s, view.wide_s)
        return {"start_s": low, "end_s": high, "learners": view.choice.rows(self.recording.tape.wb.learners)}

    def _move_lanes(self, at: PageAddress, details: EventDetails) -> None:
        cone, time_s = cone_of(self.recording, details, at.deep), float(self.recording.time_s[at.event])
        self.run_figures.move(time_s, cone, self._view(at), at.span_s, redraw=not self.playback.dragged)

    def _settle(self) -> None:
        if self._seen is not None:
            self._move_lanes(self._shown, self._seen)

    def _set_selects(self) -> None:
        """Show in the fields what was chosen elsewhere: the newest choice, not the one that is being drawn."""
        for key, select in self.selects.items():
            select.value = option(key, self.at)
        self.selects["smooth"].disabled = (self.at.figure or FIGURE) not in SMOOTHED

    def _show_metric_cards(self, details: EventDetails) -> None:
        tokens = self.recording.tokens(details.event)
        self.metric_cards.object = metric_cards_at(details.moment, tokens)
        if tokens is None and not self._counting:
            self._counting = True
            self._host.soon(self._count)

    async def _count(self) -> None:
        """Count the tokens by fate in the background; a long tape takes a while."""
        site = self.session.site
        await wrap_future(site.figure_pool.submit(lambda: None))  # behind the figures that are asked for already
        try:
            await wrap_future(site.ledger_pool.submit(self.recording.count_tokens))
        except TapeError as error:
            self.show_banner(str(error), bad=True)
            return
        if self._seen is not None:
            self._show_metric_cards(self._seen)

    async def _show_part(self) -> None:
        asked = self._ranged
        if asked is None:
            self._chosen.object = NOTHING
            return
        try:
            content = await wrap_future(self.session.site.figure_pool.submit(range_html, self.recording.tape, *asked))
        except (ConfigError, TapeError) as error:
            content = style.banner_html(str(error), bad=True)
        if asked == self._ranged:
            self._chosen.object = content
