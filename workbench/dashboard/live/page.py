"""Live page: metrics, grid of learners, controls, loss, lanes of the last seconds, events."""

from __future__ import annotations

import time
from collections.abc import Callable, Sequence
from typing import Any

import panel as pn

from workbench.dashboard.components import curve_grid, style
from workbench.dashboard.components.callbacks import Timer
from workbench.dashboard.components.curve_grid import CurveGrid
from workbench.dashboard.components.event_text import preset_words, row_of
from workbench.dashboard.components.layouts import PageLayout, Panes, choice_in, lane_commands, layout_of
from workbench.dashboard.components.metrics import RecentMetrics, live_html
from workbench.dashboard.components.widgets import COMMON, Browser, EventList, LearnerGrid, sheet_of, take_commands
from workbench.dashboard.live.commands import add
from workbench.dashboard.live.controls import ACTIONS, Controls
from workbench.dashboard.live.figures import FigureSelector, LiveLanes, LossFigure
from workbench.dashboard.live.run_state import STALE_S, resume_html, run_banner, was_lost
from workbench.dashboard.live.watcher import EVENTS_KEPT, RunWatcher
from workbench.dashboard.replay.result import sums_html
from workbench.dashboard.session import Session
from workbench.dashboard.urls import REPLAY, START
from workbench.errors import ConfigError
from workbench.protocol.records import Record
from workbench.views.markup import html, join
from workbench.views.palette import LIGHT, THEMES
from workbench.views.status import ended_cell, live_cell

SHEET = (
    ("1 … 9", "choose L0 … L8"),
    ("K", "kill the chosen learner, or revive it"),
    ("F", "lanes: the whole run so far, or its last seconds"),
)
DESCRIBED_FIGURES = ("lanes", "loss", "figure")
"""Figures of the page that have a text and a table."""


def commands(learners: Sequence[int], panes: Panes, *, may_control: bool) -> list[list[Any]]:
    """Return name, keys and message of each command; ``may_control`` includes those that act on the run."""
    acts = [
        ["kill the chosen learner, or revive it", "K", {"do": "press"}],
        *(
            [f"{name}, the chosen learner: {meaning}", "", {"do": "act", "name": name}]
            for name, (_, meaning) in ACTIONS.items()
        ),
        ["add a learner", "", {"do": "add"}],
        ["stop the run (asks once more)", "", {"do": "stop"}],
    ]
    return [
        *(acts if may_control else ()),
        *([f"choose L{m}", str(m + 1) if m < 9 else "", {"do": "learner", "learner": str(m)}] for m in learners),
        ["list of events: with merges or without", "", {"do": "merges"}],
        ["lanes: the whole run so far, or its last seconds", "F", {"do": "whole"}],
        *([f"the numbers of the {name} as a table", "", {"do": "table", "which": name}] for name in DESCRIBED_FIGURES),
        *lane_commands(learners),
        *panes.commands(),
        *take_commands("png", "svg", "link"),
        *map(list, COMMON),
    ]


TICK_MS = 200
"""Interval of ticks just after a click [ms]."""
DRAWN_EVERY = 5
"""Ticks just after a click from one update of the figures to the next: drawing loads the browser."""
CALM_S = 3.0
"""Interval of ticks when nothing was clicked [s]. This leaves the processors to the run."""
SHARE_MAX = 0.25
"""Share of one core that the ticks of all live pages may use; expensive ticks come less often."""
EXPLORE = html("Step through it with <code>run.tape.wb.explore()</code>.")
EVENTS_HEIGHT = 110
"""Least height of the list of events [pixels]."""


def make(session: Session) -> Any:
    """Return the page, or what to do if the run is not running."""
    name = session.address.run
    path = session.site.folders.path(name)
    try:
        watcher = session.site.watcher(path)
    except ConfigError as error:
        next_step = html(
            'Its tape may be looked through: <a href="{}">open the tape</a>, or <a href="{}">choose another run</a>.{}',
            session.link(REPLAY, name),
            session.link(START),
            resume_html(path) if was_lost(path) else "",
        )
        return style.page(session.header(name, "○ not running"), style.banner(str(error), next_step), Browser())
    view = LiveView(session, watcher)
    return style.page(*view.parts(), view.browser)


class LiveView:
    """One tab's view of a watcher."""

    def __init__(self, session: Session, watcher: RunWatcher) -> None:
        self.session, self.watcher = session, watcher
        self.header = style.pane("")
        self.banner = style.pane("", visible=False)
        self.metric_cards = style.pane("")
        self.warnings = style.pane("", visible=False)
        self.grid = LearnerGrid()
        self.grid.on_message = self.clicked
        self.controls = Controls(session, watcher)
        self.controls.on_aim = lambda learner: self.clicked({"choose": learner})
        self.so_far, self.loss = FigureSelector(session.site, session.host, watcher.run.path), LossFigure()
        self.lanes = LiveLanes(session.site, session.host, watcher, choice_in(session.address.lanes))
        self.curves, self._tape_reads = CurveGrid(session, several=False), 0
        self.panes, self._theme = Panes(), LIGHT
        self.events = EventList(label="events, the newest first")
        self.browser = Browser(sheet=sheet_of(*SHEET), image_name=session.address.run, share_token=session.share_token)
        self.browser.on_message = self._on_message
        self.not_shown, self.notices = style.pane(""), style.pane(notices_html(None))
        self._listed: tuple[list[Record], float | None] = [], None
        self._problem, self._ended = "", False
        self.with_merges = pn.widgets.Checkbox(name="with merges", margin=(6, 10, 0, 0), width=110)
        self.with_merges.param.watch(lambda _: self._refresh_ended(), "value")
        self.ticked: Callable[[], Any] = lambda: None
        self.timer: Timer | None = None
        self._quick, self._due_s, self._ticked_s, self._ticks = False, 0.0, 0.0, 0
        self.clicked({"choose": session.address.learner})
        session.site.live_pages.add(self)

    def parts(self) -> list[Any]:
        """Return the layout, and start polling."""
        self._tick()
        self.timer = self.session.host.every(self._paced, TICK_MS)
        rest = {"flex": "1 1 0", "min-height": f"{EVENTS_HEIGHT}px", "overflow-y": "auto"}
        list_of_events = pn.Column(self.events, styles=rest, sizing_mode="stretch_width", margin=0)
        panes = self.panes
        left = [panes.card("loss", *self.loss.parts()), panes.card("lanes", *self.lanes.parts()), panes.panel()]
        right = [
            panes.card("learners", style.scrolled(250, self.grid)),
            panes.keep("controls", self.controls.panel()),
            panes.card("events", list_of_events, pn.Row(self.with_merges, self.not_shown, self.notices, margin=0)),
        ]
        right[-1].styles = {**right[-1].styles, "flex": "1 1 auto"}  # down to the end of the other column
        more = [panes.keep(name, card) for name, card in self.controls.more().items()]
        folded = [*more, panes.card("more charts", *self.so_far.parts())]
        folded.append(panes.keep(curve_grid.NAME, self.curves.card))
        panes.hide([*self.controls.more(), "more charts", curve_grid.NAME])
        columns = style.beside(style.column(*left), style.column(*right))
        vitals = panes.keep("vitals", self.metric_cards)
        self._offer()
        return [self.header, self.banner, self.warnings, vitals, columns, *folded]

    def _on_message(self, message: dict[str, Any]) -> None:
        if self.curves.on_message(message):
            return
        if "theme" in message:
            self._theme = THEMES.get(str(message["theme"]), LIGHT)
            for figure in (self.loss, self.so_far, self.lanes):
                figure.set_theme(self._theme)
        elif "notices" in message:
            self.notices.object = notices_html(bool(message["notices"]))
        elif "layout" in message:
            self._load(str(message["layout"]))
        elif "do" in message:
            self._do(message)
        self._refresh_ended()

    def _refresh_ended(self) -> None:
        """Show the effect of a click after polling has stopped."""
        if self._ended:
            self.session.host.soon(self._tick)

    def _do(self, message: dict[str, Any]) -> None:
        what, learner, self._problem = message["do"], str(message.get("learner", "")), ""
        if what == "undo":
            self.controls.undo(message.get("number"))
        elif what == "act":
            self.controls.act(str(message.get("name")), self.controls.learner)
        elif what == "press" and self.controls.learner < len(self.grid.cells):
            self.clicked({"act": self.grid.cells[self.controls.learner]["button"], "learner": self.controls.learner})
        elif what == "add":
            self.controls.send(add())
        elif what == "stop":
            self.controls.stop()
        elif what == "learner" and learner.isdecimal():
            self.clicked({"choose": int(learner)})
        elif what == "merges":
            self.with_merges.value = not self.with_merges.value
        elif what == "pane":
            self.panes.turn(name := str(message.get("name")))
            if name not in self.panes.hidden:
                self.browser.reveal(name)
        elif what == "lanes":
            self.lanes.on_message(message)
            self._place()
        elif what == "whole":
            self.lanes.turn()
        elif what == "table":
            words = {"lanes": self.lanes.words, "loss": self.loss.words}
            words.get(str(message.get("which")), self.so_far.words).turn()
        elif what == "layout":
            layout = PageLayout("live", self.panes.hidden, self.lanes.choice, self._theme.name)
            self.browser.offer_file("layout.json", "application/json", layout.to_json().encode())

    def _load(self, text: str) -> None:
        try:
            layout = layout_of(text)
        except ConfigError as error:
            self._problem = str(error)
            return
        self._problem = ""
        self.panes.hide(layout.hidden)
        self.lanes.arrange(layout.lanes)
        self._place()
        if layout.theme:
            self.browser.turn(layout.theme)

    def _place(self) -> None:
        at = self.session.address._replace(learner=self.grid.chosen, lanes=self.lanes.choice.text)
        self.browser.place = {"address": at.query(self.session.token), "replace": True}

    def _offer(self) -> None:
        may_control = self.session.may_control and self.watcher.is_running
        self.browser.commands = commands(range(self.watcher.learners), self.panes, may_control=may_control)
        self.lanes.arrange(self.lanes.choice)

    def clicked(self, message: dict[str, Any]) -> None:
        learner = message.get("choose", message.get("learner"))
        if not isinstance(learner, int) or not 0 <= learner < self.watcher.learners:
            return
        self.grid.chosen = learner
        self.controls.choose(learner)
        self._place()
        if "act" in message:
            self.controls.act(str(message["act"]), learner)

    def _paced(self) -> None:
        """Tick: rarely without clicks, never for a closed tab."""
        began_s, self._quick = time.monotonic(), self.watcher.commands.are_new
        calm_s = 0.0 if self._quick else CALM_S - TICK_MS / 2e3
        if not self.session.host.connected or began_s < max(self._due_s, self._ticked_s + calm_s):
            return
        used_s = time.thread_time()
        is_last = self.watcher.final_results is not None
        with self.session.host.batch():
            self._tick()
        if is_last and self.timer is not None:
            self.timer.stop()
            self.timer = None
        self._ticked_s = began_s
        self._due_s = began_s + (time.thread_time() - used_s) * len(self.session.site.live_pages) / SHARE_MAX
        self.ticked()

    def _tick(self) -> None:
        watcher = self.watcher
        with watcher.lock:
            status, over, heard_s = watcher.status, watcher.over, watcher.status_at_s
            self._show_status(time.monotonic() - heard_s)
            self.browser.notice = "; ".join(alert.text for alert in watcher.alerts)
            draws = not self._quick or self._ticks % DRAWN_EVERY == 0
            self._ticks += 1
            if draws:
                self.loss.update(watcher.loss_history, watcher.began_s)
            self.so_far.tick(shown=status is not None and "more charts" not in self.panes.hidden, over=over is not None)
            if self._tape_reads != watcher.tape_reads:
                self._tape_reads = watcher.tape_reads
                self.curves.show(watcher.run.path)
            self.controls.update()
            self._list()
            if over is not None:
                self._end()
            elif status is not None:
                now_s = status["elapsed_s"] + min(time.monotonic() - heard_s, STALE_S)
                may_control = self.session.may_control and watcher.is_running
                self.grid.cells = [live_cell(learner, may_control=may_control) for learner in status["learners"]]
                if self.lanes.is_behind:
                    self._offer()
                if draws:
                    lasting = watcher.spans.lasting(now_s, {}, 0.0)
                    self.loss.mark([*watcher.spans.marks, *lasting], now_s)
                self._numbers(status, now_s, draws)

    def _end(self) -> None:
        """Show the final numbers of the run, remove the buttons, and draw the figures for the last time."""
        watcher = self.watcher
        if not self._ended:
            self._ended = True
            self.controls.end()
            self._offer()
        self.lanes.end(shown="lanes" not in self.panes.hidden)
        if watcher.final_results is not None and watcher.final_results.report:
            self.metric_cards.object = sums_html(watcher.final_results.report)
        if watcher.status is not None:
            self.grid.cells = [ended_cell(learner) for learner in watcher.status["learners"]]

    def _numbers(self, status: dict[str, Any], now_s: float, draws: bool) -> None:
        spans, began_s = self.watcher.spans, self.watcher.began_s
        shares = spans.shares(now_s, began_s, status["learners"])
        if draws:
            self.lanes.tick(now_s, shares.unheard, shown="lanes" not in self.panes.hidden)
        now = RecentMetrics(
            shares, spans.contributed(now_s), spans.pace(now_s, began_s), self.watcher.loss_history.trend()
        )
        self.metric_cards.object = live_html(status, now._replace(tokens=self.watcher.tokens), self.watcher.config)

    def _show_status(self, silent_s: float) -> None:
        """Update header and banner: the state of the run, and the next step if it is stuck."""
        name, config = self.session.address.run, self.watcher.config
        tape, runs = self.session.link(REPLAY, name), self.session.link(START)
        notice = run_banner(self.watcher, silent_s, tape, runs)
        links = [("its tape" if self.watcher.over else "its tape so far", tape)] * notice.has_tape + [("runs", runs)]
        if self.session.embedded:
            links = []
            if self.watcher.over:
                notice = notice._replace(next_step=EXPLORE if notice.has_tape else "")
        badges = [
            notice.phase,
            preset_words(config),
            f"seed {config.seed}",
            "" if self.session.may_control else "view only",
        ]
        self.header.object = style.header_html(name, badges, links)
        if self._problem and not notice.message:
            notice = notice._replace(message=self._problem, bad=True)
        banner = style.banner_html(notice.message, notice.next_step, bad=notice.bad)
        self.banner.param.update(object=banner, visible=bool(notice.message))
        warnings = [style.banner_html(f"Warning: {warning}") for warning in self.watcher.warnings]
        self.warnings.param.update(object=join(warnings), visible=bool(warnings))

    def _list(self) -> None:
        watcher = self.watcher
        merges = self.watcher.merges if self.with_merges.value else ()
        newest = sorted([*watcher.events, *merges], key=lambda record: -record.time_ns)[:EVENTS_KEPT]
        if (newest, watcher.began_s) != self._listed:
            self._listed = newest, watcher.began_s
            self.events.rows = [
                row_of(-1, record.time_ns / 1e9 - (watcher.began_s or 0.0), record) for record in newest
            ]
        lost = f", {watcher.missed:,} that did not reach this page" if watcher.missed else ""
        note = f"{watcher.received - len(newest):,} more in the recording{lost}"
        self.not_shown.object = html('<p class="quiet">{}</p>', note)


def notices_html(on: bool | None) -> str:
    """Return the button for alerts by the browser; ``on`` is None until it has been pressed."""
    press = style.do("notify", "notify me", "notify me: let the browser tell of alerts", pressed=on)
    return html('<p class="dos" style="justify-content: flex-end">{}</p>', press)
