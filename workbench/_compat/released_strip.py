"""The strip under the cursor of earlier releases' compare page, for the apps that import it."""

from pathlib import Path
from typing import Any

import numpy as np
import param

from workbench.analysis.timelines import TimeAxis
from workbench.dashboard.components.widgets import Component
from workbench.dashboard.replay.recording import Recording
from workbench.protocol.records import Kind
from workbench.views.sources import SETTING, EventBand, read_event_bands

BINS = 240
MARKS_MAX = 300
"""Most exclusions that are drawn one by one; of more every n-th is drawn."""


class Scrubber(Component):
    """Strip with a draggable handle; its message is ``{"x": 0 to 1, "end": released}``.

    marks: ``x`` and ``to`` (0 to 1), ``kind`` (``fault``, ``setting`` or ``exclusion``), ``name``
    line: the loss: 0 to 1 along and up
    low, high, legend: texts at the ends, and between them
    at: the handle, 0 to 1
    now, most, value_text: the handle for screen readers: its number, the greatest number, and a description
    label: name of the strip
    """

    scripts = (str(Path(__file__).with_name("scrubber")),)
    marks = param.List(default=[])
    line = param.List(default=[])
    low = param.String(default="")
    high = param.String(default="")
    legend = param.String(default="")
    at = param.Number(default=0.0)
    now = param.Integer(default=0)
    most = param.Integer(default=1)
    value_text = param.String(default="")
    label = param.String(default="cursor")


def overview(recording: Recording, axis: str) -> dict[str, Any]:
    along = recording.timeline(axis)
    bands = read_event_bands(recording.tape)
    events = recording.places("exclusion")
    marked = [_mark(recording, along, band) for band in bands]
    shown = events[:: max(1, -(-len(events) // MARKS_MAX))].tolist()
    marked += [{"x": along.part(e), "to": along.part(e), "kind": "exclusion", "name": f"event {e:,}"} for e in shown]
    return {"marks": marked, "line": _loss(recording, along)}


def _mark(recording: Recording, along: TimeAxis, band: EventBand) -> dict[str, Any]:
    def part(time_s: float) -> float:
        if along.name == "wall":
            return float(np.clip(along.part_of(time_s), 0.0, 1.0))
        return float(np.clip(along.part_of(along.until[recording.at_time(time_s)]), 0.0, 1.0))

    kind = SETTING if band.kind == SETTING else "fault"
    return {"x": part(band.start_s), "to": part(band.end_s), "kind": kind, "name": band.name}


def _loss(recording: Recording, along: TimeAxis) -> list[tuple[float, float]]:
    kinds = recording.column("kind")
    loss = recording.column("value")
    stepped = np.flatnonzero((kinds == int(Kind.STEP_ENDED)) & np.isfinite(loss))
    if not len(stepped):
        return []
    x = np.clip(along.part_of(along.values[stepped]), 0.0, 1.0)
    cell = np.minimum((x * BINS).astype(int), BINS - 1)
    count = np.bincount(cell, minlength=BINS)
    mean = np.bincount(cell, loss[stepped], minlength=BINS) / np.maximum(count, 1)
    occupied = np.flatnonzero(count)
    low = float(mean[occupied].min())
    high = float(mean[occupied].max())
    height = (mean[occupied] - low) / max(high - low, 1e-12)
    return [((c + 0.5) / BINS, float(y)) for c, y in zip(occupied.tolist(), height.tolist(), strict=True)]
