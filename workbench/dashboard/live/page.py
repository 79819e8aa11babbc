"""Live page: a run's heading, its timeline with the cursor at now and controls beside it, and tabs for the rest."""

from __future__ import annotations

import time
from collections.abc import Callable, Sequence
from typing import Any

from workbench.dashboard.components import style
from workbench.dashboard.components.callbacks import Timer
from workbench.dashboard.components.curve_grid import CurveGrid
from workbench.dashboard.components.event_text import preset_words, row_of
from workbench.dashboard.components.tabs import Tabs
from workbench.dashboard.components.widgets import COMMON, Browser, EventList, take_commands, take_html
from workbench.dashboard.layout_files import LOAD_LAYOUT, open_layout
from workbench.dashboard.live import vitals
from workbench.dashboard.live.commands import add
from workbench.dashboard.live.controls import Controls
from workbench.dashboard.live.feed import LiveTimelineFeed
from workbench.dashboard.live.history import EVENTS_KEPT
from workbench.dashboard.live.run_state import STALE_S, RunBanner, alerts_text, resume_html, run_banner, was_lost
from workbench.dashboard.live.steering import ACTIONS, actions_for
from workbench.dashboard.live.watcher import RunWatcher
from workbench.dashboard.session import Session
from workbench.dashboard.urls import REPLAY, START
from workbench.errors import ConfigError
from workbench.protocol.records import Record
from workbench.tape.notes import read_note
from workbench.views.markup import html, join
from workbench.views.page_parts import StateTone, heading_html
from workbench.views.run_heading import heading_of
from workbench.views.status import Alert, ended_cell, live_cell, state_of

MOVES = (
    ("previous merge", "←", "previous"),
    ("next merge", "→", "next"),
    ("zoom in", "W", "closer"),
    ("zoom out", "S", "further"),
    ("show the whole run so far", "F", "whole"),
    ("back to now", "End", "last"),
)
"""Commands of the timeline: name, key and action."""
TABS = ("status", "curves", "events", "faults", "settings", "export")


def commands(learners: Sequence[int], *, may_control: bool) -> list[list[Any]]:
    """Return name, keys and message of each command; ``may_control`` includes those that act on the run."""
    acts = [
        ["kill the chosen learner, or revive it", "K", {"do": "press"}],
        *(
            [f"{name} the chosen learner: {action.meaning}", "", {"do": "act", "name": name}]
            for name, action in ACTIONS.items()
        ),
        ["add a learner", "", {"do": "add"}],
        ["stop the run (asks for confirmation)", "", {"do": "stop"}],
    ]
    return [
        *(acts if may_control else ()),
        *([f"choose L{m}", str(m + 1) if m < 9 else "", {"do": "learner", "learner": str(m)}] for m in learners),
        *([name, key, {"do": "move", "action": action}] for name, key, action in MOVES),
        *([f"open the tab: {name}", "", {"do": "tab", "name": name}] for name in TABS),
        ["event list: show or hide merges", "", {"do": "merges"}],
        LOAD_LAYOUT,
        *take_commands("link", "png"),
        *map(list, COMMON),
    ]


TICK_MS = 200
"""Interval of ticks just after a click [ms]."""
CALM_S = 1.0
"""Interval of ticks when nothing was clicked, and always that of the timeline [s]."""
SHARE_MAX = 0.1
"""Share of one core that the ticks of all live pages may use; expensive ticks come less often."""
CURVES_EVERY_S = 15.0
"""Minimum time between two redraws of the curves, which read the whole tape [s]."""
CURVES_AGE_SHARE = 0.05
"""The same minimum, as a fraction of the run's age."""
EXPLORE = html("Step through it with <code>run.tape.wb.explore()</code>.")


def make(session: Session) -> Any:
    """Return the page, or what to do if the run is not running."""
    name = session.address.run
    path = session.site.folders.path(name)
    try:
        watcher = session.site.watcher(path)
    except ConfigError as error:
        next_step = html(
            'You can <a href="{}">open the tape</a>, or <a href="{}">choose another run</a>.{}',
            session.link(REPLAY, name),
            session.link(START),
            resume_html(path) if was_lost(path) else "",
        )
        return style.page(session.header(name, "○ not running"), style.banner(str(error), next_step), Browser())
    view = LiveView(session, watcher)
    return style.page(*view.parts(), view.browser)


class LiveView:
    """One tab's view of a watcher.

    ticked, chose: called after each tick, and with a newly chosen learner
    """

    def __init__(self, session: Session, watcher: RunWatcher) -> None:
        self.session = session
        self.watcher = watcher
        self.ticked: Callable[[], Any] = lambda: None
        self.chose: Callable[[int], Any] = lambda learner: None
        self.heading, self._states, self._status, self._export = (style.pane("") for _ in range(4))
        self.banner = style.pane("", visible=False)
        self.warnings = style.pane("", visible=False)
        self.controls = Controls(session, watcher)
        self.feed = LiveTimelineFeed(session, watcher)
        self.controls.on_aim = self.feed.on_learner = self.choose
        self.feed.on_moved = self._refresh
        self.feed.timeline.side = self.controls.side
        self.curves = CurveGrid(session, several=False)
        self._curves_due_s = 0.0
        self.events = EventList(label="events, the newest first")
        self._events_note = style.pane("")
        self._listed: list[Record] = []
        self._with_merges = False
        self._layout_note = ""
        self._notifies: bool | None = None
        self._announced: list[tuple[str, int]] = []
        events = style.card(self._events_note, style.scrolled(320, self.events))
        contents = {
            "status": self._status,
            "curves": self.curves.card,
            "events": style.beside(style.column(self.controls.changes, share=3), style.column(events, share=2)),
            "faults": self.controls.faults,
            "settings": self.controls.settings,
            "export": style.card(self._export),
        }
        self.tabs = Tabs(
            contents, session.address.tab if session.address.tab in TABS else TABS[0], lambda name: self._refresh()
        )
        self.browser = Browser(image_name=session.address.run, share_token=session.share_token)
        self.browser.on_message = self._on_message
        self.timer: Timer | None = None
        self._due_s = self._ticked_s = self._drawn_s = 0.0
        self._ticked_states: list[str] = []
        self._ended = self._refreshing = False
        self.choose(session.address.learner if 0 <= session.address.learner < watcher.learners else 0)
        session.site.live_pages.add(self)

    def parts(self) -> list[Any]:
        """Return the layout, and start polling."""
        self._tick()
        self.timer = self.session.host.every(self._paced, TICK_MS)
        header = [] if self.session.embedded else [self.session.header()]
        return [*header, self.heading, self.banner, self.warnings, self.feed.timeline, self.tabs.layout, self._states]

    def choose(self, learner: int) -> None:
        """Choose the target of the buttons. There always is one: another number leaves the choice as it is."""
        if not 0 <= learner < self.watcher.learners:
            return
        self.feed.timeline.learner = learner
        self.controls.choose(learner)
        address = self.session.address._replace(learner=learner)
        self.browser.place = {"address": address.query(self.session.token), "replace": True}
        self.chose(learner)

    def _on_message(self, message: dict[str, Any]) -> None:
        if self.tabs.on_message(message) or self.curves.on_message(message):
            return
        if "notices" in message:
            self._notifies = bool(message["notices"])
        elif "layout" in message:
            self._load_layout(str(message["layout"]))
        elif "do" in message:
            self._layout_note = ""
            self._do(message)
        self._refresh()

    def _load_layout(self, text: str) -> None:
        try:
            layout = open_layout(text, self.session.address, range(self.watcher.learners))
        except ConfigError as error:
            self._layout_note = style.banner_html(str(error), bad=True)
        else:
            self.session = self.session._replace(address=layout.address)
            self.feed.arrange(layout.address.lanes)
            self.choose(self.controls.learner)  # which writes the address
            self.browser.set_theme(layout.theme)
            self._layout_note = style.banner_html(layout.sentence)

    def _do(self, message: dict[str, Any]) -> None:
        what = message["do"]
        named = str(message.get("learner", ""))
        controls = self.controls
        learner = int(named[:9]) if named.isdecimal() else controls.learner
        if what == "undo":
            controls.undo(message.get("number"))
        elif what == "act" and learner < self.watcher.learners:
            controls.act(str(message.get("name")), learner)
        elif what == "press" and (status := controls.chosen_status()):
            for name in actions_for(status)[:1]:
                controls.act(name, controls.learner)
        elif what == "add":
            controls.send(add())
        elif what in ("stop", "keep_running"):
            controls.ask_to_stop(what == "stop")
        elif what == "stop_now":
            controls.stop()
        elif what == "learner":
            self.choose(learner)
        elif what == "move":
            self.feed.timeline.act(str(message.get("action")))
        elif what == "merges":
            self._with_merges = not self._with_merges

    def _refresh(self) -> None:
        """Show the effect of the user's input without waiting for a tick; these also end with the run."""

        def tick() -> None:
            self._refreshing = False
            self._drawn_s = 0.0
            with self.session.host.batch():
                self._tick()

        if not self._refreshing:
            self._refreshing = True
            self.session.host.soon(tick)

    def _paced(self) -> None:
        """Tick: rarely without clicks or changes of state, never for a closed tab."""
        began_s = time.monotonic()
        states = (
            [state_of(learner) for learner in self.watcher.status.get("learners", ())] if self.watcher.status else []
        )
        is_urgent = self.watcher.commands.are_new or states != self._ticked_states
        calm_s = 0.0 if is_urgent else CALM_S - TICK_MS / 2e3
        if not self.session.host.connected or began_s < max(self._due_s, self._ticked_s + calm_s):
            return
        used_s = time.thread_time()
        is_last = self.watcher.final_results is not None
        if is_last:
            self._drawn_s = 0.0
        with self.session.host.batch():
            self._tick()
        if is_last and self.timer is not None:
            self.timer.stop()
            self.timer = None
        self._ticked_s = began_s
        self._ticked_states = states
        self._due_s = began_s + (time.thread_time() - used_s) * len(self.session.site.live_pages) / SHARE_MAX
        self.ticked()

    def _tick(self) -> None:
        watcher = self.watcher
        note = read_note(self.watcher.run.path)
        with watcher.lock:
            silent_s = time.monotonic() - watcher.status_at_s
            history = watcher.history
            now_s = history.end_s
            if watcher.status is not None and watcher.is_running and watcher.read_share == 1:
                now_s = max(now_s, watcher.status["elapsed_s"] + min(silent_s, STALE_S))
            if not watcher.is_running and not self._ended:
                self._ended = True
                self._curves_due_s = 0.0
                self.controls.end()
            recent = self._recent(now_s)
            self._show_heading(self._show_banners(silent_s), recent, note)
            self.feed.update_shares()  # with every banner, which may quote them
            self.controls.update()
            self._show_tab(recent, now_s)
            if time.monotonic() - self._drawn_s >= CALM_S - TICK_MS / 2e3:
                self._drawn_s = time.monotonic()
                self.feed.update(now_s)
            self._announce(watcher.alerts)
            self.browser.commands = commands(range(watcher.learners), may_control=self.controls.may_control)

    def _announce(self, alerts: list[Alert]) -> None:
        """Have the browser tell of alerts when one comes or goes, and not whenever the figures in its text move."""
        subjects = [(alert.kind, alert.learner) for alert in alerts]
        if subjects != self._announced:
            self._announced = subjects
            self.browser.notice = alerts_text(alerts)

    def _recent(self, now_s: float) -> vitals.RecentMetrics:
        history = self.watcher.history
        status = self.watcher.status
        if status is None or self.watcher.read_share < 1:
            return vitals.RecentMetrics(history.goodput.shares(now_s, None, []))
        shares = history.goodput.shares(now_s, history.began_s, status["learners"])
        return vitals.RecentMetrics(shares, history.recent(now_s), history.tokens_processed)

    def _show_banners(self, silent_s: float) -> RunBanner:
        """Show what is wrong with the run and the next step, and return its state."""
        watcher = self.watcher
        session = self.session
        state = run_banner(watcher, silent_s, session.link(REPLAY, session.address.run), session.link(START))
        if session.embedded and watcher.over:
            state = state._replace(next_step=EXPLORE if state.has_tape else "")
        notices = [self._layout_note] if self._layout_note else []
        if state.bad or state.next_step:
            notices.append(style.banner_html(state.message, state.next_step, bad=state.bad))
        notices += [style.banner_html(text, bad=True) for text in (watcher.journal_problem, self.feed.problem) if text]
        self.banner.param.update(object=join(notices), visible=bool(notices))
        warnings = [style.banner_html(f"Warning: {warning}") for warning in watcher.warnings]
        self.warnings.param.update(object=join(warnings), visible=bool(warnings))
        return state

    def _show_heading(self, state: RunBanner, recent: vitals.RecentMetrics, note: str) -> None:
        watcher = self.watcher
        status = self.watcher.status
        results = self.watcher.final_results
        sentence = "" if state.bad or state.next_step else state.message  # else it stands in a banner
        figures = heading_of(results.report).figures if results is not None and results.report else []
        if status is not None and watcher.is_running:
            sentence = sentence or vitals.progress_sentence(status, recent, watcher.config)
            figures = vitals.key_figures(status, recent)
            if 0 < watcher.read_share < 1:
                sentence += f" Reading the run so far: {watcher.read_share:.0%}."
        tone: StateTone = "live" if watcher.is_running else ""
        name = self.session.address.run
        self.heading.object = heading_html(name, state.phase, sentence, figures, note, "bad" if state.bad else tone)

    def _show_tab(self, recent: vitals.RecentMetrics, now_s: float) -> None:
        """Update the open tab; the others wait until they are opened."""
        watcher = self.watcher
        tab = self.tabs.chosen
        learners = watcher.status["learners"] if watcher.status is not None else []
        cells = [live_cell(row) if watcher.is_running else ended_cell(row) for row in learners]
        self._states.object = vitals.states_html(cells)
        if tab == "status" and watcher.status is not None:
            cards = vitals.status_cards(watcher.status, recent) if watcher.is_running else ""
            setup = ", ".join(filter(None, (preset_words(watcher.config), f"seed {watcher.config.seed}")))
            staleness = vitals.recent_staleness_html(watcher.history.summarize_staleness(now_s))
            self._status.object = html(
                '{}<div class="boxed">{}<p class="quiet small">{}</p>{}</div>',
                cards,
                vitals.learners_html(cells),
                setup,
                staleness,
            )
        elif tab == "curves" and now_s >= self._curves_due_s:
            self._curves_due_s = now_s + max(CURVES_EVERY_S, CURVES_AGE_SHARE * now_s)
            self.curves.show(watcher.run.path)
        elif tab == "events":
            self._show_events()
        elif tab == "export":
            self._export.object = self._export_html()

    def _show_events(self) -> None:
        history = self.watcher.history
        merges = history.merge_events if self._with_merges else ()
        newest = sorted([*history.events, *merges], key=lambda record: -record.time_ns)[:EVENTS_KEPT]
        if newest != self._listed:
            self._listed = newest
            origin_s = history.began_s or 0.0
            self.events.rows = [row_of(-1, record.time_ns / 1e9 - origin_s, record) for record in newest]
        toggle = style.do("merges", "with merges", rank="quiet", pressed=self._with_merges)
        self._events_note.object = html('<div class="dos"><h2 class="grow">Newest events</h2>{}</div>', toggle)

    def _export_html(self) -> str:
        if self.session.embedded:
            return html("<p>{} <code>run.tape.wb.share(path)</code> saves it as one file.</p>", EXPLORE)
        notify = style.do(
            "notify", "notify me", "notify me: show alerts as browser notifications", pressed=self._notifies
        )
        return html(
            '<p>For what-ifs, and to export HTML, a trace or tables, <a href="{}">{}</a>.</p>'
            '<div class="dos">{}{}</div>',
            self.session.link(REPLAY, self.session.address.run),
            "replay the run so far" if self.watcher.is_running else "replay the run",
            take_html("link", "png"),
            notify,
        )
