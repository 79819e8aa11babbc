"""Counts beyond their limits are refused before any work, and stored plans are exempt."""

import re
from pathlib import Path

import pytest

import workbench as wb
from tests.tapes import DEMO
from workbench.cluster_sim.protocol_rounds import simulate_rounds
from workbench.config import RunConfig
from workbench.faults import plan as stored_plans
from workbench.faults import scenario
from workbench.faults.active import ActiveFault, ActiveFaults
from workbench.faults.kinds import FACTOR, Fault, FaultPlan
from workbench.faults.scenario import build_fault_plan, format_scenario
from workbench.run_plan import plan_run
from workbench.sweeps.scavenging import scavenging
from workbench.utils import limits
from workbench.virtual.fuzz.fuzzer import explore

HUGE = 10**12
CONFIG = RunConfig()
KILL = {"kind": "kill", "learner": 0, "at_s": 1, "down_s": 1}
SLOW = {"kind": "slow", "learner": 0, "at_s": 1, "for_s": 1}
REPEATED = KILL | {"every_s": 2, "times": 10**8}
RULES = {"merge": ["rda", "mean"]}


def read_sparingly(value):
    """Stand for an endless iterable, but fail instead of filling the memory."""
    yield from [value] * 20_000
    pytest.fail("the values were read far beyond the limit")


REQUESTS = [
    ("seeds", lambda: wb.sweep(RULES, seeds=HUGE)),
    ("seeds", lambda: wb.sweep(RULES, seeds=[1] * 1001)),
    ("seeds", lambda: wb.sweep(RULES, seeds=read_sparingly(1))),
    ("seeds", lambda: wb.sweep({"rounds": range(1, 12)}, seeds=1000)),
    ("rounds", lambda: wb.sweep({"rounds": range(HUGE**2)})),
    ("outer_learning_rate", lambda: wb.sweep(RULES, seeds=1, tune={"outer_learning_rate": range(HUGE**2)})),
    ("times", lambda: wb.sweep(RULES, seeds=1, faults=[REPEATED])),
    ("seeds", lambda: wb.what_if(DEMO, seeds=HUGE)),
    ("without", lambda: wb.what_if(DEMO, without=range(HUGE))),
    ("times", lambda: wb.what_if(DEMO, added=[REPEATED])),
    ("pairs", lambda: wb.effect(DEMO, without="kill", pairs=HUGE)),
    ("without", lambda: wb.effect(DEMO, without=range(HUGE))),
    ("seeds", lambda: wb.simulate(seeds=range(HUGE))),
    ("chips", lambda: wb.simulate(chips=range(HUGE))),
    ("cluster", lambda: simulate_rounds(wb.Cluster(), rounds=HUGE)),
    ("seeds", lambda: explore(HUGE)),
    ("scavenged", lambda: scavenging(CONFIG, 100, HUGE)),
    ("times", lambda: wb.train_virtual(CONFIG, faults=[REPEATED])),
    ("times", lambda: plan_run(CONFIG, "real", FaultPlan((Fault("kill", 0, 0, every_ns=1, times=HUGE),)))),
    ("times", lambda: build_fault_plan([KILL | {"every_s": 0.001}], CONFIG)),
    ("faults", lambda: build_fault_plan(read_sparingly(KILL), CONFIG)),
    ("faults", lambda: build_fault_plan([{"kind": "add", "at_s": 1, "every_s": 1, "times": 5000}], CONFIG)),
    (
        "faults",
        lambda: build_fault_plan(
            [{"kind": "lose_up", "learner": 0, "at_s": 1, "every_s": 0.001, "times": 2000}], CONFIG
        ),
    ),
]


@pytest.mark.parametrize(("key", "call"), REQUESTS)
def test_a_count_beyond_its_limit_is_refused(key, call, tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    with pytest.raises(wb.ConfigError) as refusal:
        call()
    assert (refusal.value.code, refusal.value.key) == ("out_of_range", key)
    assert not list(tmp_path.iterdir())


@pytest.mark.parametrize(
    ("make_tables", "limit"),
    [
        (lambda count: [KILL] * count, limits.LISTED_FAULTS_MAX),
        (lambda count: [SLOW] * count, limits.CONCURRENT_FAULTS_MAX),
        (lambda count: [SLOW | {"every_s": 1, "times": count}], limits.REPEATED_FAULTS_MAX),
    ],
)
def test_a_scenario_may_reach_a_limit_and_only_a_stored_one_may_pass_it(make_tables, limit, tmp_path):
    path = tmp_path / "faults.toml"
    path.write_text(format_scenario(make_tables(limit)))
    assert sum(fault.times for fault in build_fault_plan(path, CONFIG).faults) == limit
    path.write_text(format_scenario(make_tables(limit + 1)))
    with pytest.raises(wb.ConfigError) as refusal:
        build_fault_plan(path, CONFIG)
    assert refusal.value.code == "out_of_range"
    stored = stored_plans.decode_plan({"scenario": path.read_text()}, CONFIG, "virtual")
    assert sum(fault.times for fault in stored.faults) == limit + 1


@pytest.mark.parametrize(
    ("mentions", "unreached"), [(334, "parse_fault"), (limits.SCENARIO_VALUES_MAX + 1, "load_toml")]
)
def test_the_faults_of_links_are_counted_before_they_are_built(mentions, unreached, tmp_path, monkeypatch):
    path = tmp_path / "faults.toml"
    link = "[[link]]\nlearners = [{}]\ndelay_s = 0.1\nbytes_per_s = 1e6\nshare = 0.1\n"
    path.write_text(link.format("0," * 333))
    assert len(build_fault_plan(path, CONFIG).faults) == 999
    path.write_text(link.format("0," * mentions))
    monkeypatch.delattr(scenario, unreached)
    with pytest.raises(wb.ConfigError) as refusal:
        build_fault_plan(path, CONFIG)
    assert (refusal.value.code, refusal.value.key) == ("out_of_range", "faults")


def test_the_faults_of_all_links_count_together(tmp_path, monkeypatch):
    path = tmp_path / "faults.toml"
    path.write_text("[[link]]\nlearners = [0, 1]\ndelay_s = 0.1\n" * 2)
    monkeypatch.setattr(scenario, "PLANNED_FAULTS_MAX", 3)
    monkeypatch.delattr(scenario, "parse_fault")
    with pytest.raises(wb.ConfigError) as refusal:
        build_fault_plan(path, CONFIG)
    assert (refusal.value.code, refusal.value.key) == ("out_of_range", "faults")


def test_a_fault_may_repeat_until_the_run_ends():
    assert build_fault_plan([SLOW | {"every_s": 0.1}], CONFIG).faults[0].times == 0


def test_endless_repetitions_count_for_the_length_of_the_run():
    tables = [SLOW | {"learner": learner, "every_s": 2} for learner in range(64)]
    assert len(build_fault_plan(tables, CONFIG.set(learners=64, rounds=100)).faults) == 64
    with pytest.raises(wb.ConfigError) as refusal:
        build_fault_plan(tables, CONFIG.set(learners=64, rounds=10**6))
    assert refusal.value.key == "times"


def test_the_factor_of_many_slow_faults_stays_finite():
    faults = ActiveFaults()
    for number in range(limits.CONCURRENT_FAULTS_MAX):
        faults.begin(ActiveFault(number, Fault("slow", 0, 0, factor=3.0)))
    assert faults.slow_factor(0) == FACTOR.high


def test_the_manual_states_every_limit():
    page = (Path(__file__).parents[1] / "docs/reference/limits.md").read_text(encoding="utf-8")
    stated = re.findall(r"\| ([\d,]+) \|", page)
    assert stated == [f"{limit:,}" for name, limit in vars(limits).items() if name.endswith("_MAX")]
