"""Fork from the cursor and the comparison, in a real browser."""

import re
import shutil
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import numpy as np
import pytest

from tests.dashboard.axe import assert_accessible
from tests.dashboard.serving import Served
from tests.dashboard.tabs import BROKEN, Tab, activate, until_equal
from tests.engine.real_runs import tiny
from tests.tapes import DEMO
from workbench.analysis.compare.comparison import compare
from workbench.dashboard.components.widgets import script
from workbench.dashboard.replay.recording import Recording
from workbench.protocol.records import Kind
from workbench.tape import open_tape
from workbench.views.cards import named_finding
from workbench.virtual.train import train_virtual

pytestmark = pytest.mark.slow

FORK_GUARD_MS = 240_000
"""A fork imports JAX and trains, at the priority of batch work."""


@pytest.mark.timeout(600)
def test_a_fork_from_the_cursor_is_laid_beside_its_parent(
    pages: Served, browser: Any, root: Path, pictures: Path | None
) -> None:
    parent = root / "parent"
    fork = root / "parent-fork-1"
    train_virtual(tiny(4, 30, quorum=2, grace="none", eval_every=10), parent)
    tab = Tab(browser)
    page = tab.page
    opened = np.flatnonzero(open_tape(parent)["events"].dataset["kind"].values == int(Kind.ROUND_OPENED))
    event = int(opened[-12])
    page.goto(pages.url(pages.control, "replay", f"{root.name}/{parent.name}", event, tab="what-if"))
    tab.at(event)
    page.get_by_label("change", exact=True).select_option("quorum")
    page.get_by_role("textbox", name="to", exact=True).fill("4")
    page.get_by_role("textbox", name="to", exact=True).press("Tab")
    page.get_by_role("button", name="save as a run").click()
    page.get_by_role("cell", name="quorum = 4", exact=True).wait_for()
    page.get_by_role("link", name="Compare with the run").click(timeout=FORK_GUARD_MS)
    page.get_by_text("the validation loss ends").wait_for()
    comparison = compare(open_tape(parent), open_tape(fork))
    assert comparison.divergences[1] is not None
    tab.drawn("Validation loss")
    curves = page.get_by_role("img", name="figure: Validation loss").bounding_box()
    assert curves["x"] < 100 and curves["y"] + curves["height"] < 900
    assert page.get_by_role("tab", selected=True).count() == 0
    tab.open_tab("runs")
    page.locator("table.story b").first.wait_for()
    labels = tuple(page.locator("table.story b").all_inner_texts())
    story = page.locator("table.story").inner_text()
    assert comparison.divergences[1].text(labels) in story and "recorded 100%" in story
    assert re.search(r"✓ recorded \d+% ≈ re-simulated \d+%", story)
    tab.open_tab("settings that differ")
    settings = page.get_by_role("region", name="settings that differ")
    quorum = settings.get_by_role("row").nth(1).inner_text().split("\t")
    assert quorum[:2] == ["quorum", "2"] and re.fullmatch(r"2 → 4 at step \d+", quorum[2]), quorum
    tab.open_tab("final metrics")
    merges = page.get_by_role("row", name=re.compile(r"^merges\b")).inner_text()
    assert ("the same" in merges) == (comparison.differences["merges"][1] == 0)
    _assert_linked(tab, parent, fork)
    tab.drawn("Validation loss")
    tab.open_tab("training curves")
    tab.drawn("Throughput")
    page.get_by_text("The initial drop in loss").wait_for()
    assert page.get_by_role("img", name="figure: Tokens saved").count() == len(named_finding(comparison).tokens_saved)
    assert page.locator("table.result").evaluate("table => table.getBoundingClientRect().bottom + scrollY") < 900
    assert_accessible(tab, "compare", pictures)
    tab.picture(pictures, "compare")
    activate(page.get_by_role("tab", name="runs"))
    activate(page.get_by_role("link", name=f"in {labels[1]}"))  # the figures above it follow the theme
    tab.at(int(comparison.divergences[1].other_event or 0))
    tab.close(pages.port)


def _assert_linked(tab: Tab, parent: Path, fork: Path) -> None:
    """Open an address with a place: each run's link leads to its own event of that place."""
    page = tab.page
    page.goto(f"{page.url}&at=300")
    for axis, words in (("wall", "wall time"), ("tokens", "tokens processed")):
        page.get_by_label("plot against").select_option(words)
        page.wait_for_url(f"**axis={axis}**")
        lines = [Recording(path).timeline(axis) for path in (parent, fork)]
        low = min(line.low for line in lines)
        high = max(line.high for line in lines)
        for path, line in zip((parent, fork), lines, strict=True):
            event = int(np.searchsorted(line.until, low + 0.3 * (high - low), "right")) - 1
            page.locator(f'.where a[href$="{path.name}&event={event}"]').wait_for()


def test_a_question_that_no_tape_can_answer_is_refused_in_a_sentence(pages: Served, browser: Any) -> None:
    tab = Tab(browser)
    page = tab.page
    page.goto(pages.url(pages.control, "replay", DEMO.name, 700, tab="what-if"))
    tab.at(700)
    page.get_by_label("change", exact=True).select_option("quorum")
    page.get_by_role("textbox", name="to", exact=True).fill("many")
    page.get_by_role("textbox", name="to", exact=True).press("Tab")
    page.locator("#field-to-note", has_text="quorum = 'many'").wait_for()
    assert page.get_by_role("button", name="compute", exact=True).is_disabled()
    page.get_by_label("change", exact=True).select_option("grace")
    page.locator("#field-to-note", has_text="quorum").wait_for(state="detached")
    page.get_by_placeholder("now ").wait_for()
    tab.close(pages.port)


@pytest.fixture
def form_page(browser: Any) -> Iterator[Any]:
    """A page with a form and no server: ``heard.fields()`` redraws the form, and ``sent`` holds its messages."""
    page = browser.new_page()
    made = """
        const heard = {}, sent = [], fields = [{ key: "to" }];
        const model = {
          fields, values: { to: "" }, problems: {}, notes: {}, action: "compute", more: "",
          on: (name, call) => { heard[name] = call; }, send_msg: data => sent.push(data),
        };
        render({ model, el: document.body });
        Object.assign(window, { heard, sent });
    """
    page.set_content(f'<body><script type="module">{script("make", "fields")}{made}</script></body>')
    yield page
    page.close()


def test_input_typed_during_a_redraw_of_the_form_is_sent(form_page: Any) -> None:
    form_page.get_by_role("textbox", name="to", exact=True).fill("many")  # a pause between keys would send a part
    form_page.evaluate("heard.fields()")
    form_page.wait_for_function("sent.length > 0")
    assert form_page.evaluate("sent") == [{"values": {"to": "many"}}]


def test_a_click_during_a_redraw_of_the_form_submits_it(form_page: Any) -> None:
    form_page.get_by_role("button", name="compute").hover()
    form_page.mouse.down()
    form_page.evaluate("heard.fields()")
    form_page.mouse.up()
    assert form_page.evaluate("sent") == [{"values": {"to": ""}, "go": True}]


def test_runs_are_chosen_from_a_list_and_one_that_is_gone_is_reported(pages: Served, browser: Any, root: Path) -> None:
    tab = Tab(browser)
    page = tab.page
    page.goto(pages.url(pages.view, "compare", DEMO.name))
    tab.run_row(DEMO.name).locator("input:checked").wait_for()
    assert page.get_by_role("button", name="delete").count() == 0
    page.goto(pages.url(pages.view, "compare", DEMO.name, others=("runs/gone",)))
    page.locator(".banner.bad", has_text="there is no run 'runs/gone'").wait_for()
    copies = [f"copy-{number}-of-a-tape-with-a-long-name" for number in range(6)]
    for copy in copies:
        shutil.copytree(DEMO, root / copy)
    others = tuple(f"{root.name}/{copy}" for copy in copies)
    page.goto(pages.url(pages.view, "compare", DEMO.name, others=others))
    tab.drawn("Validation loss")
    for name in ("final metrics", "staleness", "runs"):
        activate(page.get_by_role("tab", name=name))
        page.get_by_role("region", name=name).wait_for()
        for width in (1280, 800, 400):
            page.set_viewport_size({"width": width, "height": 900})
            page.wait_for_function(f"() => document.documentElement.scrollWidth <= {width}")  # figures follow
            until_equal(lambda: page.evaluate(BROKEN), [], (name, width))
    assert page.locator("table.story b").count() == 1 + len(others)
    page.set_viewport_size({"width": 1280, "height": 900})
    page.goto(pages.url(pages.view))
    for name in others[:2]:
        tab.tick(name)
    page.get_by_role("button", name=f"{others[1]}: use as").click()  # it becomes the reference
    page.get_by_role("button", name=f"{others[1]}: use as", pressed=True).wait_for()
    page.get_by_role("button", name="compare 2", exact=True).click()
    page.locator("h1", has_text=re.compile(f"{copies[0]}.*{copies[1]}")).wait_for()
    assert f"run={others[1].replace('/', '%2F')}&" in page.url
    tab.close(pages.port)
