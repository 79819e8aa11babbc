import os
import shutil
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from tests.dashboard.serving import Served, served
from tests.dashboard.tabs import ARGUMENTS, CHROMIUM

HEADLESS_SHELL = "chromium-headless-shell"
"""Chromium's engine without its window, as Playwright uses it by default. A window costs CPU time for every page."""


@pytest.fixture(scope="package", autouse=True)
def leisurely_learners() -> Iterator[None]:
    """Slow the steps of watched runs, which go on while pages load, and would take a core from the browser."""
    with pytest.MonkeyPatch.context() as patch:
        patch.setenv("STEP_S", "0.1")
        yield


@pytest.fixture(scope="package")
def browser() -> Iterator[Any]:
    """Headless Chromium; where there is none the tests of pages in a browser are skipped with what to install."""
    sync_api = pytest.importorskip("playwright.sync_api", reason="playwright is missing: type make setup")
    chromium = next(filter(None, map(shutil.which, (HEADLESS_SHELL, *CHROMIUM))), None)
    if chromium is None:
        pytest.skip("no Chromium on the PATH: on Debian type apt install chromium")
    with sync_api.sync_playwright() as playwright:
        started = playwright.chromium.launch(executable_path=chromium, args=ARGUMENTS)
        yield started
        started.close()


@pytest.fixture(scope="package")
def pictures() -> Path | None:
    """Folder for screenshots, which WORKBENCH_PICTURES names; without it none are taken."""
    given = os.environ.get("WORKBENCH_PICTURES")
    folder = Path(given) if given else None
    if folder is not None:
        folder.mkdir(parents=True, exist_ok=True)
    return folder


@pytest.fixture(scope="package")
def root(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """Folder of the runs that the server of the browser tests shows."""
    return tmp_path_factory.mktemp("runs")


@pytest.fixture(scope="package")
def pages(root: Path) -> Iterator[Served]:
    """One server for all tests in a browser."""
    with served(root) as server:
        yield server
