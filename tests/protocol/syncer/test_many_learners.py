"""The syncer's indexes change no decision, and keep its work linear in the learners."""

import sys
from statistics import mean

import msgspec
import pytest

from tests.benchmarks.bench_learners import SETTINGS, record_inputs, warmed_up
from workbench.config import RunConfig
from workbench.protocol.records import Kind
from workbench.protocol.settings import SECOND
from workbench.protocol.syncer.roster import Roster
from workbench.virtual.backend import SymbolicBackend
from workbench.virtual.fuzz import fuzzer
from workbench.virtual.fuzz.random_schedules import draw_schedule
from workbench.virtual.world import World


def journal_of(seed):
    schedule = draw_schedule(seed)
    journal = []
    world, _ = fuzzer.build_world(schedule, journal=lambda *written: journal.append(msgspec.msgpack.encode(written)))
    assert fuzzer.run_world(world, schedule) == ""
    return journal


def built_anew(query):
    def without_memory(roster, *arguments):
        roster.forget()
        return query(roster, *arguments)

    return without_memory


def test_kept_indexes_decide_as_those_built_for_each_question():
    for seed in range(6):
        with pytest.MonkeyPatch.context() as patch:
            patch.setattr(Roster, "groups", built_anew(Roster.groups))
            patch.setattr(Roster, "ranking", built_anew(Roster.ranking))
            expected = journal_of(seed)
        assert journal_of(seed) == expected, seed


def calls_per_learner(settings, warm_up_merges):
    """Return how many functions the machine calls in three merges; unlike a time, that is equal everywhere."""
    machine, events = warmed_up(record_inputs(settings, merges=3, warm_up_merges=warm_up_merges))
    calls = 0

    def count(frame, event, argument):
        nonlocal calls
        calls += event in ("call", "c_call")

    sys.setprofile(count)
    try:
        for now, event in events:
            machine.handle(now, event)
    finally:
        sys.setprofile(None)
    return calls / settings["learners"]


@pytest.mark.parametrize(
    ("settings", "warm_up_merges"),
    [({}, 3), ({"virtual.slow": (4.0,)}, 14), ({"quorum": 4, "grace": "none"}, 3), ({"pace": "arrivals"}, 1)],
    ids=["equal learners", "a straggler", "a quorum without grace", "by arrivals"],
)
def test_a_merge_costs_no_more_for_each_of_many_learners(settings, warm_up_merges):
    few, many = (calls_per_learner(settings | {"learners": learners}, warm_up_merges) for learners in (8, 40))
    assert many < 1.2 * few


@pytest.mark.parametrize(("round_steps", "steps_between_merges"), [(0.7, 1.0), (1.7, 1.0), (3.0, 1.5)])
def test_rounds_within_the_overlap_keep_every_learner_and_the_sync_interval(round_steps, steps_between_merges):
    """The manual's estimate of what one syncer machine serves rests on this limit."""
    config = RunConfig().set(SETTINGS | {"learners": 8, "virtual.merge_s": round_steps, "heartbeat_limit_s": 10.0})
    world = World(config, SymbolicBackend(config.fragments))
    world.run(until_ns=70 * SECOND)
    merges = [record for record in world.records if record.kind == Kind.MERGED and record.time_ns > 30 * SECOND]
    assert mean(len(merge.detail["learners"]) for merge in merges) == 8
    assert 40 / len(merges) == pytest.approx(steps_between_merges, rel=0.1)
