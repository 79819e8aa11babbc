"""A run whose learners end their loops comes to its end under random rules and faults, and keeps the invariants."""

from copy import replace

import pytest

from workbench.config import ScriptConfig
from workbench.protocol.records import LOOP_END
from workbench.virtual.fuzz import fuzzer
from workbench.virtual.fuzz.random_schedules import Schedule, draw_schedule


def end_loops(seed, monkeypatch):
    steps = 5 + seed % 23
    breaks = seed % 2

    class EndingBackend(fuzzer.SymbolicBackend):
        def step(self, learner, order):
            output = super().step(learner, order)
            if order.global_step >= steps + breaks * 3 * learner:
                return output._replace(tokens=0, measures={LOOP_END: 1.0})
            is_last = order.global_step + 1 == steps and not breaks
            return output._replace(measures={LOOP_END: 1.0}) if is_last else output

    monkeypatch.setattr(fuzzer, "SymbolicBackend", EndingBackend)


@pytest.mark.parametrize("seed", [*range(12), 163])
def test_no_round_waits_for_a_step_that_will_not_come(seed, monkeypatch):
    end_loops(seed, monkeypatch)
    schedule = draw_schedule(seed, without=["spoilt"])  # no fault can act on a script's gradients
    config = schedule.config | {"script": ScriptConfig(command=("python",))}
    assert not fuzzer.run_schedule(replace(schedule, config=config)).failure


@pytest.mark.parametrize("quorum", [3, 4])
@pytest.mark.parametrize("pace", ["steps", "arrivals", "any_step"])
def test_work_that_is_too_little_for_the_merge_rule_does_not_keep_the_run_going(pace, quorum, monkeypatch):
    end_loops(4, monkeypatch)
    config = {
        "learners": 4,
        "rounds": 400,
        "sync_interval": 2,
        "fragments": 2,
        "overlap": 1,
        "lead": None,
        "pace": pace,
    }
    config |= {"merge": "median", "quorum": quorum, "script": ScriptConfig(command=("python",))}
    schedule = Schedule(4, config, {"step_s": 0.1, "slow": [1.0, 1.3, 1.7, 2.0]}, faults=())
    world, _ = fuzzer.build_world(schedule)
    assert not fuzzer.run_world(world, schedule)
    assert world.finished == "script"
