"""Last line of a run that has just ended, and a Ctrl-C while it ends."""

import errno
import os
import signal
import threading
import time
from pathlib import Path
from typing import Any
from unittest.mock import Mock

import msgspec
import pytest

from tests.engine.real_runs import tiny
from tests.messages import assert_mentions
from workbench.cli.live import _stop_run
from workbench.config import ConfigError, to_toml
from workbench.engine.launch import Run
from workbench.engine.supervisor.process import _error_message
from workbench.errors import PartFailedWarning
from workbench.tape.run_folder import OUTCOME_FILE, FileLock, RunFolder, create_run_folder, holder
from workbench.utils.interrupts import Terminated


@pytest.fixture
def folder(tmp_path: Path) -> RunFolder:
    return create_run_folder(tmp_path / "run", to_toml(tiny()))


def test_a_supervisor_that_is_about_to_tell_how_it_ended_is_waited_for(folder: RunFolder) -> None:
    lock = FileLock(folder.supervisor_lock, "the run")

    def tell() -> None:
        time.sleep(0.3)
        (folder.path / OUTCOME_FILE).write_bytes(msgspec.json.encode({"code": 0, "line": ""}))
        lock.release()

    telling = threading.Thread(target=tell)
    telling.start()
    assert Run(folder, None).outcome() == (0, "")
    telling.join()


def test_a_supervisor_that_is_gone_is_not_waited_for(folder: RunFolder) -> None:
    code, line = Run(folder, None).outcome()
    assert code == 3
    assert_mentions(line, "supervisor", str(folder.path), str(folder.logs))


def test_a_folder_is_free_again_if_sigterm_came_before_the_supervisor_had_a_handler(folder: RunFolder) -> None:
    supervisor = Mock(poll=lambda: -signal.SIGTERM, wait=lambda timeout: -signal.SIGTERM)
    Run(folder, supervisor).stop()
    assert create_run_folder(folder.path, "# anew").config.read_text() == "# anew"


def test_a_locked_run_folder_is_refused_with_the_holders_pid(folder: RunFolder) -> None:
    with FileLock(folder.supervisor_lock, "the run"):
        assert holder(folder.supervisor_lock) == str(os.getpid())
        with pytest.raises(ConfigError, match=rf"holds a run.*process {os.getpid()} "):
            create_run_folder(folder.path, "")
    assert holder(folder.supervisor_lock) == ""
    assert create_run_folder(folder.path, "# anew").config.read_text() == "# anew", "nothing had begun in it"


def test_a_run_is_stopped_however_often_ctrl_c_is_pressed(folder: RunFolder) -> None:
    class Busy(Run):
        pressed = 2
        given_up = 0
        stopped = False

        def stop(self, timeout_s: float = 0.0) -> None:
            if self.pressed:
                self.pressed -= 1
                raise KeyboardInterrupt
            self.stopped = True

        def give_up(self) -> None:
            self.given_up += 1

    run = Busy(folder, None)
    _stop_run(run)
    assert run.stopped and run.given_up == 2


@pytest.mark.parametrize("is_detached", [False, True])
def test_sigterm_in_wait_stops_a_run_that_would_end_with_the_program(folder: RunFolder, is_detached: bool) -> None:
    class Signalled(Run):
        running = True
        stop = Mock()

        def status(self) -> None:
            signal.raise_signal(signal.SIGTERM)

    supervisor = Mock(stdin=None if is_detached else Mock())
    with pytest.raises(Terminated):
        Signalled(folder, supervisor).wait()
    assert supervisor.terminate.called == Signalled.stop.called == (not is_detached)
    assert signal.getsignal(signal.SIGTERM) is signal.SIG_DFL


def test_waiting_says_once_that_a_rule_fails(folder: RunFolder) -> None:
    class Failing(Run):
        running = True
        merges = 0

        def status(self) -> dict[str, Any]:
            self.merges += 1
            return {"merges": self.merges, "part_errors": [f"mine, line 3: ValueError: {self.merges}"]}

    with pytest.warns(PartFailedWarning, match="^mine, line 3: ValueError: 1") as warned:
        assert Failing(folder, None).wait(rounds=3) == 3
    assert len(warned) == 1


def test_a_full_disk_is_reported_with_its_place() -> None:
    full = OSError(errno.ENOSPC, os.strerror(errno.ENOSPC))
    assert_mentions(_error_message(full, Path("r")), "no room for r:", "disk is full", "free space")
    gone = OSError(errno.EIO, os.strerror(errno.EIO), "r/slots")
    assert _error_message(gone, Path("r")) == f"r/slots: {os.strerror(errno.EIO)}"
