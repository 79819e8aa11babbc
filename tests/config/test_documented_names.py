"""Each setting has one documented spelling, which is a key, an argument and an attribute."""

import pytest

from workbench.config import ConfigError, InnerConfig, RunConfig, from_toml, preset
from workbench.config.aliases import documented_key, known_key
from workbench.config.keys import SETTINGS, value_of


def test_each_documented_key_sets_and_reads_its_setting():
    config = preset("llama-150m")
    for key in SETTINGS:
        assert known_key(documented_key(key), SETTINGS) == key
        assert value_of(config, documented_key(key)) == value_of(config, key)
    assert (config.inner.learning_rate, config.sync_interval, config.checkpoint_every_s) == (6e-4, 24, 1800.0)


def test_constructors_and_files_take_both_spellings():
    stored = RunConfig(snapshot_every=7, inner=InnerConfig(rate=0.01))
    assert RunConfig(checkpoint_every=7, inner=InnerConfig(learning_rate=0.01)) == stored
    assert from_toml("checkpoint_every = 7\n[inner]\nlearning_rate = 0.01\n") == stored


def test_both_spellings_in_one_call_are_refused():
    with pytest.raises(ConfigError) as refusal:
        RunConfig(checkpoint_every=7, snapshot_every=7)
    assert (refusal.value.code, refusal.value.key) == ("conflict", "snapshot_every")
