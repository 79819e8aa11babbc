"""The plan of a run's faults: told by the header of its tape, and taken up where the journal ends."""

from copy import replace
from pathlib import Path
from typing import Any

import msgspec
import pytest

from tests.virtual.worlds import SECOND, config_of
from workbench.config import ConfigError
from workbench.config.length.conversions import horizon_of
from workbench.faults.chaos import REAL_FAULTS, continue_chaos, parse_chaos
from workbench.faults.kinds import Fault, FaultPlan, build_ended_columns, build_injected_columns
from workbench.faults.plan import (
    FaultHistory,
    InterruptedFault,
    decode_plan,
    describe_remaining_plan,
    describe_skipped_faults,
    draw_virtual_chaos,
    drop_remaining_faults,
    encode_plan,
    estimate_run_s,
    find_remaining_plan,
    has_passed,
    number_faults,
)
from workbench.faults.poisson import LaterFaults
from workbench.faults.scenario import load_faults
from workbench.protocol.records import SUPERVISOR, SYNCER, Kind, Record, process_of

CONFIG = config_of(learners=4, seed=3, rounds=400)
SCENARIO = (
    '[[fault]]\nkind = "kill"\nat_merge = 30\nlearner = 1\n'
    '[[fault]]\nkind = "slow"\nat_s = 2\nlearner = 0\nevery_s = 4\ntimes = 3\n'
)


def record(kind: Kind, time_s: float, **columns: Any) -> Record:
    return Record(kind, SUPERVISOR, 1, 1, int(time_s * SECOND), (), **columns)


def injections(fault: Fault, number: int, at_s: float, effect: bool = True) -> Record:
    return record(Kind.FAULT_INJECTED, at_s, **build_injected_columns(fault, number, int(at_s * SECOND), effect))


def began(at_s: float) -> Record:
    return Record(Kind.ROUNDS_BEGAN, SYNCER, 1, 1, int(at_s * SECOND), ())


def rest_after(plan, records, config, clock):
    history = FaultHistory()
    history.note(records)
    return find_remaining_plan(plan, history, config, clock)


def test_texts_tell_a_plan_and_give_it_back(tmp_path: Path) -> None:
    (tmp_path / "s.toml").write_text(SCENARIO)
    scripted = load_faults(tmp_path / "s.toml", CONFIG)
    for clock, horizon in (("real", None), ("virtual", estimate_run_s(CONFIG))):
        plan = scripted + parse_chaos("mtbi=40s,kinds=kill,loss", CONFIG, horizon)
        facts = encode_plan(plan, CONFIG, clock)
        assert facts == {"chaos": plan.chaos, "scenario": SCENARIO} | ({} if clock == "real" else {"zero": "rounds"})
        again = decode_plan(facts, CONFIG, clock)
        assert again.faults == number_faults(plan).faults
        assert [fault.planned for fault in again.faults] == list(range(1, len(plan.faults) + 1))


def test_a_pasted_scenario_that_an_earlier_release_stored_gives_its_faults() -> None:
    pasted = "```toml\n" + SCENARIO.replace("= ", "=\u00a0").replace('"kill"', "“kill”") + "```\n"
    faults = decode_plan({"chaos": "", "scenario": SCENARIO}, CONFIG, "real").faults
    assert faults and decode_plan({"chaos": "", "scenario": pasted}, CONFIG, "real").faults == faults


@pytest.mark.parametrize("planned_s", [0.0, 30.0])
def test_the_faults_beyond_a_plan_are_those_of_a_longer_plan(planned_s) -> None:
    spec = "mtbi=10s,kinds=kill,cut"
    scenario = FaultPlan((Fault("stall", 10**6 * SECOND, 0, SECOND),)) if planned_s else FaultPlan()
    plan = parse_chaos(spec, CONFIG, planned_s)
    later = msgspec.json.decode(msgspec.json.encode(continue_chaos(plan + scenario, CONFIG)), type=LaterFaults)
    expected = parse_chaos(spec, CONFIG, 200.0).faults[len(plan.faults) :]
    for number, expected_fault in enumerate(expected, len((plan + scenario).faults) + 1):
        fault, later = later.pop()
        assert fault == replace(expected_fault, planned=number)


def test_a_plan_that_was_drawn_with_another_seed_is_not_doubled() -> None:
    plan = parse_chaos("mtbi=10s", CONFIG, 100.0)
    first, _rest = continue_chaos(plan, CONFIG.set(seed=4)).pop()
    assert first.at_ns > plan.faults[-1].at_ns


def test_random_faults_fill_a_budget_of_time() -> None:
    config = CONFIG.ending_at(seconds=5000)
    assert estimate_run_s(config) == 5000
    faults = draw_virtual_chaos("mtbi=40s,kinds=kill", config, estimate_run_s(config)).faults
    assert len(faults) == pytest.approx(config.learners * 5000 / 40, rel=0.15)
    assert 4900 * SECOND < faults[-1].at_ns < 5000 * SECOND


def test_a_generous_cap_on_the_time_to_a_loss_gives_a_bounded_number_of_faults() -> None:
    config = CONFIG.set(eval_every=10).ending_at(seconds=86_400, loss=0.5)
    assert len(draw_virtual_chaos("mtbi=2s,kinds=stall", config, estimate_run_s(config)).faults) == pytest.approx(
        REAL_FAULTS, rel=0.1
    )


def test_a_header_that_lists_no_faults_keeps_those_of_the_planned_steps() -> None:
    config = CONFIG.ending_at(seconds=5000).set({"inner.decay_steps": horizon_of(CONFIG)})  # as releases stored it
    spec = "mtbi=4s,kinds=kill"
    planned_s = config.inner.decay_steps * config.virtual.step_s
    stored = decode_plan({"chaos": spec, "scenario": ""}, config, "virtual")
    assert planned_s < 500 and stored.faults == number_faults(parse_chaos(spec, config, planned_s)).faults


def test_frequent_faults_are_drawn_for_the_expected_length_and_no_longer() -> None:
    spec = "mtbi=0.05s,kinds=loss"
    faults = draw_virtual_chaos(spec, CONFIG, estimate_run_s(CONFIG)).faults
    assert len(faults) > REAL_FAULTS and faults == parse_chaos(spec, CONFIG, estimate_run_s(CONFIG)).faults


def test_faults_that_no_text_gives_stand_in_the_header_themselves() -> None:
    plan = FaultPlan((Fault("loss", 5, 1, 7, share=0.5), Fault("kill_syncer", 9)))
    facts = encode_plan(plan, CONFIG, "virtual")
    assert facts["faults"][1] == {"kind": "kill_syncer", "at_ns": 9}
    assert decode_plan(facts, CONFIG, "virtual").faults == number_faults(plan).faults


@pytest.mark.parametrize(
    "facts",
    [{"faults": 3}, {"faults": [{"kind": 7}]}, {"scenario": "[["}, {"scenario": "fault = 3"}, {"chaos": "mtbi"}],
)
def test_a_header_that_tells_no_plan_is_refused_in_a_line(facts: dict[str, Any]) -> None:
    with pytest.raises(ConfigError, match=r"plan of faults.*cannot be read"):
        decode_plan(facts, CONFIG, "real")


def test_injected_faults_are_done_and_the_rest_keep_their_times() -> None:
    plan = number_faults(FaultPlan((Fault("kill", SECOND, 0, SECOND), Fault("stall", 9 * SECOND, 1, SECOND))))
    rest = rest_after(plan, [began(0.5), injections(plan.faults[0], 4, 1.5)], CONFIG, "real")
    assert (rest.injections, rest.to_come, rest.acting, rest.began_ns) == (4, [plan.faults[1]], [], SECOND // 2)


def test_a_fault_that_repeats_has_the_times_that_are_left() -> None:
    fault = Fault("kill", 2 * SECOND, 0, SECOND, every_ns=4 * SECOND, times=4, at_merge=3)
    plan = number_faults(FaultPlan((fault,)))
    records = [began(1.0), injections(plan.faults[0], 1, 3.0), injections(plan.faults[0], 2, 7.0, effect=False)]
    for clock, at_s in (("real", 10), ("virtual", 11)):
        (left,) = rest_after(plan, records, CONFIG, clock).to_come
        assert (left.at_ns, left.times, left.is_tied, left.planned) == (at_s * SECOND, 2, False, 1)
    records += [injections(plan.faults[0], 3, 11.0), injections(plan.faults[0], 4, 15.0)]
    assert not rest_after(plan, records, CONFIG, "real").to_come


def test_an_endlessly_repeating_fault_stays_pending() -> None:
    plan = number_faults(FaultPlan((Fault("kill", 0, 0, SECOND, every_ns=SECOND, times=0),)))
    records = [injections(plan.faults[0], number, number) for number in range(1, 6)]
    (left,) = rest_after(plan, records, CONFIG, "virtual").to_come
    assert (left.at_ns, left.times) == (6 * SECOND, 0)


def test_an_active_fault_resumes_with_its_random_draws() -> None:
    loss = Fault("loss", SECOND, 2, 0, share=0.5, seed=11)
    asked = Fault("cut", 2 * SECOND, 1, 5 * SECOND)
    over = Fault("delay", 2 * SECOND, 3, SECOND, delay_ns=5)
    plan = number_faults(FaultPlan((loss,)))
    done = record(Kind.FAULT_ENDED, 3.0, **build_ended_columns(over, 3, 2 * SECOND, 3 * SECOND, "over"))
    gone = Fault("cut", 2 * SECOND, 0)
    records = [injections(plan.faults[0], 1, 1.0), injections(asked, 2, 2.0), injections(over, 3, 2.0), done]
    rest = rest_after(plan, [*records, injections(gone, 4, 2.5, effect=False)], CONFIG, "virtual")
    first, second = rest.acting
    assert first == InterruptedFault(1, plan.faults[0], SECOND)
    assert (second.number, second.fault.kind, second.fault.for_ns) == (2, "cut", 5 * SECOND)
    assert second.fault.seed >= 0 and not rest.to_come


def test_a_learner_that_has_not_started_late_yet_is_waited_for() -> None:
    plan = number_faults(FaultPlan((Fault("late", 0, 1, 9 * SECOND), Fault("late", 0, 2, SECOND))))
    records = [injections(plan.faults[0], 1, 0.0), injections(plan.faults[1], 2, 0.0)]
    records.append(record(Kind.PROCESS_STARTED, 1.0, peer=process_of(2)))
    rest = rest_after(plan, records, CONFIG, "real")
    assert [hand.fault.learner for hand in rest.acting] == [1] and not rest.to_come


def test_without_its_plan_nothing_is_to_come_and_what_lasted_is_over() -> None:
    plan = number_faults(FaultPlan((Fault("cut", SECOND, 2), Fault("kill", 9 * SECOND, 0))))
    rest = drop_remaining_faults(rest_after(plan, [injections(plan.faults[0], 1, 1.0)], CONFIG, "real"))
    assert not rest.to_come and [hand.fault.for_ns for hand in rest.acting] == [1]


def test_has_passed_compares_time_merge_and_round() -> None:
    assert has_passed(Fault("kill", 5, 0), 5, 0, -1) and not has_passed(Fault("kill", 6, 0), 5, 0, -1)
    assert has_passed(Fault("kill", 0, 0, at_merge=3), 0, 3, -1)
    assert not has_passed(Fault("kill", 0, 0, at_merge=4), 9, 3, 9)
    assert has_passed(Fault("kill", 0, 0, at_round=3), 0, 0, 3)
    assert not has_passed(Fault("kill", 0, 0, at_round=4), 9, 9, 3)
    assert not has_passed(Fault("late", 0, 1, 5), 9, 9, 9)


def test_both_lines_say_what_there_is_and_nothing_where_there_is_nothing() -> None:
    assert (
        describe_remaining_plan(rest_after(FaultPlan(), [], CONFIG, "real")) == "" and describe_skipped_faults([]) == ""
    )
    plan = number_faults(FaultPlan((Fault("kill", 0, 0), Fault("kill", 0, 1))))
    assert "2 to come" in describe_remaining_plan(rest_after(plan, [], CONFIG, "real"))
    assert describe_skipped_faults([f"kill of L{m} at 3 s" for m in range(6)]).endswith("kill of L3 at 3 s and 2 more")
