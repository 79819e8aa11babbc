"""The workbench in the cells of a real JupyterLab. The tests share one notebook, in this order."""

from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from tests.dashboard.jupyter_lab import Notebook, opened_notebook
from tests.dashboard.tabs import FIGURES, Tab
from tests.dashboard.timelines import assert_first_screen, drag
from tests.engine.real_runs import until
from tests.tapes import DEMO
from workbench.dashboard.replay.recording import Recording

CELLS = [
    f"import workbench as wb\ntape = wb.open_tape({str(DEMO)!r})",
    "wb.views.loss(tape)",
    "explorer = tape.wb.explore(cursor=700)\nexplorer",
    "import holoviews as hv, panel as pn\n"
    "pn.panel(pn.bind(lambda event: hv.Curve([0, event]).opts(title=f'mine {event}'), explorer.param.cursor))",
    "explorer.cursor = 900\nprint('Selection: %.3f to %.3f s' % explorer.selection)",
    "from tests.engine.real_runs import tiny\nrun = wb.launch(tiny(2, sync_interval=12), 'live')\nrun.dashboard()",
    "run.stop()",
    "tape.wb.show()",
    "import panel as pn\npn.config.comms = 'vscode'\nwidget = tape.wb.explore(cursor=700)\nwidget",
    "print(pn.config.comms, widget.cursor)\nwidget.cursor = 900\npn.config.comms = 'default'",
]
OPEN, FIGURE, EXPLORE, BIND, SET_CURSOR, DASHBOARD, STOP, SHOW, VS_CODE, LEAVE_VS_CODE = range(len(CELLS))


@pytest.fixture(scope="module")
def folder(tmp_path_factory: pytest.TempPathFactory) -> Path:
    return tmp_path_factory.mktemp("lab")


@pytest.fixture(scope="module")
def notebook(browser: Any, folder: Path) -> Iterator[Notebook]:
    pytest.importorskip("jupyterlab", reason="JupyterLab is missing: type make setup")
    tab = Tab(browser)
    tab.page.set_viewport_size({"width": 1440, "height": 1500})
    with opened_notebook(tab.page, folder, CELLS) as opened:
        opened.run(OPEN)
        yield opened
        tab.page.close()
    assert tab.strangers(opened.port) == []


def test_the_timeline_fills_the_first_screen_and_follows_its_parameters(
    notebook: Notebook, pictures: Path | None
) -> None:
    page = notebook.page
    recording = Recording(DEMO)
    notebook.run(FIGURE).locator("canvas").first.wait_for()
    output = notebook.run(EXPLORE)
    output.locator('.tl[data-event="700"]').wait_for()
    output.locator(".run-heading .state").wait_for()  # what arrives above the timeline moves it from under the mouse
    window = page.viewport_size
    page.set_viewport_size({"width": 1440, "height": 900})

    def is_at_top() -> bool:
        output.evaluate("element => { window.scope = element; element.scrollIntoView({ behavior: 'instant' }); }")
        return 0 < output.bounding_box()["y"] < 130

    until(is_at_top, "the output begins at the top of the notebook")
    output.locator(".tl-tracks").scroll_into_view_if_needed()  # waits until it has stopped moving
    assert_first_screen(page, output, output.locator(".wb-cell").bounding_box()["width"])
    if pictures is not None:
        page.screenshot(path=pictures / "explore.png")
    page.set_viewport_size(window)
    page.wait_for_function("jupyterapp.shell.currentWidget.content.node.clientHeight > 900")  # growing scrolls it
    page.keyboard.down("Shift")
    drag(page, output.locator(".tl-tracks"), 0.3, 0.5)
    page.keyboard.up("Shift")
    selection = output.get_by_role("heading", name="Selection: ").inner_text()
    notebook.run(BIND).locator("canvas").first.wait_for()
    drag(page, output.locator(".tl-overview"), 0.3, 1.01)
    last = recording.at_time(float(output.locator(".tl-overview").get_attribute("aria-valuemax")))
    output.locator(f'.tl[data-event="{last}"]').wait_for()
    page.wait_for_function(f"{FIGURES}.some(figure => figure.title.text === 'mine {last}')")
    page.keyboard.type("dd")  # keys in the pane are not JupyterLab's, where these delete the cell
    page.keyboard.press("Home")
    output.locator(f'.tl[data-event="{recording.at_time(0.0)}"]').wait_for()
    assert page.locator(".jp-Notebook .jp-Cell").count() == len(CELLS)
    notebook.run(SET_CURSOR).get_by_text(selection.partition(" (")[0]).wait_for()
    output.locator(f'.tl[data-event="900"][data-merge="{recording.merge_of(900)}"]').wait_for()
    output.get_by_role("tab", name="curves").click()
    cursors = f"{FIGURES}.flatMap(figure => figure.center).filter(span => span.location === {recording.time_s[900]})"
    page.wait_for_function(f"{cursors}.length === 1")
    output.get_by_role("tab", name="export").click()  # the figures would slow down the tests that follow
    output.get_by_role("button", name="Perfetto:").wait_for()
    assert "event=" not in page.url
    page.wait_for_function("Bokeh.documents.flatMap(document => document.roots()).some(root => root.debounce === 0)")
    assert notebook.output(FIGURE).get_by_role("alert").count() == 0, "Panel misses nothing under a prefix"
    assert "Traceback" not in notebook.output(BIND).inner_text()
