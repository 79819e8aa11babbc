"""Status of a resumed run until its learners have joined."""

from typing import Any

import pytest

from tests.virtual.worlds import SECOND, config_of, world_of
from workbench.analysis.metrics import incidents
from workbench.analysis.tables import tables_of_records
from workbench.faults.kinds import Fault
from workbench.protocol.divergence import DIVERGED
from workbench.protocol.events import StopRequested
from workbench.protocol.records import Kind
from workbench.protocol.syncer.status import StatusTracker
from workbench.virtual.backend import SymbolicBackend
from workbench.virtual.lifecycle import lose_everything, resume_run
from workbench.virtual.world import World


def quorum_status(world: World) -> tuple[bool, bool, float | None]:
    """(waits for learners to start, quorum lost, since when [s]) as the status says it."""
    book = StatusTracker([1] * world.config.fragments)
    book.note(world.records)
    status = book.status(world.syncer.machine.state, world.now)
    return status["gathers"], status["quorum_lost"], status["quorum_lost_since_s"]


def test_a_run_that_is_ending_asks_for_no_quorum() -> None:
    world = world_of(config_of(learners=2, quorum=2), [Fault("kill", SECOND, learner=1)])
    world.run(until_ns=10 * SECOND)
    assert quorum_status(world)[1]
    world.give(world.syncer, StopRequested(DIVERGED))
    assert quorum_status(world) == (False, False, None)


def test_learners_that_start_after_a_resume_are_no_lost_quorum() -> None:
    config = config_of({"start_s": 3.0}, learners=3, quorum=2, rounds=200, start_limit_s=5.0)
    world = world_of(config)
    world.run(until_ns=8 * SECOND)
    assert quorum_status(world) == (False, False, None)
    lose_everything(world)
    resume_run(world)
    world.run(until_ns=world.now + 2 * SECOND)
    assert quorum_status(world) == (True, False, None)
    world.run(until_ns=world.now + 3 * SECOND)
    assert quorum_status(world) == (False, False, None)


def test_learners_that_start_one_after_the_other_are_awaited() -> None:
    """By hand that takes as long as it takes: what never was there is not lost; but what goes later is."""
    late = Fault("late", 0, 1, 9 * SECOND)
    world = world_of(config_of({}, learners=2, quorum=2, rounds=200, start_limit_s=60.0), [late])
    world.run(until_ns=6 * SECOND)
    assert any(record.kind == Kind.QUORUM_LOST for record in world.records)
    assert quorum_status(world) == (True, False, None)
    rows = incidents.quorums_lost(tables_of_records(world.records))
    assert [row["awaited"] for row in rows] == [True]
    world.run(until_ns=15 * SECOND)
    assert quorum_status(world) == (False, False, None) and world.syncer.machine.state.began


def test_learners_that_do_not_come_are_a_lost_quorum() -> None:
    world = world_of(config_of({"start_s": 9.0}, learners=3, quorum=2, rounds=200, start_limit_s=5.0))
    world.run(until_ns=12 * SECOND)
    lose_everything(world)
    resume_run(world)
    began = world.now / SECOND
    world.run(until_ns=world.now + 6 * SECOND)
    gathers, lost, since = quorum_status(world)
    assert (gathers, lost) == (False, True)
    assert since is not None and began <= since < began + 1.0


def test_a_starved_learner_is_reported_until_a_merge_takes_it() -> None:
    far = Fault("delay", 1, 2, 8 * SECOND, delay_ns=SECOND // 5)
    world = world_of(
        config_of({"step_s": 0.035}, learners=3, quorum=2, rounds=600, max_staleness=0, early_pull=False), [far]
    )

    def starved() -> list[dict[str, Any] | None]:
        book = StatusTracker([1] * world.config.fragments)
        book.note(world.records)
        learners = book.status(world.syncer.machine.state, world.now)["learners"]
        return [learners[str(m)]["starved"] for m in range(3)]

    world.run(until_ns=6 * SECOND)
    assert starved()[:2] == [None, None]
    assert starved()[2]["remedy"].startswith("overlap = ") and starved()[2]["rounds"] == 2 * world.config.sync_interval
    world.run(until_ns=12 * SECOND)
    assert starved() == [None, None, None]


def test_links_tell_what_passes_and_what_the_run_needs() -> None:
    config = config_of({"step_s": 0.1}, learners=3, quorum=2, rounds=600)
    narrow = Fault("bandwidth", 1, 2, 60 * SECOND, bytes_per_s=1000.0)
    world = world_of(config, [narrow], SymbolicBackend(config.fragments, fragment_bytes=400))
    world.run(until_ns=40 * SECOND)
    book = StatusTracker([100] * config.fragments)
    book.note(world.records)
    near, _, far = (
        learner["link"] for learner in book.status(world.syncer.machine.state, world.now)["learners"].values()
    )
    assert near["up_needed_per_s"] == pytest.approx(4000, rel=0.1) == near["down_needed_per_s"]
    assert near["up_per_s"] == pytest.approx(4000, rel=0.1) == near["down_per_s"]
    assert far["up_per_s"] < 1100 < far["up_needed_per_s"]
