"""A run always has a checkpoint, and no learner trains on weights that are not the run's."""

import pytest

from tests.virtual.worlds import SECOND, config_of, contributors, finished, of_kind, world_of
from workbench.analysis.metrics.incidents import checkpoints_taken
from workbench.analysis.tables import tables_of_records
from workbench.faults.kinds import Fault
from workbench.protocol.events import CheckpointRequested, StopRequested
from workbench.protocol.records import FOREVER, SYNCER, Kind, learner_of
from workbench.protocol.settings import LIMITS_MAX
from workbench.protocol.syncer.status import StatusTracker
from workbench.virtual.backend import SymbolicBackend
from workbench.virtual.lifecycle import lose_everything, resume_run

FRAGMENTS = 4


def small_world(faults=(), backend=None, **keys):
    """Two learners with steps of 1 s, and a merge every other step."""
    settings = {
        "learners": 2,
        "quorum": 1,
        "rounds": 40,
        "sync_interval": 8,
        "fragments": FRAGMENTS,
        "overlap": 2,
    } | keys
    return world_of(config_of({"step_s": 1.0, "step_model": "fixed"}, **settings), faults, backend)


def narrow_link(bytes_per_s):
    return [Fault(kind="bandwidth", at_ns=1, learner=1, for_ns=10_000 * SECOND, bytes_per_s=bytes_per_s)]


def completed(world):
    return of_kind(world, Kind.CHECKPOINT_COMPLETED)


def status_of(world):
    tracker = StatusTracker([1] * FRAGMENTS)
    tracker.note(world.records)
    return tracker.checkpoint_status(world.syncer.machine.state, world.now)


def stopped(world, at_s, save_within_ns=FOREVER):
    world.at(int(at_s * SECOND), world.ask, (StopRequested("stopped", save_within_ns),))
    world.run(until_ns=world.now + 1000 * SECOND)
    assert world.finished == "stopped"
    return world


def resumed(world, checkpoint=None, **options):
    lose_everything(world)
    first_record = len(world.records)
    resume_run(world, checkpoint, **options)
    return finished(world).records[first_record:]


def adopted_checkpoints(records):
    adoptions = (r for r in records if r.kind == Kind.STATE_ADOPTED and r.reason == "snapshot")
    return {learner_of(r.process): int(r.value) for r in adoptions}


def test_a_learner_that_reads_a_large_checkpoint_gets_the_model_once():
    world = stopped(small_world(), 20.5)
    world.durations.adopt_ns = lambda learner, number, source: 20 * SECOND if source == "snapshot" else SECOND
    records = resumed(world)
    adopted_ns = min(r.time_ns for r in records if r.kind == Kind.STATE_ADOPTED and r.reason == "snapshot")
    updates = sum(r.kind == Kind.UPDATE_SENT and r.time_ns < adopted_ns for r in records)
    assert updates == 2 * FRAGMENTS


def test_a_part_that_flows_is_awaited_and_costs_its_learner_no_merge():
    keys = {"checkpoint_every_s": 15.0, "state_limit_s": 3.0}
    without = finished(small_world(narrow_link(4000)))
    world = finished(small_world(narrow_link(4000), **keys))
    began = {r.value: r.time_ns for r in of_kind(world, Kind.CHECKPOINT_RECORDED) if r.process == SYNCER}
    assert [list(r.detail["parts"]) for r in completed(world)[:4]] == [["0", "1"]] * 4
    assert completed(world)[0].time_ns - began[1] > 2 * keys["state_limit_s"] * SECOND
    assert contributors(world) == contributors(without) and sum(1 in merge for merge in contributors(world)) > 30


def test_a_part_that_trickles_never_expires():
    world = small_world(narrow_link(400), state_limit_s=1.5, sync_interval=400, rounds=1)  # no fragment is under way
    world.at(50 * SECOND, world.ask, (CheckpointRequested("test"),))
    (record,) = completed(finished(world))
    assert "late" not in record.detail and len(record.detail["parts"]) == 2
    assert record.time_ns >= (51 + LIMITS_MAX * 1.5) * SECOND


def test_a_checkpoint_completes_without_a_learner_in_a_long_step_and_can_be_returned_to():
    slow = Fault(kind="slow", at_ns=5 * SECOND, learner=1, for_ns=2 * SECOND, factor=20.0)
    world = small_world([slow], state_limit_s=3.0)
    world.at(10 * SECOND, world.ask, (CheckpointRequested("test"),))
    world.run(until_ns=30 * SECOND)
    (record,) = completed(world)
    assert (list(record.detail["parts"]), record.detail["late"]) == (["0"], {"L1": "silent"})
    status = status_of(world)
    assert (status["number"], status["age_s"], status["without"], status["failed"]) == (1, 20.0, ["L1"], "")
    (notice,) = status["notices"].values()
    (partial,) = checkpoints_taken(tables_of_records(world.records))["partial"]
    assert "L1" in notice and "state_limit_s" in notice and partial["reason"] in notice
    restored = [r.process for r in resumed(world, 1) if r.kind == Kind.RESTORED and r.process != SYNCER]
    assert list(map(learner_of, restored)) == [0]


def test_a_joiner_does_not_wait_for_a_slow_checkpoint():
    kill = Fault(kind="kill", at_ns=11 * SECOND, learner=2, for_ns=SECOND)
    world = small_world([*narrow_link(3000), kill], learners=3)
    world.at(10 * SECOND, world.ask, (CheckpointRequested("test"),))
    (adopted,) = (r for r in of_kind(finished(world), Kind.STATE_ADOPTED) if r.reason == "peer")
    assert adopted.time_ns < completed(world)[0].time_ns


class FullDisk(SymbolicBackend):
    REASON = (
        "it could not be written: " + "a long line of a library that writes arrays; " * 3 + "No space left on device"
    )

    def write_checkpoint(self, order):
        return 0, self.REASON


def test_a_failed_checkpoint_is_reported_with_its_reason_and_setting():
    world = small_world(backend=FullDisk(FRAGMENTS), checkpoint_every_s=10.0)
    world.run(until_ns=25 * SECOND)
    status = status_of(world)
    assert (status["number"], status["age_s"], status["due_s"], len(status["notices"])) == (None, None, 10.0, 2)
    assert status["unprotected_s"] == pytest.approx(25.0, abs=1.0)
    reasons = [row["reason"] for row in checkpoints_taken(tables_of_records(world.records))["given_up"]]
    assert all(FullDisk.REASON in line and "two checkpoints" in line for line in (status["failed"], *reasons))
    assert len(reasons) == 2


def test_a_clean_stop_saves_the_last_merge_and_every_learner_s_last_step():
    world = stopped(small_world(), 20.5)
    (record,) = completed(world)
    last_steps = {str(learner_of(r.process)): r.step for r in of_kind(world, Kind.STEP_ENDED)}
    assert (record.detail["versions"], record.detail["parts"]) == (world.syncer.machine.state.versions, last_steps)
    assert adopted_checkpoints(resumed(world)) == {0: 1, 1: 1}


@pytest.mark.parametrize(
    ("at_s", "save_within_ns"),
    [(20.5, 0), (0.9, FOREVER)],
    ids=["no time", "no merge yet"],
)
def test_stops_that_save_nothing(at_s, save_within_ns):
    assert not of_kind(stopped(small_world(), at_s, save_within_ns), Kind.CHECKPOINT_RECORDED)


def test_a_stop_with_a_notice_does_not_wait_beyond_it():
    world = stopped(small_world(narrow_link(3000)), 20.5, save_within_ns=3 * SECOND)
    (record,) = completed(world)
    assert record.detail["late"] == {"L1": "stop"} and world.now < 24 * SECOND


@pytest.mark.parametrize(("damaged", "used"), [((3,), {0: 2, 1: 3}), ((1, 2, 3), {1: 3})])
def test_a_damaged_part_falls_back_to_an_older_one_and_says_so(damaged, used):
    world = stopped(small_world(checkpoint_every_s=8.0), 20.5)
    for number in damaged:
        del world.arithmetic.parts[number, 0]
    assert adopted_checkpoints(resumed(world)) == used
    unusable = checkpoints_taken(tables_of_records(world.records))["unusable"]
    assert [(row["learner"], row["snapshot"]) for row in unusable] == [(0, number) for number in damaged[::-1]]
    assert {row["reason"] for row in unusable} <= set(status_of(world)["notices"].values())


@pytest.mark.parametrize(("recovery", "waits"), [("peer", True), ("fresh", False)])
def test_after_the_death_of_all_learners_the_first_step_has_the_run_s_weights_and_schedule(recovery, waits):
    kills = [Fault(kind="kill", at_ns=30 * SECOND, learner=m, for_ns=SECOND) for m in range(2)]
    world = finished(small_world([*narrow_link(4000), *kills], recovery=recovery))
    later = [r for r in world.records if learner_of(r.process) == 1 and r.time_ns > 31 * SECOND]
    first_step = next(r for r in later if r.kind == Kind.STEP_ENDED)
    folded = {r.fragment for r in later[: later.index(first_step)] if r.kind == Kind.UPDATE_FOLDED}
    last_round = max(r.round for r in of_kind(world, Kind.MERGED) if r.time_ns < 30 * SECOND)
    assert (len(folded) == FRAGMENTS, first_step.global_step >= last_round) == (waits, waits)


def test_inspect_names_a_checkpoint_that_a_resume_passed_over():
    world = stopped(small_world(checkpoint_every_s=8.0), 20.5)
    resumed(world, 2, unusable={3: "its hash differs"})
    (row,) = checkpoints_taken(tables_of_records(world.records))["unusable"]
    assert (row["snapshot"], row["learner"]) == (3, None) and "its hash differs" in row["reason"]
