"""A short random walk over all pages. ``python -m tests.benchmarks walk`` makes long ones."""

import pytest

from tests.dashboard.walk.runs import record_runs
from workbench.dashboard.urls import PAGES

SEED = 1
LENGTH = 35


@pytest.mark.timeout(900)
@pytest.mark.usefixtures("one_worker")
def test_after_each_action_the_page_agrees_with_python(browser, tmp_path):
    from tests.dashboard.walk.walker import open_walk

    record_runs(tmp_path / "recorded")
    with open_walk(browser, tmp_path, tmp_path / "recorded", SEED) as walk:
        walk.run(LENGTH)
    assert {page for page, _ in walk.history} >= set(PAGES)
    assert len(walk.used) >= LENGTH // 3
