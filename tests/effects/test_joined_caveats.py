"""An effect has one attribute for each code of a caveat, and loses no text."""

import shutil
from pathlib import Path

import workbench as wb
from workbench.effects import comparison
from workbench.effects.result import Effect
from workbench.effects.stacking import stack_effects
from workbench.reporting.caveat import Caveat


def make_effect(change, tokens_text):
    attrs = {"caveat_unequal_tokens": tokens_text, "caveat_short_horizon": "short"}
    return Effect({"outcome": "finished"}, {"change": change}, attrs)


def test_texts_that_differ_under_one_code_all_stay_and_name_their_changes():
    effects = [make_effect("kill", "20 %"), make_effect("delay", "11 %"), make_effect("stall", "20 %")]
    caveats = dict(stack_effects(effects).caveats)
    assert caveats == {"unequal_tokens": "kill, stall: 20 %; delay: 11 %", "short_horizon": "short"}


def test_two_caveats_of_one_change_may_share_a_code(tmp_path, monkeypatch):
    run = shutil.copytree(Path(__file__).parents[2] / "data" / "demo-tape", tmp_path / "run")
    caveats = [Caveat("assumed_bandwidth", "learners"), Caveat("assumed_bandwidth", "syncer")]
    monkeypatch.setattr(comparison, "find_caveats", lambda *arguments: caveats)
    assert dict(wb.effect(run, without=[1], pairs=0).caveats) == {"assumed_bandwidth": "learners; syncer"}
