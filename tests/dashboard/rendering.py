"""All that a page sends to its browser, with each of its tabs, without a server."""

import asyncio
import inspect
from contextlib import nullcontext
from unittest.mock import Mock, patch

import panel as pn
from bokeh.document import Document
from panel.io.state import set_curdoc

from workbench.dashboard.components.tabs import Tabs
from workbench.dashboard.failures import FailureNotice
from workbench.dashboard.session import Session
from workbench.dashboard.site import import_in_turn


class QueueHost:
    """A `CallbackHost` whose callbacks run when asked; a timer ticks once."""

    connected = True
    batch = nullcontext

    def __init__(self):
        self.failures = FailureNotice()
        self.callbacks = []

    def soon(self, callback):
        self.callbacks.append(callback)

    def every(self, callback, period_ms):
        self.soon(callback)
        return Mock()

    async def run_callbacks(self):
        while self.callbacks:
            if inspect.isawaitable(result := self.callbacks.pop(0)()):
                await result


def render_page(site, address):
    """Return the Bokeh documents of a page with controls as text."""
    host = QueueHost()
    document = Document()
    all_tabs = []
    make_tabs = Tabs.__init__

    def note_tabs(tabs, *args, **kwargs):
        make_tabs(tabs, *args, **kwargs)
        all_tabs.append(tabs)

    async def render():
        session = Session(site, "control", site.access.control, address, host=host)
        page = import_in_turn(f"workbench.dashboard.{address.page}.page").make(session)
        await host.run_callbacks()
        document.add_root(page.get_root(document))
        texts = [str(document.to_json(deferred=False))]
        for tabs in all_tabs:
            for name in tabs.contents:
                tabs.choose(name)
                await host.run_callbacks()
                texts.append(str(document.to_json(deferred=False)))
        return "\n".join(texts)

    with (
        set_curdoc(document),
        patch.object(Tabs, "__init__", note_tabs),
        patch.object(type(pn.state), "onload", staticmethod(host.soon)),
    ):
        return asyncio.run(render())
