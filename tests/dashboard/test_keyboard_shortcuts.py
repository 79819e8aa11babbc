"""Every key that a sheet of keys names does something."""

from __future__ import annotations

import re
from typing import Any

import pytest

from tests.tapes import DEMO
from workbench.dashboard.compare import page as compare_page
from workbench.dashboard.components import widgets
from workbench.dashboard.live import page as live_page
from workbench.dashboard.replay import page as replay_page
from workbench.dashboard.replay import playback
from workbench.dashboard.replay.recording import Recording


def commands_of(page: str) -> list[Any]:
    if page == "replay":
        return replay_page.commands(Recording(DEMO))
    return live_page.commands(range(9), may_control=True) if page == "live" else compare_page.COMMANDS


SHEETS = {"replay": playback.SHEET, "live": live_page.SHEET, "all": widgets.SHEET}


def own_keys() -> set[str]:
    """Keys that the browser's script takes itself."""
    script = widgets.script("browser")
    return {key.upper() for key in re.findall(r'e\.key(?:\.toLowerCase\(\))? === "(.+?)"', script)}


def keys_of(written: str) -> set[str]:
    """Keys behind what a line of a sheet writes."""
    if "…" in written:
        return set("1234")  # the demo tape has four learners
    return {part for part in written.replace("Ctrl+", "").split() if part != "Shift"}


@pytest.mark.filterwarnings("ignore::PendingDeprecationWarning")  # Panel 2's names, which Panel 1.9 does not know
@pytest.mark.parametrize("page", SHEETS)
def test_every_key_on_the_sheet_is_taken(page: str) -> None:
    commands = commands_of(page)
    taken = {key.removeprefix("Shift ") for _, key, _ in commands if key} | own_keys()
    named = {key for written, *_ in SHEETS[page] for key in keys_of(written)}
    assert len(named) >= 2 and named - taken <= {"Esc", "Tab"}, named - taken
    assert len({key for _, key, _ in commands if key}) == sum(bool(key) for _, key, _ in commands), (
        "one key, one command"
    )
