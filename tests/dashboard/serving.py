"""A server of pages in a process of its own, as ``workbench serve`` starts it but with a tiny model to train."""

import os
import re
import subprocess
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any, NamedTuple

from tests.engine.real_runs import tiny, until
from tests.tapes import DEMO
from workbench.dashboard.auth import new_access
from workbench.dashboard.folders import RunDirectories, demo_folder
from workbench.dashboard.site import Site
from workbench.dashboard.urls import PageAddress
from workbench.utils.garbage import frozen_imports

LEARNERS = 2
STOP_LIMIT_S = 30.0


class Served(NamedTuple):
    """Attributes
    ----------
    port : int
    control, view : str
        Tokens.
    """

    port: int
    control: str
    view: str

    def url(self, token: str, page: str = "start", run: str = "", event: int = -1, **more: Any) -> str:
        """Address of a page."""
        return f"http://localhost:{self.port}/{PageAddress(page, run, event, **more).query(token)}"


@contextmanager
def served(root: Path) -> Iterator[Served]:
    """Serve the runs below a folder until the context is left."""
    command = [sys.executable, "-m", "tests.dashboard.serving", str(root)]
    log = root / "pages.log"
    with log.open("w", encoding="utf-8") as errors:
        server = subprocess.Popen(command, stdout=subprocess.PIPE, stderr=errors, text=True)
        try:
            assert server.stdout is not None
            words = server.stdout.readline().split()
            assert len(words) == 3, log.read_text(encoding="utf-8")
            yield Served(int(words[0]), words[1], words[2])
        finally:
            server.kill()  # an orderly end would wait for the work of its threads
            server.wait(STOP_LIMIT_S)
            if server.stdout is not None:
                server.stdout.close()


@contextmanager
def panel_served(root: Path, *flags: str) -> Iterator[tuple[int, Path]]:
    """Run plain ``panel serve`` on the app; yield its port and its log."""
    app = Path(__file__).parents[2] / "apps" / "dashboard.py"
    command = [sys.executable, "-m", "panel", "serve", str(app), "--address", "127.0.0.1", "--port", "0", *flags]
    log = root / "panel.log"
    environment = {**os.environ, "WORKBENCH_RUNS": str(root)}
    with log.open("w") as output, subprocess.Popen(command, env=environment, stdout=output, stderr=output) as server:
        try:
            until(lambda: "running at" in log.read_text() or server.poll() is not None, "panel serve listens")
            assert server.poll() is None, log.read_text()
            yield int(re.findall(r"running at: http://[\w.]+:(\d+)", log.read_text())[0]), log
            assert os.getpriority(os.PRIO_PROCESS, server.pid) == os.nice(0), "pages must outrank batch work"
        finally:
            server.terminate()


def main(root: str) -> None:
    """Serve, and print port and tokens on a line."""
    with frozen_imports():
        from workbench.dashboard.server import Pages

    folders = RunDirectories([Path(root), DEMO, *demo_folder()])
    site = Site(folders, new_access(), tiny(LEARNERS, sync_interval=12))
    pages = Pages(site)
    print(pages.port, site.access.control, site.access.view, flush=True)
    pages.run()


if __name__ == "__main__":
    main(*sys.argv[1:])
