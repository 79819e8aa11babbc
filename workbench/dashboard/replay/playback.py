"""Commands and keys that move the cursor and the view over a tape."""

from workbench.dashboard.components.widgets import PaletteCommand

ACTIONS = (
    ("play, pause", "Space", "play"),
    ("previous merge", "←", "previous"),
    ("next merge", "→", "next"),
    ("previous merge that a learner missed", "Shift ←", "previous miss"),
    ("next merge that a learner missed", "Shift →", "next miss"),
    ("previous fault", "P", "previous fault"),
    ("next fault", "N", "next fault"),
    ("start of the run", "Home", "first"),
    ("end of the run", "End", "last"),
    ("zoom in", "W", "closer"),
    ("zoom out", "S", "further"),
    ("show the whole run", "F", "whole"),
    ("show an earlier part", "A", "back"),
    ("show a later part", "D", "forth"),
)
"""Name, key and action of what the timeline does by itself, in the browser."""
STEPS = (
    ("event, of the chosen learner if there is one", "lane", ",", "."),
    ("round", "round", "", ""),
    ("exclusion", "exclusion", "Shift+E", "E"),
)
"""Steps that need the tape: name, kind, and the keys back and forth."""


def _list_moves() -> list[PaletteCommand]:
    commands = [[name, key, {"do": "act", "action": action}] for name, key, action in ACTIONS]
    for name, by, previous_key, next_key in STEPS:
        commands.append([f"previous {name}", previous_key, {"do": "step", "by": by, "forward": False}])
        commands.append([f"next {name}", next_key, {"do": "step", "by": by, "forward": True}])
    return commands


COMMANDS: list[PaletteCommand] = [
    *_list_moves(),
    ["pin the event, or follow the cursor", "M", {"do": "hold"}],
    ["show or hide the event's causal past and future", "C", {"do": "cone"}],
    ["begin a selection at the cursor, or end it there", "R", {"do": "range", "how": "here"}],
    ["clear the selection", "", {"do": "range", "how": "clear"}],
    ["next match of the pattern", "X", {"do": "match", "how": "next"}],
    ["previous match of the pattern", "Shift+X", {"do": "match", "how": "previous"}],
    ["search for a pattern: sent, excluded, sent", "", {"do": "find", "text": "sent, excluded, sent"}],
    ["deselect the learner", "0", {"do": "learner", "learner": ""}],
]
"""Commands of every tape."""
