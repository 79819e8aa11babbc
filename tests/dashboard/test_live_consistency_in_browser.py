"""Faults of live dashboards that their users report, as scenarios in a real browser; each names its report.

All look at one run, through one tab of a server that the last test stops.
"""

import re
import time
from collections.abc import Iterator
from contextlib import ExitStack
from pathlib import Path
from typing import Any

import pytest

from tests.dashboard.live_page import DATA, assert_lines_are_drawn
from tests.dashboard.serving import Served, panel_served, served
from tests.dashboard.tabs import Tab, until_equal
from tests.dashboard.timelines import CONTROLS, CONTROLS_MAX
from tests.engine.real_runs import GUARD_S, NOTICES_SILENCE, of_kind, records_of, tiny, until
from workbench.engine.launch import Run, launch
from workbench.protocol.records import Kind
from workbench.tape.notes import write_note

pytestmark = pytest.mark.slow

LEARNERS = 3
CLOSED_S = 4.0
CURVE = f"() => ({DATA})().loss.t"


@pytest.fixture(scope="module")
def run(root: Path) -> Iterator[Run]:
    with launch(tiny(LEARNERS, quorum=1, sync_interval=12, **NOTICES_SILENCE), root / "reported") as launched:
        launched.wait(rounds=3, timeout_s=120)
        yield launched
        launched.stop()


@pytest.fixture(scope="module")
def server(root: Path) -> Iterator[tuple[Served, ExitStack]]:
    """A server, and what stops it."""
    with ExitStack() as stack:
        yield stack.enter_context(served(root)), stack


@pytest.fixture(scope="module")
def tab(server: tuple[Served, ExitStack], browser: Any, run: Run) -> Tab:
    new_tab = Tab(browser)
    pages = server[0]
    new_tab.page.goto(pages.url(pages.control, "live", f"{run.path.parent.name}/{run.path.name}"))
    all_train(new_tab)
    return new_tab


def all_train(tab: Tab) -> None:
    for learner in range(LEARNERS):
        tab.cell(learner, "training")


def test_a_run_goes_on_without_a_tab_and_its_curve_has_no_gap(tab: Tab, run: Run) -> None:
    address = tab.page.url
    tab.page.goto("about:blank")
    closed = run.status()
    began_s = closed["began_s"]
    until(lambda: run.status()["elapsed_s"] > closed["elapsed_s"] + CLOSED_S, "no tab has been open for a while")
    run.wait(rounds=closed["merges"] + 1, timeout_s=GUARD_S)
    again = run.status()["elapsed_s"] - began_s
    tab.page.goto(address)
    all_train(tab)
    tab.page.wait_for_function(f"({CURVE})().some(time => time > {again})")
    curve = tab.page.evaluate(CURVE)
    since_s = closed["elapsed_s"] - began_s
    part_s = (again - since_s) / 2
    for part in range(2):
        low = since_s + part * part_s
        assert any(low <= time_s <= low + part_s for time_s in curve), f"nothing between {low:.1f} and {low + part_s}"


def test_a_page_that_is_loaded_again_shows_the_settings_of_the_run(tab: Tab, run: Run) -> None:
    tab.field("merge rule", "rda")
    run.set(merge="mean", grace="fixed", grace_s=0.125)
    tab.page.reload()
    for label, value in (("merge rule", "mean"), ("grace window", "125 ms")):
        tab.field(label, value)


def test_settings_that_change_while_a_page_is_loading_are_shown(tab: Tab, run: Run) -> None:
    with tab.loading_slowly(tab.page.url, until_model="model.shown === '375 ms'"):
        run.set(merge="rda", grace="fixed", grace_s=0.375)
    for label, value in (("merge rule", "rda"), ("grace window", "375 ms")):
        tab.field(label, value)
    assert tab.errors == []


def test_the_first_screen_has_lanes_cursor_and_why_with_few_controls(browser: Any, run: Run, root: Path) -> None:
    note = "<em>does</em> a cut matter?"
    write_note(run.path, note)
    tab = Tab(browser)
    page = tab.page
    page.set_viewport_size({"width": 1440, "height": 900})
    with panel_served(root, "--warm") as (port, log):
        until(lambda: "with controls" in log.read_text(), "the links are printed")
        (token,) = re.findall(r"with controls: +\S+token=(\S+)", log.read_text())
        page.goto(f"http://localhost:{port}/dashboard?token={token}&page=live&run={root.name}/{run.path.name}")
        all_train(tab)
        page.wait_for_function(f"({CURVE})().length > 10")
        run.cut("L2", for_s=600.0)
        why = page.locator(".tl-reason", has_text="Without L2: it was partitioned")
        why.wait_for()
        page.get_by_text(note).wait_for()
        page.locator(".key-figure[data-figure='tokens merged'] .value", has_text=re.compile(r"^[1-9]")).wait_for()
        lanes, column = (page.locator(part).bounding_box() for part in (".tl-tracks", ".tl-aside"))
        assert lanes["width"] > 2 / 3 * 1440 and lanes["y"] + lanes["height"] < 900
        assert column["x"] >= lanes["x"] + lanes["width"] and column["y"] + column["height"] < 900
        controls = page.evaluate(CONTROLS)
        assert 15 < len(controls) <= CONTROLS_MAX, controls
        assert_lines_are_drawn(page, LEARNERS)
        page.set_viewport_size({"width": 1366, "height": 650})
        bottom = "node => node.getBoundingClientRect().bottom"
        until(lambda: page.locator(".tl-tracks").evaluate(bottom) <= 650, "all lanes fit a low window")
        has_share = "root => root.timeline.state.merged_shares.map(share => share > 0 && share <= 1)"
        expected = [learner != 2 for learner in range(LEARNERS)]
        until(lambda: page.locator(".tl").evaluate(has_share) == expected, "lately, all but L2 had work merged")
        page.set_viewport_size({"width": 1024, "height": 900})
        page.wait_for_function("document.documentElement.scrollWidth <= 1024")
        run.heal("L2")
        tab.close(port)


def test_a_server_that_is_started_again_is_noticed_and_no_click_counts_twice(
    tab: Tab, server: tuple[Served, ExitStack], root: Path, run: Run, pictures: Path | None
) -> None:
    first, stack = server
    all_train(tab)
    tab.open_tab("settings")
    tab.page.get_by_label("quorum").fill("2")
    tab.page.get_by_role("button", name="apply").click()
    tab.open_tab("events")
    tab.page.locator("table.clicks").get_by_text("applies it").wait_for()
    tab.page.locator(".tl-name", has_text="quorum = 2").wait_for()
    interventions = tab.page.locator(".tl-choose").all_inner_texts()
    changes = len(of_kind(records_of(run.path), Kind.SETTING_CHANGED))
    assert tab.errors == tab.strangers(first.port) == []
    stack.close()
    gone = time.monotonic()
    tab.page.get_by_text("The server is not responding").first.wait_for()
    print(f"a server that is gone is said after {time.monotonic() - gone:.1f} s")
    tab.page.evaluate("window.workbenchLeave.isOld = true")
    with served(root, first):  # the page loads itself again
        # Bokeh may reconnect first: then the notice goes, and a whole page stands there that is about to be reloaded.
        tab.page.wait_for_function("window.workbenchLeave && !window.workbenchLeave.isOld")
        tab.page.get_by_text("The server is not responding").first.wait_for(state="detached")
        tab.cell(0, "training")
        tab.open_tab("settings")
        tab.field("quorum", "2")
        until_equal(tab.page.locator(".tl-choose").all_inner_texts, interventions, "the list is as it was")
        assert len(of_kind(records_of(run.path), Kind.SETTING_CHANGED)) == changes
    with served(root, Served(first.port, "", "")):  # tokens are drawn anew
        tab.page.get_by_role("alert").get_by_text("This link is no longer valid").wait_for()
        assert tab.page.locator(".notyf").evaluate("one => getComputedStyle(one).display") == "none"
        assert tab.page.evaluate("document.elementFromPoint(200, 300).className") == "wb-stale"  # it veils the page
        tab.picture(pictures, "stale")
    tab.page.close()
