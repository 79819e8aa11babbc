"""The shipped scenes are those of the shipped tape; after a change, run ``python data/make_scenes.py``."""

import json

import numpy as np
import pytest

import workbench as wb
from workbench.analysis.reports import overview
from workbench.dashboard.folders import DEMO
from workbench.views.sharing.scenes import SCENES, read_scenes
from workbench.views.timeline.effects import read_effect_tracks


@pytest.fixture(scope="module")
def tape():
    return wb.open_tape(DEMO)


@pytest.fixture(scope="module")
def scenes():
    return {scene["name"]: scene for scene in read_scenes()}


def test_the_scenes_show_the_demo_tape(tape, scenes):
    assert list(scenes) == ["Healthy", "Kill", "Straggler", "Grace window", "Stale work"]
    assert json.loads(SCENES.read_text(encoding="utf-8"))["run_id"] == tape.attrs["run_id"]
    included = tape["merges"]["included"].values == 1
    for scene in scenes.values():
        merges = scene["data"]["merges"]
        start_s, end_s = scene["data"]["window"]
        rows = np.searchsorted(tape["merges"]["event"].values, merges["event"])
        assert merges["count"] == included[rows].sum(1).tolist()
        assert start_s <= scene["cursor_s"] <= end_s and 3 < (end_s - start_s) / scene["speed"] < 20
    assert [len(scene["what_ifs"]) for scene in scenes.values()] == [0, 0, 1, 1, 1]
    assert [len(scene["data"]["effects"]) for scene in scenes.values()] == [0, 1, 1, 1, 1]
    assert scenes["Kill"]["data"]["effects"][0] in read_effect_tracks(tape), "run data/make_scenes.py"


def test_the_numbers_agree_with_the_analyses_of_the_tape(tape, scenes):
    faults = {row["kind"]: row for row in overview(tape)["faults"]}
    kill, slow, stale = (scenes[name]["numbers"] for name in ("Kill", "Straggler", "Stale work"))
    assert (kill["learner"], kill["missed"]) == (faults["kill"]["learner"], faults["kill"]["merges_missed"])
    assert (slow["learner"], slow["for_s"]) == (faults["slow"]["learner"], pytest.approx(faults["slow"]["for_s"]))
    assert stale["learner"] == faults["delay"]["learner"]
    assert 1 <= stale["staleness"] <= tape.wb.staleness()["versions"].max()
