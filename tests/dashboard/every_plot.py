"""A tour of every page and tab, for any installation: the lock's, or a plain one with other libraries.

Pages and tabs are read from the product. One that has no entry here fails the tour.
"""

import shutil
from pathlib import Path
from typing import NamedTuple
from urllib.parse import urlencode

import pytest

import workbench as wb
from tests.dashboard.plots import wait_for_plots
from tests.dashboard.tabs import until_equal
from tests.engine.real_runs import tiny
from tests.one_worker import use_one_worker
from workbench.dashboard.folders import DEMO
from workbench.dashboard.urls import PAGES

TREND = Path(__file__).parents[1] / "released" / "formats" / "trend-1.nc"
CONFIG = tiny(2, eval_every=3, **{"inner.warmup_steps": 0})
CURVES = 5
"""Number of plots in the grid of training curves."""


class Visit(NamedTuple):
    """A page of the tour.

    runs: globs below the served folder, or the name of a run that comes with the package
    plots: number of plots that it shows with any tab
    tabs: number of plots that each tab adds
    ready: a text that a page without plots has once it is complete
    """

    page: str
    runs: tuple[str, ...]
    plots: int
    tabs: dict[str, int]
    ready: str | None = None


LIVE_TABS = {"status": 0, "curves": CURVES, "events": 0, "faults": 0, "settings": 0, "export": 0}
REPLAY_TABS = {"curves": CURVES + 1, "events": 0, "what-if": 0, "settings": 0, "export": 0}
COMPARE_TABS = {"settings that differ": 0, "final metrics": 0, "staleness": 0, "runs": 0, "training curves": CURVES}
LIVE_VISIT = Visit("live", runs=("live",), plots=1, tabs=LIVE_TABS)
OTHER_VISITS = (
    Visit("start", runs=(), plots=0, tabs={}, ready=DEMO.name),
    Visit("new", runs=(), plots=0, tabs={}, ready="start 16 runs"),
    Visit("simulator", runs=(), plots=1, tabs={}),
    Visit("replay", runs=(DEMO.name,), plots=1, tabs=REPLAY_TABS),
    Visit("compare", runs=("sweep/*seed-0*",), plots=2, tabs=COMPARE_TABS),
    Visit("study", runs=("sweep",), plots=3, tabs={"runs": 0, "training curves": CURVES}),
    Visit("study", runs=("trend.nc",), plots=4, tabs={"runs": 0}),
)


def write_studies(folder):
    """Put a sweep and a saved trend into a folder, before a server is started on it."""
    with pytest.MonkeyPatch.context() as patch:
        use_one_worker(patch)
        wb.sweep({"lr": [0.01, 0.02]}, seeds=2, config=CONFIG.set(rounds=24), out=folder / "sweep")
    shutil.copy(TREND, folder / "trend.nc")


def visit_pages(tab, address, folder):
    """Assert that each page, with each of its tabs, draws all its plots.

    ``address`` is that of the start page with controls, on a server of the ``folder`` of `write_studies`.
    """
    assert {visit.page for visit in (*OTHER_VISITS, LIVE_VISIT)} == set(PAGES)
    for visit in OTHER_VISITS:
        visit_page(tab, address, folder, visit)
    with wb.launch(CONFIG.set({"machine.min_step_s": 0.25}), folder / "live") as run:
        run.wait(rounds=3 * CONFIG.eval_every)  # so that the validation loss is a line
        visit_page(tab, address, folder, LIVE_VISIT)


def visit_page(tab, address, folder, visit):
    page = tab.page
    body = page.locator("body")
    paths = [path for pattern in visit.runs for path in sorted(folder.glob(pattern))]
    runs = [str(path.relative_to(folder.parent)) for path in paths] or visit.runs
    query = urlencode({"page": visit.page, "run": runs}, doseq=True)
    page.goto(f"{address}&{query}")
    if visit.ready is not None:
        page.get_by_text(visit.ready).first.wait_for()
    wait_for_plots(body, visit.plots, query)
    until_equal(page.get_by_role("tab").all_inner_texts, list(visit.tabs), f"the tabs of {query}")
    for name, added in visit.tabs.items():
        tab.open_tab(name)
        wait_for_plots(body, visit.plots + added, f"the tab {name} of {query}")
        assert page.locator(".banner.bad:visible").all_inner_texts() == []
        if (visit.page, name) == ("replay", "curves"):
            choose_each_figure(page, visit.plots + added)
    if visit.page == "start":
        page.get_by_role("button", name="Five short scenes").press("Enter")
        wait_for_plots(body, 1, "the scenes")


def choose_each_figure(page, count):
    """Go through the figures that take turns as the last of the replay page's ``count`` plots."""
    body = page.locator("body")
    select = page.get_by_label("figure", exact=True)
    first, *others = select.locator("option").all_inner_texts()
    assert others
    plots = wait_for_plots(body, count, f"the figure {first}")
    for name in others:
        select.select_option(name)
        plots = wait_for_plots(body, count, f"the figure {name}", replaced=plots[-1].name)
