"""Tiers of the tests, which are the same on every machine.

- ``apart``: listed in `APART`. `make test-install` or `make test-ray` runs it.
- ``quick``: listed in ``quick.txt``; by its own name, if it starts other programs; and not marked ``not_quick``.
  `make test` runs it.
- ``extended``: listed in ``extended.txt``, and not quick. `make test-extended` runs it.
- ``rest``: any other test. `make test-rest` runs it.

``.ci/run`` runs all but the extended ones.
An entry of a table is a folder, a file, a test or one case of a test, as pytest prints it.
"""

import re
import subprocess
from collections.abc import Collection, Iterator, Sequence
from contextlib import contextmanager
from itertools import pairwise
from pathlib import Path

import pytest

from workbench.utils.interpreter import CHILD

QUICK = frozenset(Path(__file__).with_name("quick.txt").read_text(encoding="utf-8").splitlines())
EXTENDED = frozenset(Path(__file__).with_name("extended.txt").read_text(encoding="utf-8").splitlines())

APART = ("tests/test_plain_install.py", "tests/engine/remote/test_on_ray.py", "tests/sweeps/test_on_ray.py")
"""Tests that need a package index, or Ray and a network namespace."""

MARKER_OF_FIXTURE = {"kernel": "notebook", "browser": "browser", "real_processes": "processes"}
"""Fixtures with which a test may start other programs, and the marker that each gives it."""

EXAMPLES_WITH_CLUSTER = ("workbench/engine/launch.py", "workbench/engine/run.py")
"""Modules whose docstrings start real runs. A doctest cannot request the fixture ``real_processes``."""

WITHOUT_CLUSTER = (
    "tests/algorithms",
    "tests/accelerator_cost/test_gpu_compile.py",
    "tests/analysis/test_new_metric.py",
    "tests/cli/test_doctor.py",
    "tests/cli/test_interrupted_runs.py",
    "tests/docs/test_recipes.py",
    "tests/config/test_declarations.py",
    "tests/config/test_stored_method.py",
    "tests/dashboard/test_start_warnings.py",
    "tests/datasets/test_formats.py",
    "tests/datasets/test_saved.py",
    "tests/datasets/test_token_cache.py",
    "tests/docs/test_commands.py::test_every_command_and_code_block_runs[inner-optimizers]",
    "tests/docs/test_custom_models.py",
    "tests/docs/test_site.py",
    "tests/engine/test_device_routes.py::test_every_process_of_a_route_gets_its_device[rocm-virtual]",
    "tests/effects/test_killed_effect.py",
    "tests/exporters",
    "tests/guest/test_devices.py",
    "tests/host",
    "tests/loop_client/test_forms.py",
    "tests/loop_client/test_hugging_face.py",
    "tests/loop_client/test_jax.py",
    "tests/loop_client/test_runs.py::test_a_killed_learner_takes_its_peers_state_and_the_run_replays",
    "tests/loop_client/test_torch.py",
    "tests/models",
    "tests/replay/test_hash_seed.py",
    "tests/scripts/test_surfaces.py",
    "tests/tape",
    "tests/test_find_python.py",
    "tests/test_installed.py",
    "tests/test_workbench.py",
    "tests/training/devices/test_environment.py",
    "tests/training/devices/test_mesh.py",
    "tests/training/devices/test_process_setup.py",
    "tests/training/devices/test_threads.py",
    "tests/views/test_cards.py",
)
"""Tests with the fixture ``real_processes`` that start other interpreters, but no run in real time."""

REAL_TIME = "real_time"
"""Marker and xdist group of the tests with a cluster or a browser. One worker runs them, so that they never compete."""


def is_listed(node_id: str, table: Collection[str]) -> bool:
    """Return whether a table has an entry for a test, its file or one of its folders."""
    return any(node_id[: end.start()] in table for end in re.finditer(r"/|::|\[|$", node_id))


def find_tier(item: pytest.Item) -> str:
    if is_listed(item.nodeid, APART):
        return "apart"
    if is_quick(item):
        return "quick"
    if is_listed(item.nodeid, EXTENDED):
        return "extended"
    return "rest"


def is_quick(item: pytest.Item) -> bool:
    if item.get_closest_marker("not_quick"):
        return False
    return item.nodeid in QUICK or (is_listed(item.nodeid, QUICK) and not find_program_markers(item))


def find_program_markers(item: pytest.Item) -> set[str]:
    """Return the markers that a test gets from the fixtures that it requests, directly or through other fixtures."""
    if is_listed(item.nodeid, EXAMPLES_WITH_CLUSTER):
        return {MARKER_OF_FIXTURE["real_processes"]}
    # pytest lists a test's parameters among its fixtures, and a parameter `kernel` starts no notebook.
    parameters = item.callspec.params if hasattr(item, "callspec") else {}
    fixtures = set(getattr(item, "fixturenames", ())) - set(parameters)
    return {MARKER_OF_FIXTURE[name] for name in fixtures if name in MARKER_OF_FIXTURE}


def find_group(item: pytest.Item) -> str:
    """Return the xdist group of a test: `REAL_TIME`, or its file, whose tests share their recorded runs."""
    if find_program_markers(item) and not is_listed(item.nodeid, WITHOUT_CLUSTER):
        return REAL_TIME
    return item.nodeid.partition("::")[0]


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
                f"this test starts `{' '.join(command)}` without the fixture for it: "
                f'add @pytest.mark.usefixtures("{fixture}") to it, or the argument `{fixture}` to the fixture that '
                "starts the command"
            )
        original_init(self, args, *more, **options)

    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(subprocess.Popen, "__init__", guarded_init)
        yield
