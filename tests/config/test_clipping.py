"""Only a built-in optimiser is clipped unasked, however a configuration is built."""

import copy
import pickle
from copy import replace

import optax
import pytest

from workbench.config import InnerConfig, RunConfig, from_toml, load, to_toml
from workbench.config.continuation import restoring_flags
from workbench.config.differences import diff, starting_point
from workbench.config.typed_settings import parse_sets
from workbench.dashboard.new import experiment
from workbench.sweeps.planning import plan_sweep

OPTIMIZER = "inner.optimizer"
NORM = "inner.max_grad_norm"


def momentum(learning_rate):
    return optax.sgd(learning_rate, momentum=0.9)


def norm_of(config):
    return config.inner.max_grad_norm


@pytest.mark.parametrize(
    "optimizer", [optax.sgd(0.1), momentum, optax.sgd, "lion"], ids=["finished", "function", "factory", "name"]
)
def test_an_optimiser_of_optax_is_clipped_only_on_request(optimizer):
    chosen = {OPTIMIZER: optimizer}
    unasked = [load(**chosen), RunConfig().set(chosen), RunConfig(inner=InnerConfig(optimizer=optimizer))]
    unasked += [load(inner=InnerConfig(optimizer=optimizer)), load().set(inner=InnerConfig(optimizer=optimizer))]
    asked = [
        load(**chosen, grad_clip=1),
        load(**chosen).set({NORM: 1}),
        load(grad_clip=1).set(chosen),
        load(sets=[f"{NORM}=1"]).set(learners=2).set(method="diloco").set(chosen),
        RunConfig(inner=InnerConfig(optimizer=optimizer, max_grad_norm=1)),
        RunConfig(inner=InnerConfig(max_grad_norm=1)).set(chosen),
        load(inner=InnerConfig(optimizer=optimizer, max_grad_norm=1)),
    ]
    assert [norm_of(config) for config in unasked] == [0] * len(unasked)
    assert [norm_of(config) for config in asked] == [1] * len(asked)


def test_a_built_in_optimiser_gets_its_clipping_back():
    custom = load(optimizer=momentum)
    assert custom.set(optimizer="adamw") == load()
    assert norm_of(custom.set(method="muloco")) == norm_of(custom.set(method="demo")) == 1
    assert norm_of(custom.set(method="muloco").set(method="diloco")) == 0
    assert norm_of(custom.set({NORM: 0}).set(optimizer="adamw")) == 0


def test_a_choice_outlasts_copies():
    asked = load(grad_clip=1)
    copies = [pickle.loads(pickle.dumps(asked)), copy.deepcopy(asked), replace(asked, seed=1)]
    assert [norm_of(config.set(optimizer="lion")) for config in copies] == [1, 1, 1]
    unasked = replace(load(), inner=replace(load().inner, batch_size=2))
    assert norm_of(unasked.set(optimizer="lion")) == 0


@pytest.mark.parametrize(
    ("text", "sets", "expected"),
    [
        ("", ["optimizer=lion"], 0),
        ("", [f"{NORM}=1", "optimizer=lion"], 1),
        ('inner.optimizer = "lion"', [], 0),
        (f"{NORM} = 1.0", ["optimizer=lion"], 1),
        (f'method = "diloco"\n{NORM} = 1.0', ["optimizer=lion", "method=local_sgd"], 1),
        (to_toml(load()), ["optimizer=lion"], 0),
        (to_toml(load(optimizer="lion")), ["optimizer=adamw"], 1),
        (to_toml(load(optimizer="lion", grad_clip=1)), ["optimizer=adam"], 1),
    ],
    ids=range(8),
)
def test_files_and_flags(text, sets, expected, tmp_path):
    (tmp_path / "config.toml").write_text(text)
    assert norm_of(load(toml=tmp_path / "config.toml", sets=sets)) == expected
    assert norm_of(from_toml(text).set(parse_sets(sets))) == expected


def test_a_run_that_was_stored_with_clipping_keeps_it():
    text = to_toml(load(optimizer="lion")).replace("\nclip = 0.0\n", "\nclip = 1.0\n")
    stored = from_toml(text)
    assert to_toml(stored) == text
    assert norm_of(stored) == norm_of(stored.set(merge="mean")) == norm_of(stored.set(method="data_parallel")) == 1
    assert diff(starting_point(stored), stored)["inner.max_grad_norm"] == (0, 1)


@pytest.mark.parametrize(("fixed", "expected"), [({}, [1, 1]), ({NORM: 0}, [0, 0])])
def test_a_sweep_and_the_form_clip_all_optimisers_alike(fixed, expected):
    cells = plan_sweep({OPTIMIZER: ["adamw", "lion"]}, seeds=1, **fixed).cells
    assert [norm_of(cell.config) for cell in cells] == expected
    form = experiment.Experiment(load(**fixed), varied={OPTIMIZER: ["adamw", "lion"]})
    assert [norm_of(config) for config in form.configs()] == expected


@pytest.mark.parametrize(
    ("swept", "fixed", "norms"),
    [
        ({"method": ["diloco", "muloco"]}, {OPTIMIZER: "lion"}, [1, 1]),
        ({"method": ["diloco", "muloco", "demo"]}, {}, [1, 1, 1]),
        ({OPTIMIZER: ["adam", "lion"]}, {}, [0, 0]),
        ({NORM: [0, 1]}, {}, [0, 1]),
    ],
)
def test_a_sweep_changes_only_defaults_that_differ(swept, fixed, norms):
    assert [norm_of(cell.config) for cell in plan_sweep(swept, seeds=1, **fixed).cells] == norms


def test_the_form_says_that_its_field_is_replaced_and_takes_a_typed_number():
    texts = experiment.form_of(load())[1] | {OPTIMIZER: "lion"}
    unasked, _ = experiment.read(texts, load())
    assert norm_of(unasked.config) == 0 and "inner.max_grad_norm" in unasked.overridden(texts)
    texts["inner.max_grad_norm"] = "1" if texts["inner.max_grad_norm"] == "1.0" else "1.0"
    asked, _ = experiment.read(texts, load())
    assert asked.changed["inner.max_grad_norm"] == 1 and "inner.max_grad_norm" not in asked.overridden(texts)


@pytest.mark.parametrize("asked", [{}, {NORM: 1}, {NORM: 2}])
def test_the_flags_that_continue_a_run_give_its_clipping(asked):
    parent = from_toml(to_toml(load(optimizer="lion", **asked)))
    assert load(sets=restoring_flags(load(), parent)[1::2]).inner == parent.inner
