"""Storms on real processes: a quarter of a minute by default, five minutes on eight learners in tier `slow`.

Seconds are measured and printed here; they are asserted in virtual time (`tests/virtual/test_storm.py`).
"""

import math
import time
from collections.abc import Callable
from pathlib import Path
from typing import NamedTuple

import pytest

import workbench as wb
from tests import storm_checks
from tests.engine.real_runs import GUARD_S, NOTICES_SILENCE, Journal, of_kind, records_of, steps_between, tiny, until
from workbench.analysis.reports import REPORTS
from workbench.analysis.tables import tables_of
from workbench.config import RunConfig
from workbench.engine.launch import launch
from workbench.faults.kinds import NO_FAULTS, Fault, FaultPlan
from workbench.faults.scenario import load_faults
from workbench.protocol.records import Kind, Record, learner_of
from workbench.replay.exact import replay
from workbench.replay.machines import rerun_machines
from workbench.tape import open_tape

pytestmark = [pytest.mark.slow, pytest.mark.usefixtures("real_processes")]

SECOND = storm_checks.SECOND
KILLS = (Fault("kill", 1 * SECOND, 0, 2 * SECOND), Fault("kill", 2 * SECOND, 1, 2 * SECOND))
SILENT_S = 5.0
"""Length of the stall and the cut: the heartbeat limit, and time for a syncer that is held up meanwhile."""
HANG_FACTOR = 10
"""Times the bound B between two merges (docs/design/protocol.md, "Liveness"), which a busy machine may exceed."""
STORM_S = 285.0
PAIRS = 3


class Stormed(NamedTuple):
    """A run, its configuration and its records."""

    path: Path
    config: RunConfig
    records: list[Record]


def all_over(path: Path, faults: int) -> Callable[[], bool]:
    """Whether so many faults were injected, and everybody was merged after the last of them."""

    def look() -> bool:
        time.sleep(0.25)
        records = records_of(path)
        injected = storm_checks.of_kind(records, Kind.FAULT_INJECTED)
        if len(injected) < faults:
            return False
        since = injected[-1].time_ns + int(injected[-1].value * SECOND)
        merged = {
            m for r in storm_checks.of_kind(records, Kind.MERGED) if r.time_ns > since for m in r.detail["learners"]
        }
        return merged == set(range(len({r.process for r in storm_checks.of_kind(records, Kind.STEP_ENDED)})))

    return look


@pytest.fixture(scope="module")
def short(tmp_path_factory: pytest.TempPathFactory) -> Stormed:
    path = tmp_path_factory.mktemp("runs") / "storm"
    config = tiny(learners=4, recovery="peer", **NOTICES_SILENCE)
    with launch(config, path, faults=FaultPlan(KILLS)) as run:
        run.wait(rounds=1, timeout_s=3 * GUARD_S)
        # Not by the plan's clock: B is finite only if the killed learners are back when the other two fall silent.
        until(all_over(path, 2), "everybody is merged after the kills")
        run.stall(2, SILENT_S)
        run.cut(3, SILENT_S)
        until(all_over(path, 4), "everybody is merged after the silence")
        journal = Journal(path)
        run.poison(3, "nan")
        until(lambda: journal.ended("nan", 3), "the NaN is sent")
        run.kill("syncer", down_s=0.5)
        until(lambda: len(of_kind(journal.records(), Kind.SYNCER_STARTED)) == 2, "another syncer is there")
        run.exit(2, down_s=1.0)
        until(all_over(path, 7), "everybody is merged after the storm")
    return Stormed(path, config, records_of(path))


def shows_what_it_must(stormed: Stormed) -> None:
    """Books, states from peers, bits and decisions."""
    storm_checks.ledger_of(stormed.records, stormed.config)
    assert all(adopted.digest == left.digest for adopted, left in storm_checks.recoveries(stormed.records))
    report = replay(stormed.path)
    assert report.bit_exact, report.first_difference
    again = rerun_machines(stormed.path)
    assert again.equal, again.first_difference
    medians = {name: round(seconds, 3) for name, seconds in storm_checks.after_kills(stormed.records).items()}
    print(f"medians after a kill [s]: {medians}")
    tables = tables_of(open_tape(stormed.path))
    excesses = storm_checks.excesses(stormed.records, tables, stormed.config)
    print(f"participation {storm_checks.shares(tables)}, beyond B {excesses}")


def test_a_short_storm_loses_nothing(short: Stormed) -> None:
    counts = storm_checks.injected(short.records, long_s=3.0)
    assert counts.keys() >= {"kill", "stall", "cut", "kill_syncer", "exit"}
    assert storm_checks.two_down(short.records) >= 1
    shows_what_it_must(short)


def test_merges_go_on_whoever_is_gone(short: Stormed) -> None:
    waits = {row["kind"]: row for row in REPORTS["rounds"](open_tape(short.path))["at_faults"]}
    for kind in ("kill", "stall", "cut"):
        row = waits[kind]
        print(f"{kind} L{row['learner']}: longest gap {row['longest_s']:.3f} s, B {row['bound_s']:.3f} s")
        assert row["longest_s"] < HANG_FACTOR * row["bound_s"] < math.inf, row


def test_a_silent_learner_is_declared_lost_and_trains_on_if_partitioned(short: Stormed) -> None:
    lost = {(learner_of(r.peer), r.reason) for r in storm_checks.of_kind(short.records, Kind.LEARNER_LOST)}
    assert {(2, "heartbeat"), (3, "heartbeat")} <= lost
    cut = next(r for r in storm_checks.acted(short.records) if r.reason == "cut")
    steps = steps_between(short.records, cut.time_ns, cut.detail["until_ns"])
    assert steps[3] > max(steps.values()) / 2, "as did the others under the same load"


class Pair(NamedTuple):
    """Two runs with the same seed: of one that nothing befalls, and of one in the storm."""

    calm: Stormed
    storm: Stormed


@pytest.fixture(scope="module")
def pairs(tmp_path_factory: pytest.TempPathFactory) -> list[Pair]:
    folder = tmp_path_factory.mktemp("runs")
    plan = load_faults(storm_checks.STORM, wb.preset("storm"))
    return [
        Pair(five_minutes(folder / f"calm-{seed}", seed, NO_FAULTS), five_minutes(folder / f"storm-{seed}", seed, plan))
        for seed in range(PAIRS)
    ]


def five_minutes(path: Path, seed: int, plan: FaultPlan) -> Stormed:
    """The preset for as long as the storm blows, from the start of training; nobody helps it."""
    config = wb.preset("storm").set(rounds=10**6, seed=seed)
    with launch(config, path, faults=plan) as run:
        until(lambda: bool(run.status().get("began")), "rounds begin", 3 * GUARD_S)
        time.sleep(STORM_S)
    return Stormed(path, config, records_of(path))


@pytest.mark.timeout(5400)
def test_five_minutes_of_storm_lose_nothing(pairs: list[Pair]) -> None:
    storm = pairs[0].storm
    counts = storm_checks.injected(storm.records, long_s=3.0)
    print(f"{counts.total()} faults: {dict(counts)}; two down at once {storm_checks.two_down(storm.records)} times")
    assert counts.total() >= 60 and min(counts[kind] for kind in ("kill", "stall", "cut")) >= 12
    assert counts["kill_syncer"] == 1 and storm_checks.two_down(storm.records) >= 4
    assert storm_checks.recoveries(storm.records)
    assert storm_checks.excesses(storm.records, tables_of(open_tape(storm.path)), storm.config) == []
    shows_what_it_must(storm)


@pytest.mark.timeout(5400)
def test_who_is_there_takes_part_in_a_storm_as_without_one(pairs: list[Pair]) -> None:
    for calm, storm in pairs:
        (share, each), (without, _) = (storm_checks.shares(tables_of(open_tape(run.path))) for run in (storm, calm))
        print(f"participation {share:.4f} in the storm, {without:.4f} without; by learner {each}")
        assert share >= 0.95 and without - share <= 0.03


@pytest.mark.timeout(5400)
def test_at_equal_merged_tokens_a_storm_costs_no_more_loss_than_another_seed(pairs: list[Pair]) -> None:
    loss_gap = storm_checks.losses_at_equal_tokens(
        [pair.calm.records for pair in pairs], [pair.storm.records for pair in pairs]
    )
    print(loss_gap)
    loss_gap.assert_storm_within_spread()
