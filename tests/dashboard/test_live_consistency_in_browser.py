"""Faults of live dashboards that their users report, as scenarios in a real browser, on one run."""

from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from tests.dashboard.serving import Served
from tests.dashboard.tabs import Tab
from tests.engine.real_runs import NOTICES_SILENCE, tiny
from workbench.engine.launch import Run, launch

LEARNERS = 3


@pytest.fixture(scope="module")
def run(root: Path) -> Iterator[Run]:
    with launch(tiny(LEARNERS, quorum=1, sync_interval=12, **NOTICES_SILENCE), root / "reported") as launched:
        launched.wait(rounds=3, timeout_s=120)
        yield launched
        launched.stop()


@pytest.fixture(scope="module")
def tab(pages: Served, browser: Any, run: Run) -> Iterator[Tab]:
    new_tab = Tab(browser)
    new_tab.page.goto(pages.url(pages.control, "live", f"{run.path.parent.name}/{run.path.name}"))
    for learner in range(LEARNERS):
        new_tab.cell(learner, "training")
    yield new_tab
    new_tab.close(pages.port)


def test_a_page_that_is_loaded_again_shows_the_settings_of_the_run(tab: Tab, run: Run) -> None:
    tab.field("merge rule", "rda")
    run.set(merge="mean", grace="fixed", grace_s=0.125)
    tab.page.reload()
    for label, value in (("merge rule", "mean"), ("grace window", "125 ms")):
        tab.field(label, value)


def test_settings_that_change_while_a_page_is_loading_are_shown(tab: Tab, run: Run) -> None:
    with tab.loading_slowly(tab.page.url, until_model="model.shown === '375 ms'"):
        run.set(merge="rda", grace="fixed", grace_s=0.375)
    for label, value in (("merge rule", "rda"), ("grace window", "375 ms")):
        tab.field(label, value)
    assert tab.errors == []
