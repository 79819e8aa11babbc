"""CPU seconds include those of children, are stored by file, and their growth is found."""

import json
import os
import subprocess
import sys

from tests import cpu_seconds

BUSY_S = 0.3
BUSY_CHILD = f"""
import sys, time
while time.process_time() < {BUSY_S}:
    pass
print(flush=True)
sys.stdin.read()
"""
MEASURED_TESTS = f"""
import json, pathlib, subprocess, sys

children = []

def test_start():
    command = [sys.executable, "-S", "-c", {BUSY_CHILD!r}]
    children.append(subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE))
    children[0].stdout.readline()

def test_end():
    children[0].communicate()

def test_failure():
    raise ValueError(len(pathlib.Path("report.jsonl").read_text().splitlines()))
"""


def test_results_appear_at_once_and_a_child_counts_where_it_worked(tmp_path):
    (tmp_path / "test_measured.py").write_text(MEASURED_TESTS)
    command = [sys.executable, "-m", "pytest", "-p", "tests.cpu_seconds", "--junitxml=report.xml"]
    environment = os.environ | {"PYTEST_DISABLE_PLUGIN_AUTOLOAD": "1", "PYTEST_ADDOPTS": ""}
    subprocess.run(command, cwd=tmp_path, env=environment)
    start, end, failure = map(json.loads, (tmp_path / "report.jsonl").read_text().splitlines())
    assert end["cpu_s"] < 0.8 * BUSY_S < start["cpu_s"]
    assert "failure" not in start
    assert "ValueError: 2" in failure["failure"]


def test_a_report_replaces_only_the_parts_that_ran(tmp_path, monkeypatch):
    file = "tests/test_cpu_seconds.py"
    monkeypatch.setattr(cpu_seconds, "STORED", tmp_path / "stored.json")
    cpu_seconds.STORED.write_text(json.dumps({file: {"computing": 9, "browser": 7}, "gone.py": {"computing": 1}}))
    results = [{"test": f"{file}::test_{tier}", "tier": tier, "cpu_s": 1.5} for tier in ("quick", "long")]
    report = tmp_path / "report.jsonl"
    report.write_text("\n".join(map(json.dumps, results)))
    cpu_seconds.store([report, report])
    assert cpu_seconds.read_stored() == {file: {"computing": 3.0, "browser": 7}}


def test_growth_is_large_both_as_a_factor_and_in_seconds():
    stored = {"small": {"computing": 1}, "noisy": {"computing": 60}, "grown": {"computing": 10, "browser": 90}}
    seconds_of_file = {"small": 4, "noisy": 80, "grown": 20, "new": 6}
    measured = {file: {"computing": seconds} for file, seconds in seconds_of_file.items()}
    assert cpu_seconds.growth(stored, measured) == {"grown": (10, 20), "new": (0, 6)}
