"""A full disk gives one line and exit code 3, whichever library met it."""

import errno
import os
import shutil

import pytest

import workbench as wb
from tests.engine.real_runs import tiny
from workbench.cli.main import main
from workbench.config import to_toml
from workbench.datasets import token_cache
from workbench.training.checkpoints import state_files
from workbench.training.checkpoints.checkpoint_files import list_checkpoints


def test_tokenization(tmp_path, monkeypatch, capsys):
    def full(*arguments):
        raise OSError(errno.ENOSPC, "No space left on device")

    monkeypatch.setattr(token_cache, "_write", full)
    monkeypatch.setenv("XDG_CACHE_HOME", str(tmp_path / "cache"))
    (tmp_path / "corpus.jsonl").write_text('{"text": "a document"}\n' * 5000)
    words = ["train", "--clock", "virtual", "--data", str(tmp_path / "corpus.jsonl"), "--out", str(tmp_path / "run")]
    assert main(words) == 3
    assert len(capsys.readouterr().err.splitlines()) == 1


@pytest.mark.parametrize(("room", "kept"), [(2, [3, 4]), (1, [1])])
def test_the_oldest_checkpoint_makes_room_or_the_last_line_has_the_cause(tmp_path, monkeypatch, capsys, room, kept):
    folder = tmp_path / "run" / "snapshots"
    monkeypatch.setattr(state_files, "has_room", lambda *arguments: len(list_checkpoints(folder)) < room)
    config = tmp_path / "config.toml"
    config.write_text(to_toml(tiny(2, rounds=29, checkpoint_every=6)))
    assert main(["train", "--clock", "virtual", "--config", str(config), "--out", str(folder.parent)]) == 0
    assert list_checkpoints(folder) == kept and not list(folder.glob(".*"))
    last = capsys.readouterr().err.splitlines()[-1]
    assert (os.strerror(errno.ENOSPC) in last and "opt_state" in last) == (room == 1)


def test_an_orbax_export(tmp_path, monkeypatch, capsys):
    wb.train_virtual(tiny(2, rounds=6), tmp_path / "run")
    capsys.readouterr()
    usage = shutil.disk_usage(tmp_path)._replace(free=4096)
    monkeypatch.setattr(shutil, "disk_usage", lambda path: usage)
    assert main(["export", str(tmp_path / "run"), "--format", "orbax", "--out", str(tmp_path / "out")]) == 3
    assert len(capsys.readouterr().err.splitlines()) == 1
    assert [path.name for path in tmp_path.iterdir()] == ["run"]
