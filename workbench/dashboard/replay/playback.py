"""Controls that move the cursor over a tape: buttons, keys, playing, and a strip of the whole run."""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from typing import Any

import numpy as np
import panel as pn

from workbench.analysis.timelines import NAMES, TimeAxis
from workbench.dashboard.components import style
from workbench.dashboard.components.callbacks import CallbackHost
from workbench.dashboard.components.widgets import PaletteCommand, Scrubber
from workbench.dashboard.replay.recording import STEPS, Recording
from workbench.protocol.records import Kind
from workbench.views.markup import html
from workbench.views.sources import SETTING, EventBand, marks

BINS = 240
MARKS_MAX = 300
"""Most exclusions that are drawn one by one; of more every n-th is drawn."""


def overview(recording: Recording, axis: str) -> dict[str, Any]:
    along = recording.timeline(axis)
    bands, events = marks(recording.tape), recording.places("exclusion")
    marked = [_mark(recording, along, band) for band in bands]
    injected = sum(band.kind != SETTING for band in bands)
    shown = events[:: max(1, -(-len(events) // MARKS_MAX))].tolist()
    marked += [{"x": along.part(e), "to": along.part(e), "kind": "exclusion", "name": f"event {e:,}"} for e in shown]
    left_out = len(events) - len(shown)
    line, low, high = _loss(recording, along)
    loss = f"line: training loss {high:.2f} to {low:.2f}" if line else "no loss recorded"
    more = f" (not shown: {left_out:,})" if left_out else ""
    legend = f"{NAMES[axis]} · {loss} · bands: {injected:,} faults · ticks: incomplete merges{more}"
    ends = {"low": along.text(along.low), "high": along.text(along.high)}
    return {"marks": marked, "line": line, **ends, "legend": legend}


def _mark(recording: Recording, along: TimeAxis, band: EventBand) -> dict[str, Any]:
    def part(time_s: float) -> float:
        if along.name == "wall":
            return float(np.clip(along.part_of(time_s), 0.0, 1.0))
        return float(np.clip(along.part_of(along.until[recording.at_time(time_s)]), 0.0, 1.0))

    kind = SETTING if band.kind == SETTING else "fault"
    return {"x": part(band.start_s), "to": part(band.end_s), "kind": kind, "name": band.name}


def _loss(recording: Recording, along: TimeAxis) -> tuple[list[tuple[float, float]], float, float]:
    kinds, loss = recording.column("kind"), recording.column("value")
    stepped = np.flatnonzero((kinds == int(Kind.STEP_ENDED)) & np.isfinite(loss))
    if not len(stepped):
        return [], 0.0, 0.0
    x = np.clip(along.part_of(along.values[stepped]), 0.0, 1.0)
    cell = np.minimum((x * BINS).astype(int), BINS - 1)
    count = np.bincount(cell, minlength=BINS)
    mean = np.bincount(cell, loss[stepped], minlength=BINS) / np.maximum(count, 1)
    occupied = np.flatnonzero(count)
    low, high = float(mean[occupied].min()), float(mean[occupied].max())
    height = (mean[occupied] - low) / max(high - low, 1e-12)
    return [((c + 0.5) / BINS, float(y)) for c, y in zip(occupied.tolist(), height.tolist(), strict=True)], low, high


TICK_MS = 250
NARROW = ".bk-btn { padding: 6px 8px; }"
SPEEDS = (0.1, 0.25, 0.5, 1.0, 2.0, 5.0, 10.0, 100.0, 1000.0)
KEYS = {
    "event": ("←", "→"),
    "round": ("Shift ←", "Shift →"),
    "merge": ("[", "]"),
    "fault": ("P", "N"),
    "exclusion": ("Shift+E", "E"),
    "lane": (",", "."),
}
"""Keys of the steps back and forth."""
LANE = "event on the lane of the chosen learner"
COMMANDS: list[PaletteCommand] = [
    ["play, pause", "Space", {"do": "play"}],
    *(
        [f"{direction} {by if by != 'lane' else LANE}", key, {"do": "step", "by": by, "forward": direction == "next"}]
        for by, keys in KEYS.items()
        for direction, key in zip(("previous", "next"), keys, strict=True)
    ),
    ["hold the event's past and future, or follow the cursor", "M", {"do": "hold"}],
    ["begin a selection at the cursor, or end it there", "R", {"do": "range", "how": "here"}],
    ["past and future of the event: show, or hide", "C", {"do": "cone"}],
    ["next match of the pattern", "X", {"do": "match", "how": "next"}],
    ["previous match of the pattern", "Shift+X", {"do": "match", "how": "previous"}],
    ["lanes: closer", "W", {"do": "zoom", "how": "closer"}],
    ["lanes: further away", "S", {"do": "zoom", "how": "further"}],
    ["lanes: back", "A", {"do": "zoom", "how": "back"}],
    ["lanes: forth", "D", {"do": "zoom", "how": "forth"}],
    ["lanes: the whole run, or as usual", "F", {"do": "zoom", "how": "whole"}],
    ["choose no learner", "0", {"do": "nobody"}],
]
"""Commands of every tape."""
SHEET = (
    ("Space", "play, pause"),
    ("← →", "previous, next event"),
    ("Shift ← →", "previous, next round"),
    ("[ ]", "previous, next merge"),
    ("P N", "previous, next fault"),
    ("Shift+E E", "previous, next exclusion"),
    (", .", "previous, next event on the lane of the chosen learner"),
    ("Home End", "first, last event"),
    ("C", "past and future of the event: show, or hide"),
    ("/", "a place, a pattern as sent, excluded, sent, or a command"),
    ("Shift+X X", "previous, next match"),
    ("M", "hold the event's past and future, or follow the cursor"),
    ("1 … 9", "choose L0 … L8; 0: none"),
    ("W S", "lanes: closer, further away"),
    ("A D", "lanes: back, forth"),
    ("F", "lanes: the whole run, or as usual"),
    ("R", "begin a selection at the cursor, end it there"),
    ("G", "go to an event, a time, a round, a merge"),
)


class PlaybackControls:
    """Controls that move a tab's cursor.

    go: moves the cursor; with ``quiet`` the browser's history skips this step
    timeline: selection of the timeline
    event: event at the cursor
    span_s: the part of the run that playing repeats [s from the start of rounds]
    dragged: whether the handle of the strip is held
    released: called when the handle is released
    """

    def __init__(
        self,
        recording: Recording,
        go: Callable[[Any, bool], None],
        timeline: Any,
        event: int,
        axis: str,
        host: CallbackHost,
    ) -> None:
        self._host = host
        self._recording, self._go, self._event, self._axis = recording, go, event, axis
        self._playing: Any = None
        self.span_s: tuple[float, float] | None = None
        self._part, self.dragged = 0.0, False
        self.released: Callable[[], None] = lambda: None
        self.strip = Scrubber(margin=(4, 6), label="cursor on the tape")
        self.strip.on_message = self._dragged
        self._play = style.button("▸ play", lambda _: self.toggle(), primary=True, width=84, margin=2)
        self._speed = style.select("speed", {f"{speed:g}×": speed for speed in SPEEDS}, 1.0, 84, margin=2)
        self._line, timeline.margin = timeline, 2
        self._where = style.pane("", sizing_mode=None)
        self.show_axis(axis)

    def panel(self) -> Any:
        numbers = self._recording.numbers()
        buttons = []
        for by in STEPS:
            none = by in numbers and not numbers[by]
            for forward in (False, True):
                name = f"{by} ▸" if forward else f"◂ {by}"
                press = partial(self._step, by, forward)
                buttons.append(style.button(name, press, margin=2, disabled=none))
                buttons[-1].stylesheets += [NARROW]
        row = pn.FlexBox(
            self._play,
            self._speed,
            self._line,
            *buttons,
            gap="2px",
            margin=0,
            align_items="end",
            sizing_mode="stretch_width",
        )
        return style.card(row, self.strip, self._where)

    def show_axis(self, axis: str) -> None:
        self._axis = axis
        along = self._recording.timeline(axis)
        self.strip.param.update(**overview(self._recording, axis), at=along.part(self._event))

    def show(self, event: int, time_s: float) -> None:
        along = self._recording.timeline(self._axis)
        if self._playing is None:  # else it may be behind what plays
            self._event, self._part = event, along.part(event)
        last = self._recording.count - 1
        position = f"event {event:,} (of 0 to {last:,}), {time_s:.2f} s of training time"
        self.strip.param.update(at=along.part(event), now=event, most=last, value_text=position)
        there = "" if self._axis == "wall" else f", at {along.text(float(along.values[event]))}"
        self._where.object = html('<p class="where">{}{}</p>', position, there)

    def _step(self, by: str, forward: bool, _: Any) -> None:
        self._go(self._recording.step(self._event, by, forward), False)

    def toggle(self, event: int = -1) -> None:
        """Play, or pause; ``event`` is the newest place of the cursor, which may not be shown yet."""
        self._event = event if event >= 0 else self._event
        if self._playing is not None:
            self._playing.stop()
            self._playing, self._play.name = None, "▸ play"
            self._go(self._event, False)
            return
        if self._event >= self._last():
            self._event = self._first()
            self._go(self._event, True)
        self._part = self._recording.timeline(self._axis).part(self._event)
        self._playing = self._host.every(self._advance, TICK_MS)
        self._play.name = "❚❚ pause"

    def _advance(self) -> None:
        """Advance the cursor; at 1× a run takes as long as it did, along every timeline."""
        wall = self._recording.timeline("wall")
        self._part += TICK_MS / 1e3 * self._speed.value / (wall.high - wall.low)
        event = self._recording.timeline(self._axis).event_at(min(self._part, 1.0))
        if self.span_s is not None and (event >= self._last() or event < self._first()):
            event = self._first()
            self._part = self._recording.timeline(self._axis).part(event)
        self._event = event
        self._go(event, True)
        if event >= self._recording.count - 1:
            self.toggle()

    def _first(self) -> int:
        return 0 if self.span_s is None else self._recording.at_time(self.span_s[0])

    def _last(self) -> int:
        """Return the event at which playing ends or repeats."""
        return self._recording.count - 1 if self.span_s is None else self._recording.at_time(self.span_s[1])

    def _dragged(self, message: dict[str, Any]) -> None:
        part = message.get("x")
        if isinstance(part, int | float) and 0 <= part <= 1:
            self.dragged = not message.get("end")
            self._go(self._recording.timeline(self._axis).event_at(float(part)), self.dragged)
            if not self.dragged:
                self.released()
