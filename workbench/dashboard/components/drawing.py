"""Drawing of figures in the server's thread for figures."""

from collections.abc import Callable
from concurrent.futures import Future
from functools import partial
from typing import Any

from workbench.dashboard.components import style
from workbench.dashboard.session import Session
from workbench.errors import ConfigError
from workbench.tape import TapeError


class BackgroundDrawing:
    """Calls ``place`` with each result, or shows its refusal in the pane ``status``; skips requests that are outrun."""

    def __init__(self, session: Session, place: Callable[[Any], None], status: Any) -> None:
        self._session = session
        self._place = place
        self._status = status
        self._newest: Future[Any] | None = None

    def request(self, draw: Callable[..., Any], *arguments: Any) -> None:
        if self._newest is not None:
            self._newest.cancel()
        # Not awaited: that would hold the document's lock, and block the page's other callbacks.
        self._newest = self._session.site.figure_pool.submit(draw, *arguments)
        self._newest.add_done_callback(lambda drawing: self._session.host.soon(partial(self._finish, drawing)))

    def _finish(self, drawing: Future[Any]) -> None:
        is_outrun = self._newest is not None and self._newest is not drawing and self._newest.done()
        if drawing.cancelled() or is_outrun:
            return
        try:
            with self._session.host.batch():
                self._place(drawing.result())
        except (ConfigError, TapeError, OSError) as error:
            style.show_banner(self._status, str(error), bad=True)
