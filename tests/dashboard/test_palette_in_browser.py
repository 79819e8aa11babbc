"""The palette of commands, on the demo tape in a real browser."""

from collections.abc import Iterator
from typing import Any

import pytest

from tests.dashboard.serving import Served
from tests.dashboard.tabs import Tab
from tests.tapes import DEMO
from workbench.dashboard.replay.recording import Recording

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


def test_the_width_of_the_view_stands_in_the_address(tab: Tab) -> None:
    page = tab.page
    page.keyboard.press("w")
    page.wait_for_function(r"() => /wide=19\d{3}/.test(window.location.search)")
    page.keyboard.press("f")
    page.wait_for_function("() => !window.location.search.includes('wide')")
