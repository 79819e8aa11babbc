"""Five short scenes of the demo tape, for the start page and the manual; ``data/make_scenes.py`` computes them."""

from __future__ import annotations

import json
from functools import cache
from pathlib import Path
from typing import TypedDict

from workbench.views.markup import html
from workbench.views.sharing.document import TimelineTab, document, tabbed_timeline
from workbench.views.timeline import TimelineData, WhatIfLine

SCENES = Path(__file__).with_name("scenes.json")


class DemoScene(TypedDict):
    """A part of the demo tape.

    numbers: those in the sentence and in the verdict of its what-if, by name
    cursor_s: its telling moment, for readers who want no motion
    speed: seconds of the run in a second of playing
    data: with the effect that the scene is about, and no other
    what_ifs: none or one
    """

    name: str
    sentence: str
    numbers: dict[str, float]
    cursor_s: float
    speed: float
    data: TimelineData
    what_ifs: list[WhatIfLine]


def read_scenes() -> list[DemoScene]:
    return json.loads(SCENES.read_text(encoding="utf-8"))["scenes"]


@cache
def scenes_file() -> str:
    """Return the scenes as one HTML file."""
    return document("workbench: five scenes", [tabbed_timeline("scenes", list(map(_tab, read_scenes())))], "scenes")


def _tab(scene: DemoScene) -> TimelineTab:
    state = {
        "data": scene["data"],
        "cursor_s": scene["cursor_s"],
        "what_ifs": scene["what_ifs"],
        "speed": scene["speed"],
        "playing": True,
    }
    return TimelineTab(scene["name"], html('<p class="scene">{}</p>', scene["sentence"]), state)
