"""Settings of the whole test run, and its tiers."""

from __future__ import annotations

import gc
import os
import signal
from collections import Counter
from collections.abc import Generator
from pathlib import Path
from typing import Any

import pytest
from hypothesis import settings

from tests import process_cleanup

ROOT = Path(__file__).parents[1]

os.environ.setdefault("JAX_PLATFORMS", "cpu")
# As learners that share cores have it: what a real run trained is replayed here in its own environment.
os.environ.setdefault("PJRT_NPROC", "1")
# XLA needs seconds for each program, in each process: tests, and the commands that they run, keep what is compiled.
CACHE = ROOT / ".pytest_cache"
os.environ["XDG_CACHE_HOME"] = str(CACHE)
os.environ.setdefault("JAX_COMPILATION_CACHE_DIR", str(CACHE / "workbench" / "compiled"))  # where learners keep it too
os.environ.setdefault("JAX_PERSISTENT_CACHE_MIN_COMPILE_TIME_SECS", "0")
os.environ.setdefault("JAX_PERSISTENT_CACHE_MIN_ENTRY_SIZE_BYTES", "-1")

# What tests start imports this very package, and `paced/sitecustomize.py` first.
os.environ["PYTHONPATH"] = os.pathsep.join(
    [str(ROOT / "tests" / "paced"), str(ROOT), *filter(None, [os.environ.get("PYTHONPATH")])]
)

# Tests press Ctrl-C; a shell that runs them in the background has them, and what they start, ignore it.
if signal.getsignal(signal.SIGINT) is signal.SIG_IGN:
    signal.signal(signal.SIGINT, signal.default_int_handler)

# Shared machines make single examples slow, never wrong: only the whole test has a time limit.
settings.register_profile("workbench", deadline=None, print_blob=True)
settings.load_profile("workbench")

_watcher = process_cleanup.watch()


def pytest_unconfigure() -> None:
    """Let the watcher end what is left."""
    assert _watcher.stdin is not None
    _watcher.stdin.close()
    _watcher.wait()


@pytest.hookimpl(wrapper=True)
def pytest_collection() -> Generator[None, Any, Any]:
    """Collect no garbage while all tests are imported, and never look through them again."""
    gc.disable()
    try:
        return (yield)
    finally:
        gc.freeze()
        gc.enable()


SHOWN, SHOWN_FROM_S = 25, 5.0
TESTS = Path(__file__).parent
QUICK = (
    "algorithms",
    "analysis",
    "cluster_sim",
    "config",
    "datasets",
    "faults",
    "models",
    "protocol",
    "tape",
    "training",
)
"""Packages whose tests are quick unless they start processes."""
ALONE = ("dashboard/test_live_in_browser.py",)
"""Files with tests marked ``alone``: they measure how soon something happens, so no others may run beside them."""


def pytest_ignore_collect(collection_path: Path, config: pytest.Config) -> bool | None:
    """Import no package that the tier has no test of."""
    place = collection_path.relative_to(TESTS).as_posix() if collection_path.is_relative_to(TESTS) else ""
    if config.option.markexpr == "quick" and collection_path.parent == TESTS:
        return place not in QUICK or None
    if config.option.markexpr == "alone and not slow" and collection_path.is_file():
        return place not in ALONE or None
    return None


def pytest_collection_modifyitems(items: list[pytest.Item]) -> None:
    """Mark tiers; the long tests come first, so that workers end together."""
    for item in items:
        place = item.path.relative_to(TESTS) if item.path.is_relative_to(TESTS) else item.path
        starts_processes = hasattr(getattr(item, "module", None), "subprocess")
        if place.parts[0] in QUICK and not starts_processes and item.get_closest_marker("slow") is None:
            item.add_marker("quick")
    items.sort(key=lambda item: item.get_closest_marker("quick") is not None)  # stable: all else keeps its order


def pytest_terminal_summary(terminalreporter: Any) -> None:
    """Say which files the time went to, so that what grows is seen."""
    spent: Counter[str] = Counter()
    for report in (entry for some in terminalreporter.stats.values() for entry in some if hasattr(entry, "duration")):
        spent[report.nodeid.partition("::")[0]] += report.duration
    slowest = [(file, seconds) for file, seconds in spent.most_common(SHOWN) if seconds >= SHOWN_FROM_S]
    if slowest:
        terminalreporter.section(f"{sum(spent.values()):.0f} s of tests; files that took longest")
        for file, seconds in slowest:
            terminalreporter.write_line(f"{seconds:7.1f} s  {file}")
