"""A notebook with timelines that was run, saved and exported: without its kernel, and with the network off."""

from contextlib import closing
from html import escape

import nbformat
import pytest
from nbclient import NotebookClient
from nbconvert import HTMLExporter

import workbench as wb
from tests.dashboard.tabs import Tab
from tests.dashboard.timelines import DrawnTimeline, drag
from tests.tapes import DEMO

CELLS = [
    f"import workbench as wb\ntape = wb.open_tape({str(DEMO)!r})\ntape.wb",
    "tape.wb.show(1, 9, time_s=5)",
    "path = tape.wb.share('run.html')",  # its figures must not bring Bokeh's scripts into the notebook
]


@pytest.fixture(scope="module")
def saved(browser, tmp_path_factory):
    path = tmp_path_factory.mktemp("saved") / "timelines.ipynb"
    notebook = nbformat.v4.new_notebook(cells=[nbformat.v4.new_code_cell(source) for source in CELLS])
    NotebookClient(notebook, kernel_name="python3").execute(cwd=str(path.parent))
    nbformat.write(notebook, path)
    path.with_suffix(".html").write_text(HTMLExporter().from_filename(str(path))[0], encoding="utf-8")
    return path


def assert_scrubs(page, scope):
    """Drag the cursor into the outage of L1, step by a key, and compare the reasons with the tape's."""
    scope.locator(".tl[data-view]").wait_for()
    assert not scope.locator("img").is_visible()
    assert list(DrawnTimeline(scope).lanes()) == [0, 1, 2, 3]
    tape = wb.open_tape(DEMO)
    overview = scope.locator(".tl-overview")
    between_s = float(tape["merges"]["time_s"][16:18].mean())
    drag(page, overview, 0.6, between_s / float(overview.get_attribute("aria-valuemax")))
    scope.locator('.tl[data-merge="16"]').wait_for()
    page.keyboard.press("ArrowRight")
    scope.locator('.tl[data-merge="17"]').wait_for()
    why = tape.wb.why(17)
    shown = [" ".join(text.split()) for text in scope.locator(".tl-reason").all_inner_texts()]
    assert all(missed.cause in text for missed, text in zip(why.missed, shown, strict=True))
    assert scope.locator(".tl-interventions li").count() == 5


def test_the_notebook_is_below_a_megabyte(saved):
    assert saved.stat().st_size < 1_000_000


def test_its_export_scrubs_offline(saved, browser, pictures):
    page = Tab(browser, offline=True).page
    with closing(page.context):
        page.goto(saved.with_suffix(".html").as_uri())
        for number in range(2):
            assert_scrubs(page, page.locator(".wb-timeline").nth(number))
        if pictures is not None:
            page.screenshot(path=pictures / "exported.png", full_page=True)


def test_each_output_scrubs_in_a_frame_of_its_own(saved, browser):
    tab = Tab(browser, offline=True)
    tab.page.set_viewport_size({"width": 1280, "height": 2300})
    outputs = [output.data["text/html"] for cell in nbformat.read(saved, 4).cells for output in cell.outputs]
    frame = '<iframe sandbox="allow-scripts" width="1200" height="1100" srcdoc="{}"></iframe>'
    with closing(tab.page.context):
        tab.page.set_content("".join(frame.format(escape(output)) for output in outputs))
        for number in range(2):
            assert_scrubs(tab.page, tab.page.locator("iframe").nth(number).content_frame)
    assert tab.errors == [] and tab.strangers(0) == []


def test_a_viewer_without_scripts_shows_pictures(saved, browser, pictures):
    page = Tab(browser, offline=True, java_script_enabled=False).page
    with closing(page.context):
        page.goto(saved.with_suffix(".html").as_uri())
        assert [image.bounding_box()["height"] for image in page.locator(".wb-timeline img").all()] == [500, 500]
        if pictures is not None:
            page.screenshot(path=pictures / "exported-without-scripts.png", full_page=True)
