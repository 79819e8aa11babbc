"""The syncer's link is shared fairly, bounds the merges, and leaves the protocol's invariants intact."""

import math
from copy import replace

import pytest

from tests.health.worlds import MB, PATIENT, even_config, fault_at, phased_world
from tests.virtual.worlds import SECOND, finished, of_kind
from workbench.config import RunConfig, to_toml
from workbench.config.idle_settings import idle_in
from workbench.config.validate import SYNCER_BANDWIDTH
from workbench.protocol.records import Kind
from workbench.virtual.fuzz import fuzzer
from workbench.virtual.fuzz.random_schedules import draw_schedule
from workbench.virtual.shared_link import SharedLink, SharedTransfer

FOUR = PATIENT | {"learners": 4, "quorum": 4, "sync_interval": 4, "fragments": 4, "rounds": 24}
"""A run that makes a merge a second, and needs 4 MB/s at the syncer for that."""


def transfer(connection, nbytes, lane="messages", own_bytes_per_s=math.inf):
    return SharedTransfer(connection, None, lane, nbytes, own_bytes_per_s, delay_ns=0)


@pytest.mark.parametrize(
    ("transfers", "expected_s"),
    [
        pytest.param([transfer(1, 100), transfer(2, 300)], [2, 4], id="equal rates"),
        pytest.param([transfer(1, 100), transfer(1, 100), transfer(2, 100)], [2, 3, 2], id="one rate a connection"),
        pytest.param([transfer(1, 80), transfer(2, 100, own_bytes_per_s=20)], [1, 5], id="an unused share"),
        pytest.param([transfer(1, 300, "checkpoint"), transfer(1, 100)], [4, 1], id="a checkpoint waits"),
        pytest.param([transfer(1, 300, "peer_state"), transfer(1, 100)], [4, 2], id="a state gets half"),
    ],
)
def test_departures_from_a_link_of_100_bytes_a_second(transfers, expected_s):
    link = SharedLink(100)
    for queued in transfers:
        link.add(queued)
    left_s = {}
    while (now := link.next_departure_ns()) is not None:
        left_s |= dict.fromkeys(link.advance(now), now / SECOND)
    assert [left_s[queued] for queued in transfers] == pytest.approx(expected_s)


@pytest.mark.parametrize(
    ("values", "merges_per_s"),
    [
        ({SYNCER_BANDWIDTH: 400 * MB}, 1),
        ({SYNCER_BANDWIDTH: MB}, 1 / 4),
        ({SYNCER_BANDWIDTH: MB, "learners": 8, "quorum": 8}, 1 / 8),
        ({SYNCER_BANDWIDTH: MB, "codec": "int4"}, 1 / 4),
        ({SYNCER_BANDWIDTH: MB, "virtual.bandwidth": MB / 8}, 1 / 8),
        ({SYNCER_BANDWIDTH: MB / 50, "heartbeat_limit_s": 20}, 1 / 200),
    ],
)
def test_the_narrowest_link_sets_the_rate_of_merges(values, merges_per_s):
    world = finished(phased_world(even_config(FOUR | values | {"rounds": 13})), limit_s=10**4)
    merges = of_kind(world, Kind.MERGED)
    assert 8 * SECOND / (merges[12].time_ns - merges[4].time_ns) == pytest.approx(merges_per_s, rel=0.1)
    assert len(of_kind(world, Kind.LEARNER_JOINED)) == world.config.learners


def test_a_joiner_gets_its_state_over_a_full_link():
    config = even_config(FOUR | {SYNCER_BANDWIDTH: 2 * MB, "quorum": 2, "rounds": 60, "recovery": "peer"})
    world = finished(phased_world(config, [fault_at("kill", 20, 1, 2)]))
    assert [record.reason for record in of_kind(world, Kind.STATE_ADOPTED)].count("peer") == 1


def test_an_emulated_topology_does_not_use_the_link_and_says_so():
    ring = even_config(FOUR | {"topology": "ring", "merge": "mean", "max_staleness": 0})
    limited = ring.set({SYNCER_BANDWIDTH: MB})
    assert finished(phased_world(limited)).now == finished(phased_world(ring)).now
    assert any(SYNCER_BANDWIDTH in note for note in idle_in(limited, "virtual"))


def test_the_default_stays_out_of_stored_settings():
    assert "syncer_bandwidth" not in to_toml(RunConfig())


def test_random_faults_on_a_limited_link_break_no_invariant():
    failures = {}
    for seed in (0, 1, 2, 60):
        schedule = draw_schedule(seed)
        virtual = schedule.virtual | {"syncer_bandwidth": (3e4, 1e5)[seed % 2]}
        if failure := fuzzer.run_schedule(replace(schedule, virtual=virtual)).failure:
            failures[seed] = failure
    assert failures == {}
