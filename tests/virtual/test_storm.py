"""The storm of five minutes in virtual time: limits in seconds are asserted here."""

import pytest

import workbench as wb
from tests import storm_checks
from workbench.analysis.tables import tables_of_records as tables_of
from workbench.faults.kinds import NO_FAULTS, FaultPlan
from workbench.faults.scenario import load_faults
from workbench.protocol.events import StopRequested
from workbench.protocol.records import Kind, Record
from workbench.virtual.backend import SymbolicBackend
from workbench.virtual.fuzz.invariants import InvariantChecker
from workbench.virtual.world import World

CONFIG = wb.preset("storm").set({"eval_every": 0, "virtual.step_s": 0.2, "virtual.start_s": 0.5})
LENGTH_NS = 300 * storm_checks.SECOND
DOWN_S = 5.0
"""Of most kills."""


def course(plan: FaultPlan, length_ns: int = LENGTH_NS) -> list[Record]:
    """A run of five minutes under all invariants, or as long as said; nobody helps it."""
    ledger = SymbolicBackend(CONFIG.fragments)
    world = World(CONFIG, ledger, plan, observer=InvariantChecker(CONFIG.learners, ledger))
    world.run(until_ns=length_ns)
    assert not world.failed
    world.give(world.syncer, StopRequested("stopped"))
    world.run(until_ns=length_ns + 20 * storm_checks.SECOND)
    assert world.finished == "stopped"
    return world.records


@pytest.fixture(scope="module")
def storm() -> list[Record]:
    return course(load_faults(storm_checks.STORM, CONFIG))


def test_storm_injects_the_promised_faults(storm: list[Record]) -> None:
    counts = storm_checks.injected(storm, long_s=3.0)
    assert counts.total() >= 60 and min(counts[kind] for kind in ("kill", "stall", "cut")) >= 12
    assert counts["kill_syncer"] == 1 and storm_checks.two_down(storm) >= 4


def test_no_gap_between_merges_is_longer_than_its_bound(storm: list[Record]) -> None:
    assert storm_checks.excesses(storm, tables_of(storm), CONFIG) == []


def test_ledger_balances_and_every_state_is_the_donors(storm: list[Record]) -> None:
    storm_checks.ledger_of(storm, CONFIG)
    recoveries = storm_checks.recoveries(storm)
    assert len(recoveries) >= 12
    assert all(adopted.digest == left.digest for adopted, left in recoveries)


def test_participation_is_that_of_a_run_without_faults(storm: list[Record]) -> None:
    share, each = storm_checks.shares(tables_of(storm))
    calm, _ = storm_checks.shares(tables_of(course(NO_FAULTS, LENGTH_NS // 5)))
    print(f"participation {share:.4f} in the storm, {calm:.4f} without; by learner {each}")
    assert share >= 0.95 and calm - share <= 0.03


def test_after_a_kill_the_others_go_on_at_once(storm: list[Record]) -> None:
    delays_s = storm_checks.after_kills(storm)
    print({name: round(seconds, 3) for name, seconds in delays_s.items()})
    steps = [r.detail["end_ns"] - r.detail["start_ns"] for r in storm_checks.of_kind(storm, Kind.STEP_ENDED)]
    step_s = sorted(steps)[len(steps) // 2] / storm_checks.SECOND
    assert delays_s["others merge"] < step_s * (1 + CONFIG.grace_cap_steps)
    assert delays_s["victim trains"] < DOWN_S + CONFIG.virtual.start_s + 1.0
    assert delays_s["victim is merged"] < delays_s["victim trains"] + CONFIG.sync_interval * step_s
