"""Counterfactuals of runs whose learners took states from peers, and of which checkpoints were taken."""

from pathlib import Path
from typing import Any

import pytest

import workbench as wb
from tests.replay.runs import SECOND, config_of, live, tape_of
from tests.replay.what_if.conftest import ParentRun, check
from workbench.faults.kinds import Fault
from workbench.protocol.records import SYNCER, Kind, process_of
from workbench.replay.machines import rerun_machines

KILLS = (
    Fault("kill", SECOND, learner=1, for_ns=SECOND // 3),
    Fault("nan", 3 * SECOND // 2, learner=2),
    Fault("scale", 3 * SECOND // 2, learner=2, count=2, factor=-3.0),
    Fault("kill", 2 * SECOND, learner=0, for_ns=SECOND // 3),
)


def train_parent(corpus_path: Path, folder: Path, losses: Any = (), **keys: Any) -> ParentRun:
    config = config_of(corpus_path, rounds=40, recovery="peer", codec="bf16", eval_every=12, **keys)
    run = live(config, KILLS, checkpoints=folder / "snapshots", losses=losses)
    return ParentRun(run, folder / "run", tape_of(run, folder / "run"))


@pytest.fixture(scope="module")
def kept(corpus_path: Path, tmp_path_factory: pytest.TempPathFactory) -> ParentRun:
    """Two learners are killed and take the states of others, and checkpoints are taken."""
    return train_parent(corpus_path, tmp_path_factory.mktemp("kept"), checkpoint_every=7)


def kinds(parent: ParentRun) -> set[int]:
    return {r.kind for r in parent.run.records}


def test_without_a_change_the_parent_comes_out_bit_for_bit(kept: ParentRun, tmp_path: Path) -> None:
    assert any(r.kind == Kind.STATE_ADOPTED and r.reason == "peer" for r in kept.run.records)
    assert {Kind.CHECKPOINT_RECORDED, Kind.CHECKPOINT_COMPLETED} <= kinds(kept)
    result = wb.what_if(kept.tape, out=tmp_path / "same")
    assert (result.kind, result.branch_event, result.unlike) == ("arithmetic", None, 0)
    assert result.tape.wb.inputs() == kept.tape.wb.inputs()


CHANGE = {"merge": "mean", "fold": "delay_corrected", "inner.learning_rate": 5e-3}


def test_an_arithmetic_change_is_exact_through_states_that_were_handed_on(kept: ParentRun, tmp_path: Path) -> None:
    result = wb.what_if(kept.tape, CHANGE, out=tmp_path / "child")
    assert (result.kind, result.branch_event) == ("arithmetic", None)
    assert result.children[0]["val_loss_last"] != result.parent["val_loss_last"]
    there, here = (
        [r for r in records if r.kind == Kind.STATE_ADOPTED and r.reason == "peer"]
        for records in (kept.run.records, result.tape.wb.records())
    )
    assert len(there) == len(here) and all(a.digest != b.digest for a, b in zip(there, here, strict=True))
    assert rerun_machines(result.tape).equal
    assert wb.replay(result.tape).verify().bit_exact


PLACES = {
    "a state is on its way": (Kind.STATE_SENT, SYNCER),
    "a snapshot is in a learner": (Kind.CHECKPOINT_RECORDED, process_of(2)),
}


@pytest.mark.parametrize("place", PLACES)
def test_a_branch_in_the_middle_of_a_state_or_checkpoint(place: str, kept: ParentRun, tmp_path: Path) -> None:
    """Nothing that is under way is lost: whoever waits for a state gets it, checkpoints are completed."""
    kind, process = PLACES[place]
    mine = [r for r in kept.run.records if r.kind == kind and r.process == process]
    result = wb.what_if(kept.tape, added=[stall_at(kept, mine[-1].time_ns + 1)], out=tmp_path / "child")
    records = check(result, kept)
    assert result.differing == 0
    for what in (Kind.CHECKPOINT_RECORDED, Kind.CHECKPOINT_COMPLETED, Kind.CHECKPOINT_ABANDONED):
        there, here = (
            sum(r.kind == what and r.process == SYNCER for r in made) for made in (kept.run.records, records)
        )
        assert abs(there - here) <= 1, what
    peers = [r.process for r in records if r.kind == Kind.STATE_ADOPTED and r.reason == "peer"]
    assert peers == [process_of(1), process_of(0)]


@pytest.fixture(scope="module")
def narrow(corpus_path: Path, tmp_path_factory: pytest.TempPathFactory) -> ParentRun:
    """A learner is killed, and its peer's state takes several times its limit on either link."""
    folder = tmp_path_factory.mktemp("narrow")
    keys = {"recovery": "peer", "state_limit_s": 0.2, "virtual.bandwidth": 200e3, "quorum": 1}
    run = live(config_of(corpus_path, rounds=40).set(keys), KILLS[:1])
    return ParentRun(run, folder / "run", tape_of(run, folder / "run"))


def test_a_slow_state_in_flight_at_a_branch_does_not_expire(narrow: ParentRun, tmp_path: Path) -> None:
    def course_ns(records: Any) -> list[int]:
        steps = (Kind.STATE_ASKED, Kind.STATE_SENT, Kind.STATE_ADOPTED)
        return [r.time_ns for r in records if r.kind in steps and r.reason != "initial"]

    asked_ns, sent_ns, adopted_ns = course_ns(narrow.run.records)
    assert min(sent_ns - asked_ns, adopted_ns - sent_ns) > 3 * 0.2 * SECOND
    (record,) = [r for r in narrow.run.records if r.kind == Kind.STATE_SENT]
    result = wb.what_if(narrow.tape, added=[stall_at(narrow, record.time_ns + SECOND // 20)], out=tmp_path / "child")
    assert course_ns(check(result, narrow)) == pytest.approx([asked_ns, sent_ns, adopted_ns], rel=0.1)


def stall_at(parent: ParentRun, time_ns: int) -> Fault:
    """A short stall of the learner that is never killed, at a time of the tape."""
    began = next(r.time_ns for r in parent.run.records if r.kind == Kind.ROUNDS_BEGAN)
    return Fault("stall", time_ns - began, learner=2, for_ns=SECOND // 50)


@pytest.fixture(scope="module")
def returned(corpus_path: Path, tmp_path_factory: pytest.TempPathFactory) -> ParentRun:
    """The same, lost with all its processes and gone back to a checkpoint."""
    return train_parent(corpus_path, tmp_path_factory.mktemp("returned"), losses=[(2.6, 0.2, True)], checkpoint_every=7)


def went_back(parent: ParentRun) -> int:
    """Event at which it did."""
    return next(i for i, r in enumerate(parent.run.records) if r.epoch > 0)


def test_an_arithmetic_change_is_exact_through_a_return(returned: ParentRun, tmp_path: Path) -> None:
    result = wb.what_if(returned.tape, CHANGE, out=tmp_path / "child")
    assert (result.kind, result.branch_event) == ("arithmetic", None)
    assert result.children[0]["val_loss_last"] != result.parent["val_loss_last"]
    assert rerun_machines(result.tape).equal
    assert wb.replay(result.tape).verify().bit_exact


def test_a_branch_before_a_return_goes_back_as_well(returned: ParentRun, tmp_path: Path) -> None:
    """Losing everything is nobody's decision: it comes again at its time, and the run goes back to what it has."""
    result = wb.what_if(returned.tape, without=["kill:0"], out=tmp_path / "child")
    records = check(result, returned)
    assert result.shared_events < went_back(returned)
    resumed = [r for r in records if r.kind == Kind.SYNCER_STARTED and r.reason == "resume"]
    there = returned.run.records[went_back(returned)]
    assert [r.time_ns for r in resumed] == [there.time_ns]
    assert resumed[0].detail["cut"]["snapshot"] > 0
    assert sum(result.tape.wb.at(-1).versions) == 40, "merges that were not taken back"
