"""The lock of a writer, beside readers that ask whether it is held."""

import fcntl
import os

import pytest

from workbench.tape import run_folder
from workbench.tape.errors import TapeError
from workbench.tape.run_folder import FileLock, held, holder


@pytest.fixture
def path(tmp_path):
    (tmp_path / "journal.lock").touch()
    return tmp_path / "journal.lock"


@pytest.fixture
def reader(path):
    """A reader in the middle of `held`."""
    with path.open() as file:
        fcntl.flock(file, fcntl.LOCK_SH)
        yield file


def test_a_writer_waits_for_a_reader_that_asks_about_the_lock(path, reader, monkeypatch):
    monkeypatch.setattr(run_folder, "sleep", lambda seconds: reader.close())
    with FileLock(path, "the journal"):
        assert reader.closed and holder(path) == str(os.getpid())
    assert not held(path)


def test_a_reader_that_never_lets_go_does_not_hang_a_writer(path, reader, monkeypatch):
    monkeypatch.setattr(run_folder, "READER_LIMIT_S", 0.0)
    with pytest.raises(TapeError):
        FileLock(path, "the journal")


def test_a_second_writer_is_refused_without_a_wait(path, monkeypatch):
    monkeypatch.setattr(run_folder, "sleep", lambda seconds: pytest.fail("it waits"))
    with FileLock(path, "the journal"), pytest.raises(TapeError, match=str(os.getpid())):
        FileLock(path, "the journal")
