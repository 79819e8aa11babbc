"""``workbench resume`` and ``workbench checkpoint``: a refusal is one line and exit code 2, and changes nothing."""

import os
import re
import shutil
from pathlib import Path
from unittest.mock import Mock

import pytest

import workbench as wb
from tests.messages import assert_mentions
from workbench.cli.main import main
from workbench.config import ConfigError, from_toml
from workbench.tape import open_tape
from workbench.tape.checkpoints.resume_point import move_corpus, resumable
from workbench.virtual.resume import resume_virtual


def refused(capsys: pytest.CaptureFixture[str], *words: str) -> str:
    """The one line that a request is refused with."""
    assert main(list(words)) == 2
    captured = capsys.readouterr()
    assert not captured.out and captured.err.count("\n") == 1
    return captured.err


def test_a_run_that_has_done_all_its_merges_has_nothing_to_go_on_with(
    small_run: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    before = (small_run / "journal").read_bytes()
    assert "all of its 60 merges" in refused(capsys, "resume", str(small_run))
    assert (small_run / "journal").read_bytes() == before


def test_a_checkpoint_that_is_not_there_is_named_with_those_that_are(
    small_run: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    assert "no checkpoint 7" in refused(capsys, "resume", str(small_run), "--checkpoint", "7")
    assert_mentions(refused(capsys, "resume", str(small_run), "--checkpoint", "0"), "allowed:", "from 1")


def test_resume_and_checkpoint_refuse_a_missing_run(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    for verb in ("resume", "checkpoint"):
        assert str(tmp_path / "none") in refused(capsys, verb, str(tmp_path / "none"))


def test_a_run_that_is_over_takes_no_checkpoint(small_run: Path, capsys: pytest.CaptureFixture[str]) -> None:
    assert "is not running" in refused(capsys, "checkpoint", str(small_run))


def test_a_refused_resume_does_not_store_the_place_of_the_corpus(
    small_run: Path, tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    run = Path(shutil.copytree(small_run, tmp_path / "run"))
    before = (run / "config.toml").read_text()
    copy = shutil.copy(from_toml(before).data.path, tmp_path)
    refused(capsys, "resume", str(run), "--data", copy)
    assert (run / "config.toml").read_text() == before
    with pytest.raises(ConfigError):
        wb.resume(run, checkpoint=7, data=copy)
    assert (run / "config.toml").read_text() == before


def test_a_run_is_not_resumed_in_a_folder_without_hard_links(small_words, tmp_path, monkeypatch):
    run = tmp_path / "run"
    assert main(["train", *small_words, "--set", "rounds=40", "--set", "checkpoint_every=20", "--out", str(run)]) == 0
    journal = (run / "journal").read_bytes()
    monkeypatch.setattr(os, "link", Mock(side_effect=PermissionError))
    with pytest.raises(ConfigError) as refusal:
        resume_virtual(run, 1)
    assert (refusal.value.code, refusal.value.key) == ("conflict", "out"), refusal.value
    assert (run / "journal").read_bytes() == journal


def test_a_moved_corpus_is_recognized_by_its_content(
    small_words: list[str], corpus_path: Path, tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    text = Path(shutil.copy(corpus_path, tmp_path))  # other workers read the original meanwhile
    run = tmp_path / "run"
    words = [str(text) if word == str(corpus_path) else word for word in small_words]
    assert main(["train", *words, "--set", "rounds=6", "--out", str(run)]) == 0
    capsys.readouterr()
    other = tmp_path / "other.txt"
    other.write_bytes(text.read_bytes()[1:])
    there = text.rename(tmp_path / "renamed.txt")
    assert "--data PATH" in refused(capsys, "replay", str(run), "--upto", "1")
    assert "data is not" in refused(capsys, "replay", str(run), "--data", str(other))
    assert main(["replay", str(run), "--upto", "1", "--data", str(there)]) == 0
    with pytest.raises(ConfigError, match=rf"{re.escape(str(run))} .*\.txt.*--data PATH"):
        move_corpus(run, other)
    assert resumable(run).config.data.path == str(text)
    move_corpus(run, there)
    assert resumable(run).config.data.path == from_toml(open_tape(run).attrs["config"]).data.path == str(there)
