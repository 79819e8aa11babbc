import pytest

import workbench as wb
from tests.distribution import ROOT
from tests.tapes import DEMO
from workbench.analysis.compare.settings import choose_naming_settings, find_differing_settings
from workbench.config import diff, flatten, from_toml, load, preset, to_toml
from workbench.config.checkpoint_schedule import autosave_interval_s
from workbench.config.differences import starting_point
from workbench.faults.scenario import load_faults
from workbench.sweeps.planning import plan_sweep

TINY = preset("tiny-4")


def test_each_kill_of_the_scenario_demo_faults_comes_shortly_after_a_checkpoint():
    kills = load_faults(ROOT / "data" / "demo-faults.toml", TINY).faults
    assert [divmod(kill.at_merge, TINY.checkpoint_every) for kill in kills] == [(1, 30), (3, 40)]


@pytest.mark.parametrize(
    ("settings", "interval_s"),
    [
        ({}, 600),
        ({"checkpoint_every": 120}, 0),
        ({"preset": "storm"}, 0),
        ({"preset": "llama-20m"}, 600),
        ({"preset": "tiny-4", "method": "diloco", "machine.autosave_s": 30}, 30),
        ({"preset": "tiny-4", "checkpoint_every_s": 900}, 0),
    ],
)
def test_small_presets_keep_the_timed_checkpoints(settings, interval_s):
    assert autosave_interval_s(load(**settings)) == interval_s


@pytest.mark.parametrize(
    ("swept", "fixed", "intervals"),
    [
        ({"method": ["decoupled", "diloco"]}, {"preset": "tiny-4"}, [0, 0]),
        ({"merge": ["mean"]}, {"preset": "small-8", "method": "diloco"}, [0]),
        ({"merge": ["mean"]}, {"config": TINY.set(method="diloco")}, [0]),
        ({"merge": ["mean"]}, {"config": TINY.set(checkpoint_every=50)}, [50]),
        ({"merge": ["mean"]}, {"preset": "tiny-4", "checkpoint_every": 120}, [120]),
        ({"checkpoint_every": [60, 120]}, {"preset": "tiny-4"}, [60, 120]),
    ],
)
def test_a_sweep_keeps_only_checkpoints_that_were_asked_for(swept, fixed, intervals):
    assert [cell.config.checkpoint_every for cell in plan_sweep(swept, seeds=1, **fixed).cells] == intervals


def test_a_baseline_goes_without_the_checkpoints_of_the_preset():
    tape = wb.open_tape(DEMO)
    stored = from_toml(tape.attrs["config"])
    tape.attrs["config"] = to_toml(stored.set(checkpoint_every=TINY.checkpoint_every))
    assert wb.baseline(tape).checkpoint_every == 0
    assert wb.baseline(ROOT / "data" / "demo-tape").checkpoint_every == 53


def test_a_converted_interval_is_not_in_the_name_of_a_method():
    methods = ["decoupled", "diloco"]
    varied = find_differing_settings([flatten(TINY.set(method=method)) for method in methods])
    assert varied["checkpoint_every"] == [120, 10]
    assert choose_naming_settings(varied, methods) == {"method": methods}


def test_a_run_of_an_earlier_release_has_not_changed_its_preset():
    stored = from_toml((DEMO / "config.toml").read_text(encoding="utf-8"))
    assert (stored.preset, stored.checkpoint_every) == ("tiny-4", 0)
    assert "checkpoint_every" not in diff(starting_point(stored), stored)
    chosen = TINY.set(checkpoint_every=50)
    assert diff(starting_point(chosen), chosen) == {"checkpoint_every": (120, 50)}
