"""Commands, lanes and a chosen part of the run, on the demo tape in a real browser."""

from collections.abc import Iterator
from typing import Any

import pytest

from tests.dashboard.serving import Served
from tests.dashboard.tabs import BROKEN, Tab, until_equal
from tests.dashboard.timelines import DrawnTimeline, drag
from tests.engine.real_runs import until
from tests.tapes import DEMO
from workbench.dashboard.replay.recording import Recording
from workbench.tape import open_tape

pytestmark = pytest.mark.slow

START = 700


@pytest.fixture(scope="module")
def tab(pages: Served, browser: Any) -> Iterator[Tab]:
    new_tab = Tab(browser)
    new_tab.page.goto(pages.url(pages.control, "replay", DEMO.name, START))
    new_tab.at(START)
    yield new_tab
    new_tab.close(pages.port)


def test_commands_are_found_by_typing_and_do_what_their_keys_do(tab: Tab) -> None:
    page = tab.page
    page.keyboard.press("Control+k")
    palette = page.get_by_role("dialog", name="Commands")
    field = palette.get_by_role("combobox", name="command")
    field.fill("next mer")
    palette.get_by_role("option", name="next merge").first.wait_for()
    assert palette.get_by_role("option").first.inner_text().split() == ["next", "merge", "→"]
    field.press("ArrowDown")
    field.press("ArrowUp")
    assert palette.locator('[aria-selected="true"]').inner_text().startswith("next merge")
    field.press("Enter")
    merge = Recording(DEMO).step(START, "merge", forward=True)
    tab.at(merge)
    page.keyboard.press("Control+k")
    palette.wait_for()
    page.keyboard.press("Escape")
    palette.wait_for(state="detached")
    page.keyboard.press("g")
    palette.get_by_role("combobox", name="command").fill("12.5 s")
    page.keyboard.press("Enter")
    tab.at(Recording(DEMO).at_time(12.5))
    tab.command("merge 99999")
    page.locator(".banner", has_text="there is no merge 99,999").wait_for()
    tab.open_tab("what-if")
    page.get_by_role("textbox", name="to", exact=True).click()
    page.keyboard.press("Control+k")
    assert page.get_by_role("dialog").count() == 0
    command_sheet(tab)


def command_sheet(tab: Tab) -> None:
    tab.page.locator("h1").click()
    tab.command("keyboard short")
    tab.page.get_by_role("dialog", name="Keyboard shortcuts").wait_for()
    tab.page.keyboard.press("Escape")


def test_the_palette_opens_in_the_frame_in_which_another_dialog_was_closed(tab: Tab) -> None:
    page = tab.page
    page.keyboard.press("?")
    page.get_by_role("dialog", name="Keyboard shortcuts").evaluate("""dialog => {
      dialog.close();
      document.body.dispatchEvent(new KeyboardEvent("keydown", { key: "k", ctrlKey: true, bubbles: true }));
    }""")
    assert page.get_by_role("dialog", name="Commands").count() == 1
    page.keyboard.press("Escape")


def test_a_key_counts_in_the_frame_in_which_the_closed_palette_still_has_the_focus(tab: Tab) -> None:
    page = tab.page
    page.locator("h1").click()
    page.keyboard.press("Control+k")
    focused = page.get_by_role("dialog", name="Commands").evaluate("""dialog => {
      dialog.close();
      const focused = document.activeElement;
      focused.dispatchEvent(new KeyboardEvent("keydown", { key: "g", bubbles: true, cancelable: true }));
      return focused.id;
    }""")
    assert (focused, page.get_by_role("dialog", name="Commands").count()) == ("wb-command", 1)
    page.keyboard.press("Escape")


def test_lanes_are_sorted_pinned_and_hidden(tab: Tab) -> None:
    page = tab.page

    def lanes() -> list[int]:
        return list(DrawnTimeline(page).lanes())

    tab.command("hide the lane of L1")
    until(lambda: lanes() == [0, 2, 3], "L1 has no lane")
    tab.open_tab("settings")
    page.get_by_role("button", name="pin L3").click()
    until(lambda: lanes() == [3, 0, 2], "L3 stands on top")
    page.get_by_role("button", name="pin L3", pressed=True).wait_for()
    page.get_by_role("button", name="show all lanes").click()
    until(lambda: lanes() == [0, 1, 2, 3], "all are back")


def test_a_part_of_the_run_is_chosen_by_keys_and_by_dragging_and_reported_with_units(
    tab: Tab, pages: Served, browser: Any
) -> None:
    page = tab.page
    recording = Recording(DEMO)
    tab.command(f"event {START}")
    tab.at(START)
    page.keyboard.press("r")
    page.locator(".banner", has_text="press R where it ends").wait_for()
    tab.command("event 900")
    tab.at(900)
    page.keyboard.press("r")
    table = page.locator("table.range")
    table.wait_for()
    low, high = (round(float(recording.time_s[event]), 3) for event in (START, 900))
    page.get_by_role("heading", name=f"Selection: {low:.3f} to {high:.3f} s").wait_for()
    stats = open_tape(DEMO).wb.within(low, high)
    counts = dict(zip(stats["quantity"].values.tolist(), stats["count"].values.tolist(), strict=True))
    rows = {row.split("\t")[0]: row.split("\t")[1] for row in table.inner_text().splitlines()[1:]}
    assert {name: int(count.replace(",", "")) for name, count in rows.items()} == counts
    until_equal(lambda: page.evaluate(BROKEN), [], "broken words")
    assert "tokens/s" in table.inner_text() and f"low={round(low * 1e3)}" in page.url
    other = Tab(browser)
    other.page.goto(page.url)
    other.page.get_by_role("heading", name=f"Selection: {low:.3f} to {high:.3f} s").wait_for()
    other.close(pages.port)
    page.get_by_role("button", name="clear the selection").click()
    table.wait_for(state="detached")
    page.keyboard.down("Shift")
    drag(page, page.locator(".tl-tracks"), 0.3, 0.6)
    page.keyboard.up("Shift")
    table.wait_for()


def test_the_width_of_the_view_stands_in_the_address(tab: Tab) -> None:
    page = tab.page
    page.keyboard.press("w")
    page.wait_for_function(r"() => /wide=19\d{3}/.test(window.location.search)")
    page.keyboard.press("f")
    page.wait_for_function("() => !window.location.search.includes('wide')")
