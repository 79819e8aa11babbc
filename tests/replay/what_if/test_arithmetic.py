"""The schedule of a tape kept, everything computed anew."""

from pathlib import Path
from typing import Any

import pytest

import workbench as wb
from tests.replay.runs import SECOND, live
from tests.replay.what_if.conftest import ParentRun, train_parent
from workbench.config.stored_keys import with_stored_keys
from workbench.faults.kinds import Fault
from workbench.protocol.records import Kind
from workbench.replay.machines import rerun_machines
from workbench.tape import open_tape, read_journal


def test_without_a_change_the_parent_comes_out_bit_for_bit(faulty: ParentRun, tmp_path: Path) -> None:
    parent = faulty
    result = wb.what_if(parent.path, out=tmp_path / "same")
    assert (result.kind, result.branch_event, result.seeds) == ("arithmetic", None, 1)
    assert (result.unlike, result.to_json()["bit_exact"], result.to_json()["changed"]) == (0, True, False)
    there = read_journal(parent.path / "journal")
    here = read_journal(tmp_path / "same" / "journal")
    assert here.records == there.records
    assert here.inputs == there.inputs
    assert result.parent == result.children[0]
    assert set(result.tape.wb.marks().values.tolist()) == {0}, "all of it is the parent's"
    assert result.tape.attrs["parent"]["run_id"] == parent.tape.attrs["run_id"] != result.tape.attrs["run_id"]
    assert result.tape.attrs["parent"]["path"] == str(parent.path)


def test_another_merge_rule_gives_what_a_run_with_it_gives_on_the_same_schedule(
    quiet: ParentRun, tmp_path: Path
) -> None:
    result = wb.what_if(quiet.tape, merge="mean", seeds=3, out=tmp_path / "mean")
    trained = live(quiet.run.config.set(merge="mean"))
    assert result.tape.wb.records() == trained.records, "virtual time does not depend on what is computed"
    assert (result.kind, result.seeds, result.seeds_asked, result.unlike) == ("arithmetic", 1, 3, None)
    assert result.children[0]["val_loss_last"] != result.parent["val_loss_last"]
    marks = result.tape.wb.marks()
    kinds = result.tape["events"].dataset["kind"].values
    assert (marks.values[kinds == Kind.MERGED] == 2).all()
    assert (marks.values[kinds == Kind.PULL_SENT] == 0).all()


def test_a_decision_that_depends_on_values_is_taken_again(faulty: ParentRun, tmp_path: Path) -> None:
    """With the guard off, the poisoned contribution is taken, where it was refused: from there the schedule is new."""
    dropped = [
        i for i, r in enumerate(faulty.run.records) if r.kind == Kind.FRAGMENT_DROPPED and r.reason == "nonfinite"
    ]
    result = wb.what_if(faulty.tape, guard_nonfinite=False, out=tmp_path / "child")
    assert result.kind == "schedule"
    assert result.branch_event == dropped[0]
    assert wb.replay(result.tape).report.bit_exact
    assert open_tape(result.path).wb.records()[: dropped[0]] == faulty.run.records[: dropped[0]]


NUMERIC = (
    Fault("scale", int(1.2 * SECOND), learner=0, count=2, factor=-5.0),
    Fault("flip", int(1.6 * SECOND), learner=2, persistent=True),
    Fault("nan", int(2.0 * SECOND), learner=1),
)


@pytest.fixture(scope="module")
def poisoned(corpus_path: Path, tmp_path_factory: pytest.TempPathFactory) -> ParentRun:
    """Numeric faults that no guard refuses, and one that the guard does."""
    return train_parent(corpus_path, tmp_path_factory.mktemp("poisoned") / "run", NUMERIC, quorum=2, rounds=30)


def test_numeric_faults_that_are_gone_leave_what_a_run_without_them_gives(poisoned: ParentRun, tmp_path: Path) -> None:
    result = wb.what_if(poisoned.tape, without=["scale", "flip"], out=tmp_path / "child")
    assert (result.kind, result.branch_event) == ("arithmetic", None)
    clean = live(poisoned.run.config, NUMERIC[2:])
    columns = ("kind", "process", "time_ns", "fragment", "round", "version", "step", "value", "digest", "tokens")
    rows = [
        sorted(tuple(getattr(r, c) for c in columns) for r in records)
        for records in (result.tape.wb.records(), clean.records)
    ]
    assert rows[0] == rows[1]
    assert len(rows[0]) < len(poisoned.run.records)
    assert rerun_machines(result.tape).equal
    assert wb.replay(result.tape).verify().bit_exact


@pytest.mark.parametrize(("part", "seed"), [("moments", -1), ("gradient", 3)])
def test_without_a_fault_on_any_part_the_merges_are_those_of_a_clean_run(part, seed, corpus_path, tmp_path) -> None:
    def merge_digests(records):
        return [record.digest for record in records if record.kind == Kind.MERGED]

    fault = Fault("scale", int(1.2 * SECOND), learner=1, factor=1.5, part=part, seed=seed)
    parent = train_parent(corpus_path, tmp_path / "parent", [fault], quorum=2, rounds=24)
    clean = merge_digests(live(parent.run.config, []).records)
    assert merge_digests(parent.run.records) != clean
    result = wb.what_if(parent.tape, without=["scale"], out=tmp_path / "child")
    assert merge_digests(result.tape.wb.records()) == clean
    assert wb.replay(result.tape).verify().bit_exact


def test_a_numeric_fault_that_was_refused_was_a_decision(poisoned: ParentRun, tmp_path: Path) -> None:
    """Without it the guard refuses nothing: another schedule, from the fault on."""
    result = wb.what_if(poisoned.tape, without=["nan"], out=tmp_path / "child")
    assert (result.kind, result.asked) == ("schedule", "arithmetic")
    assert result.branch_event is not None
    assert poisoned.run.records[result.branch_event].kind == Kind.FAULT_INJECTED
    assert not any(r.kind == Kind.FRAGMENT_DROPPED and r.reason == "nonfinite" for r in result.tape.wb.records())
    assert wb.replay(result.tape).verify().bit_exact


SCHEDULE = (
    "kind",
    "process",
    "incarnation",
    "time_ns",
    "peer",
    "fragment",
    "round",
    "base_version",
    "step",
    "global_step",
)
FROM: dict[str, dict[str, Any]] = {
    "merge": {"merge": "mean"},
    "learners": {"fold": "delay_corrected", "inner.learning_rate": 2e-3},
}


@pytest.mark.parametrize("name", FROM)
def test_arithmetic_from_a_round_on_shares_what_is_before_and_keeps_the_schedule(
    name: str, faulty: ParentRun, tmp_path: Path
) -> None:
    result = wb.what_if(faulty.tape, FROM[name], from_round=16, out=tmp_path / "child")
    there = faulty.run.records
    here = result.tape.wb.records()
    at = result.branch_event
    assert (result.kind, result.asked, result.drawn, result.used, result.seeds) == (
        "arithmetic",
        "arithmetic",
        {},
        {},
        1,
    )
    assert at is not None and result.shared_events == at > 0
    assert here[:at] == there[:at], "bit for bit"
    change = here[at]
    assert (change.kind, change.detail) == (
        Kind.SETTING_CHANGED,
        {"values": with_stored_keys(FROM[name]), "who": "what-if"},
    )
    changed = [r for r in here if r.kind in (Kind.SETTING_CHANGED, Kind.SETTING_APPLIED)]
    kept = [r for r in there if r.kind in (Kind.SETTING_CHANGED, Kind.SETTING_APPLIED)]
    rows = [
        [tuple(getattr(r, c) for c in SCHEDULE) for r in records if r not in ours]
        for records, ours in ((there, kept), (here, changed))
    ]
    assert rows[0] == rows[1]
    merges = [[(r.round, r.digest) for r in records if r.kind == Kind.MERGED] for records in (there, here)]
    older = sum(round_ < 16 for round_, _ in merges[0])
    if name != "learners":  # what learners change they change for the rounds in flight, too
        assert merges[1][:older] == merges[0][:older]
    assert all(a != b for a, b in zip(merges[0][older + 4 :], merges[1][older + 4 :], strict=True))
    marks = result.tape.wb.marks().values
    assert set(marks[:at].tolist()) == {0} and set(marks[at:].tolist()) == {0, 2}
    assert result.tape.attrs["parent"]["event"] == at
    report = rerun_machines(result.tape)
    assert report.equal, report.first_difference
    assert wb.replay(result.tape).verify().bit_exact
    assert result.children[0]["val_loss_last"] != result.parent["val_loss_last"]


def test_learners_apply_a_change_at_the_first_boundary_at_which_they_have_heard_of_it(
    faulty: ParentRun, tmp_path: Path
) -> None:
    """A learner that starts later begins with the new setting; all learners fold by the new rule."""
    result = wb.what_if(faulty.tape, fold="blend", from_round=8, out=tmp_path / "child")
    records = result.tape.wb.records()
    change = next(r for r in records if r.kind == Kind.SETTING_CHANGED and r.detail["who"] == "what-if")
    applied = [r for r in records if r.kind == Kind.SETTING_APPLIED and r.setting == change.setting]
    assert {r.process for r in applied} == {3, 4, 5}
    for r in applied:
        assert r.clock[0] >= change.seq and r.time_ns >= change.time_ns
        assert r.detail["values"]["fold"] == "blend"
        folds = [x for x in records if x.process == r.process and x.kind == Kind.UPDATE_FOLDED and x.seq > r.seq]
        assert {x.reason for x in folds if x.base_version >= 0 and not x.detail["anew"]} <= {"blend"}
