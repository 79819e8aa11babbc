"""Faults of links, steps and numbers on real processes: they act, they end, they are told, and the run replays."""

from pathlib import Path

import numpy as np
import pytest

from tests.engine.real_runs import GUARD_S, NOTICES_SILENCE, Journal, of_kind, records_of, steps_between, tiny, until
from tests.paced.sitecustomize import STEP_S
from workbench.analysis.metrics.participation import participation_of, windows
from workbench.analysis.tables import tables_of
from workbench.config import ConfigError
from workbench.engine.launch import launch
from workbench.faults.kinds import FOREVER_NS, Fault, FaultPlan
from workbench.protocol.records import Kind, Record, process_of
from workbench.replay.exact import replay
from workbench.replay.machines import rerun_machines
from workbench.tape import open_tape

pytestmark = pytest.mark.usefixtures("real_processes")

CUT_S = 5.0
"""The heartbeat limit, and time for a syncer that is held up meanwhile."""
SLOW_FACTOR = 3.0
SLOW_STEPS = 10
PLAN = FaultPlan((Fault("lose_up", 0, 1, at_merge=10, count=3), Fault("delay", 0, 0, at_round=1, delay_ns=10**6)))


def slowed_steps(records: list[Record]) -> list[Record]:
    return [r for r in of_kind(records, Kind.STEP_ENDED) if r.process == process_of(2) and r.detail["injected_ns"]]


def applied_faults(records: list[Record], learner: int) -> list[Record]:
    return [r for r in of_kind(records, Kind.FAULT_APPLIED) if r.process == process_of(learner)]


@pytest.fixture(scope="module")
def injected(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """Three learners under one fault after the other, nobody quarantined for it; then stopped in order."""
    path = tmp_path_factory.mktemp("runs") / "struck"
    with launch(tiny(sync_interval=12, quarantine_after=0, **NOTICES_SILENCE), path, faults=PLAN) as run:
        run.wait(rounds=20, timeout_s=GUARD_S)
        run.cut(1, CUT_S)
        run.slow(2, SLOW_FACTOR)
        journal = Journal(run.path)
        until(lambda: len(slowed_steps(journal.records())) >= SLOW_STEPS, "slow steps are on the tape")
        run.heal(2)
        until(lambda: journal.ended("slow", 2) and journal.ended("cut", 1), "both are over")
        until(lambda: journal.has_merged(1, Kind.LEARNER_LOST), "the learner that was cut off is merged again")
        for kind in ("nan", "corrupt", "shape", "random"):
            run.poison(0, kind)
        run.poison(2, "flip", persistent=True)
        run.poison(1, "scale", factor=4.0)
        spent = (("random", 0), ("flip", 2), ("scale", 1))
        until(lambda: all(journal.ended(*fault) for fault in spent), "all are used up")
        # The flip of its own weights follows with its next step, and the cut would keep that record from the journal.
        until(lambda: len(applied_faults(journal.records(), 2)) == 2, "both flips are recorded")
        run.cut(2, direction="up")
        run.kill(2, down_s=0.1)
        until(lambda: run.status()["learners"][2]["number"] == 2, "another process is there")
        assert run.status()["learners"][2]["faults"] == ["cut_up"]
        assert run.heal(2) == 1
        until(lambda: journal.has_merged(2, Kind.LEARNER_JOINED, 2.0), "the healed learner is merged")
        run.exit(1, down_s=0.0)
        until(lambda: run.status()["learners"][1]["state"] == "ended", "it has ended itself")
        with pytest.raises(ConfigError, match=r"L1 is ended.*stall"):
            run.stall(1)
        with pytest.raises(ConfigError, match=r"unknown key 'factor'.*cut.*for_s, kind, learner"):
            run.inject("cut", 0, factor=3)
    assert run.outcome() == (0, "")
    return path


@pytest.fixture(scope="module")
def records(injected: Path) -> list[Record]:
    return records_of(injected)


def only_record(records: list[Record], kind: Kind, reason: str) -> Record:
    (record,) = [r for r in of_kind(records, kind) if r.reason == reason]
    return record


def test_faulty_run_replays_bit_for_bit_and_its_machine_decides_again(injected: Path) -> None:
    report = replay(injected)
    assert report.bit_exact, report.first_difference
    again = rerun_machines(injected)
    assert again.equal, again.first_difference


def test_a_learner_that_is_cut_off_trains_on_and_comes_back_as_the_same_process(records: list[Record]) -> None:
    began, over = (only_record(records, kind, "cut") for kind in (Kind.FAULT_INJECTED, Kind.FAULT_ENDED))
    assert began.detail["until_ns"] - over.detail["began_ns"] == CUT_S * 1e9
    print(f"cut for {over.value:.3f} s")
    assert over.value >= CUT_S and over.detail["why"] == "over"
    lost = [r.reason for r in of_kind(records, Kind.LEARNER_LOST) if r.peer == process_of(1)]
    assert lost[0] == "heartbeat"
    joined = [(r.reason, r.value) for r in of_kind(records, Kind.LEARNER_JOINED) if r.peer == process_of(1)]
    assert joined[0] == ("process", 1.0) and set(joined[1:]) == {("rejoin", 1.0)}
    steps = steps_between(records, began.time_ns, over.time_ns)
    assert steps[1] > steps[0] / 2, "it trained on, as did the healthy learner under the same load"
    arrived = [r for r in of_kind(records, Kind.FRAGMENT_ARRIVED) if r.peer == process_of(1)]
    limit = began.time_ns + 5 * 10**8
    assert not [r for r in arrived if limit < r.time_ns < began.detail["until_ns"]], "nothing came through"


def test_slow_steps_are_longer_by_what_is_recorded_as_injected(records: list[Record]) -> None:
    """A sleep may last longer than was asked, never shorter; `test_step_timing.py` has the exact times."""
    for step in slowed_steps(records)[:SLOW_STEPS]:  # later ones may have been cut short by the heal
        injected_ns = step.detail["injected_ns"]
        whole_ns = step.detail["end_ns"] - step.detail["start_ns"]
        assert (SLOW_FACTOR - 1) * STEP_S * 1e9 <= injected_ns < whole_ns


def test_bad_numbers_are_the_learners_own_records_and_do_what_they_are_for(records: list[Record]) -> None:
    applied = [(r.process - process_of(0), r.reason) for r in of_kind(records, Kind.FAULT_APPLIED)]
    assert [kind for learner, kind in applied if learner == 0] == ["nan", "corrupt", "shape", "random"]
    assert [kind for learner, kind in applied if learner == 2] == ["flip", "flip"], (
        "what was sent, and the learner's own"
    )
    assert [kind for learner, kind in applied if learner == 1] == ["scale"]

    # A learner that is pulled early can answer twice for one round, so only its capture identifies a contribution.
    faults = {r.reason: r for r in applied_faults(records, 0)}
    captures = [r for r in of_kind(records, Kind.FRAGMENT_CAPTURED) if r.process == process_of(0)]
    for kind, reason in (("nan", "nonfinite"), ("corrupt", "shape"), ("shape", "shape")):
        capture = next(r for r in captures if r.seq > faults[kind].seq)
        assert capture.round == faults[kind].detail["round"]
        (dropped,) = [r for r in of_kind(records, Kind.FRAGMENT_DROPPED) if r.cause == (capture.process, capture.seq)]
        assert dropped.reason in (reason, "late", "pull_limit", "stale"), kind


def test_faults_may_wait_for_a_merge_or_a_round(records: list[Record]) -> None:
    lost = only_record(records, Kind.FAULT_INJECTED, "lose_up")
    assert len(of_kind(records[: records.index(lost)], Kind.MERGED)) >= 10
    assert only_record(records, Kind.FAULT_ENDED, "lose_up").detail["why"] == "used_up"
    delayed = only_record(records, Kind.FAULT_INJECTED, "delay")
    assert of_kind(records[: records.index(delayed)], Kind.ROUND_OPENED)
    assert delayed.detail["until_ns"] == FOREVER_NS, "nobody healed it"


def test_a_link_stays_cut_for_the_next_process_until_it_is_healed(records: list[Record]) -> None:
    cut, healed = (only_record(records, kind, "cut_up") for kind in (Kind.FAULT_INJECTED, Kind.FAULT_ENDED))
    assert cut.detail["until_ns"] == FOREVER_NS and healed.detail["why"] == "healed"
    joined = next(r for r in of_kind(records, Kind.LEARNER_JOINED) if (r.peer, r.value) == (process_of(2), 2.0))
    assert joined.time_ns > healed.time_ns


def test_exit_code_1_from_inside_and_a_fault_on_what_is_gone(records: list[Record]) -> None:
    ends = [r.reason for r in of_kind(records, Kind.PROCESS_ENDED) if r.peer == process_of(1)]
    assert ends == ["exit 1"]
    stall = only_record(records, Kind.FAULT_INJECTED, "stall")
    assert stall.detail["effect"] == 0 and stall.detail["until_ns"] <= stall.time_ns


def test_a_learner_under_a_fault_is_not_expected(injected: Path, records: list[Record]) -> None:
    tables = tables_of(open_tape(injected))
    participation = participation_of(tables)
    opened, closed = windows(tables)
    for kind, learner in (("cut", 1), ("slow", 2), ("cut_up", 2)):
        began, over = (only_record(records, k, kind).time_ns for k in (Kind.FAULT_INJECTED, Kind.FAULT_ENDED))
        inside = (np.asarray(closed) > began) & (np.asarray(opened) < over)
        assert inside.any() and not participation.expected[inside, learner].any(), kind
    healed = only_record(records, Kind.FAULT_ENDED, "cut").time_ns
    assert participation.expected[np.asarray(opened) > healed, 1].any()
