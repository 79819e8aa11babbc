"""Exports of a page in a real browser: every file is opened as its user opens it; links; the view as code."""

import gzip
import io
import json
import re
import zipfile
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any
from urllib.parse import parse_qs, urlsplit

import pandas as pd
import pytest

from tests.dashboard.pixels import coloured_width
from tests.dashboard.serving import Served
from tests.dashboard.tabs import DRAWN_FROM, GUARD_MS, Tab, activate
from tests.engine.real_runs import until
from tests.tapes import DEMO
from workbench.dashboard.urls import PageAddress, address_in
from workbench.tape import open_tape

AT = 2900
CURVES = 6
"""Figures in the tab of curves."""


@pytest.fixture(scope="module")
def tab(pages: Served, browser: Any) -> Iterator[Tab]:
    new_tab = Tab(browser)
    new_tab.page.goto(pages.url(pages.control, "replay", DEMO.name, AT, tab="export"))
    new_tab.at(AT)
    yield new_tab
    new_tab.close(pages.port)


@pytest.fixture
def save(tab: Tab, pages: Served, tmp_path: Path) -> Callable[..., list[Path]]:
    """A function that clicks an export button and returns the saved files, none of which holds a token."""

    def click(button: str, count: int = 1) -> list[Path]:
        downloads: list[Any] = []

        def arrived(download: Any) -> bool:
            downloads.append(download)
            return len(downloads) == count

        with tab.page.expect_download(arrived, timeout=GUARD_MS):
            tab.page.get_by_role("button", name=re.compile(f"^{button}:")).click()
        paths = [tmp_path / download.suggested_filename for download in downloads]
        for download, path in zip(downloads, paths, strict=True):
            download.save_as(path)
            content = path.name.encode() + unpacked(path)
            assert pages.control.encode() not in content and pages.view.encode() not in content
        return paths

    return click


def unpacked(path: Path) -> bytes:
    if path.suffix == ".zip":
        with zipfile.ZipFile(path) as archive:
            return b"".join(map(archive.read, archive.namelist()))
    return gzip.decompress(path.read_bytes()) if path.suffix == ".gz" else path.read_bytes()


@contextmanager
def opened(browser: Any, path: Path) -> Iterator[Tab]:
    """Open a file as a colleague does, without server and network."""
    offline = Tab(browser, offline=True)
    offline.page.goto(path.as_uri())
    yield offline
    offline.close(port=0)


def svg_content(browser: Any, path: Path) -> tuple[list[str], float]:
    """Return the texts that the browser finds in an SVG file, and the share of its width that is coloured."""
    with opened(browser, path) as viewer:
        assert viewer.page.locator("parsererror").count() == 0
        picture = viewer.page.screenshot(clip=viewer.page.locator("svg").first.bounding_box())
        return viewer.page.locator("text").all_text_contents(), coloured_width(picture)


def test_the_trace_has_named_tracks_and_valid_slices(save: Any) -> None:
    (path,) = save("Perfetto")
    events = pd.DataFrame(json.loads(unpacked(path))["traceEvents"])
    slices = events[events["ph"] == "X"]
    assert len(slices) > 1000 and (slices["dur"] >= 0).all() and slices["ts"].notna().all()
    assert set(slices["pid"]) <= set(events.loc[events["name"] == "process_name", "pid"])


def test_pandas_reads_every_table(save: Any) -> None:
    (path,) = save("CSV")
    with zipfile.ZipFile(path) as archive:
        tables = {Path(name).stem: pd.read_csv(io.BytesIO(archive.read(name))) for name in archive.namelist()}
    tape = open_tape(DEMO)
    assert tables["merges"]["round"].tolist() == tape["merges"]["round"].values.tolist()
    assert tables["evals"]["loss"].tolist() == pytest.approx(tape["evals"]["loss"].values.tolist())


def test_the_timeline_and_the_curves_are_saved_as_images_that_show_their_data(
    tab: Tab, browser: Any, save: Any
) -> None:
    (timeline,) = save("PNG")
    assert timeline.name == f"{DEMO.name}.png" and coloured_width(timeline.read_bytes()) > 0.8
    tab.open_tab("curves")
    until(lambda: tab.page.get_by_role("img", name="figure: ").count() == CURVES, "all figures are there")
    tab.drawn("Throughput")
    for path in save("PNG", 1 + CURVES):
        assert coloured_width(path.read_bytes()) > DRAWN_FROM, path.name
    for path in save("SVG", CURVES):
        texts, width = svg_content(browser, path)
        assert texts and width > DRAWN_FROM, path.name
    tab.open_tab("export")
    tab.page.get_by_role("button", name="Perfetto:").wait_for()


def test_a_copied_link_is_read_only_and_keeps_the_view(pages: Served, browser: Any) -> None:
    address = PageAddress("replay", DEMO.name, AT, learner=1, tab="export")
    owner = Tab(browser, permissions=["clipboard-read", "clipboard-write"])
    owner.page.goto(f"http://localhost:{pages.port}/{address.query(pages.control)}")
    activate(owner.page.get_by_role("button", name="copy link"))
    link = owner.page.locator("dialog pre").inner_text()
    assert owner.page.evaluate("navigator.clipboard.readText()") == link
    owner.close(pages.port)
    query = urlsplit(link).query
    assert pages.control not in link and parse_qs(query)["token"] == [pages.view]
    assert address_in(query)._replace(sim="") == address


def test_the_view_as_code_runs_and_shows_the_same(tab: Tab) -> None:
    tab.page.get_by_role("button", name="copy as code").click()
    text = tab.page.locator("dialog pre").inner_text()
    tab.page.keyboard.press("Escape")
    assert str(DEMO) in text and f"tape.wb.at({AT})" in text
    names: dict[str, Any] = {}
    exec(text, names)
    assert names["moment"].event == AT
    assert names["past"].mask().sum() == len(open_tape(DEMO).wb.past(AT))
