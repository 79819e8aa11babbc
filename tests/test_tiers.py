"""Fixtures and tables decide a test's tier, and a quick test cannot start anything expensive."""

import subprocess
import sys
from pathlib import Path
from types import SimpleNamespace

import pytest
from jupyter_client import KernelManager

from tests import slow_machines, tiers
from tests.engine.real_runs import tiny
from workbench.engine.launch import launch

ROOT = Path(__file__).parents[1]


@pytest.mark.parametrize("entry", [*tiers.REPRESENTATIVES, *tiers.WITHOUT_CLUSTER])
def test_an_entry_of_a_table_exists(entry):
    path, _, test = entry.partition("::")
    assert (ROOT / path).exists()
    if test:
        assert f"def {test.partition('[')[0]}(" in (ROOT / path).read_text(encoding="utf-8")


@pytest.mark.parametrize(
    ("node_id", "fixtures", "tier", "markers"),
    [
        ("a/test_short.py::test_x", ["tmp_path"], "quick", {"quick"}),
        ("a/test_short.py::test_x", ["real_processes"], "processes", {"processes"}),
        ("a/test_short.py::test_x", ["real_processes", "browser"], "browser", {"processes", "browser"}),
        ("a/test_short.py::test_x", ["kernel"], "notebook", {"notebook"}),
        ("a/test_long.py::test_x[10]", [], "long", {"long"}),
        ("a/test_long.py::test_x[1]", [], "long", {"long", "quick"}),
        ("a/test_long.py::test_x[1]", ["browser"], "browser", {"browser", "quick"}),
        ("b/test_slow.py::test_x", [], "slow", {"slow"}),
    ],
)
def test_fixtures_and_tables_set_the_markers(node_id, fixtures, tier, markers, monkeypatch):
    monkeypatch.setattr(tiers, "LONG", {"a/test_long.py", "b/test_slow.py"})
    monkeypatch.setattr(tiers, "REPRESENTATIVES", ("a/test_long.py::test_x[1]", "b/test_slow.py"))
    added = set()
    item = SimpleNamespace(
        nodeid=node_id, fixturenames=fixtures, add_marker=added.add, get_closest_marker=lambda name: name in node_id
    )
    assert tiers.assign_tier(item) == tier
    assert added == markers


def test_the_cheapest_files_are_quick_while_the_budget_lasts():
    stored = {"a": {"computing": 9}, "b": {"computing": 2, "browser": 50}, "c": {"computing": 3}, "d": {"browser": 7}}
    assert [tiers.files_beyond(budget_s, stored) for budget_s in (4, 5, 14)] == [{"a", "c"}, {"a"}, set()]


def test_a_slow_machine_defers_the_earlier_variants_of_dear_files_and_the_dearest_files():
    tier_of_test = {
        "cheap::test_x[1]": "long",
        "cheap::test_x[2]": "long",
        "dear::test_x[1]": "long",
        "dear::test_x[2]": "long",
        "dear::test_y": "long",
        "dear::test_z[1]": "quick",
        "dear::test_z[2]": "quick",
        "dearest::test_x": "browser",
    }
    stored = {"cheap": {"computing": 9}, "dear": {"computing": 12}, "dearest": {"browser": 30}}
    assert slow_machines.deferred_tests(tier_of_test, stored) == {"dear::test_x[1]", "dearest::test_x"}


def test_clusters_and_browsers_share_one_worker():
    for tier in ("processes", "browser", "notebook"):
        assert tiers.group_of("tests/engine/test_a.py::test_x", tier) == tiers.REAL_TIME
    assert tiers.group_of("tests/engine/test_a.py::test_x", "long") == "tests/engine/test_a.py"
    assert tiers.group_of("tests/models/test_a.py::test_x", "processes") == "tests/models/test_a.py"


def test_the_serial_group_stays_within_its_cap(pytestconfig):
    advice = "replace a test with a cluster or a browser, add assertions to one, or test in virtual time"
    assert pytestconfig.stash[tiers.REAL_TIME_COUNT] <= tiers.REAL_TIME_MAX, advice


@pytest.mark.parametrize("kernel", ["cudnn"])
def test_a_parameter_with_the_name_of_a_fixture_sets_no_tier(kernel, request):
    assert request.node.get_closest_marker("notebook") is None


def test_a_quick_test_cannot_launch_a_run(tmp_path):
    with pytest.raises(pytest.fail.Exception, match=r'usefixtures\("real_processes"\)'):
        launch(tiny(rounds=1), tmp_path / "run")


def test_a_quick_test_cannot_run_the_command():
    with pytest.raises(pytest.fail.Exception, match=r'usefixtures\("real_processes"\)'):
        subprocess.run([sys.executable, "-m", "workbench", "--version"], check=True)


def test_a_quick_test_cannot_run_the_command_of_a_kernel():
    with pytest.raises(pytest.fail.Exception, match=r'usefixtures\("kernel"\)'):
        subprocess.run([*KernelManager(kernel_name="python3").kernel_spec.argv, "--version"], check=True)


def test_a_quick_test_may_run_other_commands():
    assert subprocess.check_output([sys.executable, "-S", "-c", "print(1)"], text=True) == "1\n"
