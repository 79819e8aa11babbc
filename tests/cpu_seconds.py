"""Plugin that measures the CPU seconds of each test, and prints the sums of the tiers and of the dearest files.

Beside a JUnit report ``NAME.xml`` it writes ``NAME.jsonl``, which gets a line as soon as a test has ended.
"""

import json
import os
from collections import Counter, defaultdict
from contextlib import suppress
from pathlib import Path
from time import monotonic

import psutil
import pytest

SCAN_AFTER_S = 0.2
SHOWN_FROM_S = 5.0
FILES_SHOWN = 25


def running_descendants_s():
    """Return the CPU seconds of the descendants that are still running, and of those that they have waited for."""
    seconds = 0.0
    for process in psutil.Process().children(recursive=True):
        with suppress(psutil.Error):  # it has just ended
            times = process.cpu_times()
            seconds += times.user + times.system + times.children_user + times.children_system
    return seconds


class Meter:
    """Plugin that gives each test the CPU seconds of its worker and all descendants. It cannot see orphans."""

    def __init__(self):
        self.total_s = 0.0
        self.ended_s = 0.0
        self.running_s = 0.0
        self.read_at = 0.0
        self.test_s = 0.0

    def lap(self):
        """Return the CPU seconds since the previous call."""
        times = os.times()
        ended_s = times.children_user + times.children_system
        # A scan of all processes takes longer than most tests.
        if ended_s != self.ended_s or monotonic() - self.read_at > SCAN_AFTER_S:
            self.running_s = running_descendants_s()
        self.ended_s = ended_s
        self.read_at = monotonic()
        previous_s = self.total_s
        self.total_s = times.user + times.system + self.ended_s + self.running_s
        return max(0.0, self.total_s - previous_s)

    def pytest_collection_finish(self):
        self.lap()

    @pytest.hookimpl(wrapper=True)
    def pytest_runtest_makereport(self, item, call):
        self.test_s += self.lap()  # in each phase, since a teardown may orphan what worked until then
        if call.when == "teardown":
            item.user_properties.append(("cpu_s", round(self.test_s, 2)))
            self.test_s = 0.0
        return (yield)


class Reporter:
    """Plugin that appends the result of each test to a file, if it is given one, and prints the costs at the end."""

    def __init__(self, path):
        self.path = path
        self.started = monotonic()
        self.phases_of_test = defaultdict(list)
        self.results = []
        if path:
            path.parent.mkdir(parents=True, exist_ok=True)
            path.write_text("")

    def pytest_runtest_logreport(self, report):
        self.phases_of_test[report.nodeid].append(report)
        if report.when in ("setup", "call"):  # a teardown follows, or xdist's report of a crash
            return
        phases = self.phases_of_test.pop(report.nodeid)
        properties = dict(report.user_properties)
        result = {
            "test": report.nodeid,
            "tier": properties.get("tier", "unknown"),
            "worker": getattr(report, "worker_id", "main"),
            "ended_s": round(monotonic() - self.started, 1),
            "wall_s": round(sum(phase.duration for phase in phases), 2),
            "cpu_s": properties.get("cpu_s", 0.0),
        }
        if failures := [phase.longreprtext for phase in phases if phase.failed]:
            result["failure"] = "\n".join(failures)
        self.results.append(result)
        if self.path:
            with self.path.open("a") as file:
                print(json.dumps(result), file=file)

    def pytest_terminal_summary(self, terminalreporter):
        seconds_of_tier = Counter()
        seconds_of_file = Counter()
        for result in self.results:
            seconds_of_tier[result["tier"]] += result["cpu_s"]
            seconds_of_file[result["test"].partition("::")[0]] += result["cpu_s"]
        if seconds_of_file.total() < SHOWN_FROM_S:
            return
        terminalreporter.section("CPU time by tier, and the most expensive files")
        for tier, seconds in seconds_of_tier.most_common():
            terminalreporter.write_line(f"{seconds / 60:7.1f} min  {tier}")
        for file, seconds in seconds_of_file.most_common(FILES_SHOWN):
            if seconds >= SHOWN_FROM_S:
                terminalreporter.write_line(f"{seconds:7.1f} s    {file}")


def pytest_configure(config):
    config.pluginmanager.register(Meter())
    if not hasattr(config, "workerinput"):
        junit_report = config.getoption("xmlpath")
        path = Path(junit_report).absolute().with_suffix(".jsonl") if junit_report else None
        config.pluginmanager.register(Reporter(path))
