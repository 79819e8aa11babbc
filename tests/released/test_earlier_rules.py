"""Questions about a run of earlier rules have the answers of a fresh run with its settings and faults."""

import os
import shutil
from pathlib import Path

import pytest

import workbench as wb
from tests.engine.real_runs import tiny
from tests.released.make_runs import ask
from workbench.config import from_toml
from workbench.faults.plan import decode_plan, read_plan_clock
from workbench.protocol.events import SettingsRequested
from workbench.protocol.records import Kind
from workbench.protocol.rules import NEWEST
from workbench.protocol.settings import SECOND
from workbench.protocol.syncer import machine, revisions
from workbench.tape.rule_revision import list_tape_rules, read_tape_rules
from workbench.virtual import train
from workbench.virtual.resume import resume_virtual
from workbench.virtual.world import World


@pytest.fixture
def old(among_its_runs, tmp_path):
    return Path(shutil.copytree("faults", tmp_path / "old"))


@pytest.fixture
def fresh(old, tmp_path):
    header = wb.open_tape(old).attrs
    config = from_toml(header["config"])
    with pytest.MonkeyPatch.context() as patch:
        # The scenarios of the first releases count from launch, so their faults would otherwise come later.
        patch.setattr(train, "read_plan_clock", lambda facts, clock: read_plan_clock(header["faults"], clock))
        run = wb.train_virtual(config, tmp_path / "fresh", decode_plan(header["faults"], config, "virtual")).path
    assert list_fault_times(run) == list_fault_times(old)
    return run


def list_fault_times(run):
    return [record.time_ns for record in wb.open_tape(run).wb.records() if record.kind == Kind.FAULT_INJECTED]


def list_contributors(run):
    return [record.detail["learners"] for record in wb.open_tape(run).wb.records() if record.kind == Kind.MERGED]


@pytest.mark.parametrize("commit", ["8eb6303f"])
def test_both_sides_of_a_what_if_have_todays_rules(commit, old, fresh, tmp_path):
    answer = wb.what_if(old, without="kill", out=tmp_path / "answer")
    expected = wb.what_if(fresh, without="kill", out=tmp_path / "expected")
    assert answer.route == "simulate"
    assert {"other_revision"} == dict(answer.caveats).keys() - dict(expected.caveats).keys()
    for run, twin in ((answer.path, expected.path), (answer.recomputed_parent, fresh)):
        assert read_tape_rules(wb.open_tape(run)) == NEWEST
        assert list_contributors(run) == list_contributors(twin)
    assert answer.parent["val_loss_last"] == pytest.approx(expected.parent["val_loss_last"], rel=1e-6)


@pytest.mark.parametrize("commit", ["8eb6303f"])
def test_a_what_if_without_a_change_reports_no_difference(commit, old, tmp_path):
    answer = ask("what-if", str(old), "--out", str(tmp_path / "answer"))
    assert (answer["code"], answer["json"]["records_unlike"]) == (0, None)
    assert answer["json"]["calibration"]["merges"] == [24, 24]


@pytest.mark.parametrize("commit", ["8eb6303f"])
def test_a_what_if_of_todays_rules_keeps_the_schedule_and_lists_no_durations(commit, fresh, tmp_path):
    answer = ask("what-if", str(fresh), "--set", "merge=mean", "--out", str(tmp_path / "answer"))["json"]
    assert (answer["class"], answer["durations_used"], answer["durations_drawn"]) == ("arithmetic", {}, {})
    assert answer["child"]["time_s"] == answer["parent"]["time_s"]


@pytest.mark.parametrize("commit", ["8eb6303f"])
def test_the_effect_of_a_kill_is_that_on_a_fresh_run(commit, old, fresh, one_worker):
    assert read_tape_rules(wb.open_tape(old)) == 17
    effects = [wb.effect(run, without="kill", pairs=4) for run in (old, fresh)]
    assert ["other_revision" in dict(effect.caveats) for effect in effects] == [True, False]
    for effect, other in (effects, effects[::-1]):
        _, low, high = other.interval
        assert low <= effect.interval[0] <= high


@pytest.mark.parametrize(("commit", "run"), [("cc42f4fa", "token_budget")])
def test_a_resume_counts_the_budget_of_the_older_part(commit, run, among_its_runs, tmp_path):
    copy = Path(shutil.copytree(run, tmp_path / "run"))
    shutil.rmtree(copy / "tape")
    os.truncate(copy / "journal", (copy / "journal").stat().st_size * 7 // 8)
    resume_virtual(copy, 1)
    tape = wb.open_tape(copy)
    assert list_tape_rules(tape) == [22, NEWEST]
    assert tape.wb.summary()["ended_by"] == "tokens"

    recorded = [record for record in wb.open_tape(run).wb.records() if record.kind == Kind.STEP_ENDED]
    resumed = [record for record in tape.wb.records() if record.kind == Kind.STEP_ENDED]
    last_places = [steps[-1].global_step + steps[-1].detail.get("schedule_offset", 0) for steps in (recorded, resumed)]
    assert last_places[1] == pytest.approx(last_places[0], abs=2)
    answer = wb.what_if(copy, merge="mean", out=tmp_path / "answer")
    assert answer.route == "simulate" and "other_revision" in dict(answer.caveats)


def test_a_live_change_that_todays_rules_refuse_has_no_effect_to_report(tmp_path, monkeypatch):
    build_world = World.__init__

    def build_with_change(world, *arguments, **keywords):
        build_world(world, *arguments, **keywords)
        world.at(SECOND, world.ask, (SettingsRequested({"outer_rate": 0.1}, "test"),))

    with monkeypatch.context() as patch:
        patch.setattr(machine, "NEWEST", 26)
        patch.setattr(revisions, "check_live_rate", lambda *arguments: None)
        patch.setattr(World, "__init__", build_with_change)
        run = wb.train_virtual(tiny(2, rounds=24).set(outer="optax"), tmp_path / "run")
    assert run.tape["settings"]["key"].values.tolist() == ["outer_rate"]
    with pytest.raises(wb.ConfigError) as refusal:
        wb.what_if(run, without="change", out=tmp_path / "answer")
    assert (refusal.value.code, refusal.value.key) == ("conflict", "without")
