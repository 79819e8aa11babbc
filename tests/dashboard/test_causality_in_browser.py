"""Arrows of causes and effects on the demo tape, in a browser."""

from collections.abc import Iterator
from typing import Any

import pytest
import xarray as xr

from tests.dashboard.serving import Served
from tests.dashboard.tabs import Tab
from tests.engine.real_runs import until
from tests.tapes import DEMO
from workbench.protocol.records import EVALUATOR, SUPERVISOR
from workbench.tape import open_tape

START = 700


@pytest.fixture(scope="module")
def tape() -> xr.DataTree:
    return open_tape(DEMO)


@pytest.fixture(scope="module")
def tab(pages: Served, browser: Any) -> Iterator[Tab]:
    new_tab = Tab(browser)
    new_tab.page.goto(pages.url(pages.control, "replay", DEMO.name, START))
    new_tab.at(START)
    yield new_tab
    new_tab.close(pages.port)


def arrows(page: Any) -> int:
    """Number of arrows that the timeline draws."""
    count = "({ timeline: { state } }) => state.cone ? state.focus.cone.arrows?.length : 0"
    return page.locator(".tl").evaluate(count)


def shown(tape: xr.DataTree, depth: int) -> int:
    """Arrows whose ends both have lanes."""
    process = tape["events"].dataset["process"].values
    without = (SUPERVISOR, EVALUATOR)
    return sum(
        process[arrow.cause] not in without and process[arrow.effect] not in without
        for arrow in tape.wb.arrows(START, depth=depth)
    )


def test_arrows_are_direct_at_first_go_deeper_and_are_hidden_with_the_cone(tab: Tab, tape: xr.DataTree) -> None:
    page = tab.page
    assert 0 < shown(tape, 1) < shown(tape, 3)
    until(lambda: arrows(page) == shown(tape, 1), "direct causes and effects have arrows")
    tab.open_tab("settings")
    page.get_by_label("arrows", exact=True).select_option("3 deep")
    page.wait_for_url("**depth=3**")
    until(lambda: arrows(page) == shown(tape, 3), "those of theirs have arrows too")
    page.locator("h1").click()
    page.keyboard.press("c")
    page.wait_for_url("**depth=0**")
    until(lambda: arrows(page) == 0, "the cone is hidden")
    page.keyboard.press("c")
    until(lambda: arrows(page) == shown(tape, 1), "it is back")
