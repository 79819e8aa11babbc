"""Runs that end before their end: a full disk, Ctrl-C, kill -9.  What was recorded is told."""

import errno
import os
import resource
import signal
import sys
import time
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from pathlib import Path
from unittest.mock import Mock

import pytest

from tests.messages import assert_mentions
from workbench.cli.main import main
from workbench.config import ConfigError, RunConfig, to_toml
from workbench.protocol.records import Kind
from workbench.tape import create_run_folder, open_tape, read_journal
from workbench.tape.journal.file import JournalWriter


@contextmanager
def files_up_to(count: int) -> Iterator[None]:
    """Let no file grow beyond so many bytes."""
    soft, hard = resource.getrlimit(resource.RLIMIT_FSIZE)
    with pytest.MonkeyPatch.context() as patch:
        # The limit is for the run's files, and not for the bytecode of a module that is imported meanwhile.
        patch.setattr(sys, "dont_write_bytecode", True)
        resource.setrlimit(resource.RLIMIT_FSIZE, (count, hard))
        try:
            yield
        finally:
            resource.setrlimit(resource.RLIMIT_FSIZE, (soft, hard))


def test_a_full_disk_loses_the_run_and_no_record(
    small_words: list[str], small_run: Path, tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    run = tmp_path / "run"
    capsys.readouterr()
    with files_up_to(200_000):
        assert main(["train", *small_words, "--set", "rounds=100000", "--out", str(run)]) == 3
    _corpus, *lines = [line for line in capsys.readouterr().err.splitlines() if line.startswith("workbench: ")]
    assert len(lines) == 1 and "no room" in lines[0]
    journal = read_journal(run / "journal")
    assert journal.dropped_bytes == 0 and journal.offset == (run / "journal").stat().st_size
    assert any(record.kind == Kind.MERGED for record in journal.records)
    with files_up_to((run / "journal").stat().st_size // 20):  # nor does the reader need room
        assert main(["inspect", str(run)]) == 0
    assert "cut off after" in capsys.readouterr().out
    assert main(["inspect", str(run), "ledger"]) == 0


def test_no_room_for_the_run_folder(
    small_words: list[str], small_run: Path, tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    with files_up_to(0):
        assert main(["train", *small_words, "--out", str(tmp_path / "run")]) == 3
    assert "no room" in capsys.readouterr().err


def test_a_folder_without_hard_links_is_refused_and_left_empty(tmp_path, monkeypatch):
    monkeypatch.setattr(os, "link", Mock(side_effect=OSError(errno.EOPNOTSUPP, "Operation not supported")))
    with pytest.raises(ConfigError) as refusal:
        create_run_folder(tmp_path / "run", to_toml(RunConfig()))
    assert (refusal.value.key, list((tmp_path / "run").iterdir())) == ("out", [])


def when_begun(run: Path, act: Callable[[], None]) -> None:
    """Do something as soon as a run has some merges behind it."""
    until = time.monotonic() + 120
    while not (run / "journal").exists() or (run / "journal").stat().st_size < 60_000:
        assert time.monotonic() < until, "the run has not begun"
        time.sleep(0.02)
    act()


ENDLESS = ("--set", "rounds=1000000", "--set", "learners=2")


@pytest.mark.parametrize("number", [signal.SIGINT, signal.SIGTERM])
def test_ctrl_c_or_sigterm_saves_and_closes_the_tape(number, small_words, tmp_path, capsys):
    run = tmp_path / "run"
    capsys.readouterr()
    with ThreadPoolExecutor(1) as pool:
        pressed = pool.submit(when_begun, run, lambda: os.kill(os.getpid(), number))
        assert main(["train", *small_words, *ENDLESS, "--out", str(run)]) == 130
        pressed.result()
    _corpus, *lines = [line for line in capsys.readouterr().err.splitlines() if line.startswith("workbench: ")]
    assert len(lines) == 1
    assert_mentions(lines[0], "interrupted", f"workbench inspect {run}")
    assert signal.getsignal(signal.SIGINT) is signal.default_int_handler
    assert signal.getsignal(signal.SIGTERM) is signal.SIG_DFL
    assert (run / "snapshots" / "1" / "manifest.json").exists()
    tape = open_tape(run)
    assert tape.wb.closed and tape.wb.reasons(tape.wb.events(Kind.RUN_ENDED)).tolist() == ["interrupted"]
    merges = tape["evals"].dataset["merges"].values.tolist()
    assert (merges[0], merges[-1]) == (0, tape["merges"].dataset.sizes["merge"]), "the last evaluation is of the last"
    assert main(["inspect", str(run), "ledger"]) == 0
    assert main(["replay", str(run)]) == 0
    assert "stopped (interrupted) after" in capsys.readouterr().out


def test_a_run_that_never_began_is_named_by_every_verb_and_its_folder_is_taken_anew(
    tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    run = tmp_path / "the run"
    folder = create_run_folder(run, to_toml(RunConfig()))
    JournalWriter(folder.journal, {"run_id": "a", "config": to_toml(RunConfig())}).close()
    for verb in ("inspect", "replay", "resume"):
        assert main([verb, str(run)]) == 2
        stderr = capsys.readouterr().err
        assert f"workbench train --config '{folder.config}' --out '{run}'" in stderr and stderr.count("\n") == 1
    (run / "notes.txt").write_text("mine")
    with pytest.raises(ConfigError, match="already holds"):
        create_run_folder(run, "")
    (run / "notes.txt").unlink()
    create_run_folder(run, "# anew")
    assert sorted(path.name for path in run.iterdir()) == ["config.toml", "logs", "snapshots"]
