"""The work of far and slow learners is merged, within a bound, and holds nobody up; all under the invariants."""

from typing import Any

import pytest

from tests.virtual.slow_links import FOREVER, course_of
from tests.virtual.worlds import MS, SECOND, config_of, contributors, finished, of_kind
from workbench.config.length.conversions import horizon_of
from workbench.faults.kinds import Fault, FaultPlan
from workbench.protocol.events import SettingsRequested
from workbench.protocol.records import Kind, process_of
from workbench.tape.ledger.incremental import Ledger
from workbench.virtual.backend import SymbolicBackend
from workbench.virtual.fuzz.invariants import InvariantChecker
from workbench.virtual.fuzz.journal_checks import InvariantBroken
from workbench.virtual.world import World

LAGGING = 2


def lag(kind: str, **values: Any) -> Fault:
    return Fault(kind, SECOND, learner=LAGGING, for_ns=FOREVER, **values)


def latency(steps: float) -> Fault:
    return lag("delay", delay_ns=int(steps * 100 * MS))


def watched(*faults: Fault, **settings: Any) -> World:
    """Return a world of three learners with H = 12, before its first event."""
    config = config_of(learners=3, fragments=4, rounds=80, heartbeat_limit_s=20.0).set(settings)
    arithmetic = SymbolicBackend(config.fragments)
    return World(config, arithmetic, FaultPlan(faults), observer=InvariantChecker(config.learners, arithmetic))


def merged_share(world: World) -> float:
    ledger = Ledger(3, [1] * world.fixed.fragments)
    for record in world.records:
        ledger.apply(record)
    return ledger.books(LAGGING, 0)["merged"] / ledger.processed(LAGGING)


def ages(world: World) -> list[int]:
    merges = (r for r in of_kind(world, Kind.MERGED) if LAGGING in r.detail["learners"])
    return [r.version - 1 - r.detail["base_versions"][-1] for r in merges]


def test_equal_learners_make_the_same_records_as_without_late_merges() -> None:
    assert finished(watched()).records == finished(watched(max_staleness=0, early_pull=False)).records


@pytest.mark.parametrize(("fault", "age", "share"), [(latency(1), 0, 0.6), (latency(8), 1, 0.15)])
def test_a_lagging_learner_is_merged_at_the_usual_rate(fault: Fault, age: int, share: float) -> None:
    world = finished(watched(fault))
    assert merged_share(world) > share
    assert set(ages(world)[-10:]) == {age}
    assert course_of(world.records, 3).merges_per_s == pytest.approx(10 / 3, rel=0.05)
    assert merged_share(finished(watched(fault, max_staleness=0, early_pull=False))) < share / 2
    assert merged_share(finished(watched(fault, fold="delay_corrected"))) > 0.75


def test_a_far_learner_can_be_a_setting_so_that_a_sweep_has_one() -> None:
    by_setting = finished(watched(**{"virtual.far_s": (0.0, 0.0, 0.8)}))
    by_fault = finished(watched(latency(8)))
    assert set(ages(by_setting)[-10:]) == {1}
    assert merged_share(by_setting) == pytest.approx(merged_share(by_fault), abs=0.05)


def test_early_pulls_alone_merge_only_fresh_work() -> None:
    world = finished(watched(latency(1), max_staleness=0))
    assert len(ages(world)) > 70 and set(ages(world)) == {0}
    assert {r.reason for r in of_kind(world, Kind.UPDATE_FOLDED)} == {"overwrite"}


def test_work_past_the_bound_is_dropped_with_its_age_until_the_bound_is_raised() -> None:
    world = watched(latency(20), max_staleness=2, rounds=120)
    world.at(18 * SECOND, world.ask, (SettingsRequested({"max_staleness": 4}, "test"),))
    world.run(until_ns=18 * SECOND)
    dropped = [r.detail["age"] for r in of_kind(world, Kind.FRAGMENT_DROPPED) if r.reason == "stale"]
    assert dropped and min(dropped) == 3 and max(ages(world)) == 0
    assert of_kind(world, Kind.LEARNER_STARVED)[-1].detail["remedy"].startswith("max_staleness = 4")
    assert set(ages(finished(world))[-8:]) == {3}


def test_a_learner_whose_link_recovers_is_pulled_with_the_others_again() -> None:
    world = finished(watched(Fault("delay", SECOND, learner=LAGGING, for_ns=8 * SECOND, delay_ns=300 * MS)))
    assert 8 * SECOND < of_kind(world, Kind.FRAGMENT_BUFFERED)[-1].time_ns < 12 * SECOND


def test_the_quorum_takes_a_far_learner_back_when_a_near_one_dies() -> None:
    world = finished(watched(latency(2), Fault("kill", 8 * SECOND, learner=0, for_ns=FOREVER), quorum=2))
    assert contributors(world)[-20:] == [[1, LAGGING]] * 20


def test_a_restart_drops_the_buffer_on_record() -> None:
    world = finished(watched(latency(8), Fault("kill_syncer", 10 * SECOND, for_ns=SECOND)))
    left = [r.reason for r in world.records if "buffered_ns" in r.detail]
    assert "restart" in left and len(left) == len(of_kind(world, Kind.FRAGMENT_BUFFERED))


CROSSING_LINKS = (
    lag("bandwidth", bytes_per_s=2e4),
    Fault("delay", SECOND, learner=1, for_ns=FOREVER, delay_ns=50 * MS, jitter_ns=50 * MS),
)
CROSSING = {"anchor": "base", "fold": "delay_corrected", "sync_interval": 1, "fragments": 1, "overlap": 0, "quorum": 2}
"""With these links and settings, a PULL of an old base overtakes an UPDATE."""


@pytest.mark.parametrize(
    ("invariant", "guard", "instead", "faults", "settings"),
    [
        (15, "syncer.updates.is_withheld", False, [latency(8)], {}),
        (
            16,
            "learner.folding._describe_reference",
            {},
            CROSSING_LINKS,
            {**CROSSING, "max_staleness": 0, "early_pull": False},
        ),
        (17, "syncer.late_contributions.max_age", 99, [latency(20)], {"max_staleness": 1}),
    ],
)
def test_an_invariant_breaks_without_its_guard(
    invariant: int, guard: str, instead: Any, faults: Any, settings: dict[str, Any], monkeypatch: pytest.MonkeyPatch
) -> None:
    finished(watched(*faults, **settings))
    monkeypatch.setattr(f"workbench.protocol.{guard}", lambda *arguments: instead)
    with pytest.raises(InvariantBroken, match=f"^{invariant}:"):
        finished(watched(*faults, **settings))


@pytest.mark.parametrize(("method", "size"), [("fedasync", 1), ("fedbuff", 2), ("heloco", 1)])
def test_every_k_arrivals_of_h_steps_make_a_merge(method: str, size: int) -> None:
    world = finished(watched(method=method))
    assert {len(learners) for learners in contributors(world)} == {size}
    assert min(steps for r in of_kind(world, Kind.MERGED) for steps in r.detail["c_steps"]) == 12
    assert merged_share(world) > 0.9
    last_step = of_kind(world, Kind.STEP_ENDED)[-1]
    assert horizon_of(world.config) == 240
    assert (last_step.step, last_step.global_step) == pytest.approx((240, 240), rel=0.05)


def test_dynamic_local_steps_follow_the_speed() -> None:
    speeds = {"virtual.slow": (1.0, 2.0, 5.0), "virtual.step_model": "fixed"}
    world = finished(watched(method="async_local_sgd", **speeds))
    steps = {r.peer: r.steps for r in of_kind(world, Kind.FRAGMENT_ARRIVED)}
    assert [steps[process_of(m)] for m in range(3)] == [12, 6, 2]


@pytest.mark.parametrize("eligibility", ["fresh", "step"])
def test_a_far_learner_that_is_the_fastest_sets_no_pace(eligibility: str) -> None:
    uneven = {"virtual.slow": (1.6, 1.6, 1), "virtual.far_s": (0, 0, 0.2), "sync_interval": 6, "fragments": 6}
    world = finished(watched(eligibility=eligibility, **uneven))
    assert world.now < 1.1 * world.config.rounds * 0.16 * SECOND
    assert merged_share(world) > 0.1
