"""Data of the timeline, against the tape's own tables and analyses."""

import json

import numpy as np
import pytest

import workbench as wb
from tests.analysis.runs import CONFIG, EVERY_FAULT, SECOND, simulated
from tests.analysis.tapes import taped
from tests.tapes import DEMO
from workbench.analysis import reports
from workbench.errors import ConfigError
from workbench.faults.kinds import Fault
from workbench.views.run_heading import build_heading, imported_heading
from workbench.views.timeline import merge_window, timeline_data, timeline_html, what_if_line


@pytest.fixture(scope="module")
def tape():
    return wb.open_tape(DEMO)


@pytest.fixture(scope="module")
def whole(tape):
    return timeline_data(tape)


def test_merges_hold_who_is_in_them_and_why(tape, whole):
    merges = whole["merges"]
    included = tape["merges"]["included"].values
    assert merges["number"] == list(range(86)) and whole["thinned"] == ""
    assert merges["count"] == included.sum(1).tolist()
    assert merges["missing"] == [np.flatnonzero(row == 0).tolist() for row in included]
    for number, explanation in enumerate(merges["why"]):
        assert sorted(m for line in explanation["lines"] for m in line["learners"]) == merges["missing"][number]
        assert sum(weight for _, weight, _ in explanation["taken"]) == pytest.approx(1, abs=0.003)
    assert tape.wb.why(16).missed[0].cause in merges["why"][16]["lines"][0]["text"]


def test_a_fault_lasts_until_its_learner_is_back_in_merges(whole):
    kill = whole["faults"][0]
    merges = whole["merges"]
    assert (kill["key"], kill["learner"], kill["end"] - kill["start"]) == ("kill:1", 1, pytest.approx(4.0, abs=0.01))
    back = next(t for t, absent in zip(merges["t"], merges["missing"], strict=True) if t > kill["end"] and not absent)
    assert kill["back"] == pytest.approx(back)


def test_lanes_and_losses_are_those_of_the_tables(tape, whole):
    steps = tape["steps"].dataset
    assert [len(lane["end"]) for lane in whole["lanes"]] == np.bincount(steps["learner"].values).tolist()
    assert [len(lane["merged"]) for lane in whole["lanes"]] == tape["merges"]["included"].values.sum(0).tolist()
    assert whole["validation"]["y"] == pytest.approx(tape["evals"]["loss"].values, abs=1e-4)
    assert np.mean(whole["loss"]["y"]) == pytest.approx(np.nanmean(steps["loss"].values), abs=0.01)
    assert what_if_line(tape, "same", "")["validation"] == whole["validation"]


def test_steps_of_a_learner_that_is_cut_off_are_concurrent_with_a_merge(whole):
    cut = next(fault for fault in whole["faults"] if fault["key"] == "cut:3")
    merges = whole["merges"]
    during = int(np.searchsorted(merges["t"], cut["start"] + 2))
    reach = {learner: times for learner, *times in merges["why"][during]["cone"]["reach"]}
    assert reach[3][0] <= cut["start"] and reach[3][1] >= cut["end"]
    assert reach[0][1] - reach[0][0] < 0.5


def test_staleness_is_the_highest_of_a_merge(tmp_path):
    config = CONFIG.set(max_staleness=2)
    delay = Fault("delay", SECOND, learner=1, for_ns=6 * SECOND, delay_ns=SECOND // 2)
    tape = taped(tmp_path / "run", simulated((delay,), config, drops_late_work=False), config)
    staleness = tape.wb.staleness()
    versions = staleness["versions"].values
    merge = staleness["merge"].values
    expected = [versions[merge == number].max() for number in range(tape["merges"].sizes["merge"])]
    assert timeline_data(tape, explained=0)["merges"]["staleness"] == expected and max(expected) > 0
    size = -(-len(expected) // 7)
    thin = timeline_data(tape, explained=0, merges_max=7)["merges"]
    assert thin["staleness_max"] == [max(expected[first : first + size]) for first in range(0, len(expected), size)]


def test_a_window_holds_its_part_and_explains_the_merges_near_the_cursor(tape, whole):
    start_s, end_s = merge_window(tape, 30, 40)
    part = timeline_data(tape, start_s, end_s, learners=[2, 0], explained=3, around_s=whole["merges"]["t"][35])
    merges = part["merges"]
    assert {*range(30, 41)} <= {*merges["number"]} <= {*range(26, 42)}
    assert [number for number, why in zip(merges["number"], merges["why"], strict=True) if why] == [34, 35, 36]
    assert [lane["learner"] for lane in part["lanes"]] == [2, 0]
    assert sum(not start_s <= time_s <= end_s for time_s in part["lanes"][0]["end"]) == 2
    assert (part["span"], part["overview"]) == (whole["span"], whole["overview"])
    with pytest.raises(ConfigError, match="0 to 85"):
        merge_window(tape, 30, 86)


def test_thinning_keeps_incomplete_merges_and_the_time_in_steps(tape, whole):
    thin = timeline_data(tape, merges_max=10, steps_max=100, explained=2)
    counts = whole["merges"]["count"]
    assert thin["merges"]["count"] == [min(counts[first : first + 9]) for first in range(0, 86, 9)]
    means = [np.mean(counts[first : first + 9]) for first in range(0, 86, 9)]
    assert thin["merges"]["count_mean"] == pytest.approx(means, abs=0.005)
    assert sum(why is not None for why in thin["merges"]["why"]) == 2 and "10 of 86" in thin["thinned"]
    for binned, lane in zip(thin["lanes"], whole["lanes"], strict=True):
        in_steps_s = np.sum(np.clip(lane["end"], *whole["span"]) - np.clip(lane["start"], *whole["span"]))
        assert np.mean(binned["busy"]) * whole["span"][1] == pytest.approx(in_steps_s, abs=0.05)


@pytest.mark.parametrize("events", [1, 30, None])
def test_a_tape_that_is_cut_off_anywhere_gives_valid_json(tmp_path, events):
    data = timeline_data(taped(tmp_path / "run", simulated(EVERY_FAULT)[:events]))
    assert json.loads(json.dumps(data, allow_nan=False))["span"][1] > 0
    assert (-1 in [fault["learner"] for fault in data["faults"]]) == (events is None)


def test_text_cannot_end_the_element_of_the_data(tape, whole):
    hostile = "</script><!--<b>"
    page = str(timeline_html(whole, what_ifs=[what_if_line(tape, hostile, hostile)]))
    text = page.partition('json">')[2].removesuffix("</script></div>")
    assert "<" not in text and json.loads(text)["what_ifs"][0]["name"] == hostile


def test_the_heading_has_the_figures_of_the_summary(tape, tmp_path):
    heading = build_heading(reports.overview(tape))
    summary = tape.wb.summary()
    expected = [summary["val_loss_last"], 100 * summary["goodput"], 100 * summary["merged_share"]]
    assert [float(figure.value.rstrip(" %")) for figure in heading.figures] == pytest.approx(expected, rel=1e-3)
    assert (heading.state, heading.tone) == ("finished", "") and "86 merges" in heading.sentence
    early = taped(tmp_path / "run", simulated()[:30])
    assert [build_heading(reports.overview(early, written=written)).tone for written in (False, True)] == [
        "bad",
        "live",
    ]


def test_an_import_without_syncs_has_its_losses_and_nothing_that_its_log_cannot_tell(tmp_path):
    rows = ({"step": step, "time": step, "loss": 1 / step, "val_loss": 2 / step} for step in range(1, 9))
    (tmp_path / "log.jsonl").write_text("\n".join(map(json.dumps, rows)))
    imported = wb.open_tape(wb.import_logs([tmp_path / "log.jsonl"], None, tmp_path / "run").path)
    data = json.loads(json.dumps(timeline_data(imported), allow_nan=False))
    assert data["loss"]["y"] == pytest.approx([1 / step for step in range(1, 9)], abs=1e-4)
    assert np.diff(data["validation"]["t"]) == pytest.approx(np.ones(7), abs=1e-3)
    assert data["effects"] == [] and imported_heading(reports.imported(imported)).state == "imported"
