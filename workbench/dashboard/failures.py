"""Unexpected errors, shown where the user looks: in the page or the cell, not only in a log.

This module imports only Panel and the markup, so that it works when the rest of the package cannot be imported.
"""

import inspect
import logging
import traceback
import weakref
from collections.abc import Awaitable, Callable
from functools import wraps
from typing import Any

import panel as pn
from markupsafe import Markup

from workbench.views.markup import html

CAUSE_CHARS_MAX = 2000
NOTICE_TAG = "failure"
NOTICE_STYLES = {"order": "-1", "position": "sticky", "top": "0", "z-index": "100"}
"""Draws the notice first in its column, and keeps it in sight however far the page is scrolled."""

logger = logging.getLogger(__name__)


def cause_of(error: BaseException) -> str:
    """Return the type and the message of an error, and the module and line that raised it."""
    cause = f"{type(error).__name__}: {error}"[:CAUSE_CHARS_MAX]
    frames = list(traceback.walk_tb(error.__traceback__))
    for frame, line in reversed(frames):
        place = f"{frame.f_globals.get('__name__')}, line {line}"
        if not place.startswith("importlib"):  # its frames would hide which import failed
            return f"{cause}\nraised in {place}"
    return cause


def failure_html(headline: str, cause: str) -> Markup:
    """Return a box with the cause as text and the next step. It needs no style sheet."""
    return html(
        t'<div role="alert" style="font: 14px/1.5 system-ui, sans-serif; color: var(--wb-text, #1f2328); '
        t"background: var(--wb-card, #fff); border: 1px solid var(--wb-line, #d0d7de); "
        t'border-left: 5px solid var(--wb-bad, #d55e00); border-radius: 6px; padding: 10px 14px"><b>{headline}</b>'
        t'<pre style="white-space: pre-wrap; overflow-wrap: anywhere; margin: 8px 0; font-size: 13px">{cause}</pre>'
        t"Run <code><b>workbench doctor</b></code> in the same Python environment: it checks the installation and "
        t"says how to mend it. The traceback is in the log of the server or kernel.</div>"
    )


def startup_failure(error: Exception) -> pn.pane.HTML:
    """Log an error that keeps the app from starting, and return a page about it.

    No token can be checked at this point. So the page names the type of the error and the module that cannot be
    imported, but not the message, which may hold paths and settings.
    """
    logger.error("the dashboard could not start", exc_info=error)
    cause = type(error).__name__
    if isinstance(error, ImportError) and error.name:
        cause += f": cannot import from {error.name}"
    content = failure_html("The workbench dashboard could not start.", cause)
    return pn.pane.HTML(str(content), sizing_mode="stretch_width", margin=14)


class FailureNotice:
    """Shows the latest unexpected error of a view's callbacks at the top of that view."""

    def __init__(self) -> None:
        self._layout: Callable[[], pn.Column | None] = lambda: None
        self._cause: str | None = None

    def attach(self, layout: pn.Column) -> None:
        """Choose the column in which errors are shown."""
        self._layout = weakref.ref(layout)  # Panel's settings of a session hold this notice, and must not hold the page

    def report(self, error: BaseException) -> None:
        """Log an error and show it; one that a timer repeats is reported once."""
        cause = cause_of(error)
        if cause == self._cause:
            return
        self._cause = cause
        logger.error("a view could not be updated", exc_info=error)
        layout = self._layout()
        if layout is None:
            return
        content = failure_html("An error occurred, so this view may be incomplete or out of date.", cause)
        notice = pn.pane.HTML(
            str(content), sizing_mode="stretch_width", margin=0, styles=NOTICE_STYLES, tags=[NOTICE_TAG]
        )
        other_parts = [part for part in layout if NOTICE_TAG not in part.tags]
        # Last in the list and first by CSS: a browser that is still building the column's other children puts a new
        # child at the end, wherever the list has it.
        layout[:] = [*other_parts, notice]

    def guarded(self, callback: Callable[..., Any]) -> Callable[..., Any]:
        """Return a function or coroutine function that does the same, and reports its errors instead of raising."""

        async def finish(pending: Awaitable[Any]) -> None:
            try:
                await pending
            except Exception as error:
                self.report(error)

        @wraps(callback)
        async def call_async(*args: Any) -> None:
            await finish(callback(*args))

        @wraps(callback)
        def call(*args: Any) -> Any:
            try:
                result = callback(*args)
            except Exception as error:
                self.report(error)
                return None
            if inspect.isawaitable(result):
                return finish(result)
            return result

        if inspect.iscoroutinefunction(callback):
            return call_async
        return call
