"""States and fragments that take longer than the default limits (docs/design/protocol.md, "Slow transfers")."""

import pytest

import workbench as wb
from tests.engine.real_runs import tiny
from tests.virtual.worlds import SECOND, config_of, of_kind
from workbench.faults.kinds import Fault, FaultPlan
from workbench.protocol.records import Kind, process_of
from workbench.protocol.settings import LIMITS_MAX
from workbench.protocol.syncer.fresh_opt_states import fresh_opt_state_line
from workbench.protocol.syncer.status import StatusTracker
from workbench.virtual.backend import SymbolicBackend
from workbench.virtual.fuzz.invariants import InvariantChecker
from workbench.virtual.world import World

KILL = Fault("kill", 20 * SECOND, 1, SECOND)
STATE_BYTES = 1_800_000_000
BYTES_PER_S = 40e6
LEG_S = STATE_BYTES / BYTES_PER_S


class LargeStates(SymbolicBackend):
    def copy_state(self, *arguments):
        return super().copy_state(*arguments)._replace(nbytes=STATE_BYTES)


def world_of(*faults, fragment_bytes=25_000_000, step_s=4.0, **keys):
    """Return a checked world in which a state takes 45 s to the syncer, and as long to the joiner."""
    keys = {"learners": 3, "sync_interval": 4, "fragments": 4, "rounds": 10**6, **keys}
    config = config_of({"step_s": step_s, "bandwidth": BYTES_PER_S}, **keys)
    backend = LargeStates(config.fragments, fragment_bytes=fragment_bytes)
    return World(config, backend, FaultPlan(faults), observer=InvariantChecker(config.learners, backend))


def run_for(world, seconds):
    world.run(until_ns=int(seconds * SECOND))
    return world


def run_to(world, kind):
    while not of_kind(world, kind):
        run_for(world, world.now / SECOND + 1)
    return of_kind(world, kind)[0]


def adoptions(world):
    return [record for record in of_kind(world, Kind.STATE_ADOPTED) if record.reason == "peer"]


def states_on_links(world):
    lanes = (lane for connection in world.network.connections.values() for lane in connection.lanes)
    return [transfer.number for lane in lanes for transfer in lane.transfers]


def fresh_opt_states(world):
    """Return the learners that the status shows with a fresh opt_state."""
    tracker = StatusTracker([1] * world.fixed.fragments)
    tracker.note(world.records)
    learners = tracker.status(world.syncer.machine.state, world.now)["learners"]
    return [int(m) for m, learner in learners.items() if learner["fresh_opt_state_at_s"] is not None]


def test_the_first_peers_state_arrives_and_that_peer_is_merged_meanwhile():
    world = run_for(world_of(KILL), 150)
    (asked,) = of_kind(world, Kind.STATE_ASKED)
    (adopted,) = adoptions(world)
    assert adopted.peer == asked.peer and adopted.time_ns - asked.time_ns > 2 * LEG_S * SECOND
    merges = [r for r in of_kind(world, Kind.MERGED) if asked.time_ns + 8 * SECOND < r.time_ns < adopted.time_ns]
    assert len(merges) >= 2 * LEG_S / 4 and all(r.detail["learners"] == [0, 2] for r in merges)
    assert fresh_opt_states(world) == []


@pytest.mark.parametrize(("recovery", "alerted"), [("peer", [0]), ("fresh", [])])
def test_a_joiner_without_a_peer_is_reported_unless_a_fresh_start_was_chosen(recovery, alerted):
    world = run_for(world_of(Fault("kill", 20 * SECOND, 0, SECOND), learners=1, quorum=1, recovery=recovery), 40)
    assert fresh_opt_states(world) == alerted


def test_fragments_that_fill_the_links_leave_a_state_half_of_them():
    world = run_for(world_of(KILL, step_s=0.5, fragment_bytes=50_000_000), 20 + 4 * LEG_S + 15)
    assert len(of_kind(world, Kind.STATE_ASKED)) == len(adoptions(world)) == 1


def test_two_joiners_get_the_state_of_the_only_peer_one_after_the_other():
    world = run_for(world_of(KILL, Fault("kill", 20 * SECOND, 2, SECOND), quorum=1), 220)
    assert [record.peer for record in adoptions(world)] == [process_of(0)] * 2
    assert len(of_kind(world, Kind.STATE_ASKED)) == 2


def test_two_joiners_get_their_states_from_two_peers_at_once():
    kills = KILL, Fault("kill", 20 * SECOND, 2, SECOND)
    world = run_for(world_of(*kills, fragment_bytes=1000, learners=4, quorum=1), 180)
    first, last = adoptions(world)
    assert len({first.peer, last.peer}) == 2
    assert (last.time_ns - KILL.at_ns) / SECOND == pytest.approx(2 * LEG_S, abs=10)


def test_a_peer_whose_step_is_longer_than_the_limit_gives_its_state():
    world = run_for(world_of(Fault("kill", 201 * SECOND, 1, SECOND), step_s=50.0), 400)
    assert len(of_kind(world, Kind.STATE_ASKED)) == len(adoptions(world)) == 1


@pytest.mark.parametrize(
    ("step_s", "fragment_bytes", "within_s"), [(4.0, 1000, 2 + 3 * 4.5), (2.0, 400_000_000, LIMITS_MAX * 30 + 5)]
)
def test_a_state_that_was_lost_is_given_up_on_an_idle_and_on_a_full_link(step_s, fragment_bytes, within_s):
    world = world_of(Fault("kill", 100 * SECOND, 1, SECOND), step_s=step_s, fragment_bytes=fragment_bytes)
    first = run_to(world, Kind.STATE_ASKED)
    world.run(until=states_on_links)
    for connection in world.network.connections.values():
        connection.lanes[0].transfers.clear()
        connection.lanes[1].transfers.clear()
    world.run(until_ns=first.time_ns + int(within_s * SECOND), until=states_on_links)
    _, second = of_kind(world, Kind.STATE_ASKED)
    assert second.detail["timed_out"] == first.value and second.peer != first.peer
    assert second.time_ns - first.time_ns >= (world.config.heartbeat_limit_s + 1.8 * step_s) * SECOND


@pytest.mark.parametrize(("fault", "at_s"), [("kill", 40), ("stall", 40), ("stall", 100)])
def test_the_state_for_a_lost_joiner_leaves_the_link(fault, at_s):
    world = run_for(world_of(KILL, Fault(fault, at_s * SECOND, 1, 100 * SECOND)), at_s - 1)
    assert states_on_links(world) == [1]
    assert states_on_links(run_for(world, at_s + 3)) == []


def test_a_fragment_that_the_quorum_needs_may_take_longer_than_any_limit():
    world = world_of(fragment_bytes=int(40 * BYTES_PER_S), learners=2, quorum=2, fragments=1)
    run_for(world, 100)
    assert not of_kind(world, Kind.LEARNER_LOST)
    assert of_kind(world, Kind.MERGED)


def test_a_run_warns_of_a_joiner_that_got_no_opt_state(tmp_path, caplog):
    faults = tmp_path / "faults.toml"
    faults.write_text('fault = [{ kind = "kill", learner = 0, at_merge = 2, down_s = 0.3 }]')
    wb.train_virtual(tiny(1, rounds=6, quorum=1), tmp_path / "run", faults=faults)
    assert caplog.messages.count(fresh_opt_state_line(0)) == 1
