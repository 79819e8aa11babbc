"""Runs that are still starting, or that ended before anything was recorded: one line, exit code 2, what to do."""

import shutil
from pathlib import Path

import pytest

from tests.messages import assert_mentions
from workbench.cli.main import main
from workbench.tape import JournalWriter, RunFolder
from workbench.tape.journal.file import read_header
from workbench.tape.run_folder import FileLock

VERBS = pytest.mark.parametrize(
    "words", [["inspect"], ["inspect", "ledger"], ["replay", "--json"], ["what-if", "--out", "OUT"]], ids=" ".join
)
STAGES = pytest.mark.parametrize("stage", ["folder", "empty", "torn", "header"])


def run_at(stage: str, small_run: Path, path: Path) -> RunFolder:
    """The folder of a run of which nothing has happened yet."""
    path.mkdir()
    shutil.copy(small_run / "config.toml", path)
    folder = RunFolder(path)
    if stage == "header":
        JournalWriter(folder.journal, read_header(small_run / "journal")).close()
    elif stage != "folder":
        folder.journal.write_bytes((small_run / "journal").read_bytes()[: 30 * (stage == "torn")])
    return folder


def error_of(words: list[str], run: Path, tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> str:
    words = [str(tmp_path / "child") if word == "OUT" else word for word in words]
    assert main([words[0], str(run), *words[1:]]) == 2
    out, err = capsys.readouterr()
    assert out == "" and err.count("\n") == 1
    assert not (tmp_path / "child").exists()
    return err


@STAGES
@VERBS
def test_a_run_that_is_starting(
    stage: str, words: list[str], small_run: Path, tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    folder = run_at(stage, small_run, tmp_path / "run")
    with FileLock(folder.supervisor_lock, "the run"):
        assert_mentions(error_of(words, folder.path, tmp_path, capsys), "is starting", "again")


@pytest.mark.parametrize("stage", ["folder", "empty", "header"])
@VERBS
def test_a_run_that_ended_before_anything_was_recorded(
    stage: str, words: list[str], small_run: Path, tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    folder = run_at(stage, small_run, tmp_path / "run")
    error = error_of(words, folder.path, tmp_path, capsys)
    assert_mentions(error, "ended before", "workbench train --config")
    if stage == "folder":
        (folder.path / "outcome.json").write_text('{"code": 3, "line": "no room"}')
        assert_mentions(error_of(words, folder.path, tmp_path, capsys), "ended before", "exit code 3: no room")
