"""The workbench in the cells of a real JupyterLab. The tests share one notebook, in this order."""

import shutil
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from tests.dashboard.jupyter_lab import KERNEL, ROOT, Notebook, opened_notebook
from tests.dashboard.live_page import DATA, assert_lines_are_drawn
from tests.dashboard.tabs import FIGURES, Tab, load_layout, until_equal
from tests.dashboard.timelines import LANES, assert_first_screen, drag
from tests.engine.real_runs import of_kind, records_of, until
from tests.tapes import DEMO
from workbench.dashboard.replay.recording import Recording
from workbench.protocol.records import Kind, process_of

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
    assert notebook.output(FIGURE).get_by_role("alert").count() == 0, "Panel misses nothing under a prefix"
    assert "Traceback" not in notebook.output(BIND).inner_text()


@pytest.mark.slow
def test_a_run_is_steered_from_a_cell(notebook: Notebook, folder: Path, pictures: Path | None) -> None:
    output = notebook.run(DASHBOARD)
    output.locator('.cell[data-learner="0"][data-state="training"]').wait_for()  # times count from when both are there
    output.locator('.cell[data-learner="1"][data-state="training"]').wait_for()
    notebook.page.wait_for_function(f"({DATA})().loss.t.length > 20")
    output.get_by_role("heading", name="Why merge").wait_for()
    assert (
        output.locator(".tl-tracks").bounding_box()["width"]
        > 2 / 3 * output.locator(".wb-cell").bounding_box()["width"]
    )
    assert_lines_are_drawn(output, 2)
    lanes = output.locator(".tl-tracks")
    lanes.click(position={"x": 30, "y": lanes.bounding_box()["height"] - 20})  # the name of L1
    output.get_by_role("button", name="kill L1:").click()
    notebook.page.wait_for_function(f"({DATA})().faults.some(fault => fault.name === 'kill L1')")
    output.get_by_label("merge rule").select_option("mean")
    output.locator(".tl-interventions li", has_text="merge = mean").wait_for()
    if pictures is not None:
        notebook.page.screenshot(path=pictures / "dashboard.png")
    output.locator(".wb-cell").focus()
    load_layout(notebook.page, (ROOT / "tests/released/formats/layout-1-live.json").read_text())
    output.locator(".banner", has_text="vitals").wait_for()
    until_equal(lambda: output.locator(".tl").evaluate(LANES), [1, 0], "the pinned lane comes first")
    notebook.run(STOP)
    output.get_by_text("stopped manually").wait_for()
    records = records_of(folder / "live")
    assert [(fault.reason, fault.peer) for fault in of_kind(records, Kind.FAULT_INJECTED)] == [("kill", process_of(1))]
    assert [change.detail["values"] for change in of_kind(records, Kind.SETTING_CHANGED)] == [{"merge": "mean"}]
    shutil.rmtree(folder / "live")
    output.get_by_text("was deleted").wait_for()


@pytest.mark.slow
def test_the_explorer_works_as_a_widget_as_in_vs_code(notebook: Notebook) -> None:
    notebook.run(FIGURE).locator("canvas").first.wait_for()  # the first output loads the scripts, and this one stays
    output = notebook.run(VS_CODE)
    first = Recording(DEMO).at_time(0.0)
    output.locator('.tl[data-event="700"]').wait_for()
    output.locator(".run-heading .state").wait_for()
    drag(notebook.page, output.locator(".tl-overview"), 0.3, -0.01)
    output.locator(f'.tl[data-event="{first}"]').wait_for()
    notebook.run(LEAVE_VS_CODE).get_by_text(f"vscode {first}").wait_for()
    output.locator('.tl[data-event="900"]').wait_for()
    notebook.command("notebook:move-cursor-up")
    notebook.command("notebook:clear-cell-output")  # a widget is not part of what the next test reloads


@pytest.mark.slow
def test_a_rerun_figure_survives_a_reload_and_a_lost_kernel_is_announced(notebook: Notebook) -> None:
    for _ in range(2):
        notebook.run(FIGURE).locator("canvas").first.wait_for()
    notebook.run(SHOW).locator(".tl[data-view]").wait_for()
    notebook.command("docmanager:save")
    notebook.page.reload()
    notebook.wait_for_kernel()
    notebook.output(FIGURE).locator("canvas").first.wait_for()
    output = notebook.run(EXPLORE)
    output.locator('.tl[data-event="700"]').wait_for()
    notebook.page.evaluate(f"{KERNEL}.shutdown()")
    output.get_by_role("alert").get_by_text("kernel is not responding").wait_for()
    drag(notebook.page, notebook.output(SHOW).locator(".tl-overview"), 0.3, 0.5)
    notebook.page.keyboard.type("dd")
    notebook.page.keyboard.press("End")
    notebook.output(SHOW).locator('.tl[data-merge="85"]').wait_for()
    assert notebook.page.locator(".jp-Notebook .jp-Cell").count() == len(CELLS)
