"""The pixels of an effect's band against `wb.effect`, under ``panel serve``."""

import re

import numpy as np
import pytest

import workbench as wb
from tests.dashboard.serving import panel_served
from tests.dashboard.tabs import THREE_FRAMES, Tab, activate
from tests.dashboard.timelines import GUTTER, RIGHT, DrawnTimeline
from tests.engine.real_runs import tiny
from tests.replay.runs import SECOND, live, tape_of
from workbench.analysis.statistics import mean_interval
from workbench.effects.wording import summarize_cost
from workbench.faults.kinds import Fault
from workbench.views.palette import QUIET
from workbench.views.timeline import timeline_data

pytestmark = pytest.mark.timeout(900)
EFFECT_ROWS = slice(152, 250)
"""Rows of the track below its key."""
ANSWER_MS = 400_000


@pytest.fixture(scope="module")
def runs(tmp_path_factory):
    return tmp_path_factory.mktemp("asked")


@pytest.fixture(scope="module")
def visit(browser, runs):
    """A function that opens a page of a run with the control token."""
    tab = Tab(browser)
    tab.page.set_viewport_size({"width": 1440, "height": 900})
    with panel_served(runs, "--warm") as (port, log):
        (link,) = re.findall(r"with controls: +\S+(token=\S+)", log.read_text())

        def open_page(page, run):
            tab.page.goto(f"http://localhost:{port}/dashboard?{link}&page={page}&run={runs.name}/{run.name}")
            return tab.page

        yield open_page
        tab.close(port)


def choose(page, subject):
    """Open the row of a fault or a change, and return it."""
    page.get_by_role("button", name="show all").click()
    row = page.locator(".tl-interventions li", has_text=subject["name"])
    row.locator(".tl-choose").click()
    page.evaluate(THREE_FRAMES)
    return row


def ask(page, row, pictures, name):
    activate(row.get_by_role("button", name="What if not?"))
    page.locator("li[data-open=true]").wait_for()
    if pictures is not None:
        page.locator(".tl-progress", has_text=re.compile("pair [345]")).wait_for(timeout=ANSWER_MS)
        page.screenshot(path=pictures / f"{name}-computing.png")
    page.locator("li[data-open=true]").wait_for(state="detached", timeout=ANSWER_MS)
    assert row.locator(".tl-progress").text_content() == ""
    if pictures is not None:
        page.screenshot(path=pictures / f"{name}.png")


def assert_band_shows(page, run, effect):
    """Assert that the drawn band is the effect's interval at the recorded times."""
    assert effect.sizes["pair"] == 5
    assert page.locator(".tl-finding").text_content().endswith(effect.finding.claim.partition(") ")[2])
    assert page.locator(".tl-result td").nth(2).text_content() == effect.finding.table.rows[0].difference_text
    drawn = DrawnTimeline(page)
    zero = drawn.mask(QUIET["light"])[EFFECT_ROWS, GUTTER:-RIGHT].sum(1).argmax()
    red, green, blue = drawn.rgb[EFFECT_ROWS].transpose(2, 0, 1)
    is_band = (blue - green > 22) & (red - green > 5)
    columns = [drawn.x(time_s) for time_s in wb.open_tape(run)["merges"]["time_s"].values[effect["merge"].values - 1]]
    intervals = np.array([mean_interval(costs)[1:] for costs in -effect["loss_difference"].values.T])
    # The cursor and dashed lines cover single columns, and a dot ends the mean.
    inside = [column for column in range(columns[0] + 2, columns[-1] - 4) if is_band[:, column].any()]
    assert len(inside) > 0.8 * (columns[-1] - columns[0]) > 30
    heights = np.array([zero - np.flatnonzero(is_band[:, column])[[-1, 0]] for column in inside])
    expected = np.stack([np.interp(inside, columns, edge) for edge in intervals.T], 1)
    pixels_per_nat = (heights * expected).sum() / (expected**2).sum()
    assert pixels_per_nat * abs(intervals).max() > 35, "a cost points upwards, and fills the track"
    assert np.quantile(abs(heights - pixels_per_nat * expected), 0.8) < 3


def test_a_replay_draws_what_a_kill_costs(visit, runs, pictures):
    run = runs / "recorded"
    checkpoints = runs / ".files" / "snapshots"
    kill = Fault("kill", 2 * SECOND, learner=3, for_ns=2 * SECOND)
    tape_of(live(tiny(4, 24, eval_every=4), [kill], [(3.03, {"merge": "mean"})], checkpoints), run)
    if checkpoints.exists():
        checkpoints.rename(run / "snapshots")
    page = visit("replay", run)
    (subject,) = timeline_data(wb.open_tape(run), explained=0)["faults"]
    page.locator(".run-heading", has_text="merge = mean").wait_for()
    row = choose(page, subject)
    ask(page, row, pictures, "kill")
    effect = wb.effect(run, without="kill", while_it_lasted=True, pairs=0)
    assert row.locator(".tl-cost").inner_text() == summarize_cost(effect)
    assert_band_shows(page, run, effect)
    (stored,) = timeline_data(wb.open_tape(run), explained=0)["effects"]
    page.goto(wb.views.share(run, runs / "shared.html").as_uri())
    choose(page, subject)
    page.locator(".tl-finding", has_text=stored["sentence"]).wait_for()
    assert_band_shows(page, run, effect)
