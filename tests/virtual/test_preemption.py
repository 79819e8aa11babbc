"""Learners whose machine is taken away, with notice."""

from typing import Any

import pytest

from tests.virtual.worlds import SECOND, config_of, finished, of_kind, world_of
from workbench.faults.kinds import Fault
from workbench.protocol.events import LeaveRequested
from workbench.protocol.records import Kind, process_of
from workbench.tape.outage_table import outages_of_records
from workbench.virtual.world import World

PLAIN: dict[str, Any] = {"learners": 3, "rounds": 16, "sync_interval": 8, "fragments": 2}
CONFIG = config_of({"step_model": "fixed", "start_s": 0.2, "delay_s": 0.001}, **PLAIN)


def preempted_world(notice_s: float, **changes: Any) -> tuple[World, dict[int, int]]:
    """A run in which a learner gets notice after two seconds, and the last step of each fragment to hand in then."""
    world = world_of(CONFIG.set(changes))
    world.run(until_ns=2 * SECOND)
    state = world.learners[1].machine.state
    step = {p: state.n for p, steps in enumerate(state.c_steps) if steps}
    world.give(world.learners[1], LeaveRequested("SIGTERM", int(notice_s * SECOND)))
    return finished(world), step


@pytest.mark.parametrize("changes", [{"fold_at": "due"}, {"lead": 0, "quorum": 3}])
def test_a_preempted_learner_leaves_once_its_work_is_merged(changes: dict[str, Any]) -> None:
    world, had = preempted_world(30.0, **changes)
    (left,) = [r for r in of_kind(world, Kind.LEARNER_LOST) if r.reason == "left"]
    assert (left.peer, left.detail) == (process_of(1), {"who": "SIGTERM"})
    before = [r for r in of_kind(world, Kind.MERGED) if 1 in r.detail["learners"] and r.time_ns < left.time_ns]
    last = {r.fragment: r.detail["steps_captured"][r.detail["learners"].index(1)] for r in before}
    assert had and all(last[p] >= step for p, step in had.items())
    assert left.step <= max(had.values()) + CONFIG.sync_interval + 2 * CONFIG.overlap, (
        "it trains on no longer than that takes"
    )
    assert any(1 in r.detail["learners"] and r.time_ns > left.time_ns for r in of_kind(world, Kind.MERGED)), "replaced"


def test_a_preempted_learner_on_short_notice_leaves_before_the_deadline() -> None:
    world, _ = preempted_world(0.25)
    (left,) = [r for r in of_kind(world, Kind.LEARNER_LOST) if r.reason == "left"]
    assert 2.15 * SECOND < left.time_ns < 2.25 * SECOND


def test_a_preempted_learner_without_unmerged_work_leaves_at_once() -> None:
    world = world_of(CONFIG)
    world.run(until_ns=SECOND // 4)
    world.give(world.learners[1], LeaveRequested("SIGUSR1", 30 * SECOND))
    (left,) = [r for r in of_kind(finished(world), Kind.LEARNER_LOST) if r.reason == "left"]
    assert left.step <= 1 and world.learners[1].number == 2


@pytest.mark.parametrize(("notice_s", "down_s"), [(25.0, 4.0), (25.0, 0.0), (0.0, 1.0)])
def test_an_injected_preemption_ends_with_a_farewell_and_is_replaced_as_planned(notice_s: float, down_s: float) -> None:
    config = CONFIG.set({"rounds": 24, "machine.notice_s": notice_s})
    world = finished(world_of(config, [Fault("preempt", SECOND, learner=1, for_ns=int(down_s * SECOND))]))
    (left,) = [r for r in of_kind(world, Kind.LEARNER_LOST) if r.reason == "left"]
    assert left.time_ns > (1 + min(notice_s, 2)) * SECOND, "it has waited to hear whether the whole run stops"
    (outage,) = outages_of_records(world.records, config)
    assert (outage.process, outage.kind, outage.fault) == (process_of(1), "preemption", 1)
    assert outage.end_ns == (int((1 + down_s) * SECOND) if down_s else None)


def test_a_learner_that_is_preempted_while_it_loads_dies_of_the_signal() -> None:
    faults = [Fault("kill", SECOND, 1, for_ns=SECOND), Fault("preempt", 21 * SECOND // 10, 1, for_ns=SECOND)]
    world = finished(world_of(CONFIG, faults))
    outages = outages_of_records(world.records, CONFIG)
    assert [(outage.kind, outage.cause) for outage in outages] == [("death", "kill"), ("death", "preempt")]


@pytest.mark.parametrize("delay_s", [0.001, 0.05])
def test_the_end_of_a_process_does_not_overtake_its_farewell(delay_s: float) -> None:
    config = CONFIG.set({"rounds": 24, "virtual.delay_s": delay_s})
    world = finished(world_of(config, [Fault("preempt", SECOND, learner=1, for_ns=4 * SECOND)]))
    assert [r.reason for r in of_kind(world, Kind.LEARNER_LOST)] == ["left", "ended", "ended", "ended"]
    (outage,) = outages_of_records(world.records, config)
    assert outage.kind == "preemption"
    last_steps = {r.process: r.step for r in of_kind(world, Kind.STEP_ENDED)}
    assert last_steps == {process_of(m): process.machine.state.n for m, process in world.learners.items()}
