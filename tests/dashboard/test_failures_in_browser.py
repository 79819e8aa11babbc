"""Pages of a broken installation say why they fail."""

import os
import re
from contextlib import contextmanager

import pytest

from tests.dashboard.serving import panel_served, served
from tests.dashboard.tabs import Tab
from tests.engine.real_runs import until
from workbench.dashboard.folders import DEMO

CAUSE = "cannot import name '_registry' from <jax>"


@pytest.fixture
def break_import(tmp_path, monkeypatch):
    """A function after which a library cannot be imported in new processes."""
    folder = tmp_path / "broken"
    folder.mkdir()
    monkeypatch.setenv("PYTHONPATH", os.pathsep.join([str(folder), os.environ["PYTHONPATH"]]))
    return lambda name: (folder / f"{name}.py").write_text(f"raise ImportError({CAUSE!r}, name={name!r})\n")


@contextmanager
def control_link(server, root):
    if server == "workbench serve":
        with served(root) as pages:
            yield pages.port, pages.url(pages.control)
    else:
        with panel_served(root, "--warm") as (port, log):
            (token,) = re.findall(r"with controls: +\S+token=(\S+)", log.read_text())
            yield port, f"http://localhost:{port}/dashboard?token={token}"


def alert_text(tab, pictures, name):
    alert = tab.page.get_by_role("alert").filter(has_text="workbench doctor")
    until(lambda: 0 <= (alert.bounding_box() or {"y": -1})["y"] < 100, "the cause is at the top of the window")
    if pictures is not None:
        tab.page.screenshot(path=pictures / f"failure-{name}.png")
    return alert.inner_text()


def test_a_page_whose_import_fails_shows_the_cause(break_import, browser, tmp_path, pictures):
    break_import("numba")
    break_import("holoviews")
    tab = Tab(browser)
    with control_link("workbench serve", tmp_path) as (port, link):
        tab.page.goto(f"{link}&page=simulator")
        text = alert_text(tab, pictures, "simulator")
        assert f"ImportError: {CAUSE}" in text and "numba" in text

        tab.page.goto(f"{link}&page=replay&run={DEMO.name}&event=700&tab=curves")  # drawn later, in a thread
        text = alert_text(tab, pictures, "replay")
        assert f"ImportError: {CAUSE}" in text and "holoviews" in text
        tab.at(700)

        tab.page.get_by_role("link", name="runs", exact=True).click()
        tab.page.get_by_role("link", name=DEMO.name, exact=True).wait_for()
        assert tab.page.get_by_text("workbench doctor").count() == 0
        tab.close(port)
