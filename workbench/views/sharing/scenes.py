"""Five short scenes of the demo tape, for the start page and the manual; ``data/make_scenes.py`` computes them."""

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

    Attributes
    ----------
    name : str
        The words on its tab.
    sentence : str
        The line above its timeline.
    numbers : dict
        The numbers in the sentence and in the verdict of its what-if, by name.
    cursor_s : float
        Its most telling moment, which is shown to readers who want no motion.
    speed : float
        Seconds of the run in a second of playing.
    data : TimelineData
        Its timeline, with the effect that the scene is about and no other.
    what_ifs : list of WhatIfLine
        At most one.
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
    tabs = [_make_tab(scene) for scene in read_scenes()]
    return document("workbench: five scenes", [tabbed_timeline("scenes", tabs)], kind="scenes")


def _make_tab(scene: DemoScene) -> TimelineTab:
    state = {
        "data": scene["data"],
        "cursor_s": scene["cursor_s"],
        "what_ifs": scene["what_ifs"],
        "speed": scene["speed"],
        "playing": True,
    }
    sentence = scene["sentence"]
    return TimelineTab(name=scene["name"], text=html(t'<p class="scene">{sentence}</p>'), state=state)
