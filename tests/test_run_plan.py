"""Faults and sync interval of a new run."""

import pytest

from workbench.config import from_toml, load
from workbench.engine.launch import launch
from workbench.engine.remote.auth import new_listening
from workbench.errors import ConfigError
from workbench.run_plan import build_run_config, plan_run
from workbench.sweeps.planning import plan_sweep

IDLE_DECAY = {"inner.optimizer": "lion", "inner.weight_decay": 0.3}
KILL = [{"kind": "kill", "learner": 0, "at_s": 4.0, "down_s": 2.0}]


@pytest.mark.parametrize(
    ("clock", "faults", "settings", "keeps_sync_interval", "sync_interval"),
    [
        ("real", [], {}, False, 10),
        ("real", [], {}, True, 1),
        ("real", [], {"sync_interval": 1}, False, 1),
        ("real", KILL, {}, False, 1),
        ("virtual", [], {}, False, 1),
    ],
)
def test_only_real_data_parallel_without_faults_syncs_rarely(
    clock, faults, settings, keeps_sync_interval, sync_interval
):
    plan = plan_run(load(method="data_parallel", **settings), clock, faults, keeps_sync_interval=keeps_sync_interval)
    assert plan.config.sync_interval == sync_interval
    assert len(plan.notes) == (sync_interval > 1)
    assert [fault.as_asked for fault in plan.faults.faults] == [(table["kind"], table["learner"]) for table in faults]


def test_faults_for_standalone_learners_are_refused(tmp_path):
    with pytest.raises(ConfigError) as refusal:
        launch("lab-4", tmp_path / "run", faults=KILL, listening=new_listening("tcp://127.0.0.1:0"))
    assert (refusal.value.code, refusal.value.key) == ("conflict", "faults")
    assert not (tmp_path / "run").exists()


def test_the_folder_holds_the_requested_config(tmp_path):
    (tmp_path / "corpus.txt").write_text("abc")
    base = load(learners=3, **{"data.source": "path", "data.path": str(tmp_path / "corpus.txt")})
    folder = plan_run(build_run_config(base, {"seed": 5}, "virtual"), "virtual").create_folder(tmp_path / "run")
    stored = from_toml(folder.config.read_text())
    assert (stored.learners, stored.seed) == (3, 5)


@pytest.mark.parametrize("clock", ["real", "virtual"])
def test_every_new_run_names_its_settings_without_effect_once(clock, tmp_path, caplog):
    plan = plan_run(load(**IDLE_DECAY), clock)
    plan_run(plan.config, clock).create_folder(tmp_path / "run")
    assert ["inner.weight_decay" in note for note in caplog.messages] == [True]


def test_a_sweep_names_a_setting_that_acts_in_none_of_its_runs():
    (note,) = plan_sweep({"quorum": [1, 2]}, seeds=1, **IDLE_DECAY).list_warnings()
    assert "inner.weight_decay" in note
    fixed = {"inner.weight_decay": 0.3, "inner.max_grad_norm": 1}
    assert plan_sweep({"inner.optimizer": ["lion", "adamw"]}, seeds=1, **fixed).list_warnings() == []
