"""A run whose learners end their loops comes to its end under random rules and faults, and keeps the invariants."""

import msgspec
import pytest

from workbench.config import ScriptConfig
from workbench.protocol.records import LOOP_END
from workbench.virtual.fuzz import fuzzer
from workbench.virtual.fuzz.random_schedules import draw


@pytest.mark.parametrize("seed", [*range(12), 163])
def test_no_round_waits_for_a_step_that_will_not_come(seed, monkeypatch):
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
    schedule = draw(seed, without=["spoilt"])  # no fault can act on a script's gradients
    config = schedule.config | {"script": ScriptConfig(command=("python",))}
    assert not fuzzer.run(msgspec.structs.replace(schedule, config=config)).failure
