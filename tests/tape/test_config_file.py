"""A run's config.toml beside the configuration that the tape holds."""

from pathlib import Path

import pytest
import xarray as xr

from tests.messages import assert_mentions
from workbench.config import RunConfig, to_toml
from workbench.tape import config_difference

CONFIG = RunConfig(rounds=20)
TAPE = xr.DataTree(xr.Dataset(attrs={"config": to_toml(CONFIG)}))


@pytest.fixture
def run(tmp_path: Path) -> Path:
    (tmp_path / "journal").touch()
    (tmp_path / "config.toml").write_text(to_toml(CONFIG), encoding="utf-8")
    return tmp_path


def test_the_same_configuration_is_no_difference(run: Path, tmp_path: Path) -> None:
    assert config_difference(run, TAPE) is None
    (run / "config.toml").write_text("# a remark\n" + to_toml(CONFIG), encoding="utf-8")
    assert config_difference(run, TAPE) is None
    (run / "config.toml").unlink()
    assert config_difference(run / "tape", TAPE) is None
    assert config_difference(run, xr.DataTree()) is None


@pytest.mark.parametrize(
    ("text", "parts"),
    [
        (to_toml(RunConfig(rounds=21)).encode(), ["changed", "rounds is 21", "tape 20;"]),
        (to_toml(RunConfig(rounds=21, seed=9)).encode(), ["1 more keys"]),
        (b"rounds = [", ["not a configuration", "TOML"]),
        (b"rounds = -1", ["not a configuration", "rounds = -1"]),
        (b"\xff", ["cannot be read", "UTF-8"]),
        (None, ["is missing"]),
    ],
)
def test_a_changed_config_file_is_reported_in_one_line(run: Path, text: bytes | None, parts: list[str]) -> None:
    (run / "config.toml").unlink()
    if text is not None:
        (run / "config.toml").write_bytes(text)
    difference = config_difference(run, TAPE)
    assert difference is not None
    assert str(run / "config.toml") in difference
    assert_mentions(difference, *parts)
    assert "\n" not in difference
