"""Settings of the whole test run, and its tiers."""

import gc
import os
import resource
import signal
from collections.abc import Generator
from pathlib import Path
from typing import Any

import pytest
from hypothesis import given, settings, strategies

from tests import cpu_seconds, process_cleanup, skips, tiers
from tests.one_worker import use_one_worker
from tests.shared_runs import SharedRuns
from workbench.host.compile_cache import compiled

ROOT = Path(__file__).parents[1]
COMPUTING_NICE = 5
OPEN_FILES_MIN = 1024

os.environ.setdefault("JAX_PLATFORMS", "cpu")
# As learners that share cores have it: what a real run trained is replayed here in its own environment.
os.environ.setdefault("PJRT_NPROC", "1")
# OpenBLAS's idle threads spin for 2**26 cycles in each new process, and after each product.
os.environ.setdefault("OPENBLAS_THREAD_TIMEOUT", "4")
# XLA needs seconds for each program, in each process: tests, and the commands that they run, keep what is compiled.
CACHE = ROOT / ".pytest_cache"
os.environ["XDG_CACHE_HOME"] = str(CACHE)
os.environ.setdefault("JAX_COMPILATION_CACHE_DIR", str(compiled()))  # where learners keep it too
os.environ.setdefault("JAX_PERSISTENT_CACHE_MIN_COMPILE_TIME_SECS", "0")
os.environ.setdefault("JAX_PERSISTENT_CACHE_MIN_ENTRY_SIZE_BYTES", "-1")

# What tests start imports this very package, and `paced/sitecustomize.py` first.
os.environ["PYTHONPATH"] = os.pathsep.join(
    [str(ROOT / "tests" / "paced"), str(ROOT), *filter(None, [os.environ.get("PYTHONPATH")])]
)

# Tests press Ctrl-C; a shell that runs them in the background has them, and what they start, ignore it.
if signal.getsignal(signal.SIGINT) is signal.SIG_IGN:
    signal.signal(signal.SIGINT, signal.default_int_handler)

# Tests hold both ends of many connections, and a shell of macOS allows 256 open files.
_soft_limit, _hard_limit = resource.getrlimit(resource.RLIMIT_NOFILE)
if 0 <= _soft_limit < OPEN_FILES_MIN <= _hard_limit:
    resource.setrlimit(resource.RLIMIT_NOFILE, (OPEN_FILES_MIN, _hard_limit))

# Shared machines make single examples slow, never wrong: only the whole test has a time limit.
# CI draws the same examples each time, so that a change does not fail for one that it has nothing to do with.
settings.register_profile("workbench", deadline=None, print_blob=True, derandomize=bool(os.environ.get("CI")))
settings.load_profile("workbench")

_watcher = process_cleanup.watch()


def pytest_configure(config: pytest.Config) -> None:
    config.pluginmanager.register(skips)
    config.pluginmanager.register(cpu_seconds)


def pytest_unconfigure() -> None:
    """Let the watcher end what is left."""
    assert _watcher.stdin is not None
    _watcher.stdin.close()
    _watcher.wait()


@settings(database=None)
@given(strategies.none())
def _start_hypothesis(_: None) -> None:
    """Let Hypothesis register its generator: it looks for the generator's owner, which `gc.freeze` would hide."""


@pytest.hookimpl(wrapper=True)
def pytest_collection() -> Generator[None, Any, Any]:
    """Collect no garbage while all tests are imported, and never look through them again."""
    _start_hypothesis()
    gc.disable()
    try:
        return (yield)
    finally:
        gc.freeze()
        gc.set_threshold(50_000)  # tracing and records make many objects, and few cycles
        gc.enable()


@pytest.fixture(scope="session")
def real_processes() -> None:
    """Let a test start real runs and other interpreters."""


@pytest.fixture(scope="session")
def shared_runs(tmp_path_factory: pytest.TempPathFactory, worker_id: str) -> SharedRuns:
    own_folder = tmp_path_factory.getbasetemp()
    session_folder = own_folder if worker_id == "master" else own_folder.parent
    return SharedRuns(session_folder / "shared-runs", tmp_path_factory.mktemp)


@pytest.fixture(scope="session")
def corpus_path(shared_runs: SharedRuns) -> Path:
    """File in which the next byte follows from the one before it. Shared runs name it, so all workers have one path."""

    def write(folder: Path) -> None:
        (folder / "counting.bin").write_bytes(bytes(index % 256 for index in range(20_000)))

    return shared_runs.original("text", write) / "counting.bin"


@pytest.fixture
def one_worker(monkeypatch: pytest.MonkeyPatch) -> None:
    """Make the sweeps and effects of a test cheaper, if its subject is not their workers."""
    use_one_worker(monkeypatch)


@pytest.hookimpl(tryfirst=True)  # before -m selects by the markers
def pytest_collection_modifyitems(items: list[pytest.Item]) -> None:
    """Mark tiers and groups, and put the files that start programs first, so that the workers end together."""
    files_with_programs = set()
    for item in items:
        tier = tiers.find_tier(item)
        item.user_properties.append(("tier", tier))
        if tier != "rest":
            item.add_marker(tier)
        for marker in tiers.find_program_markers(item):
            item.add_marker(marker)
            files_with_programs.add(item.path)
        group = tiers.find_group(item)
        item.add_marker(pytest.mark.xdist_group(group))
        if group == tiers.REAL_TIME:
            item.add_marker(tiers.REAL_TIME)
    # The sort is stable, so a file's tests stay together and in order.
    items.sort(key=lambda item: item.path not in files_with_programs)


def pytest_runtest_setup(item: pytest.Item) -> None:
    """Let a worker that only computes yield to the one with the clusters and browsers, which has the most to do."""
    if item.config.getoption("loadgroup", False) and not item.get_closest_marker(tiers.REAL_TIME):
        os.nice(max(0, COMPUTING_NICE - os.nice(0)))


@pytest.hookimpl(wrapper=True)
def pytest_runtest_protocol(item: pytest.Item) -> Generator[None, Any, Any]:
    """Keep a test, and its fixtures, from starting a program for which it has no fixture."""
    if item.get_closest_marker("apart") or tiers.find_program_markers(item):
        return (yield)
    with tiers.expensive_commands_forbidden():
        return (yield)
