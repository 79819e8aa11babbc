"""Bad numbers in learners' weights, moments and gradients, with kills and releases between: all get sound again."""

import random
from typing import Any

from tests.virtual.worlds import MS, SECOND
from workbench.faults.kinds import PART_KINDS, PARTS, Fault
from workbench.protocol.records import RENEWED, Kind, Record, learner_of
from workbench.virtual.fuzz import fuzzer
from workbench.virtual.fuzz.random_schedules import Schedule
from workbench.virtual.world import World

SEEDS = range(0, 200, 8)
ROUNDS = 20


def drawn(seed: int) -> Schedule:
    """A small run with the default guards, two to five faults on learners' own state, and one to three kills."""
    rng = random.Random(f"healing {seed}")
    learners = rng.randint(2, 4)
    fragments = rng.randint(1, 3)
    config: dict[str, Any] = {
        "learners": learners,
        "rounds": ROUNDS,
        "sync_interval": fragments + rng.randint(0, 1),
        "fragments": fragments,
        "overlap": 0,
        "lead": None,
        "quorum": rng.randint(1, learners - 1),
        "fold": rng.choice(("overwrite", "delay_corrected")),
        "recovery": rng.choice(("peer", "peer", "fresh")),
    }
    length = ROUNDS * config["sync_interval"] // fragments * 80 * MS
    faults = [
        Fault(
            rng.choice(PART_KINDS),
            rng.randrange(300 * MS, length),
            rng.randrange(learners),
            count=rng.choice((1, 1, 3)),
            part=rng.choice(PARTS),
            seed=rng.randrange(1000),
        )
        for _ in range(rng.randint(2, 5))
    ]
    faults += [
        Fault("kill", rng.randrange(300 * MS, length), rng.randrange(learners), rng.randrange(20 * MS, SECOND))
        for _ in range(rng.randint(1, 3))
    ]
    released = rng.choice((0, SECOND // 2))
    virtual = {"step_s": 0.1, "jitter": 0.1, "start_s": 0.05, "delay_s": 0.001}
    ordered = tuple(sorted(faults, key=lambda f: f.at_ns))
    return Schedule(seed, config, virtual, ordered, release_every_ns=released)


def unsound_steps(records: list[Record], learner: int) -> list[str]:
    """Steps of a learner that computed NaN more than two rounds after its first fold since its fault or its start."""
    unsound = []
    folded = False
    merges = 0
    for r in records:
        if r.kind == Kind.MERGED:
            merges += folded
        elif learner_of(r.process) != learner:
            continue
        elif (r.kind == Kind.FAULT_APPLIED and r.detail["round"] < 0) or r.kind == Kind.STATE_ADOPTED:
            folded = False
            merges = 0
        elif r.kind == Kind.UPDATE_FOLDED:
            folded = True
        elif r.kind == Kind.STEP_ENDED and r.value != r.value and merges > 2:
            unsound.append(f"L{learner}, step {r.step}")
    return unsound


def run(seed: int) -> World:
    """Run a schedule under all invariants: one of them is that nobody trains on another's bad numbers."""
    schedule = drawn(seed)
    world, _ = fuzzer.build_world(schedule)
    world.run(until_ns=fuzzer.find_last_event_ns(schedule) + 60 * SECOND)
    assert world.finished == "rounds", fuzzer.describe_stuck_run(world)
    return world


def test_every_learner_is_sound_again_and_none_infects_another() -> None:
    renewed = 0
    for seed in SEEDS:
        world = run(seed)
        renewed += sum(r.kind == Kind.STATE_ADOPTED and r.reason == RENEWED for r in world.records)
        assert not [step for m in world.learners for step in unsound_steps(world.records, m)], seed
    assert renewed >= len(SEEDS), "there was something to heal from"


def test_a_learner_that_poisons_for_long_comes_back_by_itself() -> None:
    config = {"learners": 3, "rounds": 120, "sync_interval": 2, "fragments": 2, "overlap": 0, "lead": None, "quorum": 2}
    fault = Fault("nan", SECOND, 1, count=5)
    world, _ = fuzzer.build_world(Schedule(1, config, {"step_s": 0.1, "start_s": 0.05}, (fault,)))
    world.run(until_ns=60 * SECOND)
    asked = [
        (r.detail["values"]["quarantined"], r.detail["who"]) for r in world.records if r.kind == Kind.SETTING_CHANGED
    ]
    assert asked == [(True, "guard"), (False, "guard")] * 3, "three refusals, then one after each return"
    merged = [r for r in world.records if r.kind == Kind.MERGED]
    assert any(1 in r.detail["learners"] for r in merged[-10:])
