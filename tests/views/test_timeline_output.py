"""The timeline as the output of a cell: its data, its picture and its size."""

import base64
import io
import json
import re

import numpy as np
import pytest
from PIL import Image, ImageColor

import workbench as wb
from tests.analysis.runs import simulated
from tests.analysis.tapes import taped
from tests.tapes import DEMO
from workbench.dashboard.folders import DEMO as EXAMPLE
from workbench.errors import ConfigError
from workbench.views import jupyter, timeline_output
from workbench.views.palette import LIGHT
from workbench.views.timeline.picture import PURPLE, timeline_png


@pytest.fixture(scope="module")
def tape():
    return wb.open_tape(DEMO)


def state_of(bundle):
    return json.loads(re.search(r'application/json">(.*?)</script>', bundle["text/html"])[1])


def test_the_picture_has_a_lane_in_each_learners_colour_and_a_gap_for_the_kill(tape):
    bundle = tape.wb._repr_mimebundle_()
    state = state_of(bundle)
    kill = state["data"]["faults"][0]
    end_s = state["data"]["window"][1]
    worst = state["data"]["faults"][int(tape.wb.fault_costs()["merges_missed"].values.argmax())]
    assert worst["start"] < state["cursor_s"] < worst["back"]
    with Image.open(io.BytesIO(base64.b64decode(bundle["image/png"]))) as image:
        tracks = np.asarray(image.convert("RGB"), int)[:, 110:760]
    lanes = [np.abs(tracks - ImageColor.getrgb(colour)).max(-1) < 15 for colour in LIGHT.lines[:4]]
    assert (np.diff([lane.sum(1).argmax() for lane in lanes]) > 20).all()
    down = slice(*(round(650 * kill[end] / end_s) for end in ("start", "end")))
    assert [lane[:, down].any(0).mean() > 0.1 for lane in lanes] == [True, False, True, True]


def test_long_answers_stay_within_the_picture():
    data = state_of(wb.open_tape(EXAMPLE).wb.show()._repr_mimebundle_())["data"]
    for effect in data["effects"]:
        effect["summary"] = "gained 0.0029 ± 0.0004 until the next intervention"
    with Image.open(io.BytesIO(timeline_png(data, 22))) as image:
        column = np.asarray(image.convert("L"))[:, 780:]
    assert min(column[:, -4:].min(), column[-4:].min()) > 240


def test_the_picture_draws_the_effect_of_the_fault_at_the_cursor():
    bundle = wb.open_tape(EXAMPLE).wb.show(time_s=22)._repr_mimebundle_()
    data = state_of(bundle)["data"]
    (cut,) = (effect["band"] for effect in data["effects"] if effect["incident"].startswith("cut"))
    with Image.open(io.BytesIO(base64.b64decode(bundle["image/png"]))) as image:
        tracks = np.asarray(image.convert("RGB"), int)[:, 110:760]
    rows, columns = np.nonzero(np.abs(tracks - ImageColor.getrgb(PURPLE)).max(-1) < 15)
    time_s = columns / 650 * data["window"][1]
    assert (time_s.min(), time_s.max()) == pytest.approx((cut["t"][0], cut["t"][-1]), abs=0.3)
    assert np.corrcoef(-rows, np.interp(time_s, cut["t"], cut["mean"]))[0, 1] > 0.95


def test_data_that_do_not_fit_are_thinned_and_the_cursor_keeps_its_reasons(tape, monkeypatch):
    monkeypatch.setattr(timeline_output, "DATA_BYTES_MAX", 36_000)
    bundle = tape.wb.show(time_s=float(tape["merges"]["time_s"][16]))._repr_mimebundle_()
    data = state_of(bundle)["data"]
    assert len(json.dumps(data, separators=(",", ":"))) < 36_000 and "tape.wb.show(" in bundle["text/html"]
    assert data["merges"]["why"][data["merges"]["number"].index(16)]["lines"][0]["learners"] == [1]


def test_the_rest_of_an_output_leaves_room_for_the_most_data(tape):
    assert len(json.dumps(tape.wb._repr_mimebundle_())) + timeline_output.DATA_BYTES_MAX < 1_000_000


def test_a_run_without_merges_is_shown(tmp_path):
    tape = taped(tmp_path / "<img src=x>", simulated()[:12])
    bundle = tape.wb._repr_mimebundle_()
    assert state_of(bundle)["data"]["merges"]["t"] == [] and "<img src=x>" not in bundle["text/html"]


@pytest.mark.parametrize(
    "options", [{"start_s": 5, "end_s": 2}, {"start_s": 1e6}, {"end_s": "5"}, {"time_s": np.nan}, {"time_s": 700}]
)
def test_a_part_or_a_cursor_outside_the_run_is_refused(tape, options):
    with pytest.raises(ConfigError):
        tape.wb.show(**options)


def test_in_vs_code_without_its_package_the_explorer_shows_this_output(tape, monkeypatch):
    monkeypatch.setenv("VSCODE_PID", "1")
    monkeypatch.setattr(jupyter, "find_spec", lambda name: None)
    explorer = tape.wb.explore(700)
    bundle = explorer._repr_mimebundle_()
    assert state_of(bundle)["cursor_s"] == pytest.approx(explorer.time_s, abs=1e-6)
    assert "jupyter_bokeh" in bundle["text/html"]
