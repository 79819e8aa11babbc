"""Every key of a page has one meaning."""

import re
from typing import Any

import pytest

from tests.tapes import DEMO
from workbench.dashboard.compare import page as compare_page
from workbench.dashboard.components import widgets
from workbench.dashboard.live import page as live_page
from workbench.dashboard.replay import page as replay_page
from workbench.dashboard.replay.recording import Recording


def commands_of(page: str) -> list[Any]:
    if page == "replay":
        return replay_page.commands(Recording(DEMO))
    return live_page.commands(range(9), may_control=True) if page == "live" else compare_page.COMMANDS


def own_keys() -> set[str]:
    """Keys that the browser's script takes itself."""
    script = widgets.script("browser")
    return {key.upper() for key in re.findall(r'e\.key(?:\.toLowerCase\(\))? === "(.+?)"', script)}


@pytest.mark.parametrize("page", ["replay", "live", "compare"])
def test_one_key_has_one_command(page: str) -> None:
    keys = [key for _, key, _ in commands_of(page) if key]
    assert len(set(keys)) == len(keys) >= 2
    assert own_keys() & set(keys) <= {"K"}  # the script takes it only with Ctrl
