"""A page ends with the figure that it requested last."""

from concurrent.futures import ThreadPoolExecutor
from unittest.mock import MagicMock

from workbench.dashboard.components.drawing import BackgroundDrawing


def test_an_older_figure_does_not_replace_a_newer_one():
    session = MagicMock()
    callbacks = []
    placed = []
    session.host.soon = callbacks.append
    drawing = BackgroundDrawing(session, placed.append, status=None)
    for figure in ("older", "newer"):
        with ThreadPoolExecutor(1) as session.site.figure_pool:
            drawing.request(str, figure)
    for callback in reversed(callbacks):
        callback()
    assert placed == ["newer"]
