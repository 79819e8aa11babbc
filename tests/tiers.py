"""Tiers of the tests: which tests `make test` runs, and which ones `make test-rest` or `make test-slow`.

A test's tier follows from the fixtures that it requests, directly or through other fixtures.  All other tests
are quick, unless their file is in `LONG` or they are marked ``slow``.

An entry of a table is a folder, a file, a test or one case of a test, written as pytest prints it.
"""

from __future__ import annotations

import subprocess
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from itertools import accumulate, pairwise

import pytest

from tests import cpu_seconds
from workbench.utils.interpreter import CHILD

TIERS = ("slow", "notebook", "browser", "processes", "long", "quick")
"""Markers of the tiers, from the most expensive to the cheapest."""
MARKER_OF_FIXTURE = {"kernel": "notebook", "browser": "browser", "real_processes": "processes"}

QUICK_BUDGET_S = 400
"""CPU seconds for the quick tests. With `REPRESENTATIVES` and the collection, that is five minutes of two cores."""


def files_beyond(budget_s: float, stored: dict[str, dict[str, float]]) -> frozenset[str]:
    """Return the files that are left when the cheapest ones have used up a budget of CPU seconds."""
    seconds_of_file = {file: parts.get(cpu_seconds.COMPUTING, 0.0) for file, parts in stored.items()}
    files = sorted(seconds_of_file, key=seconds_of_file.get)
    totals_s = accumulate(seconds_of_file[file] for file in files)
    return frozenset(file for file, total_s in zip(files, totals_s, strict=True) if total_s > budget_s)


LONG = files_beyond(QUICK_BUDGET_S, cpu_seconds.read_stored())
"""Files that compute too long for `make test`. A file is quick until its CPU seconds are stored."""

REPRESENTATIVES = (
    # The real kill-and-replay, and the browser test
    "tests/test_real_run.py",
    "tests/dashboard/test_live_in_browser.py::test_a_killed_learner_is_gone_and_shown_as_down",
    # Samples of LONG
    "tests/released/test_frozen.py::test_names_flags_settings_and_tables_stay",
    "tests/released/test_frozen.py::test_a_run_replays_as_recorded[5bbe941-faults]",
    "tests/released/test_frozen.py::test_a_run_that_was_cut_off_resumes[5bbe941-faults]",
    "tests/released/test_pinned.py::test_a_method_under_faults_keeps_its_schedule_and_weights[decoupled]",
    "tests/replay/test_every_algorithm.py::test_a_method_goes_on_after_a_loss_and_replays[decoupled]",
    "tests/replay/test_random_runs.py::test_a_random_run_replays_in_journal_order_and_in_another[1]",
    "tests/replay/what_if/test_arithmetic.py::test_numeric_faults_that_are_gone_leave_what_a_run_without_them_gives",
    "tests/scripts/test_virtual.py::test_diloco_equals_a_plain_implementation",
    "tests/virtual/fuzz/test_fuzzer.py::test_a_seed_that_failed_once",
)
"""Tests that `make test` runs although their tier is an expensive one."""

WITHOUT_CLUSTER = (
    "tests/algorithms",
    "tests/analysis/test_gpu_compile.py",
    "tests/analysis/test_new_metric.py",
    "tests/cli/test_doctor.py",
    "tests/cli/test_interrupted_runs.py",
    "tests/compat/test_import_paths.py",
    "tests/docs/test_recipes.py",
    "tests/scripts/test_files.py::test_native_libraries_read_back_what_they_save_in_a_question",
    "tests/config/test_declarations.py",
    "tests/config/test_stored_method.py",
    "tests/dashboard/test_start_warnings.py",
    "tests/datasets/test_formats.py",
    "tests/datasets/test_records.py",
    "tests/datasets/test_saved.py",
    "tests/datasets/test_token_cache.py",
    "tests/docs/test_commands.py::test_every_command_and_code_block_runs[inner-optimizers]",
    "tests/docs/test_custom_models.py",
    "tests/docs/test_site.py",
    "tests/engine/test_device_routes.py::test_every_process_of_a_route_gets_its_device[rocm-virtual]",
    "tests/exporters",
    "tests/guest/test_devices.py",
    "tests/host",
    "tests/loop_client/test_forms.py",
    "tests/loop_client/test_hugging_face.py",
    "tests/loop_client/test_jax.py",
    "tests/loop_client/test_runs.py::test_a_killed_learner_takes_its_peers_state_and_the_run_replays",
    "tests/loop_client/test_runs.py::test_one_learner_of_local_sgd_is_the_bare_loop",
    "tests/loop_client/test_torch.py",
    "tests/models",
    "tests/replay/test_from_checkpoint.py",
    "tests/replay/test_hash_seed.py",
    "tests/replay/test_standalone_child.py",
    "tests/scripts/test_surfaces.py",
    "tests/tape",
    "tests/test_find_python.py",
    "tests/test_installed.py",
    "tests/test_workbench.py",
    "tests/training/devices/test_environment.py",
    "tests/training/test_mesh.py",
    "tests/training/devices/test_process_setup.py",
    "tests/training/test_step.py",
    "tests/training/devices/test_threads.py",
    "tests/views/test_cards.py",
)
"""Tests of the tier ``processes`` that start other interpreters, but no run in real time."""

REAL_TIME = "real-time"
"""xdist group of the tests with a cluster or a browser. One worker runs them all, so that they never compete."""
REAL_TIME_MAX = 411
"""Cap on the tests of that group, which no further core makes faster."""
REAL_TIME_COUNT = pytest.StashKey[int]()
"""Number of them that pytest collected, including those that it then deselected."""


def is_listed(node_id: str, table: Sequence[str]) -> bool:
    """Return whether a table has an entry for a test, its file or one of its folders."""
    return any(node_id == entry or node_id.startswith((f"{entry}/", f"{entry}::", f"{entry}[")) for entry in table)


def assign_tier(item: pytest.Item) -> str:
    """Add the markers of its tiers to a test, and return the tier whose time it counts for."""
    # pytest lists a test's parameters among its fixtures, and a parameter `kernel` starts no notebook.
    parameters = item.callspec.params if hasattr(item, "callspec") else {}
    fixtures = set(getattr(item, "fixturenames", ())) - set(parameters)
    markers = {MARKER_OF_FIXTURE[name] for name in fixtures if name in MARKER_OF_FIXTURE}
    if item.get_closest_marker("slow"):
        markers.add("slow")
    if not markers and item.nodeid.partition("::")[0] in LONG:
        markers.add("long")
    if not markers or ("slow" not in markers and is_listed(item.nodeid, REPRESENTATIVES)):
        markers.add("quick")
    for marker in markers:
        item.add_marker(marker)
    return min(markers, key=TIERS.index)


def group_of(node_id: str, tier: str) -> str:
    """Return the xdist group of a test: `REAL_TIME`, or its file, whose tests share their recorded runs."""
    if tier in MARKER_OF_FIXTURE.values() and not is_listed(node_id, WITHOUT_CLUSTER):
        return REAL_TIME
    return node_id.partition("::")[0]


def fixture_needed_for(command: Sequence[str]) -> str | None:
    """Return the fixture that a test must request to run a command, or None if any test may run it."""
    modules = {module for flag, module in pairwise(command) if flag in ("-m", str(CHILD))}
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
