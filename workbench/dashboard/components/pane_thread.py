"""A thread for the messages of live panes, so that they work while a cell runs.

A kernel handles a message only after all cells that were queued before it, which under Run All is the whole notebook.
Since version 7, ipykernel receives messages on a thread of their own. Those of live panes are taken out there.
"""

import asyncio
import threading
from functools import cache
from typing import Any
from weakref import WeakSet

import panel as pn

from workbench.views.jupyter import kernel_shell


class _PaneThread:
    def __init__(self, kernel: Any) -> None:
        self.panes: WeakSet[Any] = WeakSet()
        self.lock = threading.Lock()
        self._kernel = kernel
        self._clients: dict[str, Any] = {}  # Panel's end of each comm that a pane has opened, by the comm's id
        self._loop = asyncio.new_event_loop()
        threading.Thread(target=self._loop.run_forever, name="live panes", daemon=True).start()
        stream = kernel.shell_stream
        stream.io_loop.add_callback(stream.on_recv, self._route, copy=False)

    async def _route(self, frames: list[Any]) -> None:
        session = self._kernel.session
        _, parts = session.feed_identities(frames, copy=False)
        message = session.deserialize(parts, content=False, copy=False)  # the content may be deserialized only once
        if message["msg_type"] in ("comm_open", "comm_msg"):
            content = session.unpack(message["content"])
            client = self._clients.get(content["comm_id"]) or self._find_client(content.get("target_name"))
            if client:
                self._clients[content["comm_id"]] = client
                self._loop.call_soon_threadsafe(self._handle, client, session.deserialize(parts, copy=False))
                return
        await self._kernel.shell_channel_thread_main(frames)

    def _find_client(self, target: str | None) -> Any:
        """Return Panel's end of the comm of this name, if a live pane has it; else None."""
        views: list[Any] = []
        with self.lock:
            for pane in self.panes:
                views.extend(map(pn.state._views.get, list(pane._models)))  # a copy: other threads change the models
        for view in filter(None, views):
            root = view[0]
            for _comm, client in list(root._comms.values()):
                if client.id == target:
                    return client
        return None

    def _handle(self, client: Any, message: dict[str, Any]) -> None:
        if message["msg_type"] == "comm_open":
            self._kernel.comm_manager.comm_open(None, None, message)
            return
        try:  # not through the comm's own handler, which would take sys.stdout away from the running cell
            client._on_msg(client.decode(message))
        finally:
            client.send(metadata={"msg_type": "Ready"})


@cache
def _start_pane_thread() -> _PaneThread | None:
    kernel: Any = getattr(kernel_shell(), "kernel", None)
    is_supported = getattr(kernel, "shell_channel_thread", None) and hasattr(kernel, "shell_channel_thread_main")
    if not is_supported:
        return None
    return _PaneThread(kernel)


def serve_while_busy(pane: Any) -> None:
    """Handle the messages of every output that shows a Panel object on the thread, if the kernel allows it."""
    if thread := _start_pane_thread():
        with thread.lock:
            thread.panes.add(pane)
