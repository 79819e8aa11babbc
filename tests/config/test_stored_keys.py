"""A setting has its documented key everywhere but in files, and its stored key is valid input."""

import copy
import pickle

import pytest

from workbench.config import ConfigError, InnerConfig, ModelConfig, RunConfig, flatten, from_toml, preset, to_toml
from workbench.config.aliases import known_key
from workbench.config.custom_code.capture import capture_function
from workbench.config.custom_code.loading import execute
from workbench.config.given_keys import given_keys
from workbench.config.keys import SETTINGS, value_of
from workbench.config.stored_keys import STORED_KEYS
from workbench.sweeps.planning import plan_sweep
from workbench.sweeps.search_space import trial_at
from workbench.sweeps.training import file_name
from workbench.utils.files import read_toml


@pytest.mark.parametrize(("key", "stored"), STORED_KEYS.items())
def test_only_the_file_has_the_stored_key(key, stored):
    config = preset("llama-150m")
    in_file = read_toml(to_toml(config))
    assert (key in flatten(config), stored in flatten(config)) == (True, False)
    assert (key in in_file, in_file[stored]) == (False, value_of(config, key))
    assert known_key(stored, SETTINGS) == key


def test_constructors_and_files_take_both_spellings():
    stored = RunConfig(snapshot_every=7, inner=InnerConfig(rate=0.01))
    assert RunConfig(checkpoint_every=7, inner=InnerConfig(learning_rate=0.01)) == stored
    assert from_toml("checkpoint_every = 7\n[inner]\nlearning_rate = 0.01\n") == stored
    assert from_toml("snapshot_every = 7\n[inner]\nrate = 0.01\n") == stored
    assert copy.replace(stored, period=24).sync_interval == copy.replace(stored, sync_interval=24).sync_interval == 24
    assert given_keys(stored) == {"checkpoint_every", "inner.learning_rate"}


def test_both_spellings_in_one_call_are_refused():
    with pytest.raises(ConfigError) as refusal:
        RunConfig(checkpoint_every=7, snapshot_every=7)
    assert (refusal.value.code, refusal.value.key) == ("conflict", "checkpoint_every")


def test_the_values_that_a_method_has_replaced_survive_the_file():
    config = RunConfig().set(outer_learning_rate=0.3, checkpoint_every=24).set(method="local_sgd")
    assert read_toml(to_toml(config))["chosen_method.replaced.outer_rate"] == 0.3
    back = from_toml(to_toml(config)).set(method="decoupled")
    assert (back.outer_learning_rate, back.checkpoint_every) == (0.3, 24)


def test_a_group_that_a_stored_part_has_rebuilt_field_by_field_keeps_its_values():
    fields = vars(ModelConfig(seq_len=48)).copy()
    fields["context"] = fields.pop("seq_len")
    rebuilt = ModelConfig.__new__(ModelConfig)
    vars(rebuilt).update(fields)

    assert (rebuilt.seq_len, rebuilt.context) == (48, 48)
    assert copy.replace(rebuilt, layers=3) == ModelConfig(seq_len=48, layers=3)
    assert pickle.loads(pickle.dumps(rebuilt)) == ModelConfig(seq_len=48)


@pytest.mark.parametrize("group", ["", "model", "inner"])
def test_the_text_of_a_part_that_holds_a_configuration_has_stored_names(group):
    config = preset("lab-4").set(outer_learning_rate=0.3).set(method="local_sgd")
    held = getattr(config, group, config)

    def read():
        return held

    source = capture_function(read)
    assert not any(name in source for name in ("sync_interval=", "learning_rate", "seq_len"))
    assert execute("read", source)() == held


def test_the_folders_of_a_sweep_have_stored_keys():
    cell = plan_sweep({"sync_interval": [12, 24]}, seeds=1).cells[0]
    _, (trial,) = trial_at(cell, {"inner.learning_rate": 0.02, "outer_learning_rate": 0.5}, [0])
    assert file_name(trial) == "period-12_inner.rate-0.02_outer_rate-0.5_seed-0"


@pytest.mark.parametrize("key", ["model.custom.width", "model.own.width"])
def test_an_option_of_a_part_that_is_not_set_is_refused(key):
    with pytest.raises(ConfigError) as refusal:
        RunConfig().set({key: 1})
    assert (refusal.value.code, refusal.value.key) == ("unknown_key", "model.custom.width")
