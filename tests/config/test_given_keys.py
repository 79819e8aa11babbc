"""One record says which keys the user gave."""

import copy
import dataclasses
import pickle
from copy import replace

import numpy as np
import optax
import pytest

from workbench.config import InnerConfig, ModelConfig, RunConfig, UntilConfig, from_toml, load, preset, to_toml
from workbench.config.changes import change_config
from workbench.config.given_keys import given_keys
from workbench.config.idle_settings import idle_in
from workbench.config.methods import METHODS
from workbench.sweeps.planning import plan_sweep

COPIES = {
    "copy": copy.copy,
    "deepcopy": copy.deepcopy,
    "pickle": lambda config: pickle.loads(pickle.dumps(config)),
    "replace": dataclasses.replace,
}


def stored(config):
    return from_toml(to_toml(config))


@pytest.mark.parametrize("duplicate", COPIES.values(), ids=COPIES)
def test_the_record_survives_a_copy(duplicate):
    config = duplicate(preset("lab-4").set(rounds=160, grad_clip=1))  # both are the preset's values
    assert given_keys(config) == {"preset", "rounds", "inner.max_grad_norm"}
    changed = config.set(until_tokens=10**6, optimizer="lion")
    assert (changed.rounds, changed.inner.max_grad_norm) == (160, 1)


@pytest.mark.parametrize(
    ("config", "expected"),
    [
        (RunConfig(), set()),
        (RunConfig(sync_interval=12, until=UntilConfig(tokens=5000)), {"sync_interval", "until.tokens"}),
        (RunConfig(inner=InnerConfig(optimizer="lion", warmup_steps=100)), {"inner.optimizer", "inner.warmup_steps"}),
        (load(model=ModelConfig(width=64)), {"model.width"}),
        (load(merge="trimmed_mean", quorum=3).set({"merge.trim": 0.2}), {"merge", "quorum"}),
        (load(method="muloco", until_tokens=5000), {"until.tokens"}),
        (load(model="vit"), {"model.kind"}),
        (replace(load(seed=0), rounds=7), {"seed", "rounds"}),
        (change_config(RunConfig(), {"quorum": 2}, derived={"rounds": 8}), {"quorum"}),
    ],
    ids=range(9),
)
def test_the_record_has_what_was_typed_and_nothing_that_followed(config, expected):
    assert given_keys(config) == expected


@pytest.mark.parametrize("method", METHODS)
def test_the_values_of_a_stored_configuration_tell_the_same(method):
    config = preset("lab-4").set(seed=3, eval_batches=5).set(method=method)
    assert given_keys(stored(config)) == {"seed", "eval_batches"}


@pytest.mark.parametrize("build", [lambda inner: replace(load(), inner=inner), lambda inner: RunConfig(inner=inner)])
def test_a_norm_that_comes_with_a_group_outlasts_later_changes(build):
    kept = build(replace(load().inner, optimizer="sm3"))
    assert kept.inner.max_grad_norm == kept.set(seed=1).inner.max_grad_norm == 1
    assert build(InnerConfig(max_grad_norm=1)).set(optimizer="sm3").inner.max_grad_norm == 1
    assert build(InnerConfig(optimizer="sm3")).set(optimizer="adamw").inner.max_grad_norm == 1


def test_a_configuration_leaves_the_groups_that_it_is_given_as_they_were():
    inner = InnerConfig(optimizer="lion")
    assert RunConfig(inner=inner).inner.max_grad_norm == RunConfig(inner=inner).inner.max_grad_norm == 0


def test_the_pickle_of_an_earlier_release_has_a_record():
    config = load(rounds=7)
    inner = InnerConfig.__new__(InnerConfig)
    inner.__setstate__({**vars(config.inner), "_is_clip_given": True})
    restored = RunConfig.__new__(RunConfig)
    restored.__setstate__({**vars(config), "inner": inner})
    assert (restored, given_keys(restored), vars(inner)) == (
        config,
        {"rounds", "inner.max_grad_norm"},
        vars(config.inner),
    )


@pytest.mark.parametrize("method", METHODS)
@pytest.mark.parametrize("clock", ["real", "virtual"])
def test_no_note_names_a_setting_of_the_method(method, clock):
    config = load(method=method)
    assert idle_in(config, clock) == idle_in(stored(config), clock) == []


def test_no_note_names_the_batches_of_a_validation_split():
    examples = np.zeros((64, 2), np.float32)
    config = load(data=examples, validation=examples[:16], eval_every=0)
    assert config.eval_batches == 2
    assert idle_in(config, "virtual") == idle_in(stored(config), "virtual") == []
    assert len(idle_in(config.set(eval_batches=1), "virtual")) == 1


def test_no_note_names_the_warmup_that_a_sweep_fitted():
    shared = {"seeds": 1, "total_steps": 48, "optimizer": optax.adamw(3e-3)}
    assert plan_sweep({"quorum": [1, 2]}, **shared).list_warnings() == []
    assert len(plan_sweep({"quorum": [1, 2]}, warmup_steps=3, **shared).list_warnings()) == 1
