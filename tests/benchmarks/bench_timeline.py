"""Time of a step of the cursor on the replay page, in a real browser.

Run as ``python -m tests.benchmarks.bench_timeline [EVENTS [FOLDER]]``; tapes are kept in ``FOLDER`` for the next time.
One tape has 32 learners and 48,000 events, the other a million events. A step is ``drawn`` when the browser shows the
next merge with who is in it, and ``explained`` when the server has added the reasons and the arrows.
"""

import shutil
import sys
import tempfile
import time
from pathlib import Path
from statistics import median
from typing import Any

from playwright.sync_api import sync_playwright

from docs.make.pictures import served
from tests.benchmarks.rows import Row, print_rows
from tests.dashboard.jupyter_lab import opened_notebook
from tests.dashboard.tabs import ARGUMENTS, CHROMIUM
from tests.tape.long_tape import CONFIG, write_long
from workbench.dashboard.replay.feed import TimelineFeed
from workbench.dashboard.replay.recording import Recording
from workbench.dashboard.urls import PageAddress

LEARNERS = 32
EVENTS = 48_000
LONG_EVENTS = 1_000_000
STEP_LIMIT_S = 0.10
STEPS = 21
STEP = """async (root, key) => {
  const before = root.dataset.merge, began = performance.now();
  const when = async seen => {
    do await new Promise(requestAnimationFrame); while (!seen());
    return (performance.now() - began) / 1e3;
  };
  root.dispatchEvent(new KeyboardEvent("keydown", { key, bubbles: true, cancelable: true }));
  const drawn = await when(() => root.dataset.merge !== before);
  return [drawn, root.dataset.event ? drawn : await when(() => root.dataset.event)];
}"""


def run(long_events: int = LONG_EVENTS, kept: str = "") -> list[Row]:
    """Measure both tapes on a page, and the shorter one in a cell of JupyterLab."""
    chromium = next(filter(None, map(shutil.which, CHROMIUM)), None)
    tapes = {"wide": (EVENTS, CONFIG.set(learners=LEARNERS)), "long": (long_events, CONFIG)}
    with tempfile.TemporaryDirectory() as scratch, sync_playwright() as playwright:
        root = Path(kept or scratch).resolve() / "runs"
        root.mkdir(parents=True, exist_ok=True)
        for name, (events, config) in tapes.items():
            if not (root / name).exists():
                write_long(root / name, events, config)
        browser = playwright.chromium.launch(executable_path=chromium, args=ARGUMENTS)
        page = browser.new_page(viewport={"width": 1440, "height": 900})
        page.set_default_timeout(300_000)
        rows = []
        with served(root) as address:
            for name, (events, config) in tapes.items():
                page.goto(f"{address}&page=replay&run=runs/{name}&event={events // 2}")
                rows += _steps(page, f"{config.learners} learners, {events:,} events")
                rows += _server_time(root / name)
        cell = f"import workbench as wb\nwb.open_tape({str(root / 'wide')!r}).wb.explore({EVENTS // 2})"
        with opened_notebook(page, Path(scratch), [cell]) as notebook:
            rows += _steps(notebook.run(0), f"{LEARNERS} learners in JupyterLab")
        browser.close()
    return rows


def _steps(scope: Any, name: str) -> list[Row]:
    scope.locator(".run-heading .state").wait_for()  # the last thing that is computed
    timeline = scope.locator(".tl[data-merge]")
    took = [timeline.evaluate(STEP, "ArrowRight") for _ in range(STEPS)]
    drawn_s, explained_s = map(median, zip(*took, strict=True))
    return [_limited(f"{name}: a step, drawn", drawn_s), _limited("  explained", explained_s)]


def _server_time(path: Path) -> list[Row]:
    """Measure the CPU time of the server for a step, and for a jump that needs new data; load does not change it."""
    recording = Recording(path)
    feed = TimelineFeed(recording)
    merges = recording.places("merge").tolist()

    def used_s(event: int, view_s: float) -> float:
        began_s = time.thread_time()
        view = feed.view_around(view_s, feed.usual_width_s)
        feed.changes(PageAddress(event=event), float(recording.time_s[event]), view)
        return time.thread_time() - began_s

    middle = merges[len(merges) // 2 :][:STEPS]
    step_s = median(used_s(event, recording.time_s[middle[0]]) for event in middle)
    jump_s = median(used_s(event, recording.time_s[event]) for event in merges[:: -(-len(merges) // 3)] * 3)
    return [_limited("  CPU time of the server", step_s), Row("  and for a jump", jump_s, "s", None, True)]


def _limited(name: str, took_s: float) -> Row:
    return Row(name, took_s, "s", STEP_LIMIT_S, took_s <= STEP_LIMIT_S)


if __name__ == "__main__":
    print_rows(run(int(sys.argv[1]) if sys.argv[1:] else LONG_EVENTS, *sys.argv[2:3]))
