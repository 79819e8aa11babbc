"""A fault that ends by a default duration says so, once, wherever it was asked for."""

import pytest

import workbench as wb
from tests.engine.real_runs import tiny
from workbench.engine.run import Run
from workbench.faults.kinds import FAULTS, NO_FAULTS
from workbench.faults.scenario import build_fault_plan, build_faults, format_scenario
from workbench.sweeps.planning import plan_sweep

DELAY = {"kind": "delay", "learner": 1, "at_s": 0.1}
(WARNING,) = build_fault_plan([DELAY, DELAY], tiny()).warnings


@pytest.mark.parametrize("kind", FAULTS)
def test_exactly_the_faults_that_got_a_duration_by_default_warn(kind):
    table = {"kind": kind, "learner": 1} | ({} if kind == "late" else {"at_s": 1})
    plan = build_fault_plan([table], tiny())
    assert bool(plan.warnings) == bool(plan.faults[0].for_ns)
    if plan.warnings:
        given = build_fault_plan([table | {"start_s" if kind == "late" else "for_s": 3}], tiny())
        assert (given.faults, given.warnings) == (plan.faults, ())


def test_a_file_warns_of_its_faults_but_not_of_its_links(tmp_path):
    path = tmp_path / "faults.toml"
    path.write_text(format_scenario([DELAY]) + "[[link]]\nlearners = [0]\nshare = 0.1\n")
    assert (NO_FAULTS + build_fault_plan(path, tiny())).warnings == (WARNING,)


def test_a_run_and_the_faults_of_a_what_if_warn_once_each(tmp_path, caplog):
    wb.train_virtual(tiny(2, rounds=3), tmp_path / "run", [DELAY])
    assert caplog.messages.count(WARNING) == 1
    build_faults([DELAY], tiny())
    assert caplog.messages.count(WARNING) == 2


def test_a_sweep_warns_before_it_trains():
    plan = plan_sweep({}, arms={"base": {}, "far": {"faults": [DELAY]}}, seeds=2, config=tiny(rounds=6))
    assert plan.list_warnings().count(WARNING) == 1


@pytest.mark.parametrize("table", [{"learner": 1}, {"kind": "nap"}, "delay"])
def test_a_sweep_still_refuses_a_bad_table(table, tmp_path):
    with pytest.raises(wb.ConfigError):
        wb.sweep(arms={"base": {}, "far": {"faults": [table]}}, config=tiny(rounds=6), out=tmp_path / "sweep")


def test_inject_warns_and_a_delay_until_healed_does_not(monkeypatch, caplog):
    monkeypatch.setattr(Run, "_ask", lambda run, request: {"fault": 1})
    run = Run.__new__(Run)
    run.delay(1)
    assert caplog.messages == []
    run.inject("delay", 1)
    assert caplog.messages == [WARNING]
