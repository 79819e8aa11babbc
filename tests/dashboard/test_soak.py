"""Cost of the pages: a run of many learners watched for a minute, fifty visitors, a tape of a million events."""

import time
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import numpy as np
import pytest

from tests.dashboard.soak_server import LEARNERS, NAME, Measured, measured
from tests.dashboard.tabs import Tab
from tests.engine.real_runs import until
from tests.tape.long_tape import write_long
from workbench.dashboard.folders import DEMO
from workbench.dashboard.live.page import CALM_S
from workbench.dashboard.replay.recording import Recording

pytestmark = [pytest.mark.slow, pytest.mark.timeout(1200)]

WATCHED_S = 60.0
VISITORS = 50
FORGOTTEN_S = 120.0
"""The server forgets sessions that nobody uses after half a minute."""

# Largest growth after fifty visitors have left; a present one takes 37,000 blocks and 3.5 MB.
BLOCKS_LIMIT = 1.01
GROWTH_LIMIT_BYTES = 40e6

EVENTS = 1_000_000
CURSOR_LIMIT_S = 0.100
PAINT_LIMIT_S = 3.0
LOOKS = 200
MOVES = 24
STEPS = (("merge", "ArrowRight"), ("exclusion", "e"), ("event", "."))
FRAMES = """slider => {
  window.frames_ = 0;
  new MutationObserver(() => { window.frames_ += 1; }).observe(slider, { attributeFilter: ["aria-valuenow"] });
}"""


@pytest.fixture(scope="module")
def server(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Measured]:
    root = tmp_path_factory.mktemp("runs")
    with measured(root) as running:
        yield running


def test_the_live_page_keeps_up_with_many_learners(server: Measured, browser: Any) -> None:
    name = f"{Path(str(server.server.args[-1])).name}/{NAME}"
    tab = Tab(browser)
    tab.page.goto(server.served.url(server.served.control, "live", name))
    tab.cell(LEARNERS - 1, "training")
    tab.page.get_by_role("slider", name="cursor").evaluate(FRAMES)
    time.sleep(WATCHED_S)
    frames = tab.page.evaluate("window.frames_")
    tab.close(server.served.port)
    until(lambda: server.figures()["pages"] == 0, "the page is forgotten", FORGOTTEN_S)
    assert frames > 0.5 * WATCHED_S / CALM_S, frames


def test_memory_comes_back_when_visitors_leave(server: Measured, browser: Any) -> None:
    """The interpreter's arenas stay as large as the most visitors at once made them; later ones take no more."""
    samples = []
    for visitors in (3, VISITORS, VISITORS):
        visit(server, browser, visitors)
        most = server.figures()
        forgotten(server)
        samples.append(server.figures())
        left = ", ".join(f"{samples[-1][name]:,.0f} {name}" for name in ("rss", "blocks", "figures", "documents"))
        print(
            f"{visitors} visitors: {most['sessions']:.0f} sessions and {most['rss']:,.0f} bytes at most; after: {left}"
        )
    before, first, after = samples
    assert after["figures"] <= before["figures"] and after["documents"] <= before["documents"] and after["pages"] == 0
    assert after["blocks"] < BLOCKS_LIMIT * before["blocks"]
    assert after["rss"] - first["rss"] < GROWTH_LIMIT_BYTES


def visit(server: Measured, browser: Any, times: int) -> None:
    tab = Tab(browser)
    for number in range(times):
        tab.page.goto(server.served.url(server.served.view, "replay", DEMO.name, 700 + number))
        tab.at(700 + number)
    tab.close(server.served.port)


def forgotten(server: Measured) -> None:
    """Wait until nothing is kept for anybody."""

    def none() -> bool:
        metrics = server.figures()
        return metrics["sessions"] == metrics["pages"] == 0

    until(none, "all are forgotten", FORGOTTEN_S)


def test_a_cursor_moves_fast_on_a_tape_of_a_million_events(tmp_path: Path, browser: Any) -> None:
    root = tmp_path / "runs"
    root.mkdir()
    began = time.monotonic()
    write_long(root / "long", EVENTS)
    print(f"the tape was written in {time.monotonic() - began:.0f} s")
    used_s = time.process_time()
    recording = Recording(root / "long")
    opened_s = time.process_time() - used_s
    first_s = _looked(recording, recording.count // 2)
    places = np.linspace(0, recording.count - 1, LOOKS).astype(int).tolist()
    took = [_looked(recording, event) for event in places]
    used_s = time.process_time()
    recording.count_tokens()
    counted_s = time.process_time() - used_s
    print(
        f"{recording.count:,} events: opened in {opened_s:.2f} s, first look {first_s:.2f} s, a cursor takes "
        f"{np.median(took) * 1e3:.0f} ms (median), {max(took) * 1e3:.0f} ms at most (of {LOOKS}); tokens are counted "
        f"in {counted_s:.1f} s meanwhile"
    )
    assert max(took) < CURSOR_LIMIT_S, max(took)
    assert opened_s + first_s < PAINT_LIMIT_S
    _in_a_browser(root, browser, recording)


def _looked(recording: Recording, event: int) -> float:
    used_s = time.thread_time()
    recording.event_details(event)
    return time.thread_time() - used_s


def _in_a_browser(root: Path, browser: Any, recording: Recording) -> None:
    count = recording.count
    with measured(root) as server:
        visit(server, browser, 1)  # whatever is loaded once is loaded now
        tab = Tab(browser)
        before = server.figures()["cpu_s"]
        began = time.monotonic()
        tab.page.goto(server.served.url(server.served.view, "replay", "runs/long", count // 2))
        tab.page.locator(f'.tl[data-event="{count // 2}"]').wait_for()
        shown_s = time.monotonic() - began
        used_s = server.figures()["cpu_s"] - before
        tab.at(count // 2)
        drawn_s = time.monotonic() - began
        most = []
        event = count // 2
        server.figures()
        for number in range(MOVES):
            by, key = STEPS[number % len(STEPS)]
            event = recording.step(event, by, forward=True)
            tab.page.keyboard.press(key)
            tab.at(event)
            metrics = server.figures()
            most.append(metrics["look_most_s"] + metrics["show_most_s"])
        print(
            f"in the browser: {shown_s:.1f} s to the state ({used_s:.1f} CPU s of the server), {drawn_s:.1f} s to the "
            f"result; a step takes {np.median(most) * 1e3:.0f} ms of the server (median), "
            f"{max(most) * 1e3:.0f} ms at most (of {MOVES})"
        )
        assert used_s < PAINT_LIMIT_S and max(most) < CURSOR_LIMIT_S
        tab.close(server.served.port)
