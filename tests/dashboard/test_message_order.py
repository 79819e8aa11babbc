"""A component handles the messages of its script in the order in which they reached the server."""

from itertools import permutations

import panel as pn
import pytest
from bokeh.document import Document
from panel.models.esm import DataEvent

from workbench.dashboard.components.timeline import Timeline

DRAG = [{"cursor_s": 1.0, "end": False}, {"cursor_s": 2.0, "end": False}, {"cursor_s": 3.0, "end": True}]
FIRST_IS_DROPPED = (1, 2)


@pytest.mark.parametrize("order", [*permutations(range(len(DRAG))), FIRST_IS_DROPPED])
def test_a_drag_keeps_its_order_however_panel_schedules_its_events(order, monkeypatch):
    postponed = []
    monkeypatch.setattr(pn.custom.JSComponent, "_server_event", lambda self, doc, event: postponed.append(event))
    handled = []
    timeline = Timeline()
    timeline.on_message = handled.append
    model = timeline.get_root(Document())

    for message in DRAG:
        model._trigger_event(DataEvent(model, data=message))
    for index in order:
        timeline._process_event(postponed[index])
    timeline._cleanup(model)

    assert handled == DRAG
