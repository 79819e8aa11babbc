"""Scripts of Bokeh and Panel in a notebook.

They are inlined, so that figures need no network, and live in the output of one cell. Running that cell again or
deleting it removes them from the notebook, and every figure would be blank after a reload. So they are published again.
"""

import base64
import gzip
import os
import re
import sys
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from contextvars import ContextVar
from functools import cache
from importlib.util import find_spec
from typing import Any

type MimeBundle = tuple[dict[str, Any], dict[str, Any]]
"""The data and the metadata of a cell's output, each by MIME type."""

RESOURCES_VARIABLE = "PANEL_NOTEBOOK_RESOURCES"
"""Environment variable that tells Panel from where a notebook loads its resources."""
WIDGET_COMMS = ("vscode", "ipywidgets")
"""Panel's modes in which a pane reaches the kernel as an ipywidget."""
NEEDS_WIDGETS = (
    "This output is not connected to the kernel: in VS Code, live panes need the package jupyter_bokeh. "
    "Type %pip install jupyter_bokeh, and restart the kernel."
)
JAVASCRIPT = "application/javascript"
SCRIPT = re.compile(f'(?<=<script type="{JAVASCRIPT}">).*(?=</script>)', re.DOTALL)
"""The content of the script element in a pane's HTML."""
COMPRESSED_MIN = 100_000
"""Length from which a script is stored compressed [characters]."""
DECOMPRESS = """new Response(
  new Blob([Uint8Array.from(atob("{}"), c => c.charCodeAt(0))]).stream().pipeThrough(new DecompressionStream("gzip"))
).text().then(window.eval);"""
"""JavaScript that runs the script which is put between its braces, gzipped and in base64."""

_is_static = ContextVar("is_static", default=False)
"""True within `without_scripts`."""


class _ScriptLoader:
    """The publisher of the scripts in one kernel.

    It remembers the cell whose output holds them and the browser session that received them, and so knows when the
    notebook has lost them.
    """

    def __init__(self, shell: Any) -> None:
        self._shell = shell
        self._cell_id: str | None = None
        self._session: str | None = None
        self._is_removed = False
        shell.events.register("pre_run_cell", self._before_cell)
        shell.events.register("post_run_cell", self._after_cell)

    def ensure(self, force: bool = False) -> None:
        """Publish the scripts in the running cell if the notebook lacks them, or in any case with ``force``."""
        request = self._shell.kernel.get_parent()
        header = request.get("header", {})
        if header.get("msg_type") != "execute_request":  # a widget's callback has no output of its own
            return
        # A reloaded page is a new session, and has no scripts if the outputs were cleared or not saved.
        if force or self._is_removed or header["session"] != self._session:
            with _compress_published_scripts(self._shell.display_pub):
                _load_extension()
            self._cell_id = request["metadata"].get("cellId")
            self._session = header["session"]
            self._is_removed = False

    def _before_cell(self, info: Any) -> None:
        """Notice if the cell that holds the scripts runs again, or was deleted."""
        metadata = self._shell.kernel.get_parent().get("metadata", {})
        cleared_cells = (metadata.get("cellId"), *metadata.get("deletedCells", ()))
        if self._cell_id is not None and self._cell_id in cleared_cells:
            self._is_removed = True

    def _after_cell(self, result: Any) -> None:
        """Publish the scripts again if `_before_cell` found them removed, and they are still missing."""
        if self._is_removed:
            self.ensure()


def kernel_shell() -> Any:
    """Return IPython's shell if this process is a notebook's kernel, else None."""
    if "IPython" not in sys.modules:
        return None
    from IPython import get_ipython

    shell = get_ipython()
    if not hasattr(shell, "kernel"):
        return None
    return shell


@cache
def _get_script_loader() -> _ScriptLoader | None:
    """Return the one loader of this kernel; None outside a notebook."""
    shell = kernel_shell()
    if shell is None:
        return None
    return _ScriptLoader(shell)


def _load_extension() -> None:
    """Load the Bokeh extension of HoloViews, which publishes the scripts in a notebook."""
    import holoviews as hv
    import panel as pn
    import pyviz_comms  # type: ignore[import-untyped]

    backend = hv.Store.current_backend if hv.extension._loaded else "bokeh"
    # A second extension in one cell leaves the scripts out, even if the first was `hv.renderer`, which publishes none.
    pyviz_comms.extension._last_execution_count = None
    with _without_endpoint_check():
        hv.extension("bokeh", inline=True, logo=False)
    if lacks_widgets():
        # HoloViews chooses widgets even then, and no figure could be shown.
        pn.config.comms = "default"  # type: ignore[misc]
    hv.Store.set_current_backend(backend)  # the user may have chosen another one for their own plots


def _compress_script(script: str) -> str:
    """Return a shorter script that runs the given one, a moment later."""
    gzipped = gzip.compress(script.encode(), mtime=0)
    return DECOMPRESS.format(base64.b64encode(gzipped).decode())


@contextmanager
def _compress_published_scripts(publisher: Any) -> Iterator[None]:
    """Publish long scripts once and compressed; Panel would store 3 MB under each of two MIME types.

    ``publisher`` is the ``display_pub`` of IPython's shell, through which a cell's outputs pass.
    """
    import panel as pn

    def compress(message: dict[str, Any]) -> dict[str, Any]:
        script = message["content"].get("data", {}).get(JAVASCRIPT, "")
        if len(script) >= COMPRESSED_MIN and pn.config.comms == "default":  # widgets do not wait for the scripts
            message["content"]["data"] = {JAVASCRIPT: _compress_script(script)}
        return message

    with ExitStack() as stack:
        if hasattr(publisher, "register_hook"):  # not under %%capture
            publisher.register_hook(compress)
            stack.callback(publisher.unregister_hook, compress)
        yield


@contextmanager
def _without_endpoint_check() -> Iterator[None]:
    """Publish Panel's scripts without their check for its server extension, which still serves the style sheets.

    The check asks at the root of the host, so under a prefix such as JupyterHub's it reports a false error.
    """
    from panel.io import resources, state
    from panel.util import edit_readonly

    if not resources.jupyter_endpoint_available() or RESOURCES_VARIABLE in os.environ or _get_script_loader() is None:
        yield
        return
    os.environ[RESOURCES_VARIABLE] = "cdn"
    try:
        yield
    finally:
        del os.environ[RESOURCES_VARIABLE]
    resources.set_default_resource_mode(resources.get_resource_mode(), notebook=True)
    prefix = os.environ.get("JUPYTERHUB_SERVICE_PREFIX")
    if prefix and state.base_url == "/":
        with edit_readonly(state):
            state.base_url = prefix


def ensure_scripts() -> None:
    """Publish the scripts in the running cell unless the notebook has them; do nothing outside a notebook."""
    if _is_static.get():
        return
    if loader := _get_script_loader():
        loader.ensure()


@contextmanager
def without_scripts() -> Iterator[None]:
    """Keep the megabytes of scripts out of the notebook, while figures are made that only become pictures."""
    token = _is_static.set(True)
    try:
        yield
    finally:
        _is_static.reset(token)


def lacks_widgets() -> bool:
    """Return whether panes would have to reach the kernel as ipywidgets, and the package for that is missing."""
    import panel as pn

    is_needed = pn.config.comms in WIDGET_COMMS or "VSCODE_PID" in os.environ or "VSCODE_CWD" in os.environ
    return is_needed and find_spec("jupyter_bokeh") is None


def mimebundle(pane: Any) -> MimeBundle:
    """Return the data and the metadata of the output that shows a Panel object.

    Its style sheets are embedded, so that it needs no network. Unless it is shown as an ipywidget, its script is
    compressed.
    """
    import panel as pn

    if pn.config.comms in WIDGET_COMMS:
        return _bundle_widget(pn.ipywidget(pane)), {}

    bundle: MimeBundle = pane._repr_mimebundle_() or ({}, {})
    data, metadata = bundle
    if "text/html" in data:
        data["text/html"] = SCRIPT.sub(lambda script: _compress_script(script[0]), data["text/html"])
    return data, metadata


def _bundle_widget(widget: Any) -> dict[str, Any]:
    """Return the data, by MIME type, of the output that shows the ipywidget of a pane."""
    from bokeh.models.ui.ui_element import UIElement
    from panel.io.notebook import patch_inline_stylesheets

    widget.combine_events = False  # else clicks and pings wait in the browser while any cell runs
    # Panel leaves the style sheets of a widget on its CDN.
    for model in widget._model.select({"type": UIElement}):
        patch_inline_stylesheets(model)
    widget.update_from_model(widget._model)
    return widget._repr_mimebundle_() | {"text/plain": "A live pane: run this cell to see it."}


def extension() -> None:
    """Load Bokeh and Panel into a notebook, offline, for custom plots; built-in figures do it themselves.

    It takes no arguments and returns nothing. The scripts are stored in the output of the cell that calls it.
    """
    if loader := _get_script_loader():
        loader.ensure(force=True)
    else:
        _load_extension()
