"""The timeline without Python: a file on disk, with the network off. Lines and lanes are checked by their pixels."""

import numpy as np
import pytest

import workbench as wb
from tests.analysis.runs import CONFIG, SECOND, simulated
from tests.analysis.tapes import taped
from tests.dashboard.tabs import THREE_FRAMES, Tab
from tests.dashboard.timelines import COUNT_ROWS, GUTTER, LANES_TOP, LOSS_ROWS, DrawnTimeline, cursor_s, drag
from tests.engine.real_runs import until
from tests.tapes import DEMO
from workbench.faults.kinds import Fault
from workbench.views.palette import DARK, LIGHT
from workbench.views.timeline import timeline_data, timeline_page, what_if_line
from workbench.views.timeline.embedding import FAULT, WHAT_IF

MARKUP = "<img src=x class=injected>"
DURING_KILL = 16
DURING_CUT = 58


@pytest.fixture(scope="module")
def tape():
    return wb.open_tape(DEMO)


@pytest.fixture(scope="module")
def data(tape):
    return timeline_data(tape)


@pytest.fixture(scope="module")
def tab(browser):
    offline = Tab(browser, offline=True)
    yield offline
    offline.close(port=0)


@pytest.fixture
def show(tab, data, tmp_path):
    """A function that opens a timeline with its cursor at a merge, and returns the page."""

    def open_file(merge, shown=data, **options):
        path = tmp_path / "timeline.html"
        text = timeline_page(shown, "run", cursor_s=shown["merges"]["t"][merge], **options)
        path.write_text(text, encoding="utf-8")
        tab.page.goto(path.as_uri())
        at_merge(tab.page, merge)
        return tab.page

    return open_file


def at_merge(page, merge):
    page.locator(f'.tl[data-merge="{merge}"]').wait_for()


def view_width_s(page):
    start_s, end_s = map(float, page.locator(".tl").get_attribute("data-view").split())
    return end_s - start_s


def test_the_line_of_the_loss_passes_through_the_evaluations_and_is_dotted_in_a_gap(show, data):
    drawn = DrawnTimeline(show(DURING_KILL))
    validation = data["validation"]
    clear = [(t, y) for t, y in zip(validation["t"], validation["y"], strict=True) if 3 < t < 38 and abs(t - 7.7) > 0.2]
    rows = [np.flatnonzero(drawn.mask(LIGHT.text)[LOSS_ROWS, drawn.x(time_s)]).mean() for time_s, _ in clear]
    losses = [loss for _, loss in clear]
    slope, offset = np.polyfit(losses, rows, 1)
    assert len(rows) > 15 and slope < -20
    assert rows == pytest.approx([slope * loss + offset for loss in losses], abs=1.5)

    validation = {"t": [0, 2, 4, 6, 36], "y": [4, 3.9, 3.8, 3.7, 3]}
    drawn = DrawnTimeline(show(DURING_KILL, data | {"validation": validation}))
    is_ink = drawn.mask(LIGHT.text, 80)[LOSS_ROWS].any(0)
    assert is_ink[drawn.x(0) : drawn.x(6)].all() and 0.1 < is_ink[drawn.x(10) : drawn.x(35)].mean() < 0.6


def test_lanes_show_steps_faults_and_the_past_and_future_of_the_cursor(show):
    drawn = DrawnTimeline(show(DURING_CUT))  # L1 was down from 5.5 to 10 s, and L3 is cut off since 24.5 s
    lanes = drawn.lanes()

    def solid(learner, start_s, end_s):
        return drawn.mask(LIGHT.lines[learner])[lanes[learner] + 14, drawn.x(start_s) : drawn.x(end_s)].mean()

    assert min(solid(learner, 1, 5) for learner in range(4)) > 0.6
    assert solid(1, 6, 9.5) == 0 and solid(0, 6, 9.5) > 0.6
    assert solid(3, 24.8, 26.5) == 0 and solid(1, 24.8, 26.5) > 0.6, "L3's steps cannot have influenced the merge"
    assert solid(1, 28, 38) == 0 and np.ptp(drawn.rgb[lanes[1] + 14, drawn.x(28) : drawn.x(38)], axis=-1).mean() > 45
    crosses = drawn.mask(FAULT["light"], 60)[lanes[1] - 20 : lanes[1] - 12].any(0)
    assert crosses[drawn.x(6) : drawn.x(10)].any() and not crosses[drawn.x(11) : drawn.x(38)].any()


def test_keys_and_dragging_move_the_cursor_and_change_why(show, data):
    page = show(DURING_KILL)
    merges = data["merges"]
    next_miss = next(number for number in range(23, 86) if merges["missing"][number])
    for keys, merge in (
        (["ArrowRight"], DURING_KILL + 1),
        (["ArrowLeft"] * 2, DURING_KILL - 1),
        (["ArrowRight"] * 7 + ["Shift+ArrowRight"], next_miss),
    ):
        for key in keys:
            page.keyboard.press(key)
        at_merge(page, merge)
        assert cursor_s(page) == merges["t"][merge]
        assert page.locator(".tl-reason").all_inner_texts() == [line["text"] for line in merges["why"][merge]["lines"]]
    drag(page, page.locator(".tl-overview"), 0.1, 0.7)
    until(lambda: cursor_s(page) == pytest.approx(0.7 * data["span"][1], abs=0.1), "the overview moves the cursor")
    merge = int(np.searchsorted(merges["t"], cursor_s(page), "right")) - 1
    assert page.locator(".why").inner_text().startswith("Without L3:")
    at_merge(page, merge)
    page.locator(".tl-tracks").click(position={"x": DrawnTimeline(page).x(merges["t"][5]) + 2, "y": 100})
    at_merge(page, 5)
    assert cursor_s(page) == merges["t"][5] and "No learner missed" in page.locator(".why").inner_text()


def test_it_zooms_plays_to_the_end_and_chooses_a_learner(show, data):
    page = show(DURING_KILL)
    whole_s = data["span"][1]
    page.get_by_role("button", name="zoom in").click()
    until(lambda: view_width_s(page) == pytest.approx(whole_s / 2, abs=0.01), "half is shown")
    page.locator(".tl-tracks").hover()
    page.keyboard.down("Control")
    page.mouse.wheel(0, -100)
    page.keyboard.up("Control")
    until(lambda: view_width_s(page) < 0.45 * whole_s, "the wheel zooms")
    page.locator(".tl-tracks").click(position={"x": 30, "y": DrawnTimeline(page).lanes()[2]})
    page.locator('.tl[data-learner="2"]').wait_for()
    page.get_by_label("speed").select_option("100×")
    page.get_by_role("button", name="play").click()
    until(lambda: cursor_s(page) == whole_s, "it has played to the end")
    page.get_by_role("button", name="play").wait_for()
    assert DrawnTimeline(page).view[1] == pytest.approx(whole_s, abs=1e-3), "the view follows the cursor"


def test_a_what_if_draws_a_second_line_with_its_caveats_as_text(show, tape):
    line = what_if_line(tape, MARKUP, f"verdict {MARKUP}", [f"caveat {MARKUP}"])
    line["validation"] = {**line["validation"], "y": [loss + 0.5 for loss in line["validation"]["y"]]}
    page = show(DURING_KILL, what_ifs=[line])
    assert page.locator(".tl-caveat").inner_text().endswith(f"caveat {MARKUP}")
    drawn = DrawnTimeline(page)
    assert min(drawn.share_of_axis(WHAT_IF["light"], rows) for rows in (LOSS_ROWS, COUNT_ROWS)) > 0.4
    late = LOSS_ROWS, slice(drawn.x(20), drawn.x(38))
    other, own = (np.nonzero(drawn.mask(colour)[late])[0].mean() for colour in (WHAT_IF["light"], LIGHT.text))
    assert other < own - 10, "a higher loss is drawn higher"
    assert page.locator(".injected").count() == 0


def test_each_intervention_has_a_row_with_its_cost_and_a_click_draws_its_band(show, data):
    faults = data["faults"]
    band = {"mean": [0, 1], "low": [0, None], "high": [0, None]}
    effects = [
        {"incident": fault["incident"], "summary": f"cost {number}", "sentence": fault["name"], "pairs": 5}
        | {"interim": "a long answer " * 40, "caveats": [], "band": band | {"t": [fault["start"], 38]}}
        for number, fault in enumerate(faults[:-1])
    ]
    page = show(DURING_KILL, data | {"effects": effects})
    assert page.locator(".tl-time").all_inner_texts() == [f"{fault['start']:.1f} s" for fault in faults]
    assert page.locator(".tl-cost").all_text_contents() == ["cost 0", "cost 1", "cost 2", "cost 3", ""]
    for row in (3, 1):
        page.locator(".tl-choose").nth(row).click()
        page.evaluate(THREE_FRAMES)
        assert (page.locator(".tl-finding").inner_text(), cursor_s(page)) == (faults[row]["name"], faults[row]["start"])
        drawn = DrawnTimeline(page)
        first = np.flatnonzero(drawn.mask(WHAT_IF["light"]).any(0))[0]
        assert first == pytest.approx(drawn.x(faults[row]["start"]), abs=4)
        assert "concurrent" not in page.locator(".tl-legend").inner_text()
        assert page.locator(".tl-interventions ol").evaluate("list => list.scrollHeight <= list.clientHeight")


def test_the_texts_of_an_effect_stay_text(show, data):
    band = {"t": [1, 9], "mean": [0, 1], "low": [0, None], "high": [0, None]}
    effect = {"incident": MARKUP, "name": MARKUP, "sentence": MARKUP, "caveats": [MARKUP], "pairs": 1, "band": band}
    page = show(DURING_KILL, data | {"effects": [effect | {"summary": MARKUP, "status": MARKUP}]})
    assert page.locator(".tl-finding").inner_text() == MARKUP
    assert page.locator(".injected, .tl-ask:visible").count() == 0


def test_the_theme_turns_without_a_new_page(show):
    page = show(DURING_KILL)
    page.emulate_media(color_scheme="dark")
    until(lambda: DrawnTimeline(page).share_of_axis(DARK.ground, LOSS_ROWS) > 0.5, "it is dark")
    until(lambda: DrawnTimeline(page).share_of_axis(DARK.text, LOSS_ROWS) > 0.9, "the loss is drawn light")
    page.emulate_media(color_scheme="light")


def test_64_learners_fold_into_a_heat_map_that_shows_a_kill(show, tmp_path, pictures):
    config = CONFIG.set(learners=64, rounds=12)
    kill = Fault("kill", SECOND, learner=40, for_ns=60 * SECOND)
    many = timeline_data(taped(tmp_path / "run", simulated((kill,), config), config), explained=12)
    page = show(11, many)
    drawn = DrawnTimeline(page)
    if pictures is not None:
        page.screenshot(path=pictures / "heat-map.png")
    assert drawn.rgb.shape[0] < 600 and page.locator(".why").inner_text().startswith("Without L40:")
    top = LANES_TOP - 32  # the loss is lower beside many lanes
    lanes = drawn.rgb[top + 1 : top + 64 * 4 : 4, drawn.x(1.2) : drawn.x(2.0)].mean(1)
    assert np.flatnonzero(lanes[:, 0] > lanes[:, 2]).tolist() == [40], "one lane is red, and the others are blue"
    assert np.ptp(drawn.rgb[top + 40 * 4 + 1, GUTTER + 20 : drawn.x(0.6)], axis=-1).mean() > 45
