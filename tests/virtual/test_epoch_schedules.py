"""A budget of epochs is read to its end under random faults, and under all invariants of the protocol."""

from collections import Counter
from copy import replace

import pytest

from tests.virtual.worlds import config_of, of_kind, world_of
from workbench.config import DataConfig
from workbench.config.length import NO_LIMIT
from workbench.config.length.conversions import joint_sequences, steps_of_rounds
from workbench.faults.kinds import Fault
from workbench.protocol.records import Kind, learner_of
from workbench.protocol.settings import SECOND
from workbench.virtual.fuzz.fuzzer import build_world, run_world
from workbench.virtual.fuzz.random_schedules import draw_in_regime

STEP_TOKENS = 512


def count_reads(world):
    """Return how often the steps that no resume has rolled back have read each place of each part."""
    steps = []
    for record in of_kind(world, Kind.STEP_ENDED, Kind.SYNCER_STARTED):
        if record.kind == Kind.STEP_ENDED:
            steps.append(record)
        elif "cut" in record.detail:
            last_kept = record.detail["cut"]["steps"]
            steps = [step for step in steps if step.step <= last_kept.get(str(learner_of(step.process)), 0)]
    ranges = [each for step in steps for each in step.detail["sequences"]]
    return Counter((part, place) for part, start, stop in ranges for place in range(start, stop))


def assert_all_is_read(world):
    reads = count_reads(world)
    assert all(reads[part, place] for part, size in enumerate(world.fixed.epochs.part_sizes) for place in range(size))
    return reads.total() - sum(world.fixed.epochs.part_sizes)


@pytest.mark.parametrize("seed", [*range(8), 21, 95])  # the last two return to a checkpoint that lacks a part
def test_random_schedules(seed):
    schedule = draw_in_regime(seed)
    config = schedule.run_config()
    steps = min(steps_of_rounds(config), 120)
    until = {"tokens": steps * config.learners * STEP_TOKENS, "sequences": steps * joint_sequences(config)}
    settings = schedule.config | {"rounds": NO_LIMIT, "data": DataConfig(sampling="shuffle")}
    schedule = replace(schedule, until=until, config=settings)
    world, _ = build_world(schedule)
    assert run_world(world, schedule) == ""
    assert_all_is_read(world)


@pytest.mark.parametrize("method", ["decoupled", "diloco", "streaming_diloco", "elastic_data_parallel", "fedbuff"])
@pytest.mark.parametrize("batch_sizes", [(), (2, 8, 24)], ids=["equal batches", "unequal batches"])
def test_a_straggler_and_an_outage_cause_no_repeats_but_in_the_last_batches(method, batch_sizes):
    settings = {"method": method, "learners": 4, "virtual.slow": (1, 1, 2.5), "inner.batch_sizes": batch_sizes}
    config = config_of().set(settings).set({"data.sampling": "shuffle", "rounds": NO_LIMIT})
    config = config.set(until_tokens=60 * 4 * STEP_TOKENS, until_sequences=60 * joint_sequences(config))
    world = world_of(config, [Fault("kill", 2 * SECOND, 1, 3 * SECOND)])
    world.run(until_ns=200 * SECOND)
    assert world.finished == "tokens"
    assert assert_all_is_read(world) <= (joint_sequences(config) if batch_sizes else 0)
