"""A setting is one declaration: everything that is said about it, and everything that takes it, comes from there."""

import os
import shutil
import subprocess
import sys
from pathlib import Path

import pytest

from workbench.config import RunConfig, flatten, from_toml
from workbench.config.keys import CHOICES, SETTINGS
from workbench.utils.files import write_toml

ROOT = Path(__file__).parents[2]
LINE = """
    patience: float = setting(
        1.5, "patience of the syncer [s]", low=0, high=9, live="policy", what_if="schedule", acts_with=("grace", "all")
    )
"""
TRIES = """
import sys
from workbench.cli.main import main
from workbench.config import ConfigError, RunConfig, from_toml, to_toml
from workbench.config.idle_settings import idle_in
from workbench.protocol.settings import LIVE_KEYS, fixed_settings_of, settings_book_of
from workbench.replay.what_if.changes import resolve_changes

config = RunConfig(patience=2.5)
assert from_toml(to_toml(config)) == config
assert idle_in(config, "real") == ["patience has no effect with grace = adaptive"]
try:
    RunConfig(patience=10)
except ConfigError as error:
    assert str(error) == "patience = 10 is out of range; allowed: 0 to 9", error
book = settings_book_of(config)
assert "patience" in LIVE_KEYS and book.policy.patience == 2.5
book.apply({"patience": 3}, fixed_settings_of(config))
assert book.in_force()["patience"] == 3.0
assert resolve_changes(config, {"patience": 1.0}).kind == "schedule"
sys.exit(main(["train", "--set", "patience=4", "--keys"]))
"""


@pytest.mark.usefixtures("real_processes")
def test_a_new_setting_is_one_declaration(tmp_path: Path) -> None:
    shutil.copytree(ROOT / "workbench", tmp_path / "workbench", ignore=shutil.ignore_patterns("__pycache__"))
    schema = tmp_path / "workbench/config/schema.py"
    text = schema.read_text()
    schema.write_text(text.replace("\n    seed: int", f"{LINE}    seed: int", 1))
    environment = {**os.environ, "PYTHONPATH": str(tmp_path), "PYTHONDONTWRITEBYTECODE": "1"}
    done = subprocess.run(
        [sys.executable, "-c", TRIES], cwd=tmp_path, env=environment, capture_output=True, text=True, check=False
    )
    assert done.returncode == 0, done.stderr
    (line,) = [line for line in done.stdout.splitlines() if line.startswith("patience")]
    assert line.split("#") == ["patience = 4.0                     ", " 0 to 9; from command line"]


def test_every_setting_says_what_it_is() -> None:
    for key, setting in SETTINGS.items():
        assert setting.help and not setting.help.endswith("."), key
        assert not setting.acts_with or setting.acts_with[0] in SETTINGS, key
        if setting.acts_with:
            other, *values = setting.acts_with
            assert set(values) <= {*CHOICES.get(other, [""]), *([None] if SETTINGS[other].optional else [])}, key


@pytest.mark.parametrize(
    ("values", "earlier"),
    [
        ({}, {"model.numerics": 1, "max_staleness": 0, "early_pull": False}),
        ({}, {"early_pull": True}),  # max_staleness, which is as old, is there
        ({"inner.batch_size": 6}, {"eval_batch": 6, "data.holdout": "files", "data.files": "all"}),
        ({}, {"data.revision": 2, "data.format": "auto", "inner.grad_reduction": "step"}),
        ({"inner.mesh": "data=2"}, {"inner.grad_reduction": "micro_batch"}),
        (
            {"data.source": "path", "data.path": "texts"},
            {"data.revision": 1, "data.format": "raw", "data.sampling": "random"},
        ),
    ],
)
def test_a_key_that_a_stored_configuration_lacks_has_its_value_of_that_time(values, earlier) -> None:
    stored = {key: value for key, value in (flatten(RunConfig()) | values).items() if key not in earlier}
    assert flatten(from_toml(write_toml(stored))) == stored | earlier


def test_a_few_lines_are_no_stored_configuration() -> None:
    assert from_toml("eval_batches = 3") == RunConfig(eval_batches=3)
