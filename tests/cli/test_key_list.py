"""`workbench train --keys`: every key, its value and what is allowed, as a file that --config takes."""

import json
from pathlib import Path

import pytest

from workbench.cli.main import main
from workbench.config import from_toml, preset
from workbench.config.keys import SETTINGS


def test_all_keys_are_reported_and_no_run_begins(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    monkeypatch.chdir(tmp_path)
    assert main(["train", "--preset", "small-8", "--set", "lead=none", "--keys"]) == 0
    stdout = capsys.readouterr().out
    assert from_toml(stdout) == preset("small-8")
    assert sum(" # " in line for line in stdout.splitlines()) == len(SETTINGS)
    assert any(line.split() == ["quorum", "=", "1", "#", "1", "to", "4096"] for line in stdout.splitlines())
    assert not list(tmp_path.iterdir())


def test_each_value_says_where_it_comes_from(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    file = tmp_path / "mine.toml"
    file.write_text("learners = 3\n[inner]\nbatch = 2\n")
    flags = ["--config", str(file), "--preset", "tiny-4", "--seed", "7", "--set", "inner.batch_size=4"]
    assert main(["train", *flags, "--keys", "--json"]) == 0
    settings = json.loads(capsys.readouterr().out)
    origins = {key: row["from"] for key, row in settings.items() if row["from"] != "default"}
    assert origins == {
        "preset": "command line",
        "learners": str(file),
        "rounds": "preset tiny-4",
        "checkpoint_every": "preset tiny-4",
        "seed": "command line",
        "inner.batch_size": "command line",
    }
    assert settings["inner.batch_size"]["value"] == 4 and settings["grace"]["allowed"] == "none, fixed, adaptive, all"
