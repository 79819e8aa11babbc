import fcntl
import os
import re
import struct
import sys
import termios
import threading
from typing import Any

import pytest

from tests.cli.test_live_display import learner, status
from tests.engine.real_runs import GUARD_S
from tests.messages import assert_mentions
from workbench.cli import live, live_display
from workbench.config import ConfigError


class Shown:
    """A run that has one status after another."""

    def __init__(self, statuses: list[dict[str, Any] | None]) -> None:
        self.statuses = list(statuses)

    @property
    def running(self) -> bool:
        return bool(self.statuses)

    def status(self) -> dict[str, Any]:
        now = self.statuses.pop(0)
        if now is None:
            raise ConfigError("no answer")
        return now


@pytest.fixture(autouse=True)
def _quick(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(live, "POLL_EVERY_S", 0.0)


def one_down() -> dict[str, Any]:
    run_status = status(merges=41)
    run_status["learners"][1] = learner(
        1, state="waiting", number=1, line="ValueError: seven", line_of=1, how="exit 3", connected=False
    )
    return run_status


def test_without_a_terminal_lines_come_with_changes_and_failures_once(capsys: pytest.CaptureFixture[str]) -> None:
    live.watch(Shown([None, status(), status(), status(), one_down(), one_down(), None]))  # type: ignore[arg-type]
    captured = capsys.readouterr()
    assert captured.out == ""
    before, failure, after = captured.err.splitlines()
    assert_mentions(before, "running", "40/900", " 12 s", "validation loss 2.500")
    assert "down" not in before
    assert_mentions(failure, "L1 failed", "start 1", "ValueError: seven", "runs/x/logs/L1.log")
    assert_mentions(after, "running", "41/900", " 12 s", "validation loss 2.500", "L1 down")


@pytest.mark.parametrize("width", [80, 120])
def test_on_a_terminal_the_display_redraws_itself_in_place(width: int, monkeypatch: pytest.MonkeyPatch) -> None:
    main, other = os.openpty()
    fcntl.ioctl(main, termios.TIOCSWINSZ, struct.pack("HHHH", 24, width, 0, 0))
    seen = bytearray()

    def read() -> None:
        while data := _read(main):
            seen.extend(data)

    reader = threading.Thread(target=read)
    reader.start()
    monkeypatch.delenv("COLUMNS", raising=False)
    monkeypatch.delenv("LINES", raising=False)
    monkeypatch.setenv("TERM", "xterm-256color")
    with os.fdopen(other, "w", encoding="utf-8") as terminal:
        monkeypatch.setattr(sys, "stderr", terminal)
        live.watch(Shown([status(), status(), one_down(), status()]))  # type: ignore[arg-type]
    reader.join(GUARD_S)
    os.close(main)
    text = seen.decode()
    assert text.count("\x1b[2K") >= 3 * 11, "what was drawn is wiped before it is drawn anew"
    plain = re.sub(r"\x1b\[[?0-9;]*[A-Za-z]", "", text).replace("\r", "\n")
    assert max(map(len, plain.split("\n"))) <= width
    assert plain.count("L1 failed (start 1): ValueError: seven; runs/x/logs/L1.log") == 1
    assert plain.count("✕ down") == 1


def _read(fd: int) -> bytes:
    try:
        return os.read(fd, 65536)
    except OSError:  # the other end is closed
        return b""


def test_lines_have_the_ages_of_checkpoints_and_each_failure_once(capsys: pytest.CaptureFixture[str]) -> None:
    notice = "checkpoint 4 failed: no room"
    checkpoint = {"number": 3, "age_s": 42.0, "saving": None, "without": [], "failed": notice, "notices": {"9": notice}}
    mirror = {"lag_s": 0.5, "error": "", "checkpoint": 2, "checkpoint_age_s": 81.0}
    run_status = status() | {"began": True, "checkpoint": checkpoint, "mirror": mirror}
    live.watch(Shown([run_status, run_status]))  # type: ignore[arg-type]
    printed_notice, line = capsys.readouterr().err.splitlines()
    (heading,) = (entry.text for entry in live_display.build_heading(run_status) if entry.label == "checkpoint")
    assert printed_notice == notice and heading in line
    assert_mentions(heading, "3: 42 s", "mirrored 2: 81 s")
