"""Methods by name among the other sources of a configuration."""

from pathlib import Path

import pytest

from workbench.config import ConfigError, RunConfig, diff, from_toml, load, preset, to_toml
from workbench.config.methods import METHODS
from workbench.config.sources import ConfigSources


def test_a_method_comes_from_python_a_file_or_the_command_line(tmp_path: Path) -> None:
    file = tmp_path / "run.toml"
    file.write_text('preset = "small-8"\nmethod = "diloco"\n', encoding="utf-8")
    wanted = preset("small-8").set(method="diloco")
    assert load(toml=file) == load("small-8", method="diloco") == load("small-8", sets=["method=DiLoCo"]) == wanted
    assert (wanted.quorum, wanted.fragments, wanted.rounds) == (1, 1, 50)
    assert from_toml(to_toml(wanted)) == wanted
    assert from_toml(file.read_text(encoding="utf-8")).learners == 4


def test_explicit_settings_override_the_method() -> None:
    config = load(sets=["method=diloco,merge=rda", "rounds=7"])
    assert (config.merge, config.rounds, config.lead) == ("rda", 7, 0)
    assert ConfigSources(sets=["method=diloco", "merge=rda"]).list_origins()["grace"] == "method diloco"


def test_a_change_of_learners_keeps_the_method() -> None:
    assert RunConfig().set(method="fedbuff").set(learners=8).quorum == 4
    assert RunConfig().set(method="streaming_diloco").set(overlap=3).lead == 3
    joint = RunConfig().set(method="data_parallel").set(learners=8)
    assert (joint.learners, joint.data.streams, joint.inner.batch_size) == (1, 8, 64)


@pytest.mark.parametrize("first", METHODS)
def test_a_method_replaces_another_whole(first: str) -> None:
    base = RunConfig(rounds=240)
    for second in METHODS:
        changed = diff(base.set(method=second), base.set(method=first).set(method=second))
        assert set(changed) <= {"eval_every"}  # a whole number of merges


def test_an_unknown_method_is_refused_with_the_known_ones() -> None:
    with pytest.raises(ConfigError, match="nearest: diloco; allowed: data_parallel") as error:
        load(method="dilocos")
    assert error.value.key == "method"
