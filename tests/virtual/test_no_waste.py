"""The protocol sends no UPDATE twice that has arrived, and does not take a waiting learner for a stalled one."""

import pytest

from tests.virtual.worlds import SECOND, of_kind
from workbench.config import RunConfig
from workbench.faults.kinds import Fault, FaultPlan
from workbench.protocol.records import Kind, process_of
from workbench.virtual.backend import SymbolicBackend
from workbench.virtual.world import World


def finish(config, faults=()):
    world = World(config, SymbolicBackend(config.fragments), FaultPlan(faults))
    world.run(until_ns=1000 * SECOND)
    assert world.finished and not world.failed
    return world


def streaming(sync_interval, fragments, overlap):
    config = RunConfig(
        learners=4, rounds=40, sync_interval=sync_interval, fragments=fragments, overlap=overlap, eval_every=0
    )
    return config.set({"virtual.step_s": 0.1}, method="streaming_diloco")


def list_updates(world):
    return [(record.peer, record.fragment, record.version) for record in of_kind(world, Kind.UPDATE_SENT)]


@pytest.mark.parametrize(("sync_interval", "fragments", "overlap"), [(24, 8, 5), (24, 8, 10), (100, 4, 20)])
def test_an_update_that_waits_for_its_fold_is_sent_once(sync_interval, fragments, overlap):
    config = streaming(sync_interval, fragments, overlap)
    updates = list_updates(finish(config))
    assert len(updates) == len(set(updates)) > 0


@pytest.mark.parametrize("kind", ["loss", "kill"])
def test_an_update_that_was_lost_on_its_way_or_with_its_process_is_sent_again(kind):
    world = finish(
        streaming(24, 8, 10).set(quorum=4, topology="star"),
        (Fault(kind, 4 * SECOND, learner=1, for_ns=8 * SECOND, share=0.3, seed=2),),
    )
    updates = list_updates(world)
    assert {peer for peer, *version in updates if updates.count((peer, *version)) > 1} == {process_of(1)}
    assert len(of_kind(world, Kind.MERGED)) == 40


def unequal_diloco(heartbeat_s, **settings):
    config = RunConfig(
        learners=4, rounds=6, sync_interval=20, eval_every=0, heartbeat_s=heartbeat_s, heartbeat_limit_s=90.0
    )
    return config.set({"virtual.step_s": 1.0, "virtual.slow": (1, 1.2, 1.5, 2)}, method="diloco").set(settings)


@pytest.mark.parametrize("settings", [{}, {"quorum": 1, "grace": "all", "eligibility": "step"}])
def test_long_heartbeats_cost_waiting_learners_nothing(settings):
    def list_merges(world):
        return [(round(record.time_ns / SECOND), record.detail["learners"]) for record in of_kind(world, Kind.MERGED)]

    expected = list_merges(finish(unequal_diloco(1.0, **settings)))
    for heartbeat_s in (5.0, 20.0):
        world = finish(unequal_diloco(heartbeat_s, **settings))
        assert list_merges(world) == expected and not of_kind(world, Kind.LEARNER_STALLED)


def test_a_learner_that_hangs_under_a_lead_is_stalled_after_two_heartbeats():
    world = finish(unequal_diloco(5.0), (Fault("hang", 5 * SECOND, learner=1, for_ns=15 * SECOND),))
    (stall,) = of_kind(world, Kind.LEARNER_STALLED)
    assert stall.peer == process_of(1) and stall.value == pytest.approx(10.0, abs=0.01)
