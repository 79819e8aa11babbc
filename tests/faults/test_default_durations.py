"""A fault without a duration lasts as long in a scenario as it does live."""

import pytest

import workbench as wb
from tests.engine.real_runs import tiny
from workbench.faults.plan import decode_plan, encode_plan
from workbench.faults.scenario import build_fault_plan
from workbench.protocol.settings import SECOND

SLOW = {"kind": "slow", "learner": 1, "at_s": 0.1}


@pytest.mark.parametrize(
    ("values", "for_s"),
    [
        *(({"kind": kind}, 0) for kind in ("slow", "hang", "shrink", "cut", "cut_up", "delay", "loss", "bandwidth")),
        ({"every_s": 30}, 3),
        ({"for_s": 2}, 2),
        ({"kind": "stall"}, 3),
        ({"kind": "kill"}, 3),
    ],
)
def test_a_single_fault_that_can_be_healed_lasts(values, for_s):
    [fault] = build_fault_plan([SLOW | values], tiny()).faults
    assert fault.for_ns == for_s * SECOND


def test_a_stored_scenario_keeps_the_duration_that_it_had():
    config = tiny()
    plan = build_fault_plan([SLOW], config)
    [earlier] = decode_plan({"scenario": plan.scenario}, config, "real").faults
    [today] = decode_plan(encode_plan(plan, config, "real"), config, "real").faults
    assert (earlier.for_ns, today.for_ns) == (3 * SECOND, 0)


@pytest.mark.parametrize("table", [{"learner": 1}, {"kind": "nap"}, "delay"])
def test_a_sweep_refuses_a_bad_table(table, tmp_path):
    with pytest.raises(wb.ConfigError):
        wb.sweep(arms={"base": {}, "far": {"faults": [table]}}, config=tiny(rounds=6), out=tmp_path / "sweep")
