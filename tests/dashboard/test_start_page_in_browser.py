"""The first page in a real browser."""

import shutil
from contextlib import closing
from pathlib import Path
from typing import Any

import workbench as wb
from tests.analysis.runs import simulated
from tests.analysis.tapes import taped
from tests.dashboard.serving import Served
from tests.dashboard.tabs import Tab, activate
from tests.tapes import DEMO
from workbench.analysis.run_sets.rules_of_thumb import RULES_OF_THUMB
from workbench.tape.run_folder import FileLock, RunFolder


def test_the_first_page_offers_the_demo_a_tiny_run_and_what_goes_on(
    pages: Served, browser: Any, pictures: Path | None
) -> None:
    tab = Tab(browser)
    tab.page.goto(pages.url(pages.control))
    tab.page.get_by_role("button", name="Start").wait_for()
    assert tab.page.locator("a.question").last.bounding_box()["y"] < 300
    tab.filter_runs("demo merge=rda")
    tab.page.locator(".tabulator-row", has_text="2.480").get_by_text("90.4 %").wait_for()
    tab.picture(pictures, "start")
    tab.page.get_by_role("link", name="demo-tape", exact=True).click()
    tab.page.locator('[data-figure="validation loss"]', has_text="2.480").wait_for()
    tab.page.locator(".why", has_text="killed").wait_for()
    tab.close(pages.port)


def test_a_page_is_not_blank_before_its_scripts_arrive(pages: Served, browser: Any) -> None:
    with closing(browser.new_page()) as page:
        held = []
        page.route("**/bokeh.min.js*", lambda route: held.append(route))
        page.goto(pages.url(pages.view), wait_until="commit")
        page.locator(".wb-opening").wait_for()
        assert page.evaluate("window.Bokeh") is None
        for route in held:
            route.abort()


def test_a_stored_map_shows_its_rule_before_it_is_read_and_folds_its_seeds(pages: Served, browser: Any) -> None:
    from playwright.sync_api import expect

    tab = Tab(browser)
    page = tab.page
    received = []
    page.on("websocket", lambda socket: socket.on("framereceived", lambda frame: received.append(str(frame))))
    page.goto(pages.url(pages.view, "study", "map:merge"))
    figure = page.locator(".map figure").bounding_box()
    assert figure["y"] + figure["height"] < 900
    have_figure = ["/figcaption" in frame for frame in received if "answer map-answer" in frame]
    assert (have_figure[0], have_figure[-1]) == (False, True)
    assert page.locator(".answer").first.inner_text() == RULES_OF_THUMB["merge"].advice.replace("`", "")
    assert page.locator(".wb-opening").is_hidden()
    regime = page.get_by_label("corruption", exact=True)
    regimes = wb.example_map("merge")["corruption"].values.tolist()
    expect(regime).to_have_value(regimes[2])  # the only column in which anything beats the reference
    page.locator(".map path[data-do]").nth(5).click()  # the second of four tiles in the second column
    expect(regime).to_have_value(regimes[1])
    expect(page.locator('.map path[data-index="1"]').first).to_have_css("stroke-width", "1.5px")
    expect(page.locator('.map path[data-index="2"]').first).to_have_css("stroke-width", "0px")
    page.get_by_role("tab", name="runs", selected=False).wait_for()
    activate(page.get_by_role("tab", name="runs"))
    page.locator("table.sweep").wait_for()
    tab.close(pages.port)


def test_a_run_is_ticked_even_if_the_table_changes_during_the_click(pages: Served, browser: Any) -> None:
    tab = Tab(browser)
    page = tab.page
    page.goto(pages.url(pages.view))
    tab.filter_runs(DEMO.name)
    tab.run_row(DEMO.name).get_by_text("94.6 %").wait_for()
    checkbox = page.get_by_label(f"select {DEMO.name}", exact=True)
    checkbox.hover()
    page.mouse.down()
    checkbox.evaluate("box => box.replaceWith(box.cloneNode())")
    page.mouse.up()
    page.locator("input:checked").wait_for()
    page.get_by_role("button", name="tick none").click()
    page.locator("input:checked").wait_for(state="detached")
    page.get_by_role("button", name="tick all").click()
    assert page.locator("input:checked").get_attribute("data-name") == DEMO.name
    tab.close(pages.port)


def test_a_run_that_trains_in_virtual_time_links_to_its_tape(pages: Served, browser: Any, root: Path) -> None:
    folder = RunFolder(root / "training")
    name = f"{root.name}/training"
    taped(folder.path, simulated()[:-40])
    tab = Tab(browser)
    with FileLock(folder.journal_lock, "the journal"):  # such a run holds this lock, and has no supervisor
        tab.page.goto(pages.url(pages.view))
        tab.filter_runs(name)
        tab.run_row(name).get_by_text("running").wait_for()
        link = tab.page.get_by_role("link", name=name, exact=True)
        assert "page=replay" in link.get_attribute("href")
        link.click()
        tab.page.locator('[data-figure="goodput"]').wait_for()
        assert tab.page.locator('a[href*="page=live"]').count() == 0
    tab.close(pages.port)
    shutil.rmtree(folder.path)
