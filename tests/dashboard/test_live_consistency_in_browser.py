"""Faults of live dashboards that their users report, as scenarios in a real browser; each names its report.

All look at one run, through one tab of a server that the last test stops.
"""

from __future__ import annotations

import time
from collections.abc import Iterator
from contextlib import ExitStack
from pathlib import Path
from typing import Any

import pytest

from tests.dashboard.serving import Served, served
from tests.dashboard.tabs import Tab
from tests.engine.real_runs import GUARD_S, of_kind, records_of, tiny, until
from workbench.dashboard.live.spans import WINDOW_S
from workbench.engine.launch import Run, launch
from workbench.protocol.records import Kind

LEARNERS = 3
CLOSED_S = 4.0
CURVE = """() => [...Bokeh.documents[0]._all_models.values()]
  .filter(one => one.type === "ColumnDataSource" && one.data.least).flatMap(one => [...one.data.time])"""


@pytest.fixture(scope="module")
def run(root: Path) -> Iterator[Run]:
    with launch(tiny(LEARNERS, quorum=1, period=12), root / "reported") as launched:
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
    new_tab, pages = Tab(browser), server[0]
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
    tab.field("merge", "rda")
    run.set(merge="mean", grace="fixed", grace_s=0.125)
    tab.page.reload()
    for label, value in (("merge", "mean"), ("grace", "fixed"), ("grace_s", "0.125")):
        tab.field(label, value)


def test_alive_reachable_and_contributed_are_three_counts_that_the_tape_confirms(tab: Tab, run: Run) -> None:
    shown = tab.page.locator(".vital", has_text="alive / connected / merged")
    shown.get_by_text("3 / 3 / 3").wait_for()
    run.kill("L1", down_s=600.0)
    run.cut("L2", for_s=600.0)
    shown.get_by_text("2 / 1 / 1").wait_for()
    time_s = run.status()["elapsed_s"]
    records = records_of(run.path)
    merged = {
        m for r in of_kind(records, Kind.MERGED) if time_s - WINDOW_S < r.time_ns / 1e9 for m in r.detail["learners"]
    }
    ended = {r.peer for r in of_kind(records, Kind.PROCESS_ENDED)}
    # By each learner's last record: a busy machine may have made one miss its heartbeats for a while before.
    membership = {r.peer: r.kind for r in records if r.kind in (Kind.LEARNER_JOINED, Kind.LEARNER_LOST)}
    connected = list(membership.values()).count(Kind.LEARNER_JOINED)
    assert (LEARNERS - len(ended), connected, len(merged)) == (2, 1, 1)
    run.heal("L2")
    run.revive("L1")
    shown.get_by_text("3 / 3 / 3").wait_for()


def test_a_server_that_is_started_again_is_noticed_and_no_click_counts_twice(
    tab: Tab, server: tuple[Served, ExitStack], root: Path, run: Run, pictures: Path | None
) -> None:
    first, stack = server
    tab.page.get_by_label("quorum").fill("2")
    tab.page.get_by_role("button", name="apply").click()
    tab.page.locator("table.clicks").get_by_text("acts on it").wait_for()
    changes = len(of_kind(records_of(run.path), Kind.SETTING_CHANGED))
    assert tab.errors == tab.strangers(first.port) == []
    stack.close()
    gone = time.monotonic()
    tab.page.get_by_text("The server of this page does not answer").first.wait_for()
    print(f"a server that is gone is said after {time.monotonic() - gone:.1f} s")
    tab.page.evaluate("window.workbenchLeave.isOld = true")
    with served(root, first):  # the page loads itself again
        # Bokeh may reconnect first: then the notice goes, and a whole page stands there that is about to be reloaded.
        tab.page.wait_for_function("window.workbenchLeave && !window.workbenchLeave.isOld")
        tab.page.get_by_text("The server of this page does not answer").first.wait_for(state="detached")
        tab.cell(0, "training")
        tab.field("quorum", "2")
        assert len(of_kind(records_of(run.path), Kind.SETTING_CHANGED)) == changes
    with served(root, Served(first.port, "", "")):  # tokens are drawn anew
        tab.page.get_by_role("alert").get_by_text("This page's address is no longer valid").wait_for()
        assert tab.page.locator(".notyf").evaluate("one => getComputedStyle(one).display") == "none"
        assert tab.page.evaluate("document.elementFromPoint(200, 300).className") == "wb-stale"  # it veils the page
        tab.picture(pictures, "stale")
    tab.page.close()
