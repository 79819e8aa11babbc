"""The app under plain ``panel serve``, as a new user opens it."""

import re
from pathlib import Path
from typing import Any

from tests.dashboard.serving import Served, panel_served
from tests.dashboard.tabs import Tab
from tests.dashboard.timelines import assert_first_screen
from workbench.dashboard.folders import DEMO

BACKGROUND = "element => getComputedStyle(element).backgroundColor"
GROUNDS = {"light": "rgb(246, 248, 250)", "dark": "rgb(15, 18, 21)"}


def assert_a_cookie_replaces_the_token(page: Any, token: str) -> None:
    needs_control = page.get_by_role("link", name="new experiment")
    assert token not in needs_control.get_attribute("href") + page.url
    cookies = [cookie for cookie in page.context.cookies() if cookie["name"].startswith("workbench-")]
    assert {(cookie["httpOnly"], cookie["sameSite"]) for cookie in cookies} == {(True, "Lax")}
    page.reload()
    needs_control.wait_for()
    page.context.clear_cookies()  # as for somebody who is sent the address
    page.reload()
    page.locator(".badge", has_text="view only").wait_for()


def assert_the_first_page_controls_without_the_cookie(page: Any, pages: Served) -> None:
    def drop_cookie(route: Any) -> None:
        page.context.clear_cookies()
        route.continue_()

    page.route("**/bokeh.min.js*", drop_cookie)  # after the page has come, and before its socket opens
    page.goto(pages.url(pages.control))
    page.get_by_role("link", name="new experiment").wait_for()
    assert pages.control not in page.url
    assert page.context.cookies() == []


def test_the_timeline_is_on_the_first_screen_every_load_has_its_style_and_a_stop_is_announced(
    browser: Any, tmp_path: Path
) -> None:
    tab = Tab(browser)
    page = tab.page
    with panel_served(tmp_path) as (port, log):
        page.set_viewport_size({"width": 1440, "height": 900})
        page.goto(f"http://localhost:{port}/dashboard?page=replay&run={DEMO.name}&event=700")
        page.get_by_label("token").wait_for()
        ((link, token),) = re.findall(r"with controls: +(\S+token=(\S+))", log.read_text())
        assert token not in page.content()
        page.get_by_label("token").fill(token)
        page.keyboard.press("Enter")
        tab.at(700)
        assert page.locator("body").evaluate(BACKGROUND) == GROUNDS["light"]
        page.get_by_role("tab", name="export").wait_for()
        assert_first_screen(page, page, 1440)
        for scheme in ("dark", "light"):
            page.emulate_media(color_scheme=scheme)
            page.goto(link)
            page.get_by_role("link", name=DEMO.name, exact=True).wait_for()
            page.locator(f"html[data-theme={scheme}]").wait_for()
            assert page.locator("body").evaluate(BACKGROUND) == GROUNDS[scheme]
        assert_a_cookie_replaces_the_token(page, token)
        assert tab.errors == tab.strangers(port) == []
    page.get_by_text("The server is not responding").first.wait_for()
    page.close()


def test_the_refusal_with_status_403_has_a_token_field_too(pages: Served, browser: Any) -> None:
    page = Tab(browser).page
    assert page.goto(pages.url("wrong")).status == 403
    page.get_by_label("token").fill(pages.view)
    page.keyboard.press("Enter")
    page.locator(".badge", has_text="view only").wait_for()
    page.goto(pages.url(pages.control))
    assert_a_cookie_replaces_the_token(page, pages.control)
    assert_the_first_page_controls_without_the_cookie(page, pages)
    page.close()
