"""The paper's pace: any learner's step makes a round ready, and only the grace window steadies the merges."""

from copy import replace

import pytest

from workbench.config import InnerConfig, RunConfig
from workbench.config.keys import flatten
from workbench.config.length.conversions import step_tokens
from workbench.config.methods._infer import infer_method
from workbench.errors import ConfigError
from workbench.faults.kinds import Fault, FaultPlan
from workbench.protocol.records import Kind, process_of
from workbench.protocol.settings import SECOND
from workbench.run_plan import plan_run
from workbench.virtual.backend import SymbolicBackend
from workbench.virtual.fuzz import fuzzer
from workbench.virtual.fuzz.random_schedules import draw_schedule
from workbench.virtual.world import World

PERIOD = 24
MIXED_SPEEDS = {
    "learners": 8,
    "sync_interval": PERIOD,
    "fragments": PERIOD,
    "model.layers": 4,
    "pace": "any_step",
    "rounds": 99999,
    "eval_every": 0,
    "virtual.step_s": 1.0,
    "virtual.slow": (1.18,) * 4,
}


def records_of(seconds, *faults, **settings):
    config = RunConfig().set(method="decoupled_paper").set(MIXED_SPEEDS | settings)
    world = World(config, SymbolicBackend(config.fragments), FaultPlan(faults))
    world.run(until_ns=seconds * SECOND)
    return world.records


@pytest.mark.parametrize(("grace", "least", "most"), [("none", 3, 5), ("adaptive", 22, 29)])
def test_the_grace_window_sets_the_steps_between_two_merges_of_a_fragment(grace, least, most):
    records = records_of(45, grace=grace)
    merges = sum(record.kind == Kind.MERGED and record.time_ns > 20 * SECOND for record in records)
    assert least < PERIOD * 25 / merges < most


def test_the_schedule_follows_the_fastest_learner_through_failures():
    kills = Fault("kill", 8 * SECOND, 0, 3 * SECOND), Fault("kill_syncer", 14 * SECOND, -1, SECOND)
    records = records_of(24, *kills, grace="none", learners=4, **{"virtual.slow": (1.0, 3.0)})
    steps = [record for record in records if record.kind == Kind.STEP_ENDED]
    assert max(record.round for record in records if record.kind == Kind.MERGED) > 2 * max(r.step for r in steps)
    assert max(record.global_step for record in steps) <= max(record.step for record in steps) + 2
    first_after_kill = next(r for r in steps if r.process == process_of(0) and r.incarnation > 1)
    assert 9 <= first_after_kill.global_step <= 13
    last_of_slow_learner = [record for record in steps if record.process == process_of(1)][-1]
    assert last_of_slow_learner.step <= 8 and last_of_slow_learner.global_step >= 16


def test_no_invariant_breaks():
    for seed in range(15):
        schedule = draw_schedule(seed)
        config = schedule.config | {"pace": "any_step", "lead": None, "fold_at": "receipt", "dynamic_steps": False}
        config["fragments"] = config["sync_interval"]
        assert fuzzer.run_schedule(replace(schedule, config=config)).failure == "", seed


@pytest.mark.parametrize("setting", [{"lead": 1}, {"fold_at": "due"}, {"fragments": 4}])
def test_settings_that_need_rounds_at_fixed_steps_are_refused(setting):
    with pytest.raises(ConfigError) as refusal:
        RunConfig().set(pace="any_step", **setting)
    assert (refusal.value.code, refusal.value.key) == ("conflict", *setting)


def test_the_closest_method_is_that_under_the_pace_by_steps():
    configs = (RunConfig(pace=pace, inner=InnerConfig(gradient_delay=1)) for pace in ("any_step", "steps"))
    under_any_step, under_steps = (infer_method(flatten(config)).name for config in configs)
    assert under_any_step == under_steps


def test_a_run_must_not_end_by_its_merges_and_the_advice_keeps_its_length():
    config = RunConfig().set(pace="any_step", rounds=100)
    with pytest.raises(ConfigError) as refusal:
        plan_run(config, "virtual")
    assert (refusal.value.code, refusal.value.key) == ("conflict", "pace")
    tokens = int(str(refusal.value).rpartition("tokens=")[2].rstrip(")"))
    assert plan_run(config.ending_at(tokens=tokens), "virtual").config.until.tokens == 100 * step_tokens(config)
