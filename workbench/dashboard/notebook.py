"""The replay page and the live page as Panel objects, for a notebook cell or a custom app."""

from collections.abc import Iterable
from pathlib import Path
from typing import Any

import panel as pn
import param
import xarray as xr

from workbench.dashboard.auth import new_access
from workbench.dashboard.components import style
from workbench.dashboard.components.callbacks import KernelHost, ServerHost
from workbench.dashboard.components.pane_thread import serve_while_busy
from workbench.dashboard.components.widgets import Browser
from workbench.dashboard.folders import RunDirectories
from workbench.dashboard.live.page import LiveView
from workbench.dashboard.replay.feed import TimelineFeed
from workbench.dashboard.replay.page import ReplayView
from workbench.dashboard.replay.recording import Recording
from workbench.dashboard.session import Session
from workbench.dashboard.site import Site
from workbench.dashboard.urls import LIVE, REPLAY, PageAddress
from workbench.engine.run import Run
from workbench.tape import being_written
from workbench.tape.run_folder import RUNS
from workbench.views import jupyter, markup
from workbench.views.run_card import run_card

DELETED = "The folder of this run was deleted or moved."


def _session(page: str, path: Path, out: Path) -> Session:
    document = pn.state.curdoc
    is_served = document is not None and document.session_context
    host = ServerHost(document) if is_served else KernelHost()
    site = Site(RunDirectories([out, path]), new_access())
    return Session(site, "control", "", PageAddress(page, path.name), host=host, embedded=True)


class _EmbedFrame:
    """The box around an embedded view. It answers the browser's pings until the run's folder is gone."""

    def __init__(
        self, session: Session, browser: Browser, parts: list[Any], path: Path | None, unshown: Iterable[Any] = ()
    ) -> None:
        self._host = session.host
        self._browser = browser
        self._path = path
        self._forward = browser.on_message
        browser.on_message = self._on_message
        browser.embedded = True
        self._notice = style.pane("", visible=False)
        self.layout = style.cell(self._notice, *parts, browser)
        failures = session.host.failures
        failures.attach(self.layout)
        # Panel's exception handler belongs to the user here. Tabs that are closed are not in the layout.
        components = set()
        for part in (self.layout, *unshown):
            components.update(part.select(lambda item: hasattr(item, "on_message")))
        for component in components:
            if component.on_message is not None:
                component.on_message = failures.guarded(component.on_message)

    def _on_message(self, message: dict[str, Any]) -> None:
        if isinstance(self._host, KernelHost):
            self._host.connect(self._browser)
        if "ping" not in message and self._forward is not None:
            self._forward(message)
        elif self._path is None or self._path.exists():
            self._browser.pong += 1
        else:
            style.show_banner(self._notice, DELETED, bad=True)
            self._browser.pong = -1


class Explorer(pn.viewable.Viewer):
    """A tape on a timeline, with "why this merge", what-if and curves; made by ``tape.wb.explore()``.

    The parameters follow the user, and setting one moves the view.
    """

    cursor = param.Integer(default=0, doc="Event at the cursor.")
    time_s = param.Number(default=0.0, doc="Training time at the cursor [s]; snaps to the last event up to then.")
    selection = param.Range(default=None, doc="Selected range of training time [s], or None.")
    learner: Any = param.Selector(default=None, objects=[None], doc="Selected learner, or None.")

    def __init__(self, tape: xr.DataTree, cursor: int | None = None, out: str | Path | None = None) -> None:
        super().__init__()
        source = tape.encoding.get("source")
        path = Path(source or tape.name or "tape")
        session = _session(REPLAY, path, Path(out or RUNS))
        folder: Path | None = path
        if not source:  # a tape in memory has no folder to make what-ifs from
            session = session._replace(role="view")
            folder = None
        self._view = ReplayView(session, Recording(path, tape), being_written(path), "light")
        parts = self._view.cell_parts()
        tabs = self._view.tabs.contents.values()
        self._frame = _EmbedFrame(session, self._view.browser, parts, folder, tabs)
        self.param.cursor.bounds = 0, self._view.recording.count - 1
        self.param.learner.objects = [None, *tape.wb.learners]
        self._view.moved = self._follow_view
        self._follow_view()
        self.param.watch(self._move_view, list(self._view_state()))
        if cursor is not None:
            self.cursor = cursor

    def _view_state(self) -> dict[str, Any]:
        at = self._view.at
        return {
            "cursor": at.event,
            "time_s": self._view.recording.seconds(at.event),
            "selection": at.span_s,
            "learner": at.learner if at.learner >= 0 else None,
        }

    def _follow_view(self) -> None:
        self.param.update(**self._view_state())

    def _move_view(self, *events: Any) -> None:
        state = self._view_state()
        changed = {}
        for event in events:
            if event.new != state[event.name]:
                changed[event.name] = event.new
        address = {}
        if "time_s" in changed:
            address["event"] = self._view.recording.at_time(changed["time_s"])
        if "cursor" in changed:
            address["event"] = int(changed["cursor"])
        if "learner" in changed:
            address["learner"] = -1 if changed["learner"] is None else changed["learner"]
        if "selection" in changed:
            ends_ms = (max(0, round(time_s * 1e3)) for time_s in changed["selection"] or (0, 0))
            address["low"], address["high"] = sorted(ends_ms)
        if address:
            self._view.move(True, **address)

    def __panel__(self) -> Any:
        jupyter.ensure_scripts()
        return self._frame.layout

    def _repr_mimebundle_(self, include: Any = None, exclude: Any = None) -> Any:
        if jupyter.lacks_widgets():
            return self._without_kernel(markup.paragraph(jupyter.NEEDS_WIDGETS))
        live, metadata = jupyter.mimebundle(self.__panel__())
        return self._without_kernel(whole=False) | live, metadata

    def _without_kernel(self, above: str = "", *, whole: bool = True) -> dict[str, str]:
        """Return the timeline at the cursor, by MIME type, for viewers that cannot show the pane.

        Unless it is of the ``whole`` run, it reads no more of a long tape than the pane does.
        """
        from workbench.views.timeline_output import TimelineOutput  # loads matplotlib

        tape = self._view.recording.tape
        feed = TimelineFeed(self._view.recording)
        if whole:
            start_s, end_s = feed.span_s
        else:
            start_s, end_s = feed.view_around(self.time_s, feed.usual_width_s)
        time_s = min(max(self.time_s, start_s), end_s, feed.span_s[1])
        return TimelineOutput(tape, start_s, end_s, time_s=time_s, above=above)._repr_mimebundle_()


class Dashboard(pn.viewable.Viewer):
    """The timeline of a running run with its controls for faults and settings; made by ``run.dashboard()``."""

    learner = param.Integer(default=0, bounds=(0, None), doc="Selected learner, the target of the fault buttons.")
    status = param.Dict(default={}, doc="The latest result of ``run.status()``; empty before the first.")

    def __init__(self, run: Run) -> None:
        super().__init__()
        self._run = run
        if not run.folder.config.exists():
            self._layout = style.cell(style.banner(DELETED, bad=True))
            return
        session = _session(LIVE, run.path, run.path.parent)
        view = LiveView(session, session.site.watch(run))
        view.on_tick = lambda: self.param.update(status=view.watcher.status or {})
        view.on_choice = lambda learner: self.param.update(learner=learner)
        self.param.watch(lambda _: session.host.soon(lambda: view.choose(self.learner)), "learner")
        self._layout = _EmbedFrame(session, view.browser, view.parts(), run.path).layout
        serve_while_busy(self._layout)

    def __panel__(self) -> Any:
        jupyter.ensure_scripts()
        return self._layout

    def _repr_mimebundle_(self, include: Any = None, exclude: Any = None) -> Any:
        if jupyter.lacks_widgets():
            return {"text/html": f"{markup.paragraph(jupyter.NEEDS_WIDGETS)}{run_card(self._run)}"}
        return jupyter.mimebundle(self.__panel__())
