"""Every plot of the pages has an area and marks."""

import re

import pytest

from tests.dashboard.every_plot import visit_pages, write_studies
from tests.dashboard.plots import measure_plots, wait_for_plots
from tests.dashboard.serving import served
from tests.dashboard.tabs import FIGURES, Tab, until_equal
from tests.views.runs import faulty
from workbench import views

BOKEH_CHECK_CODE = r"\b[EW]-\d{4} \(\w+\)"
"""Pattern of the code that Bokeh logs for an invalid model, such as ``W-1005 (FIXED_SIZING_MODE)``."""
HIDE_DATA = f"""() => {{
  const isBand = renderer => renderer.glyph.type === "VStrip";
  for (const renderer of {FIGURES}[0].renderers) renderer.visible = isBand(renderer);
}}"""


@pytest.mark.timeout(900)
def test_every_page_and_tab_draws_its_plots(browser, tmp_path):
    runs = tmp_path / "runs"
    write_studies(runs)
    with served(runs) as pages:
        tab = Tab(browser)
        tab.page.goto(pages.url(pages.control))
        visit_pages(tab, tab.page.url, runs)
        tab.close(pages.port)
    assert re.findall(BOKEH_CHECK_CODE, (runs / "pages.log").read_text()) == []


def test_axes_legends_and_bands_of_faults_are_no_marks(browser, tmp_path):
    figure = views.step_times(faulty()).opts(legend_position="top_right")
    with browser.new_context() as context:
        page = context.new_page()
        page.goto(views.save(figure, tmp_path / "figure.html").as_uri())
        body = page.locator("body")
        (drawn,) = wait_for_plots(body, 1, "the file")
        page.evaluate(HIDE_DATA)
        until_equal(lambda: measure_plots(body), [drawn._replace(marks=0)], "a figure without its data")
