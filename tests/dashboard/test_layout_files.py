"""Layout files. The code of e38ff8f wrote the samples; 1d7b9eb, b06c32c and 9d5ad028 write the same bytes."""

import json
from pathlib import Path

import pytest

from tests.dashboard.tabs import Tab, load_layout, until_equal
from tests.dashboard.timelines import LANES
from tests.tapes import DEMO
from workbench.dashboard.layout_files import LENGTH_MAX, open_layout
from workbench.dashboard.replay.figure_updates import RUN_FIGURES
from workbench.dashboard.urls import PageAddress, address_in
from workbench.errors import ConfigError

SAMPLES = Path(__file__).parents[1] / "released" / "formats"
OF_REPLAY, OF_LIVE = ((SAMPLES / f"layout-1-{page}.json").read_text() for page in ("replay", "live"))
AT = PageAddress("replay", DEMO.name, event=700)
LOADED = AT._replace(lanes="o3.1.0.2_p2_h0", axis="tokens", show="faults", figure="goodput", tab="curves")


def edited(**fields):
    return json.dumps(json.loads(OF_REPLAY) | fields)


@pytest.mark.parametrize("text", [OF_REPLAY, "\ufeff" + OF_REPLAY.replace("\n", "\r\n")], ids=["saved", "bom-crlf"])
def test_a_layout_becomes_an_address(text):
    left_out = {"hidden panes": ["what if", "learners"], "idle times": ["collapsed"]}
    assert open_layout(text, AT, range(4), RUN_FIGURES) == (LOADED, "dark", left_out)


def test_each_page_loads_the_layout_of_the_other():
    replay = open_layout(OF_LIVE, LOADED, range(4), RUN_FIGURES)
    assert replay == (LOADED._replace(lanes="p1", figure=""), "light", {"hidden panes": ["vitals"]})
    live = open_layout(OF_REPLAY, PageAddress("live"), range(2))
    assert live.address == PageAddress("live", lanes="o1.0_h0")
    lacking = [live.left_out[kind] for kind in ("learners", "axis", "list of events", "figure")]
    assert lacking == [["L2", "L3"], ["tokens"], ["faults"], ["goodput"]]


def test_the_usual_choices_undo_others():
    text = edited(hidden=[], lanes={}, axis="wall", show="notable", figure="loss")
    assert open_layout(text, LOADED, range(4), RUN_FIGURES) == (AT._replace(tab="curves"), "dark", {})


def test_truncated_and_foreign_files_are_refused():
    truncated = [OF_REPLAY[:length] for length in range(len(OF_REPLAY.rstrip()))]
    wrong = [edited(format="workbench-layout-2"), edited(theme="<b>"), edited(lanes={"order": ["1"]})]
    for text in (*truncated, *wrong, "{}", "[]", "\ud800", '{"a":' * 10_000, OF_REPLAY + " " * LENGTH_MAX):
        with pytest.raises(ConfigError):
            open_layout(text, AT, range(4), RUN_FIGURES)


def test_the_replay_page_loads_a_file_by_the_command_of_old_releases(browser, pages, pictures):
    tab = Tab(browser)
    page = tab.page
    page.goto(pages.url(pages.view, "replay", DEMO.name, 700))
    tab.at(700)
    load_layout(page, OF_REPLAY[:100])
    page.locator(".banner.bad", has_text="layout").wait_for()
    assert page.locator(".tl").evaluate(LANES) == [0, 1, 2, 3]

    markup = "<img src=x onerror=alert(1)>"
    load_layout(page, "\ufeff" + OF_REPLAY.replace("\n", "\r\n").replace("fork", markup))
    page.locator(".banner", has_text=markup).wait_for()
    page.locator('html[data-theme="dark"]').wait_for()
    until_equal(lambda: page.locator(".tl").evaluate(LANES), [2, 3, 1], "the lanes")
    until_equal(lambda: address_in(page.url.partition("?")[2]), LOADED, "the address")
    if pictures is not None:
        page.screenshot(path=pictures / "layout.png")
    tab.close(pages.port)
