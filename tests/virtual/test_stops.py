"""Runs that are stopped in order, or lost with all their processes, at random times, and resumed."""

import random
from collections import Counter
from copy import replace

import msgspec
import pytest

from workbench.protocol.records import Kind, Record
from workbench.protocol.settings import SECOND
from workbench.replay.machines import Rerun
from workbench.tape import Input
from workbench.virtual.fuzz import fuzzer
from workbench.virtual.fuzz.fuzzer import STOPPED
from workbench.virtual.fuzz.random_schedules import Schedule, ScheduledOutage, draw_schedule

SEEDS = 20
ROUNDS = 14
FAULTS = 3

_encoded = msgspec.msgpack.Encoder().encode
_decoded = msgspec.msgpack.Decoder(list[Record]).decode


def short(seed: int) -> Schedule:
    """A short schedule with few faults, one stop or more, and perhaps a loss."""
    drawn = draw_schedule(seed, without=("more", "guards", "roster", "stops", "stale"))
    rng = random.Random(f"short {seed}")
    length = ROUNDS / drawn.config["fragments"] * drawn.config["sync_interval"] * 0.1
    at = sorted(rng.uniform(0.05, max(length, 0.5)) for _ in range(rng.choice((1, 1, 2, 3))))
    losses = [
        ScheduledOutage(int(s * SECOND), int(rng.choice((0.0, 0.2)) * SECOND), rng.random() < 0.4, True) for s in at
    ]
    losses += [replace(loss, at_ns=int(loss.at_ns * rng.random())) for loss in drawn.losses[:1]]
    config = {**drawn.config, "rounds": ROUNDS}
    return replace(drawn, config=config, faults=drawn.faults[:FAULTS], losses=tuple(losses))


def test_every_invariant_holds_through_stops_and_resumes() -> None:
    ends: Counter[str] = Counter()
    starts: Counter[str] = Counter()
    failed = []
    for seed in range(SEEDS):
        world, _ = fuzzer.build_world(short(seed))
        try:
            world.run(until_ns=fuzzer.find_last_event_ns(short(seed)) + int(fuzzer.LIMIT_S * SECOND))
            if world.failed or world.finished != "rounds":
                failed.append((seed, world.failed or fuzzer.describe_stuck_run(world)))
        except AssertionError as broken:
            failed.append((seed, str(broken)))
        ends.update(r.reason for r in world.records if r.kind == Kind.RUN_ENDED)
        starts.update(r.reason for r in world.records if r.kind == Kind.SYNCER_STARTED)
    print(dict(ends), dict(starts))
    assert failed == []
    assert ends["rounds"] == SEEDS == starts["new"]
    assert ends[STOPPED] > SEEDS // 2 and starts["resume"] >= ends[STOPPED]


@pytest.mark.parametrize("seed", [0, 20])
def test_the_machine_decides_again_as_it_did(seed: int) -> None:
    inputs: list[Input] = []
    records: list[Record] = []

    def journal(taken: list[tuple[int, int, int, bytes]], made: list[Record]) -> None:
        inputs.extend(Input(*item) for item in taken)
        records.extend(_decoded(_encoded(made)))

    schedule = short(seed)
    world, _ = fuzzer.build_world(schedule, journal)
    world.run(until_ns=fuzzer.find_last_event_ns(schedule) + int(fuzzer.LIMIT_S * SECOND))
    assert world.finished == "rounds"
    report = Rerun(schedule.run_config(), records).run(inputs)
    assert report.equal, report.first_difference
    assert report.lives == sum(r.kind == Kind.SYNCER_STARTED for r in records)


def test_a_syncer_that_is_down_hears_of_the_stop_when_it_is_back() -> None:
    """The stop is asked for while it is killed, and again after one that was killed on the way to its end."""
    from workbench.faults.kinds import Fault

    plain = replace(
        short(0),
        config={**short(0).config, "recovery": "peer", "checkpoint_every": 0, "checkpoint_every_s": 0.0},
        faults=tuple(Fault("kill_syncer", int(at_s * SECOND), for_ns=SECOND // 2) for at_s in (0.5, 1.06)),
        changes=(),
        losses=(ScheduledOutage(SECOND * 6 // 10, SECOND, False, True),),
        wanted_ns=(),
    )
    world, _ = fuzzer.build_world(plain)
    world.run(until_ns=60 * SECOND)
    reasons = [r.reason for r in world.records if r.kind == Kind.SYNCER_STARTED]
    assert world.finished == "rounds" and reasons[0] == "new" and reasons[-1] == "resume" and "restart" in reasons
    assert [r.reason for r in world.records if r.kind == Kind.RUN_ENDED] == [STOPPED, "rounds"]


def test_a_run_that_is_stopped_before_its_quorum_came_sleeps_until_its_learners_are_gone() -> None:
    """Its syncer once woke up every nanosecond to judge a quorum that no longer mattered."""
    world, _ = fuzzer.build_world(short(220))
    for _ in range(10_000):
        if world.finished:
            break
        world.step()
    assert world.finished == "rounds"
