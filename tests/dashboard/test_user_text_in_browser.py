"""Markup in a user's text stays text on pages and in exports; and such a run can be renamed and deleted."""

import csv
import json
import shutil
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path
from typing import Any

import pytest

import workbench as wb
from tests.dashboard.serving import Served
from tests.dashboard.tabs import Tab
from tests.engine.real_runs import tiny, until
from workbench.cli.main import main
from workbench.tape.notes import write_note
from workbench.virtual.results import RunLost
from workbench.virtual.train import train_virtual

MARKUP = "'\"><img src=x class=injected>"
FIRST, FORK, FAILED, IMPORTED = (f"{name}{MARKUP}" for name in ("first", "fork", "failed", "imported"))


def failing_rule(v, w, state):
    raise ValueError("<img src=x class=injected>")


@pytest.fixture(scope="module")
def runs(root: Path, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Path]:
    inputs = tmp_path_factory.mktemp("inputs")
    text = inputs / f"{MARKUP}.txt"
    log = inputs / "log.jsonl"
    text.write_text(" ".join(map(str, range(9999))))
    config = tiny(2, 8, eval_every=4).set({"data.source": "path", "data.path": str(text)})
    train_virtual(config, root / FIRST)
    wb.what_if(root / FIRST, merge="mean", out=root / FORK)
    with suppress(RunLost):
        train_virtual(config.set(merge=failing_rule), root / FAILED)
    rows = ({"step": step, "time": step, "loss": 1 / step, "replica": MARKUP, MARKUP: 1} for step in range(1, 9))
    log.write_text("\n".join(map(json.dumps, rows)))
    assert main(["import", str(log), "--out", str(root / IMPORTED)]) == 0
    yield root
    for name in (FIRST, FORK, FAILED, IMPORTED):
        shutil.rmtree(root / name, ignore_errors=True)


def download(tab: Tab, button: str) -> Path:
    with tab.page.expect_download() as saved:
        tab.page.get_by_role("button", name=button).click()
    return Path(saved.value.path())


def test_markup_stays_text(pages: Served, browser: Any, runs: Path, pictures: Path | None) -> None:
    tab = Tab(browser)
    page = tab.page
    for name, run, others, ready in (
        ("compare", FIRST, (f"{runs.name}/{FORK}",), ".caveat"),
        ("new", FIRST, (), "pre:has-text('injected')"),
        ("live", FIRST, (), ".banner:has-text('injected')"),
        ("replay", IMPORTED, (), "h2:has-text('Imported from')"),
        ("replay", FAILED, (), "td:has-text('injected')"),
    ):
        page.goto(pages.url(pages.control, name, f"{runs.name}/{run}", others=others))
        if name == "replay":
            page.locator(".tl-reason").first.wait_for()
            page.locator(".run-heading .state").wait_for()  # what arrives above the tabs would move them
            tab.open_tab("settings")
            page.get_by_role("heading", name="Settings").wait_for()
            assert page.locator(".injected").count() == 0, run
            tab.open_tab("events")
        page.locator(ready).first.wait_for(state="attached")  # the code of the form is folded
        if name == "compare":
            tab.drawn("Validation loss")  # the figure would move the tabs
            for details in ("settings that differ", "final metrics", "staleness", "runs"):
                tab.open_tab(details)
                page.get_by_role("heading", name=details, level=2).wait_for()
                assert page.locator(".injected").count() == 0, details
            tab.open_tab("training curves")
            page.get_by_role("img", name="figure: Throughput").hover()
            tab.picture(pictures, "curves")
        assert page.locator(".injected").count() == 0, (name, run)
    tab.open_tab("export")
    download(tab, "CSV:")
    page.get_by_text(f"{FAILED}-csv.zip").wait_for()
    assert "<img src=x" not in download(tab, "share:").read_text(encoding="utf-8")
    tab.close(pages.port)  # an image would have failed to load, which is an error in the console


def test_a_run_is_annotated_renamed_and_deleted(pages: Served, browser: Any, runs: Path, pictures: Path | None) -> None:
    tab = Tab(browser)
    note = f"={MARKUP} #<u>"
    page = tab.page
    page.goto(pages.url(pages.control))
    page.get_by_label("filter the runs").fill("injected")
    tab.run_row(f"{runs.name}/{FORK}").get_by_text("finished").wait_for()
    tab.picture(pictures, "runs")
    page.locator(".count", has_text="4 of").wait_for()
    for order in ("ascending", "descending"):  # a tick must mean the run of its row, in any order
        page.locator(".tabulator-col[tabulator-field=run]").click()
        page.locator(f"[aria-sort={order}]").wait_for()
    tab.run_row(f"{runs.name}/{FORK}").get_by_role("checkbox").click()
    page.get_by_role("button", name="name and note").click()
    tab.field("name", FORK)
    tab.filter_runs(FORK)
    page.get_by_label("name", exact=True).fill(f"{FORK}2")
    page.get_by_label("note", exact=True).fill(note)
    page.get_by_role("button", name="save").click()
    tab.run_row(f"{runs.name}/{FORK}2").get_by_text(note).wait_for()
    (row,) = csv.DictReader(download(tab, "CSV:").read_text(encoding="utf-8-sig").splitlines())
    assert (row["note"], row["merge"]) == (f"'{note}", "mean")
    assert float(row["val_loss"]) == pytest.approx(float(wb.open_tape(runs / f"{FORK}2")["evals"]["loss"][-1]))
    write_note(runs / f"{FORK}2", "from another tab")
    tab.run_row(f"{runs.name}/{FORK}2").get_by_text("from another tab").wait_for()
    notebook = runs / f"{FORK}2" / "<b class=injected>.ipynb"
    notebook.write_text("mine")
    page.get_by_role("button", name="delete", exact=True).click()
    page.get_by_role("button", name="yes, delete 1 run").wait_for()
    page.get_by_text(notebook.name).wait_for()
    assert (runs / f"{FORK}2").exists() and page.locator(".injected").count() == 0
    page.get_by_role("button", name="yes, delete 1 run").click()
    page.locator(".count", has_text="0 of").wait_for()
    until(lambda: list(notebook.parent.iterdir()) == [notebook], "all that the run wrote is deleted")
    assert (runs / FIRST).exists()
    tab.close(pages.port)
