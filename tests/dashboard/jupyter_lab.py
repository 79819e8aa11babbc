"""A real JupyterLab on loopback, and a notebook that is open in it."""

import json
import os
import secrets
import socket
import subprocess
import sys
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from pathlib import Path
from typing import Any

import nbformat

from tests.engine.real_runs import until
from workbench.dashboard.server import _free_port

ROOT = Path(__file__).parents[2]
OFFLINE = {"apputils-extension/notification": {"fetchNews": "false", "checkForUpdates": False}}
ALL_CELLS_DRAWN = {"notebook-extension/tracker": {"windowingMode": "none"}}
PREFIX = "/user/ada/"
"""The path under which JupyterHub would serve it."""
FLAGS = [
    f"--ServerApp.base_url={PREFIX}",
    "--no-browser",
    "--allow-root",
    "--ip=127.0.0.1",
    "--expose-app-in-browser",
    "--LabApp.extension_manager=readonly",
    "--LabApp.check_for_updates_class=jupyterlab.NeverCheckForUpdate",
]
KERNEL = "window.jupyterapp?.shell.currentWidget?.sessionContext?.session?.kernel"
RUN_CELL = """async cell => {
    jupyterapp.shell.currentWidget.content.activeCellIndex = cell;
    await jupyterapp.commands.execute("notebook:run-cell");
}"""
"""In one turn of the page: between two, an output that takes the focus would make its own cell the active one."""


class Notebook:
    """A notebook in a Playwright page."""

    def __init__(self, page: Any, port: int) -> None:
        self.page = page
        self.port = port

    def wait_for_kernel(self) -> None:
        self.page.wait_for_function(f"{KERNEL}?.connectionStatus === 'connected' && {KERNEL}.status === 'idle'")

    def command(self, name: str) -> None:
        self.page.evaluate("async name => { await jupyterapp.commands.execute(name); }", name)

    def output(self, cell: int) -> Any:
        return self.page.locator(".jp-Notebook .jp-Cell").nth(cell).locator(".jp-OutputArea")

    def run(self, cell: int) -> Any:
        """Run a cell to its end, and return its output."""
        self.page.evaluate(RUN_CELL, cell)
        assert "Traceback" not in self.output(cell).inner_text(), self.output(cell).inner_text()
        return self.output(cell)


def accepts_connections(port: int) -> bool:
    with socket.socket() as probe:
        return probe.connect_ex(("127.0.0.1", port)) == 0


@contextmanager
def opened_notebook(
    page: Any,
    folder: Path,
    cells: Sequence[str],
    settings: dict[str, Any] = ALL_CELLS_DRAWN,
) -> Iterator[Notebook]:
    """Start JupyterLab in a folder, with settings of its own, and open a new notebook of these cells."""
    notebook = nbformat.v4.new_notebook(cells=[nbformat.v4.new_code_cell(source) for source in cells])
    notebook.metadata.kernelspec = {"name": "python3", "display_name": "Python 3"}
    nbformat.write(notebook, folder / "test.ipynb")
    home = folder / ".jupyter"
    token = secrets.token_hex(16)
    for name, values in (OFFLINE | settings).items():
        path = home / "lab" / "user-settings" / "@jupyterlab" / f"{name}.jupyterlab-settings"
        path.parent.mkdir(parents=True)
        path.write_text(json.dumps(values))
    folders = dict.fromkeys(("JUPYTER_CONFIG_DIR", "JUPYTER_DATA_DIR", "JUPYTER_RUNTIME_DIR", "IPYTHONDIR"), str(home))
    paths = os.pathsep.join(filter(None, [os.environ.get("PYTHONPATH"), str(ROOT)]))
    environment = os.environ | folders
    environment |= {"PYTHONPATH": paths, "JUPYTER_TOKEN": token, "JUPYTERHUB_SERVICE_PREFIX": PREFIX}
    command = [sys.executable, "-m", "jupyterlab", f"--port={_free_port('127.0.0.1')}", *FLAGS]
    with (
        (folder / "lab.log").open("w") as log,
        subprocess.Popen(command, cwd=folder, env=environment, stdout=log, stderr=log) as server,
    ):
        try:
            until(lambda: "Use Control-C" in (folder / "lab.log").read_text(), "JupyterLab has started")
            info = home / f"jpserver-{server.pid}.json"
            until(lambda: info.exists() and info.read_text().rstrip().endswith("}"), "JupyterLab names its port")
            port = json.loads(info.read_text())["port"]
            until(lambda: accepts_connections(port), "JupyterLab listens")  # it binds the port after it has named it
            page.goto(f"http://localhost:{port}{PREFIX}lab/tree/test.ipynb?token={token}")
            opened = Notebook(page, port)
            opened.wait_for_kernel()
            yield opened
        finally:
            server.terminate()
