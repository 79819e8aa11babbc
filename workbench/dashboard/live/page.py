"""Live page: a run's heading, its timeline with the cursor at now and controls beside it, and tabs for the rest."""

import time
from collections.abc import Callable, Sequence
from contextlib import suppress
from pathlib import Path
from typing import Any

from workbench.analysis.metrics.live_goodput import WindowGoodput
from workbench.dashboard.components import style
from workbench.dashboard.components.callbacks import Timer
from workbench.dashboard.components.curve_grid import CurveGrid
from workbench.dashboard.components.tabs import Tabs
from workbench.dashboard.components.widgets import COMMON, Browser, take_commands, take_html
from workbench.dashboard.folders import has_live_page
from workbench.dashboard.layout_files import LOAD_LAYOUT, open_layout
from workbench.dashboard.live import vitals
from workbench.dashboard.live.banners import LiveBanners
from workbench.dashboard.live.commands import add
from workbench.dashboard.live.controls import Controls
from workbench.dashboard.live.feed import LiveTimelineFeed
from workbench.dashboard.live.newest_events import NewestEvents
from workbench.dashboard.live.run_state import (
    STALE_S,
    RunBanner,
    alerts_text,
    next_steps_html,
    resume_html,
    run_banner,
    was_lost,
)
from workbench.dashboard.live.steering import ACTIONS
from workbench.dashboard.live.watcher import RunWatcher
from workbench.dashboard.session import Session
from workbench.dashboard.urls import REPLAY, START
from workbench.errors import ConfigError
from workbench.tape.notes import read_note
from workbench.tape.run_folder import RunFolder, never_began
from workbench.views.markup import html
from workbench.views.page_parts import KeyFigure, StateTone, heading_html
from workbench.views.run_heading import build_heading
from workbench.views.status import Alert, LearnerCell, ended_cell, live_cell, name_state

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
LEARNER_KEYS = 9
"""Number of learners that a digit chooses."""
ID_DIGITS_MAX = 9
"""Digits that are read of a learner's id in a message of the browser."""

TICK_MS = 200
"""Interval of ticks just after a click [ms]."""
CALM_S = 1.0
"""Interval of ticks when nothing was clicked, and always that of the timeline [s]."""
CALM_PAUSE_S = CALM_S - TICK_MS / 2e3
"""Pause that gives that interval: half a tick less, so that a timer that fires a little early is not missed [s]."""
SHARE_MAX = 0.1
"""Share of one core that the ticks of all live pages may use; expensive ticks come less often."""
CURVES_EVERY_S = 15.0
"""Minimum time between two redraws of the curves, which read the whole tape [s]."""
CURVES_AGE_SHARE = 0.05
"""The same minimum, as a fraction of the run's age."""
RESUME_CHECK_MS = 1000
"""Interval at which a page whose run is over looks whether it runs again [ms]."""
EXPLORE = html(t"Step through it with <code>run.tape.wb.explore()</code>.")


def commands(learners: Sequence[int], *, may_control: bool) -> list[list[Any]]:
    """Return name, key and message of each command of the page; ``may_control`` includes those that act on the run."""
    rows: list[list[Any]] = []
    if may_control:
        rows.append(["kill the chosen learner, or revive it", "K", {"do": "press"}])
        for name, action in ACTIONS.items():
            rows.append([f"{name} the chosen learner: {action.meaning}", "", {"do": "act", "name": name}])
        rows.append(["add a learner", "", {"do": "add"}])
        rows.append(["stop the run (asks for confirmation)", "", {"do": "stop"}])

    for learner in learners:
        key = str(learner + 1) if learner < LEARNER_KEYS else ""
        rows.append([f"choose L{learner}", key, {"do": "learner", "learner": str(learner)}])
    for name, key, move in MOVES:
        rows.append([name, key, {"do": "move", "action": move}])
    for name in TABS:
        rows.append([f"open the tab: {name}", "", {"do": "tab", "name": name}])
    rows.append(["event list: show or hide merges", "", {"do": "merges"}])
    return [*rows, LOAD_LAYOUT, *take_commands("link", "png"), *map(list, COMMON)]


def make(session: Session) -> Any:
    """Return the page, or what to do if the run is not running."""
    return _LivePage(session).layout


class _LivePage:
    """The view of a run, which is made anew whenever the run is resumed, by whomever."""

    def __init__(self, session: Session) -> None:
        self._session = session
        self._path = session.site.folders.path(session.address.run)
        self._view: LiveView | None = None
        self.layout = style.page()
        try:
            self._show(session.site.watcher(self._path))
        except ConfigError as error:
            self.layout[:] = _make_not_running_parts(session, self._path, reason=str(error))
        session.host.every(self._follow_resume, RESUME_CHECK_MS)

    def _show(self, watcher: RunWatcher) -> None:
        session = self._session
        if self._view is not None:
            self._view.stop_timer()
            address = self._view.session.address._replace(
                learner=self._view.controls.learner, tab=self._view.tabs.chosen
            )
            session = session._replace(address=address)
        self._view = LiveView(session, watcher)
        self.layout[:] = [*self._view.parts(), self._view.browser]

    def _follow_resume(self) -> None:
        is_shown_running = self._view is not None and self._view.watcher.is_running
        if is_shown_running or not self._session.host.connected or not has_live_page(self._path):
            return
        with suppress(ConfigError):  # it has ended again, or runs on another host
            self._show(self._session.site.watcher(self._path))


def _make_not_running_parts(session: Session, path: Path, reason: str) -> list[Any]:
    name = session.address.run
    next_step: str = html(
        t'You can <a href="{session.link(REPLAY, name)}">open the tape</a>, or <a href="{session.link(START)}">choose '
        t"another run</a>."
    )
    if never_began(RunFolder(path)):
        next_step = next_steps_html(path, None, tape="", runs=session.link(START))
    elif was_lost(path):
        next_step = html(t"{next_step}{resume_html(path)}")
    return [session.header(name, "○ not running"), style.banner(reason, next_step), Browser()]


class LiveView:
    """One tab's view of a watcher. A tick brings all its parts up to date.

    on_tick: called after each tick of the timer
    on_choice: called with a newly chosen learner
    """

    def __init__(self, session: Session, watcher: RunWatcher) -> None:
        self.session = session
        self.watcher = watcher
        self.on_tick: Callable[[], Any] = lambda: None
        self.on_choice: Callable[[int], Any] = lambda learner: None

        self.heading = style.pane("")
        self.banners = LiveBanners(watcher)
        self.controls = Controls(session, watcher)
        self.controls.on_aim = self.choose
        self.feed = LiveTimelineFeed(session, watcher)
        self.feed.on_learner = self.choose
        self.feed.on_moved = self._request_tick
        self.feed.timeline.side = self.controls.side

        self.curves = CurveGrid(session, several=False)
        self.events = NewestEvents()
        self._states_pane = style.pane("")
        self._status_pane = style.pane("")
        self._export_pane = style.pane("")
        self.tabs = self._make_tabs()
        self.browser = Browser(image_name=session.address.run, share_token=session.share_token)
        self.browser.on_message = self._on_message
        self._browser_notifies: bool | None = None  # None until the browser has said so
        self._announced_subjects: list[tuple[str, int]] = []

        self.timer: Timer | None = None
        self._is_tick_requested = False
        self._has_seen_end = False
        self._ticked_states: list[str] = []
        self._curves_due_s = 0.0  # on the run's clock; the times below are monotonic
        self._timeline_due_s = 0.0
        self._calm_tick_due_s = 0.0
        self._earliest_tick_s = 0.0

        learner = session.address.learner
        if not 0 <= learner < watcher.learners:
            learner = 0
        self.choose(learner)
        session.site.live_pages.add(self)

    def _make_tabs(self) -> Tabs:
        changes_column = style.column(self.controls.changes, share=3)
        events_column = style.column(self.events.card, share=2)
        contents = {
            "status": self._status_pane,
            "curves": self.curves.card,
            "events": style.beside(changes_column, events_column),
            "faults": self.controls.faults,
            "settings": self.controls.settings,
            "export": style.card(self._export_pane),
        }
        open_tab = self.session.address.tab
        if open_tab not in TABS:
            open_tab = TABS[0]
        return Tabs(contents, open_tab, lambda name: self._request_tick())

    def parts(self) -> list[Any]:
        """Return the layout, and start the timer."""
        self._tick()
        self.timer = self.session.host.every(self._on_timer, TICK_MS)
        parts: list[Any] = [
            self.heading,
            self.banners.notices,
            self.banners.warnings,
            self.controls.advice,
            self.feed.timeline,
            self.tabs.layout,
            self._states_pane,
        ]
        if self.session.embedded:
            return parts
        return [self.session.header(), *parts]

    def choose(self, learner: int) -> None:
        """Choose the target of the buttons, and write it into the address. An id that no learner has is ignored."""
        if not 0 <= learner < self.watcher.learners:
            return
        self.feed.timeline.learner = learner
        self.controls.choose(learner)
        address = self.session.address._replace(learner=learner)
        self.browser.place = {"address": address.query(self.session.token), "replace": True}
        self.on_choice(learner)

    def _on_message(self, message: dict[str, Any]) -> None:
        """Act on a message of the browser, unless the tabs or the curves take it."""
        if self.tabs.on_message(message) or self.curves.on_message(message):
            return
        if "notices" in message:
            self._browser_notifies = bool(message["notices"])
        elif "layout" in message:
            self._load_layout(str(message["layout"]))
        elif "do" in message:
            self.banners.layout_notice = None
            self._run_command(message)
        self._request_tick()

    def _load_layout(self, text: str) -> None:
        """Apply the lanes and the theme of a layout file, and say in a banner how that went."""
        try:
            layout = open_layout(text, self.session.address, range(self.watcher.learners))
        except ConfigError as error:
            self.banners.layout_notice = style.banner_html(str(error), bad=True)
            return
        self.session = self.session._replace(address=layout.address)
        self.feed.arrange_lanes(layout.address.lanes)
        self.choose(self.controls.learner)  # which writes the address
        self.browser.set_theme(layout.theme)
        self.banners.layout_notice = style.banner_html(layout.sentence)

    def _run_command(self, message: dict[str, Any]) -> None:
        """Do what a button or a key asks for: to the learner that its message names, or else to the chosen one."""
        controls = self.controls
        learner = controls.learner
        learner_text = str(message.get("learner", ""))
        if learner_text.isdecimal():
            learner = int(learner_text[:ID_DIGITS_MAX])

        match message["do"]:
            case "undo":
                controls.undo(str(message.get("number")))
            case "act" if learner < self.watcher.learners:
                controls.act(str(message.get("name")), learner)
            case "press":
                controls.kill_or_revive()
            case "add":
                controls.send(add())
            case "stop":
                controls.ask_to_stop()
            case "keep_running":
                controls.show_stop_button()
            case "stop_now":
                controls.stop_run()
            case "learner":
                self.choose(learner)
            case "move":
                self.feed.timeline.act(str(message.get("action")))
            case "merges":
                self.events.toggle_merges()

    def _request_tick(self) -> None:
        """Show the effect of the user's input without the timer, which is slow and ends with the run."""
        if not self._is_tick_requested:
            self._is_tick_requested = True
            self.session.host.soon(self._run_requested_tick)

    def _run_requested_tick(self) -> None:
        self._is_tick_requested = False
        self._timeline_due_s = 0.0
        with self.session.host.batch():
            self._tick()

    def _on_timer(self) -> None:
        """Tick if that is due, and plan the next tick by the CPU time of this one. The final results end the timer."""
        start_s = time.monotonic()
        states = [name_state(status) for status in self.watcher.learner_statuses]
        if not self._is_tick_due(start_s, states):
            return

        cpu_start_s = time.thread_time()
        is_last = self.watcher.final_results is not None
        if is_last:
            self._timeline_due_s = 0.0
        with self.session.host.batch():
            self._tick()
        if is_last:
            self.stop_timer()
        cpu_s = time.thread_time() - cpu_start_s

        self._ticked_states = states
        self._calm_tick_due_s = start_s + CALM_PAUSE_S
        self._earliest_tick_s = start_s + cpu_s * len(self.session.site.live_pages) / SHARE_MAX
        self.on_tick()

    def stop_timer(self) -> None:
        if self.timer is not None:
            self.timer.stop()
            self.timer = None

    def _is_tick_due(self, monotonic_s: float, states: list[str]) -> bool:
        """Return whether to tick: soon after a click or a change of the learners' states, else every `CALM_S`."""
        if not self.session.host.connected or monotonic_s < self._earliest_tick_s:
            return False
        is_urgent = self.watcher.commands.has_recent_click or states != self._ticked_states
        return is_urgent or monotonic_s >= self._calm_tick_due_s

    def _tick(self) -> None:
        """Bring the page up to date with the watcher; the timeline only if it is due."""
        watcher = self.watcher
        note = read_note(watcher.run.path)
        with watcher.lock:
            if not watcher.is_running and not self._has_seen_end:
                self._has_seen_end = True
                self._curves_due_s = 0.0
                self.controls.on_run_ended()

            silent_s = time.monotonic() - watcher.status_at_s
            clock_s = self._estimate_run_clock_s(silent_s)
            recent = self._measure_recent(clock_s)
            state = self._describe_state(silent_s)
            self.banners.update(state, self.feed.problem)
            self._show_heading(state, recent, note)
            self.feed.update_shares()  # with every banner, which may quote them
            self.controls.update()
            self._offer_commands()  # before a new learner is shown, so that it can be chosen at once

            cells = self._make_learner_cells()
            self._states_pane.object = vitals.states_html(cells)
            self._show_open_tab(cells, recent, clock_s)
            if time.monotonic() >= self._timeline_due_s:
                self._timeline_due_s = time.monotonic() + CALM_PAUSE_S
                self.feed.update(clock_s)
            self._announce_alerts(watcher.alerts)

    def _offer_commands(self) -> None:
        offered = commands(range(self.watcher.learners), may_control=self.controls.may_control)
        if offered != self.browser.commands:  # param would compare them too, but in Python, item by item
            self.browser.commands = offered

    def _estimate_run_clock_s(self, silent_s: float) -> float:
        """Return the time on the run's clock that the page shows, ``silent_s`` after the last status.

        It runs on for at most `STALE_S` after a status. Without one, after the run, and while a late watcher catches
        up, it is the time of the newest step or merge.
        """
        watcher = self.watcher
        if watcher.status is None or not watcher.is_running or not watcher.journal.has_caught_up:
            return watcher.history.end_s
        extrapolated_s = watcher.status["elapsed_s"] + min(silent_s, STALE_S)
        return max(watcher.history.end_s, extrapolated_s)

    def _measure_recent(self, clock_s: float) -> vitals.RecentMetrics:
        """Return the numbers of the seconds up to a time on the run's clock; none until all of the journal is read."""
        watcher = self.watcher
        history = watcher.history
        if watcher.status is None or not watcher.journal.has_caught_up:
            return vitals.RecentMetrics(shares=WindowGoodput(goodput=None, tokens_per_s=None, unheard={}))
        return vitals.RecentMetrics(
            shares=history.goodput.shares(clock_s, history.began_s, watcher.learner_statuses, history.faults.stops),
            merges=history.summarize_recent_merges(clock_s),
            tokens_processed=history.tokens_processed,
            left_out_share=history.left_out_share(watcher.journal.fragment_sizes),
        )

    def _describe_state(self, silent_s: float) -> RunBanner:
        """Return the state of the run. In a notebook, which has no pages to link to, code is the step after its end."""
        session = self.session
        tape_link = session.link(REPLAY, session.address.run)
        state = run_banner(self.watcher, silent_s, tape=tape_link, runs=session.link(START))
        if not session.embedded or self.watcher.is_running:
            return state
        if state.has_tape:
            return state._replace(next_step=EXPLORE)
        return state._replace(next_step=None)

    def _make_learner_cells(self) -> list[LearnerCell]:
        if self.watcher.is_running:
            return [live_cell(status) for status in self.watcher.learner_statuses]
        return [ended_cell(status) for status in self.watcher.learner_statuses]

    def _announce_alerts(self, alerts: list[Alert]) -> None:
        """Have the browser tell of alerts when one comes or goes, and not whenever the figures in its text move."""
        subjects = [(alert.kind, alert.learner) for alert in alerts]
        if subjects != self._announced_subjects:
            self._announced_subjects = subjects
            self.browser.notice = alerts_text(alerts)

    def _show_heading(self, state: RunBanner, recent: vitals.RecentMetrics, note: str) -> None:
        """Show name, state, the user's ``note``, a sentence and the key figures: recent ones, or the final ones."""
        watcher = self.watcher
        sentences = []
        if state.message and not state.needs_banner:
            sentences.append(state.message)

        figures: Sequence[KeyFigure] = ()
        if watcher.status is not None and watcher.is_running:
            figures = vitals.key_figures(watcher.status, recent)
            if not sentences:
                sentences.append(vitals.progress_sentence(watcher.status, recent, watcher.config))
            if 0 < watcher.journal.read_share < 1:
                sentences.append(f"Reading the run so far: {watcher.journal.read_share:.0%}.")
        elif watcher.final_results is not None and watcher.final_results.report:
            figures = build_heading(watcher.final_results.report).figures

        tone: StateTone = ""
        if state.bad:
            tone = "bad"
        elif watcher.is_running:
            tone = "live"
        name = self.session.address.run
        self.heading.object = heading_html(name, state.phase, " ".join(sentences), figures, note, tone)

    def _show_open_tab(self, cells: Sequence[LearnerCell], recent: vitals.RecentMetrics, clock_s: float) -> None:
        """Update the open tab; the others wait until they are opened."""
        tab = self.tabs.chosen
        if tab == "status":
            self._show_status(cells, recent, clock_s)
        elif tab == "curves" and clock_s >= self._curves_due_s:
            self._curves_due_s = clock_s + max(CURVES_EVERY_S, CURVES_AGE_SHARE * clock_s)
            self.curves.show(self.watcher.run.path)
        elif tab == "events":
            self.events.update(self.watcher.history)
        elif tab == "export":
            self._export_pane.object = self._export_html()

    def _show_status(self, cells: Sequence[LearnerCell], recent: vitals.RecentMetrics, clock_s: float) -> None:
        watcher = self.watcher
        if watcher.status is None:
            return
        cards = ""
        if watcher.is_running:
            cards = vitals.status_cards(watcher.status, recent)
        setup = vitals.describe_setup(watcher.config, watcher.first_settings, watcher.settings, watcher.status)
        staleness = vitals.recent_staleness_html(watcher.history.summarize_staleness(clock_s))
        self._status_pane.object = html(
            t'{cards}<div class="boxed">{vitals.learners_html(cells)}<p class="quiet small">{setup}</p>'
            t"{staleness}</div>"
        )

    def _export_html(self) -> str:
        if self.session.embedded:
            return html(t"<p>{EXPLORE} <code>run.tape.wb.share(path)</code> saves it as one file.</p>")
        link_text = "replay the run so far" if self.watcher.is_running else "replay the run"
        notify_button = style.do(
            "notify", "notify me", "notify me: show alerts as browser notifications", pressed=self._browser_notifies
        )
        replay_url = self.session.link(REPLAY, self.session.address.run)
        export_buttons = take_html("link", "png")
        return html(
            t'<p>For what-ifs, and to export HTML, a trace or tables, <a href="{replay_url}">{link_text}</a>.</p>'
            t'<div class="dos">{export_buttons}{notify_button}</div>'
        )
