"""Tiers of the tests: which tests `make test` runs, and which ones `make test-rest`.

A test's tier follows from the fixtures that it requests, directly or through other fixtures.  Tests that start nothing
are quick, unless `LONG` lists them or they are marked ``slow``.

An entry of a table is a folder, a file, a test or one case of a test, written as pytest prints it.
"""

from __future__ import annotations

import subprocess
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from itertools import pairwise

import pytest

TIERS = ("slow", "notebook", "browser", "processes", "long", "quick")
"""Markers of the tiers, from the most expensive to the cheapest."""
MARKER_OF_FIXTURE = {"kernel": "notebook", "browser": "browser", "real_processes": "processes"}

LONG = (
    "tests/released/test_frozen.py",
    "tests/replay/test_every_algorithm.py",
)
"""Tests that start nothing, but compute too long for `make test`."""

REPRESENTATIVES = (
    "tests/test_real_run.py",
    "tests/dashboard/test_live_in_browser.py::test_a_killed_learner_is_gone_and_shown_as_down",
)
"""Tests that `make test` runs although their tier is an expensive one."""

LONGEST_FILES = ("tests/notebooks/test_notebooks.py", "tests/docs/test_commands.py")
"""Files that keep one worker busy for many minutes, so they start first."""


def is_listed(node_id: str, table: Sequence[str]) -> bool:
    """Return whether a table has an entry for a test, its file or one of its folders."""
    return any(node_id == entry or node_id.startswith((f"{entry}/", f"{entry}::", f"{entry}[")) for entry in table)


def assign_tier(item: pytest.Item) -> str:
    """Add the markers of its tiers to a test, and return the tier whose time it counts for."""
    markers = {MARKER_OF_FIXTURE[name] for name in getattr(item, "fixturenames", ()) if name in MARKER_OF_FIXTURE}
    if item.get_closest_marker("slow"):
        markers.add("slow")
    if not markers and is_listed(item.nodeid, LONG):
        markers.add("long")
    if not markers or ("slow" not in markers and is_listed(item.nodeid, REPRESENTATIVES)):
        markers.add("quick")
    for marker in markers:
        item.add_marker(marker)
    return min(markers, key=TIERS.index)


def fixture_needed_for(command: Sequence[str]) -> str | None:
    """Return the fixture that a test must request to run a command, or None if any test may run it."""
    modules = {module for flag, module in pairwise(command) if flag == "-m"}
    if modules & {"workbench", "workbench.engine.supervisor.process"}:
        return "real_processes"
    if "ipykernel_launcher" in modules:
        return "kernel"
    if "run-driver" in command:  # Playwright's driver, which starts the browser
        return "browser"
    return None


@contextmanager
def expensive_commands_forbidden() -> Iterator[None]:
    """Fail the current test if it starts a real run, the ``workbench`` command, a browser or a notebook kernel."""
    original_init = subprocess.Popen.__init__

    def guarded_init(self, args, *more, **options):
        command = [str(word) for word in args] if isinstance(args, list | tuple) else []
        if fixture := fixture_needed_for(command):
            pytest.fail(
                f"this test starts `{' '.join(command)}`, which puts it into the tier {MARKER_OF_FIXTURE[fixture]!r}: "
                f'add @pytest.mark.usefixtures("{fixture}") to it, or the argument `{fixture}` to the fixture that '
                "starts the command"
            )
        original_init(self, args, *more, **options)

    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(subprocess.Popen, "__init__", guarded_init)
        yield
