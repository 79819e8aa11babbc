"""A browser tab under test: its errors, its requests, its content and its screenshots."""

import re
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any

from tests.dashboard.pixels import coloured_width
from tests.engine.real_runs import until

GUARD_MS = 120_000
OWN_MARKUP = re.compile(r"<.?(a|b|p|h2|ul|li|tr|td|div|span|code|svg|button|table|details)[ >]|&(nbsp|lt|amp|#\d+);")
"""HTML of the pages that shows as text, because it was escaped once too often."""
WIDTHS = (1280, 800)
DRAWN_FROM = 0.15
"""Share of a figure's width that its lines must cross; a legend's samples or a toolbar cover less than a tenth."""
FIGURES = '[...Bokeh.index.query(one => one.model.type === "Figure")].map(one => one.model)'
"""Figures that are shown now: documents know of those before them for a while."""
WEBGL_FIGURES = f"""() => !window.Bokeh ? []
    : {FIGURES}.filter(figure => figure.output_backend === "webgl").map(figure => figure.title?.text)"""
FRESH = """try { if (!sessionStorage.begun) { sessionStorage.begun = 1; localStorage.clear(); } } catch { }"""
"""Makes a tab forget what others chose. All share one context, which loads and compiles the pages' scripts once."""
HOLD_SCRIPTS = """if (sessionStorage.hold && !window.release) {
    const released = new Promise(resolve => { window.release = resolve; });
    let shim;
    const held = (...asked) => { window.isHeld = true; return released.then(() => shim(...asked)); };
    Object.defineProperty(window, "importShim", {
        get: () => shim && Object.assign(held, shim),
        set: value => { shim = value; },
    });
}"""
"""Keeps the components' scripts from loading: Bokeh has made views by then, and has drawn none."""
THREE_FRAMES = """async () => { for (let frame = 0; frame < 3; frame++) await new Promise(requestAnimationFrame); }"""
"""Figures and tables are drawn anew in the frames after their size has changed."""
AFTER_REVEAL = "() => new Promise(resolve => setTimeout(resolve, 100))"
"""A page scrolls to an opened tab from a timer of this length, and timers fire in order."""
CHROMIUM = ("chromium", "chromium-browser", "google-chrome")
ARGUMENTS = [
    "--no-sandbox",
    "--disable-quic",
    "--no-first-run",
    "--disable-background-networking",
    "--disable-component-update",
    "--disable-sync",
]
"""Flags that keep the browser off the network. None changes how it draws: users have WebGL, so the tests have it."""


def until_equal(read: Callable[[], Any], expected: Any, what: Any) -> None:
    """Wait until ``read`` returns a value; a failure shows the last one that it returned."""
    end = time.monotonic() + GUARD_MS / 1e3
    while (value := read()) != expected:
        assert time.monotonic() < end, (what, value)
        time.sleep(0.05)


def activate(control: Any) -> None:
    """Use a link or a button by keyboard, on a page that is still filling: a click is lost if its target moves."""
    control.wait_for()
    control.press("Enter")


def load_layout(page: Any, text: str) -> None:
    """Choose a layout file through the list of commands."""
    page.keyboard.press("Control+k")
    page.get_by_role("combobox", name="command").fill("load a layout from a file")
    with page.expect_file_chooser() as chooser:
        page.get_by_role("option", name="load a layout from a file", exact=True).click()
    chooser.value.set_files({"name": "layout.json", "mimeType": "application/json", "buffer": text.encode()})


class Tab:
    """A tab that keeps its errors and the addresses that it requested.

    Parameters
    ----------
    browser : playwright Browser
    options
        Of the browser's context, for example ``color_scheme="dark"``.
    """

    def __init__(self, browser: Any, **options: Any) -> None:
        context = browser.new_context(**options) if options or not browser.contexts else browser.contexts[0]
        self._own = context if options else None
        self.page = context.new_page()
        self.page.add_init_script(FRESH)
        self.page.set_viewport_size({"width": WIDTHS[0], "height": 900})
        self.page.set_default_timeout(GUARD_MS)
        self.errors: list[str] = []
        self.asked: set[str] = set()
        self.page.on("console", lambda message: self.errors.append(message.text) if message.type == "error" else None)
        self.page.on("pageerror", lambda error: self.errors.append(f"{error} {error.stack}"))
        self.page.on("request", lambda request: self.asked.add(request.url))
        self.page.on("websocket", lambda socket: self.asked.add(socket.url))

    def strangers(self, port: int) -> list[str]:
        """Return the addresses that the page requested from other servers."""
        ours = (f"http://localhost:{port}/", f"ws://localhost:{port}/", "data:", "blob:", "file:")
        return [url for url in self.asked if not url.startswith(ours)]

    @contextmanager
    def loading_slowly(self, url: str, until_model: str) -> Iterator[None]:
        """Open a page, and let it be drawn only when the server's changes have made a condition on a ``model`` true."""
        self.page.add_init_script(HOLD_SCRIPTS)
        self.page.evaluate("sessionStorage.hold = 1")
        self.page.goto(url)
        self.page.wait_for_function("window.isHeld")
        yield
        self.page.wait_for_function(f"[...Bokeh.documents[0].all_models].some(model => {until_model})", polling=200)
        self.page.evaluate("delete sessionStorage.hold; window.release()")

    def cell(self, learner: int, *states: str) -> Any:
        """Wait for a learner's cell to be in one of some states."""
        places = ", ".join(f'.cell[data-learner="{learner}"][data-state="{state}"]' for state in states)
        return self.page.wait_for_selector(places)

    def at(self, event: int) -> None:
        """Wait for the cursor of a tape to stand at an event, and for everything to show that."""
        self.page.locator(f'.tl[data-event="{event}"]').wait_for()
        self.page.locator(".run-heading .state").wait_for()  # what arrives above the timeline would move it
        if self.page.locator('[data-name="events"][aria-selected="true"]').count():
            self.page.locator(f'.row.at[data-event="{event}"]').wait_for()
            self.page.get_by_text("events happened before it").wait_for()

    def open_tab(self, name: str) -> None:
        """Open one of the tabs below a timeline."""
        self.page.get_by_role("tab", name=name).click()
        self.page.get_by_role("tab", name=name, selected=True).wait_for()
        self.page.evaluate(AFTER_REVEAL)

    def field(self, label: str, value: str) -> None:
        """Wait for a field to show a value."""
        field = self.page.get_by_label(label, exact=True)
        until(lambda: field.input_value() == value, f"{label} shows {value}")

    def drawn(self, title: str) -> None:
        """Wait for the figure with this title to show its lines on the screen."""
        from playwright.sync_api import Error

        def has_lines() -> bool:
            frame = self.page.get_by_role("img", name=f"figure: {title}").element_handle()
            try:
                return coloured_width(frame.screenshot()) > DRAWN_FROM
            except Error:
                if frame.evaluate("frame => frame.isConnected"):
                    raise
                return False  # a newer figure has taken its place, as each run of a sweep brings one

        until(has_lines, f"{title} has lines")

    def run_row(self, name: str) -> Any:
        """Return a row of the table of runs."""
        return self.page.locator(".tabulator-row", has=self.page.get_by_role("link", name=name, exact=True))

    def filter_runs(self, query: str) -> None:
        """Type a filter that one run passes, and wait for the table to shrink to it."""
        self.page.get_by_label("filter the runs").fill(query)
        self.page.locator(".count", has_text=re.compile("^1 of")).wait_for()
        self.page.locator(".tabulator-row").nth(1).wait_for(state="detached")
        self.page.evaluate(THREE_FRAMES)

    def tick(self, name: str) -> None:
        """Filter the table for a run, and select it."""
        self.filter_runs(name)
        self.run_row(name).get_by_role("checkbox").click()
        self.run_row(name).locator("input:checked").wait_for()

    def command(self, text: str) -> None:
        """Type a command, or a place of a tape."""
        self.page.keyboard.press("Control+k")
        self.page.get_by_role("combobox", name="command").fill(text)
        self.page.keyboard.press("Enter")
        self.page.get_by_role("dialog", name="Commands").wait_for(state="detached")

    @property
    def event(self) -> int:
        """Event under the cursor."""
        return int(self.page.locator('.tl[data-event]:not([data-event=""])').get_attribute("data-event"))

    def picture(self, folder: Path | None, name: str) -> None:
        """Let it be narrow; keep what it looks like, wide and narrow, if there is a folder."""
        for width in WIDTHS if folder is not None else WIDTHS[-1:]:
            self.page.set_viewport_size({"width": width, "height": 900})
            if folder is not None:
                self.page.wait_for_timeout(500)
                self.page.screenshot(path=folder / f"{name}-{width}.png", full_page=True)
        self.page.wait_for_function(f"() => document.documentElement.scrollWidth <= {WIDTHS[-1]}")
        self.page.set_viewport_size({"width": WIDTHS[0], "height": 900})
        self.page.evaluate(THREE_FRAMES)

    def close(self, port: int) -> None:
        """Close it; it asked nobody but the server, and nothing went wrong in it."""
        overescaped = self.page.get_by_text(OWN_MARKUP).all_inner_texts()
        webgl_figures = self.page.evaluate(WEBGL_FIGURES)
        self.page.close()
        if self._own is not None:
            self._own.close()
        assert overescaped == []
        assert webgl_figures == []
        assert self.strangers(port) == [], self.strangers(port)  # first, since a failed request's error has no address
        assert self.errors == [], self.errors
