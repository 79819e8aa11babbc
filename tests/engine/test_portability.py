"""Systems without some calls of Linux, file systems without locks, and a broken installation."""

import errno
import fcntl
import os
import socket

import numpy as np
import pytest

from tests.engine.real_runs import GUARD_S, tiny
from workbench.algorithms.fragment_slots import reserve
from workbench.config import ConfigError
from workbench.engine import control
from workbench.engine.launch import launch
from workbench.engine.run import RunEnded
from workbench.engine.run_files import CONTROL_FILE, ControlAddress, save
from workbench.tape.run_folder import held
from workbench.training.program import compiling


def test_room_is_reserved_without_posix_fallocate(monkeypatch, tmp_path):
    monkeypatch.delattr(os, "posix_fallocate", raising=False)
    reserve(tmp_path / "slots", (1 << 20) + 5, np.array([7], np.uint8))
    assert (tmp_path / "slots").read_bytes() == b"\7" + bytes((1 << 20) + 4)


def test_more_room_than_is_free_is_refused_without_filling_the_disk(monkeypatch, tmp_path):
    monkeypatch.delattr(os, "posix_fallocate", raising=False)
    monkeypatch.setattr(os, "pwrite", lambda *_: pytest.fail("it has begun to write"))
    with pytest.raises(OSError) as refusal:
        reserve(tmp_path / "slots", 1 << 60, np.array([7], np.uint8))
    assert refusal.value.errno == errno.ENOSPC
    assert list(tmp_path.iterdir()) == []


def test_without_locks_nothing_is_held_and_programs_compile(monkeypatch, tmp_path):
    def flock(*_):
        raise OSError(errno.ENOSYS, os.strerror(errno.ENOSYS))

    monkeypatch.setattr(fcntl, "flock", flock)
    monkeypatch.setattr("workbench.training.program.enable_compile_cache", lambda folder: folder)
    with compiling(tmp_path, "program"):
        assert not held(next(tmp_path.glob("*.lock")))
    assert len(list(tmp_path.glob("*.done"))) == 1


def test_a_run_of_another_host_is_named_as_such(tmp_path):
    save(tmp_path / CONTROL_FILE, ControlAddress(str(tmp_path / "socket"), "", 1, "", f"not-{socket.gethostname()}"))
    with pytest.raises(ConfigError, match=f"not-{socket.gethostname()}"):
        control.address_of(tmp_path)


@pytest.mark.usefixtures("real_processes")
def test_an_import_that_fails_is_the_runs_last_line(monkeypatch, tmp_path):
    (tmp_path / "flax.py").write_text("raise ImportError('flax is broken')")
    monkeypatch.setenv("PYTHONPATH", str(tmp_path))
    with launch(tiny(), tmp_path / "run") as run, pytest.raises(RunEnded, match="flax is broken") as ended:
        run.wait(timeout_s=GUARD_S)
    assert ended.value.code == 3
