"""Panel's style sheets in a notebook, from the installed files.

Panel 1.9, the newest for Python 3.11, links to its CDN for some of them, and whenever a pane changes.
"""

import base64
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from functools import cache, partial
from typing import Any
from unittest.mock import patch

from bokeh.document.events import ModelChangedEvent
from bokeh.model import collect_models
from bokeh.models import ImportedStyleSheet
from panel import reactive
from panel.io import resources, state
from panel.io.resources import CDN_DIST, DIST_DIR, patch_stylesheet


@contextmanager
def offline_style_sheets(pane: Any) -> Iterator[None]:
    """Embed the style sheets of a pane that is rendered within this context, and those that it needs later.

    Afterwards Panel is as it was, and only the pane's own document keeps a hook.
    """
    if hasattr(state, "_inline_stylesheets"):  # this version of Panel embeds them itself
        yield
        return
    with (
        patch.object(reactive, "patch_stylesheet", _resolve_and_embed),
        patch.object(resources, "patch_stylesheet", _resolve_and_embed),
    ):
        yield

    documents = {model.document for model, _parent in pane._models.values()}
    for document in documents - {None}:
        # A listener would be too late: Panel holds a document's events, and sends them without calling listeners.
        document.callbacks.trigger_on_change = partial(_embed_and_trigger, document.callbacks.trigger_on_change)


def _resolve_and_embed(stylesheet: Any, dist_url: str) -> None:
    """Do what Panel's `patch_stylesheet` does, and then embed the style sheet."""
    patch_stylesheet(stylesheet, dist_url)
    embed_style_sheet(stylesheet)


def _embed_and_trigger(trigger: Callable[[Any], None], event: Any) -> None:
    """Embed the style sheets that a change brings into a document, before the browser hears of it.

    ``trigger`` is the document's own ``trigger_on_change``, to which the event is then passed.
    """
    if isinstance(event, ModelChangedEvent) and event.attr != "data":
        if isinstance(event.model, ImportedStyleSheet):
            # The browser does not know this style sheet yet. The change that adds it will carry its new URL.
            return
        for model in collect_models(event.new):
            if isinstance(model, ImportedStyleSheet):
                embed_style_sheet(model)
    trigger(event)


def embed_style_sheet(stylesheet: Any) -> None:
    """Put the installed file into the URL of a style sheet that links to Panel's CDN."""
    url = stylesheet.properties_with_values(include_undefined=True)["url"]  # unset once its document is destroyed
    if isinstance(url, str) and url.startswith(CDN_DIST):
        stylesheet.url = _read_as_data_url(url)


@cache
def _read_as_data_url(url: str) -> str:
    """Return the installed copy of a file on Panel's CDN as a data URL; the given URL if there is no such copy."""
    relative_path, _, _query = url.removeprefix(CDN_DIST).partition("?")
    file = DIST_DIR / relative_path
    if not file.is_file():
        return url
    return f"data:text/css;base64,{base64.b64encode(file.read_bytes()).decode()}"
