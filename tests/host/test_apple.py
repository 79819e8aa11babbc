"""A Mac's chip, GPU and drive, with stand-ins for its system calls."""

import ctypes
import errno
import fcntl
import os
from types import SimpleNamespace
from unittest.mock import ANY, MagicMock, Mock

import pytest

from workbench.config import RunConfig
from workbench.replay.environment import _compare_script_device
from workbench.training.devices import environment
from workbench.training.script.start_warnings import start_warnings
from workbench.utils.files import sync_to_disk
from workbench_loop.plan import LoopShape

F_FULLFSYNC = 51


def pretend_chip(monkeypatch, name):
    def sysctlbyname(key, buffer, *_):
        buffer.value = {b"machdep.cpu.brand_string": name.encode()}[key]
        return 0

    monkeypatch.setattr(ctypes, "CDLL", lambda _: SimpleNamespace(sysctlbyname=sysctlbyname))


def test_each_chip_has_its_own_cpu_features(monkeypatch, tmp_path):
    monkeypatch.setattr(environment, "Path", lambda _: tmp_path / "no cpuinfo")
    features = []
    for name in ("Apple M1", "Apple M1", "Apple M4"):
        pretend_chip(monkeypatch, name)
        features.append(environment._cpu_features())
    assert features[0] == features[1] != features[2]


@pytest.mark.parametrize(
    ("chip", "device", "differences"),
    [("Apple M1", "mps", 0), ("Apple M1", "cpu", 0), ("Apple M1", "Tesla T4", 1), ("", "mps", 1)],
)
def test_a_replay_finds_mps_only_on_a_mac(monkeypatch, chip, device, differences):
    pretend_chip(monkeypatch, chip)
    assert len(list(_compare_script_device({"device": device}, RunConfig()))) == differences


@pytest.mark.parametrize(("accelerator", "device", "count"), [("cpu", "mps", 1), ("auto", "mps", 0), ("cpu", "cpu", 0)])
def test_a_script_that_takes_mps_against_the_settings_gets_a_warning(accelerator, device, count):
    config = RunConfig().set({"machine.accelerator": accelerator})
    description = MagicMock(device=device, warnings=[], shape=LoopShape())
    assert sum("use_cpu" in line for line in start_warnings(config, description)) == count


@pytest.fixture
def full_sync(monkeypatch):
    monkeypatch.setattr(fcntl, "F_FULLFSYNC", F_FULLFSYNC, raising=False)
    monkeypatch.setattr(fcntl, "fcntl", Mock())
    monkeypatch.setattr(os, "fsync", Mock())
    return fcntl.fcntl


@pytest.mark.parametrize(("error", "plain_syncs"), [(None, 0), (OSError(errno.ENOTSUP, "not supported"), 1)])
def test_a_sync_empties_the_drives_cache_where_it_can(full_sync, tmp_path, error, plain_syncs):
    full_sync.side_effect = error
    sync_to_disk(tmp_path)
    full_sync.assert_called_once_with(ANY, F_FULLFSYNC)
    assert os.fsync.call_count == plain_syncs


def test_a_failure_of_the_drive_is_not_hidden(full_sync, tmp_path):
    full_sync.side_effect = OSError(errno.EIO, "Input/output error")
    with pytest.raises(OSError) as failure:
        sync_to_disk(tmp_path)
    assert failure.value.errno == errno.EIO
