"""Memory of the pages' server after fifty visitors have left, twice.

The interpreter's arenas stay as large as the most visitors at once made them, so later ones must take no more.
"""

from typing import Any

from tests.benchmarks.bench_pages import open_folder_and_browser
from tests.benchmarks.rows import Row, at_most
from tests.benchmarks.soak_server import Measured, measured
from tests.dashboard.tabs import Tab
from tests.engine.real_runs import until
from workbench.dashboard.folders import DEMO

VISITORS = 50
FORGOTTEN_S = 120.0
"""The server forgets sessions that nobody uses after half a minute."""

# Largest growth after fifty visitors have left; a present one takes 37,000 blocks and 3.5 MB.
BLOCKS_LIMIT = 1.01
GROWTH_LIMIT_MB = 40


def run() -> list[Row]:
    samples = []
    with open_folder_and_browser() as (folder, browser), measured(folder) as server:
        for visitors in (3, VISITORS, VISITORS):
            visit(server, browser, visitors)
            forgotten(server)
            samples.append(server.figures())
    before, first, after = samples
    return [
        *(
            at_most(f"{name} that {2 * VISITORS} visitors leave behind", after[name] - before[name], 0)
            for name in ("figures", "documents", "pages")
        ),
        at_most("blocks of memory, over those before them", after["blocks"] / before["blocks"], BLOCKS_LIMIT, "x"),
        at_most(f"resident memory of the last {VISITORS}", (after["rss"] - first["rss"]) / 1e6, GROWTH_LIMIT_MB, "MB"),
    ]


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
