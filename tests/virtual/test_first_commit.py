"""A virtual run has only its journal until the first commit. Whatever happens by then, nothing is lost or left over."""

import itertools
import shutil
import signal
import subprocess
import sys
from types import SimpleNamespace

import pytest

import workbench as wb
from tests.engine.real_runs import of_kind, records_of, tiny
from workbench.dashboard.start import run_list
from workbench.protocol.records import Kind
from workbench.tape import StorageFull
from workbench.tape.run_folder import remove_run
from workbench.tape.store import repository
from workbench.virtual import tape_writer

ROUNDS = 24
CONFIG = tiny(2, rounds=ROUNDS)
ENDED_AT_MERGE = 4

KILLED_RUN = """
import os, signal, sys
import pytest
from tests.virtual.test_first_commit import train_until
moment, run = sys.argv[1:]
train_until(moment, lambda: os.kill(os.getpid(), signal.SIGKILL), run, pytest.MonkeyPatch())
"""


class Lost(Exception):
    """An error that the run does not expect."""


def lose():
    raise Lost


def interrupt():
    """Press Ctrl-C twice, since the first only asks the run to stop."""
    signal.raise_signal(signal.SIGINT)
    signal.raise_signal(signal.SIGINT)


def stop_clock(patch):
    """Let the tape's writer see a wall clock that moves only when the test sets ``now_s``."""
    clock = SimpleNamespace(now_s=0.0)
    patch.setattr(tape_writer, "time", SimpleNamespace(monotonic=lambda: clock.now_s))
    return clock


def train_until(moment, end, run, patch):
    """Train, and call ``end`` once: ``before`` the first commit, ``while`` it is written, or ``after`` its rename."""
    clock = stop_clock(patch)

    def progress(now):
        if now.merges >= ENDED_AT_MERGE:
            clock.now_s = 1000.0
            if moment == "before":
                end()

    # The first commit writes metadata and then chunks, and opens its draft and then the tape.
    name = "_write_items" if moment == "while" else "open_repository"
    original = getattr(repository, name)
    calls = itertools.count(1)

    def end_at_second_call(*arguments, **keywords):
        if next(calls) == 2 and moment != "before":
            end()
        return original(*arguments, **keywords)

    patch.setattr(repository, name, end_at_second_call)
    wb.train_virtual(CONFIG, run, progress=progress)


def list_tapes(run):
    return sorted(path.name for path in run.glob("tape*") if path.is_dir())


def assert_recovers(run, state):
    """Assert that a run is listed, deleted, opened, resumed and replayed, each as the first thing done to it."""
    records = records_of(run)
    merges = len(of_kind(records, Kind.MERGED))
    assert ENDED_AT_MERGE <= merges < ROUNDS
    listed, deleted, opened = (shutil.copytree(run, run.with_name(name)) for name in ("listed", "deleted", "opened"))

    summary = run_list.summary(listed)
    assert (summary.state, summary.merges) == (state, merges)

    remove_run(deleted)
    assert not deleted.exists()

    assert wb.open_tape(opened).wb.records() == records
    assert list_tapes(opened) == ["tape"]

    resumed = wb.resume(run)
    assert resumed.merges == ROUNDS
    assert resumed.tape.wb.records()[: len(records)] == records
    assert wb.replay(resumed).verify().bit_exact
    assert list_tapes(run) == ["tape"]


@pytest.mark.usefixtures("real_processes")
def test_a_killed_run_recovers(tmp_path):
    run = tmp_path / "run"
    assert subprocess.run([sys.executable, "-c", KILLED_RUN, "while", run]).returncode == -signal.SIGKILL
    assert [name.partition("-")[0] for name in list_tapes(run)] == ["tape.new"]
    assert_recovers(run, "✕ lost")


@pytest.mark.parametrize(("moment", "tapes"), [("while", []), ("after", ["tape"])])
def test_a_run_that_raises_recovers(moment, tapes, tmp_path):
    run = tmp_path / "run"
    with pytest.MonkeyPatch.context() as patch, pytest.raises(Lost):
        train_until(moment, lose, run, patch)
    assert list_tapes(run) == tapes
    assert_recovers(run, "✕ lost")


@pytest.mark.parametrize("moment", ["before", "after"])
def test_an_interrupted_run_closes_its_tape(moment, tmp_path):
    run = tmp_path / "run"
    with pytest.MonkeyPatch.context() as patch, pytest.raises(KeyboardInterrupt):
        train_until(moment, interrupt, run, patch)
    assert list_tapes(run) == ["tape"]
    assert wb.open_tape(run / "tape").attrs["closed"]
    assert_recovers(run, "■ stopped")


def test_a_first_commit_is_tried_again_when_there_is_room(tmp_path, monkeypatch):
    def fill_disk():
        raise StorageFull

    monkeypatch.setattr("workbench.virtual.event_loop.make_room_for_journal", lambda *_: True)
    run = tmp_path / "run"
    train_until("while", fill_disk, run, monkeypatch)
    assert list_tapes(run) == ["tape"]
    assert wb.open_tape(run / "tape").wb.records() == records_of(run)


def test_readers_see_the_journal_until_the_first_commit(tmp_path, monkeypatch):
    stop_clock(monkeypatch)
    run = tmp_path / "run"
    tapes = []

    def look_once(now):
        if now.merges < ENDED_AT_MERGE or tapes:
            return
        tapes.append((wb.open_tape(run), records_of(run)))
        summary = run_list.summary(run)
        assert (summary.state, summary.merges) == (run_list.RUNNING, now.merges)
        assert wb.open_runs([run])["outcome"].item() == "running"
        assert not list_tapes(run)

    wb.train_virtual(CONFIG, run, progress=look_once)
    ((tape, records),) = tapes
    assert tape.wb.records() == records
    assert not tape.attrs["closed"] and tape.attrs["torn_bytes"] == 0
    assert run_list.summary(run).state == run_list.FINISHED


def test_commits_are_ten_seconds_apart_and_none_is_empty(tmp_path, monkeypatch):
    clock = stop_clock(monkeypatch)
    commit = repository.commit
    commit_times_s = []

    def note_commit(*arguments):
        commit_times_s.append(clock.now_s)
        commit(*arguments)

    def pass_time(now):
        clock.now_s += 5.0

    monkeypatch.setattr("workbench.virtual.event_loop.EVENTS_PER_CHECK", 100)
    monkeypatch.setattr("workbench.tape.recorder.SHARE_MAX", 1e9)  # a slow machine would lengthen the interval
    monkeypatch.setattr(repository, "commit", note_commit)
    wb.train_virtual(CONFIG, tmp_path / "run", progress=pass_time)
    *while_training_s, closing_s = commit_times_s
    assert while_training_s[:2] == [10.0, 20.0]
    assert while_training_s == [10.0 * number for number in range(1, len(commit_times_s))]
    assert closing_s == clock.now_s
