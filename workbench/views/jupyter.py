"""Scripts of Bokeh and Panel in a notebook.

They are inlined, so that figures need no network, and live in the output of one cell. Running that cell again or
deleting it removes them from the notebook, and every figure would be blank after a reload. So they are published again.
"""

from __future__ import annotations

import sys
from functools import cache
from typing import Any

import holoviews as hv
import pyviz_comms  # type: ignore[import-untyped]


class _ScriptLoader:
    """Record of the cell whose output holds the scripts, and of the browser session that received them."""

    def __init__(self, shell: Any) -> None:
        self._shell = shell
        self._cell: str | None = None
        self._session: str | None = None
        self._removed = False
        shell.events.register("pre_run_cell", self._before_cell)
        shell.events.register("post_run_cell", self._after_cell)

    def ensure(self, force: bool = False) -> None:
        request = self._shell.kernel.get_parent()
        header = request.get("header", {})
        if header.get("msg_type") != "execute_request":  # a widget's callback has no output of its own
            return
        # A reloaded page is a new session, and has no scripts if the outputs were cleared or not saved.
        if force or self._removed or header["session"] != self._session:
            _load_extension()
            self._cell, self._session, self._removed = request["metadata"].get("cellId"), header["session"], False

    def _before_cell(self, info: Any) -> None:
        metadata = self._shell.kernel.get_parent().get("metadata", {})
        if self._cell is not None and self._cell in (metadata.get("cellId"), *metadata.get("deletedCells", ())):
            self._removed = True

    def _after_cell(self, result: Any) -> None:
        if self._removed:
            self.ensure()


@cache
def _scripts() -> _ScriptLoader | None:
    if "IPython" not in sys.modules:
        return None
    from IPython import get_ipython

    shell = get_ipython()
    return _ScriptLoader(shell) if hasattr(shell, "kernel") else None


def _load_extension() -> None:
    backend = hv.Store.current_backend if hv.extension._loaded else "bokeh"
    # A second extension in one cell leaves the scripts out, even if the first was `hv.renderer`, which publishes none.
    pyviz_comms.extension._last_execution_count = None
    hv.extension("bokeh", inline=True, logo=False)
    hv.Store.set_current_backend(backend)  # the user may have chosen another one for their own plots


def ensure_scripts() -> None:
    """Publish the scripts in the running cell unless the notebook has them; do nothing outside a notebook."""
    if scripts := _scripts():
        scripts.ensure()


def extension() -> None:
    """Load Bokeh and Panel into a notebook, offline, for custom plots; built-in figures do it themselves."""
    if scripts := _scripts():
        scripts.ensure(force=True)
    else:
        _load_extension()
