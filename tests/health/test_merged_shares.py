"""The map of merged work: every healthy learner comes close to the share that an overwriting fold allows."""

import numpy as np
import pytest

from tests.health.worlds import PATIENT, even_config, fault_at, merged_shares, narrow, phased_world, rounds_of
from tests.virtual.worlds import SECOND, of_kind
from workbench.config.presets import LARGE_MODEL_TIMEOUTS
from workbench.protocol.records import Kind, process_of

PHASES = (0, 1, 2)
LARGE = {"learners": 8, "sync_interval": 24, "fragments": 24, "rounds": 10**6}
FOUR = {"learners": 4}
EQUAL_FOUR = FOUR | {"virtual.jitter": 0}
KILL_AT_S = 20

HEALTHY = {
    **{f"round {steps}": (rounds_of(steps), []) for steps in (0.3, 0.7, 2.5, 4)},
    **{
        f"round {steps}, jitter {jitter}": (rounds_of(steps) | {"virtual.jitter": jitter}, [])
        for steps in (1.0, 1.4, 1.7)
        for jitter in (0, 0.01, 0.1)
    },
    **{f"{learners} learners": (rounds_of(1.4) | {"learners": learners}, []) for learners in (2, 4, 32)},
    **{
        f"H 12, P {count}": (rounds_of(1.4) | FOUR | {"sync_interval": 12, "fragments": count}, []) for count in (12, 4)
    },
    "H 100, P 4": (rounds_of(2.5) | {"sync_interval": 100, "fragments": 4}, []),
    **{
        f"round {steps}, {len(slow)} slower by {slow[0]}": (rounds_of(steps) | {"virtual.slow": slow}, [])
        for steps, slow in ((0.01, (2.4,)), (1, (1.18,) * 4), (1, (2,)), (1, (2.4,)), (1, (2.6,)))
    },
    **{
        f"down for {down_s}": (rounds_of(1.4) | EQUAL_FOUR, [fault_at("kill", KILL_AT_S, 1, down_s)])
        for down_s in (5, 5.25, 5.5, 5.75)
    },
}
"""Settings and faults of the regimes of rounds, speeds and restarts."""


def world_in(regime, seed):
    values, faults = regime
    return phased_world(even_config(LARGE | values | {"seed": seed}), faults)


def points_below_bound(world):
    """Return by how much each learner misses its bound after the start, (learner,) [percentage points].

    A learner that makes n steps between two merges of a fragment, and d during the exchange, merges at most
    1 - max(1, ceil(d)) / n of them.
    """
    config = world.config
    virtual = world.config.virtual
    from_s = max(56, config.sync_interval + 10)
    length_s = max(48, config.sync_interval)
    shares = merged_shares(world, from_s, from_s + length_s)
    merges = sum(record.time_ns > from_s * SECOND for record in of_kind(world, Kind.MERGED))
    interval_s = config.fragments * length_s / merges
    step_s = np.array([*virtual.slow, *[1.0] * (config.learners - len(virtual.slow))])
    exchange_steps = np.round((2 * virtual.delay_s + virtual.merge_s) / step_s, 6)
    return 100 * (1 - np.ceil(exchange_steps) * step_s / interval_s - shares)


def steps_until_merged(world, kill):
    restart_ns = kill.at_ns + kill.for_ns
    later = (record for record in of_kind(world, Kind.MERGED) if record.time_ns > restart_ns)
    return next(record.time_ns - restart_ns for record in later if kill.learner in record.detail["learners"]) / SECOND


@pytest.mark.parametrize("name", HEALTHY)
def test_every_healthy_learner_is_within_ten_points_of_its_bound(name):
    seed = PHASES[list(HEALTHY).index(name) % len(PHASES)]
    world = world_in(HEALTHY[name], seed)
    assert points_below_bound(world).max() <= 10
    assert all(steps_until_merged(world, kill) <= 8 for kill in HEALTHY[name][1])


@pytest.mark.parametrize("learners", [2, 3])
@pytest.mark.parametrize("limits", [{}, LARGE_MODEL_TIMEOUTS], ids=["default limits", "limits of large models"])
def test_a_peer_that_never_heard_the_request_costs_the_heartbeat_limit_and_two_steps(learners, limits):
    values = {"learners": learners, "virtual.jitter": 0} | limits
    kill = fault_at("kill", KILL_AT_S, 1, 5)
    heard, unheard = (world_in((values, [kill, *cut]), 0) for cut in ([], [fault_at("cut", KILL_AT_S + 5.3, 0, 1)]))
    for world in (heard, unheard):
        world.run(until_ns=50 * SECOND)
        assert of_kind(world, Kind.STATE_ADOPTED)[-1].reason == "peer"
    assert [len(of_kind(world, Kind.STATE_ASKED)) for world in (heard, unheard)] == [1, 2]
    first, second = of_kind(unheard, Kind.STATE_ASKED)
    assert (second.time_ns - first.time_ns) / SECOND == unheard.config.heartbeat_limit_s + 2


def test_a_far_peer_is_asked_for_its_state_before_a_faster_one_behind_a_narrow_link():
    values = {"learners": 3, "virtual.jitter": 0, "virtual.far_s": (0, 0, 1), "virtual.slow": (1, 1, 1.01)}
    regime = (PATIENT | values, [narrow(0, 1.4), fault_at("kill", 3 * KILL_AT_S, 1, 5)])
    world = world_in(regime, 0)
    world.run(until_ns=70 * SECOND)
    assert of_kind(world, Kind.STATE_ASKED)[0].peer == process_of(2)


def test_the_only_peer_gives_its_state_after_a_long_step():
    faults = [fault_at("kill", KILL_AT_S, 1, 5), fault_at("slow", KILL_AT_S + 4, 0, 2, factor=20.0)]
    world = world_in(({"learners": 2}, faults), 0)
    world.run(until_ns=60 * SECOND)
    assert len(of_kind(world, Kind.STATE_ASKED)) == 2
    assert of_kind(world, Kind.STATE_ADOPTED)[-1].reason == "peer"
