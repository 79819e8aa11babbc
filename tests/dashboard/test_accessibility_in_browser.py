"""Accessibility in a real browser: what axe finds on the replay page, focus and keys."""

from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from tests.dashboard.axe import assert_accessible, findings
from tests.dashboard.serving import Served
from tests.dashboard.tabs import Tab
from tests.tapes import DEMO

FOCUSED = """() => {
  let at = document.activeElement;
  while (at && at.shadowRoot && at.shadowRoot.activeElement) at = at.shadowRoot.activeElement;
  if (!at || at === document.body) return null;
  const style = getComputedStyle(at);
  const seen = style.outlineStyle !== "none" && parseFloat(style.outlineWidth) > 0 || style.boxShadow !== "none";
  const box = at.getBoundingClientRect();
  const name = at.getAttribute("aria-label") || at.textContent || at.name || "";
  return { what: at.tagName + " " + name.trim().slice(0, 40),
           seen, top: box.top + window.scrollY, left: box.left };
}"""
STOPS = 32
CLICK_AND_REDRAW = """async field => {
  const host = document.createElement("div"), root = host.attachShadow({ mode: "open" });
  const draw = () => { root.innerHTML = "<button data-do='nothing'>redrawn</button>"; };
  document.body.append(host);
  draw();
  root.firstChild.focus();
  root.firstChild.click();
  draw();
  field?.focus();
  await new Promise(resolve => setTimeout(resolve, 1000));  // timers fire in order, so the page's has fired
}"""


@pytest.fixture(scope="module")
def tape(pages: Served, browser: Any) -> Iterator[Tab]:
    """The replay page, for all tests that ask something of it."""
    tab = Tab(browser)
    tab.page.goto(pages.url(pages.control, "replay", DEMO.name, 700, tab="events"))
    tab.at(700)
    tab.page.wait_for_load_state("networkidle")
    yield tab
    tab.close(pages.port)


def test_axe_finds_nothing_serious_at_the_cursor_of_a_tape(tape: Tab, pictures: Path | None) -> None:
    assert_accessible(tape, "replay", pictures)


def test_axe_finds_nothing_serious_in_what_lies_on_top(tape: Tab) -> None:
    for key in ("?", "Control+k"):
        tape.page.keyboard.press(key)
        tape.page.get_by_role("dialog").wait_for()
        assert findings(tape.page, "dialog") == [], key
        tape.page.keyboard.press("Escape")
        tape.page.get_by_role("dialog").wait_for(state="detached")


def test_a_redrawn_button_gets_the_focus_back_unless_the_user_has_moved_on(pages: Served, browser: Any) -> None:
    tab = Tab(browser)
    page = tab.page
    page.goto(pages.url(pages.view))
    tab.tick(DEMO.name)  # the page hears clicks by now
    page.get_by_label("filter the runs").evaluate(CLICK_AND_REDRAW)
    assert page.get_by_label("filter the runs").evaluate("field => field.matches(':focus')")
    page.evaluate(CLICK_AND_REDRAW)
    assert page.evaluate(FOCUSED)["what"] == "BUTTON redrawn"
    tab.close(pages.port)


def test_the_keyboard_reaches_controls_in_order_and_focus_is_seen(tape: Tab) -> None:
    tape.page.locator(".brand").click()
    stops = []
    for _ in range(STOPS):
        tape.page.keyboard.press("Tab")
        stops.append(tape.page.evaluate(FOCUSED))
    assert all(stops), stops
    unseen = [stop["what"] for stop in stops if not stop["seen"]]
    assert unseen == []
    names = [stop["what"] for stop in stops]
    wanted = ("runs", "play", "cursor", "zoom in", "What if not?", "next merge", "curves", "export")
    places = [next(i for i, name in enumerate(names) if want in name) for want in wanted]
    assert places == sorted(places), names


def test_the_key_sheet_opens_on_a_question_mark_and_keys_in_fields_are_left_alone(tape: Tab) -> None:
    page = tape.page
    page.locator("h1").click()
    page.keyboard.press("?")
    sheet = page.get_by_role("dialog", name="Keyboard shortcuts")
    sheet.get_by_text("next exclusion").wait_for()
    page.keyboard.press("ArrowRight")
    page.keyboard.press("Escape")
    sheet.wait_for(state="detached")
    assert tape.event == 700
    tape.open_tab("what-if")
    page.get_by_role("textbox", name="to", exact=True).click()
    page.keyboard.type("t n e")
    assert tape.event == 700 and page.evaluate("document.documentElement.dataset.theme") == "light"
