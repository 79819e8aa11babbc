"""Marks and tables decide a test's tier, and only a test with the fixture for it can start another program."""

import subprocess
import sys
from pathlib import Path
from types import SimpleNamespace

import pytest
from jupyter_client import KernelManager

from tests import tiers
from tests.engine.real_runs import tiny
from workbench.engine.launch import launch

ROOT = Path(__file__).parents[1]


def fake_item(node_id, fixtures=()):
    return SimpleNamespace(nodeid=node_id, fixturenames=fixtures, get_closest_marker=lambda name: name in node_id)


def test_each_entry_of_a_table_exists():
    for entry in (*tiers.QUICK, *tiers.EXTENDED, *tiers.APART, *tiers.WITHOUT_CLUSTER):
        path, _, test = entry.partition("::")
        assert (ROOT / path).exists(), entry
        if test:
            assert f"def {test.partition('[')[0]}(" in (ROOT / path).read_text(encoding="utf-8"), entry


@pytest.mark.parametrize(
    ("node_id", "fixtures", "tier"),
    [
        ("a/test_any.py::test_x", ["tmp_path"], "quick"),
        ("a/test_any.py::test_x", ["real_processes"], "rest"),
        ("a/test_any.py::test_not_quick", [], "rest"),
        ("tests/sweeps/test_on_ray.py::test_x", [], "apart"),
        ("ab/test_any.py::test_x", [], "rest"),
        ("b/test_one.py::test_x[1]", ["browser"], "quick"),
        ("b/test_one.py::test_x[10]", [], "rest"),
        ("a/test_dear.py::test_x", [], "quick"),
        ("a/test_dear.py::test_x", ["browser"], "extended"),
    ],
)
def test_the_mark_and_the_list_decide_the_tier(node_id, fixtures, tier, monkeypatch):
    monkeypatch.setattr(tiers, "QUICK", ("a", "b/test_one.py::test_x[1]"))
    monkeypatch.setattr(tiers, "EXTENDED", ("a/test_dear.py",))
    assert tiers.find_tier(fake_item(node_id, fixtures)) == tier


def test_clusters_and_browsers_share_one_worker():
    for fixture in tiers.MARKER_OF_FIXTURE:
        assert tiers.find_group(fake_item("tests/engine/test_a.py::test_x", [fixture])) == tiers.REAL_TIME
    assert tiers.find_group(fake_item("tests/engine/test_a.py::test_x")) == "tests/engine/test_a.py"
    assert tiers.find_group(fake_item("tests/models/test_a.py::test_x", ["real_processes"])) == "tests/models/test_a.py"


@pytest.mark.parametrize("kernel", ["cudnn"])
def test_a_parameter_with_the_name_of_a_fixture_sets_no_marker(kernel, request):
    assert request.node.get_closest_marker("notebook") is None


def test_without_a_fixture_a_test_cannot_launch_a_run(tmp_path):
    with pytest.raises(pytest.fail.Exception, match=r'usefixtures\("real_processes"\)'):
        launch(tiny(rounds=1), tmp_path / "run")


def test_without_a_fixture_a_test_cannot_run_the_command():
    with pytest.raises(pytest.fail.Exception, match=r'usefixtures\("real_processes"\)'):
        subprocess.run([sys.executable, "-m", "workbench", "--version"], check=True)


def test_without_a_fixture_a_test_cannot_run_the_command_of_a_kernel():
    with pytest.raises(pytest.fail.Exception, match=r'usefixtures\("kernel"\)'):
        subprocess.run([*KernelManager(kernel_name="python3").kernel_spec.argv, "--version"], check=True)


def test_without_a_fixture_a_test_may_run_other_commands():
    assert subprocess.check_output([sys.executable, "-S", "-c", "print(1)"], text=True) == "1\n"
