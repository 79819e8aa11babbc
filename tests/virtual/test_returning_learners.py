"""After any outage of the syncer, the work of all learners is merged, and not only that of the first to return."""

import pytest

from tests.health.worlds import even_config, fault_at, phased_world
from tests.virtual.worlds import SECOND, of_kind
from workbench.faults.kinds import KILL_SHARD, Fault
from workbench.protocol.records import Kind

START_S = 20.6
END_S = 50.6
SPAN = {"at_ns": int(START_S * SECOND), "for_ns": int((END_S - START_S) * SECOND)}
OUTAGES = {
    "kill": [Fault("kill_syncer", **SPAN)],
    "stall": [Fault("stall_syncer", **SPAN)],
    "cut": [Fault("cut", learner=learner, **SPAN) for learner in range(3)],
    "shard": [Fault(KILL_SHARD, shard=0, **SPAN)],
}
VALUES = {"learners": 3, "sync_interval": 4, "fragments": 4, "rounds": 40, "virtual.far_s": (0, 0, 0.1)}


def list_merges_after(outage, faults=(), values=None):
    """Return the first three merges that were pulled after an outage. The fourth fragment's round may be under way."""
    config = even_config(VALUES | {"shards": int(outage == "shard")} | (values or {}))
    world = phased_world(config, [*OUTAGES[outage], *faults])
    world.run(until_ns=60 * SECOND)
    pulled_rounds = {record.round for record in of_kind(world, Kind.GRACE_ENDED) if record.time_ns >= END_S * SECOND}
    merges = [merge for merge in of_kind(world, Kind.MERGED) if merge.round in pulled_rounds]
    return merges[:3]


@pytest.mark.parametrize(
    ("outage", "values"),
    [
        *(pytest.param(outage, {}, id=outage) for outage in OUTAGES),
        pytest.param("stall", {"until.seconds": 40}, id="a stall into the last rounds"),
    ],
)
def test_the_work_of_an_outage_is_merged_from_every_learner(outage, values):
    merges = list_merges_after(outage, values=values)
    assert [sorted(merge.detail["learners"]) for merge in merges] == [[0, 1, 2]] * 3
    assert merges[0].time_ns < (END_S + 2) * SECOND


@pytest.mark.parametrize("outage", OUTAGES)
def test_a_learner_whose_process_has_ended_is_not_awaited(outage):
    first, *_ = list_merges_after(outage, [Fault("kill", 30 * SECOND, 1)])
    assert sorted(first.detail["learners"]) == [0, 2]
    assert first.time_ns < (END_S + 2) * SECOND


@pytest.mark.parametrize("outage", OUTAGES)
def test_a_silent_learner_is_awaited_for_no_more_than_the_heartbeat_limit(outage):
    first, *_ = list_merges_after(outage, [fault_at("stall", 30, learner=1, for_s=40)])
    assert sorted(first.detail["learners"]) == [0, 2]
    assert first.time_ns < (END_S + 4) * SECOND
