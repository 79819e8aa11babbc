"""Speed of the pages in a real browser, and what an open live page costs its run.

Run as ``python -m tests.benchmarks.bench_pages [PAIRS [WINDOW_S]]``.  The start page lists 300 runs.  The live
page of a run of two learners is open and closed by turns; within a pair now the one, now the other comes first.
With the argument ``ticks``, it measures only the live page's update, in about a minute.
"""

import os
import shutil
import sys
import tempfile
import time
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from statistics import median
from typing import Any

import psutil
from playwright.sync_api import sync_playwright

from docs.make.pictures import served
from tests.analysis.runs import CONFIG, simulated
from tests.analysis.tapes import taped
from tests.benchmarks import soak_server
from tests.benchmarks.rows import Row, above, print_rows
from tests.benchmarks.windows import Window, spread_of, watched
from tests.dashboard.tabs import ARGUMENTS, CHROMIUM
from workbench.config import preset, to_toml
from workbench.dashboard.live.page import CALM_S
from workbench.engine.launch import launch
from workbench.protocol.records import Kind
from workbench.tape import Recorder
from workbench.tape.journal.file import read_journal

RUNS = 300
START_LIMIT_S = 1.0
SORT_LIMIT_S = 0.2
KILLS = 3
KILL_SHOWN_LIMIT_S = 1.0
TICK_LIMIT_S = 0.020
WATCHED_S = 60.0
LEAST_MERGES = 0.97
"""Least merges with an open page, over those without."""
PAIRS = 16
WINDOW_S = 6.0
SETTLE_S = 3.0
READY_MS = 25_000
"""Time in which a new server has loaded its libraries, and read the runs once."""
OPENED = 5
MOVES = 15
FIND = """
  const all = (root, found = []) => {
    for (const one of root.querySelectorAll("*")) { found.push(one); if (one.shadowRoot) all(one.shadowRoot, found); }
    return found;
  };
  window.find = selector => all(document).find(one => one.matches(selector));
  window.until = async (act, seen) => {
    const began = performance.now();
    act();
    do await new Promise(requestAnimationFrame); while (!seen());
    return (performance.now() - began) / 1e3;
  };"""
"""Functions of a page: the first element of a selector, in shadow roots too; time from an act until it is seen [s]."""
COUNT_FRAMES = """slider => {
  window.frames_ = 0;
  new MutationObserver(() => { window.frames_ += 1; }).observe(slider, { attributeFilter: ["aria-valuenow"] });
}"""


def run(pairs: int = PAIRS, window_s: float = WINDOW_S) -> list[Row]:
    """Measure start page and live page."""
    with open_folder_and_browser() as (folder, browser):
        return [
            *_start(folder / "many", browser),
            *_kills(folder / "kills", browser),
            *_ticks(folder / "ticks", browser),
            *_live(folder / "live", browser, pairs, window_s),
        ]


def run_ticks() -> list[Row]:
    """Measure only the update of the live page."""
    with open_folder_and_browser() as (folder, browser):
        return _ticks(folder / "ticks", browser)


@contextmanager
def open_folder_and_browser() -> Iterator[tuple[Path, Any]]:
    chromium = next(filter(None, map(shutil.which, CHROMIUM)), None)
    with tempfile.TemporaryDirectory() as name, sync_playwright() as playwright:
        browser = playwright.chromium.launch(executable_path=chromium, args=ARGUMENTS)
        try:
            yield Path(name), browser
        finally:
            browser.close()


def _page(browser: Any) -> Any:
    page = browser.new_page(viewport={"width": 1440, "height": 900})
    page.add_init_script(FIND)
    return page


def _start(root: Path, browser: Any) -> list[Row]:
    """Open the start page of many runs, filter and sort them."""
    root.mkdir()
    taped(root / "run-0", simulated())
    Recorder(root / "run-0").close()  # as the tape of every run that has ended
    for number in range(1, RUNS):
        run = root / f"run-{number}"
        shutil.copytree(root / "run-0", run, copy_function=os.link)
        (run / "config.toml").unlink()
        (run / "config.toml").write_text(to_toml(CONFIG.set(seed=number, merge=("rda", "mean")[number % 2])))
    took: dict[str, list[float]] = {"shown": [], "again": [], "sorted": [], "filtered": []}
    with served(root) as address:
        page = _page(browser)
        page.goto(address)
        page.wait_for_timeout(READY_MS)
        page.close()
        for _ in range(OPENED):
            page = _page(browser)
            for visit in ("shown", "again"):
                page.goto(address)
                state = "find('.tabulator-cell[tabulator-field=state]')?.textContent"
                shown_ms = page.wait_for_function(f"{state}.length > 1 && performance.now()", polling=50).json_value()
                took[visit].append(shown_ms / 1e3)
            sort = "until(() => find('.tabulator-col[tabulator-field=run]').click(), () => find('[aria-sort$=ing]'))"
            took["sorted"].append(page.evaluate(sort))
            typed = "const box = find('input.bk-input'); box.value = 'seed=7'; box.dispatchEvent(new Event('input'))"
            took["filtered"].append(
                page.evaluate(f"until(() => {{ {typed} }}, () => find('.count')?.textContent.match('of'))")
            )
            page.close()
    return [
        _limited(f"start page of {RUNS} runs, shown", took["shown"], START_LIMIT_S),
        _limited("  again, with the scripts in the browser's cache", took["again"], START_LIMIT_S),
        _limited("  sorted", took["sorted"], SORT_LIMIT_S),
        _limited("  filtered", took["filtered"], SORT_LIMIT_S),
    ]


def _limited(name: str, took: list[float], limit_s: float) -> Row:
    return Row(name, median(took), "s", limit_s, median(took) <= limit_s)


def _kills(root: Path, browser: Any) -> list[Row]:
    """Time from the request to kill a learner until its cell on the live page says that it is down."""
    root.mkdir()
    config = preset("tiny-4").set(learners=2, rounds=10**6, eval_every=0, checkpoint_every=0)
    took = []
    with launch(config, root / "run") as run, served(root) as address:
        run.wait(rounds=1)
        page = _page(browser)
        page.goto(f"{address}&page=live&run={root.name}/run")
        cell = page.locator('.cell[data-learner="1"]')
        for _ in range(KILLS):
            cell.and_(page.locator('[data-state="training"]')).wait_for()
            began = time.monotonic()
            run.kill(1, down_s=600.0)
            page.evaluate("""() => until(() => {}, () => find('.cell[data-learner="1"][data-state="down"]'))""")
            took.append(time.monotonic() - began)
            run.revive(1)
        page.close()
    return [_limited("a killed learner is shown", took, KILL_SHOWN_LIMIT_S)]


def _ticks(root: Path, browser: Any) -> list[Row]:
    """CPU time that the server spends in a tick of the live page, on made-up events of many learners."""
    root.mkdir()
    with soak_server.measured(root) as server:
        page = _page(browser)
        page.goto(server.served.url(server.served.control, "live", f"{root.name}/{soak_server.NAME}"))
        page.locator(f'.cell[data-learner="{soak_server.LEARNERS - 1}"][data-state="training"]').wait_for()
        page.get_by_role("slider", name="cursor").evaluate(COUNT_FRAMES)
        before = server.figures()
        time.sleep(WATCHED_S)
        frames = page.evaluate("window.frames_")
        after = server.figures()
        page.close()
    tick_s = (after["tick_s"] - before["tick_s"]) / (after["ticks"] - before["ticks"])
    return [
        _limited(f"CPU time of a tick with {soak_server.LEARNERS} learners", [tick_s], TICK_LIMIT_S),
        above("  frames that the browser draws meanwhile", frames, 0.5 * WATCHED_S / CALM_S),
    ]


def _live(root: Path, browser: Any, pairs: int, window_s: float) -> list[Row]:
    """Open and close the live page by turns."""
    root.mkdir()
    config = preset("tiny-4").set(learners=2, rounds=10**6, eval_every=0, checkpoint_every=0)
    windows: dict[bool, list[Window]] = {True: [], False: []}
    shares: list[float] = []
    with launch(config, root / "run") as run, served(root) as address:
        run.wait(rounds=30)
        page = _page(browser)
        page.goto(f"{address}&page=live&run=live/run")
        page.wait_for_timeout(READY_MS)

        def look(is_open: bool) -> None:
            page.goto(f"{address}&page=live&run=live/run" if is_open else "about:blank")
            if is_open:
                page.locator(".cell").first.wait_for()
            time.sleep(SETTLE_S)
            ours = [process for process in psutil.Process().children(recursive=True) if _is_page(process)]
            before = _used_s(ours)
            windows[is_open].append(watched(run, window_s))
            if is_open:
                shares.append((_used_s(ours) - before) / window_s)

        for pair in range(pairs):
            for is_open in (True, False) if pair % 2 else (False, True):
                look(is_open)
        page.close()
        run.stop()
    merges = [
        record.time_ns / 1e9 for record in read_journal(root / "run" / "journal").records if record.kind == Kind.MERGED
    ]

    def rate(window: Window) -> float:
        return sum(window.begin_s < at < window.end_s for at in merges) / (window.end_s - window.begin_s)

    ratio = spread_of([rate(on) / rate(off) for on, off in zip(windows[True], windows[False], strict=True)])
    return [
        Row(
            "two learners, merges with a page over without",
            ratio.middle,
            "ratio",
            LEAST_MERGES,
            ratio.middle >= LEAST_MERGES,
        ),
        Row("  95 % interval of this median: from", ratio.low, "ratio", None, True),
        Row("  to", ratio.high, "ratio", None, True),
        Row("processor time of server and browser", 100 * median(shares), "% of a core", None, True),
    ]


def _is_page(process: psutil.Process) -> bool:
    words = process.cmdline()
    return "serve" in words or "chromium" in " ".join(words[:1])


def _used_s(processes: list[psutil.Process]) -> float:
    return sum(sum(process.cpu_times()[:2]) for process in processes if process.is_running())


if __name__ == "__main__":
    if sys.argv[1:] == ["ticks"]:
        print_rows(run_ticks())
    else:
        print_rows(run(*(int(word) for word in sys.argv[1:2]), *(float(word) for word in sys.argv[2:3])))
