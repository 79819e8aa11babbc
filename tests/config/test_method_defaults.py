"""Values of methods that follow the learners, the clock and other settings, until the user gives them."""

import pytest

import workbench as wb
from workbench.config import ConfigError, RunConfig, flatten, from_toml, load, to_toml
from workbench.config.keys import options_of
from workbench.config.methods import METHODS, method_of, values_for
from workbench.engine.remote.handshake import claims_of
from workbench.run_plan import plan_run
from workbench.sweeps.planning import plan_sweep

BASE = RunConfig(rounds=240)
FOR_2_AND_16 = [
    ("async_local_sgd", "outer.every", 2, 16),
    ("heloco", "correct.rho", 0.5**0.5, 0.25),
    ("heloco", "outer_learning_rate", 0.3, 0.15),
    ("sparseloco", "outer_learning_rate", 1.0, 0.5),
    ("fedbuff", "quorum", 2, 8),
    ("fedasync", "max_staleness", 64, 256),
]


def read(config, key):
    values = flatten(config)
    return (values | options_of("outer", config.outer) | options_of("correct", config.correct))[key]


def stored(config):
    return from_toml(to_toml(config))


@pytest.mark.parametrize(("method", "key", "for_2", "for_16"), FOR_2_AND_16)
def test_a_constant_follows_the_learners_until_it_is_given(method, key, for_2, for_16):
    config = BASE.set(method=method)
    assert [read(config.set(learners=learners), key) for learners in (2, 16)] == pytest.approx([for_2, for_16])
    assert [read(cell.config, key) for cell in plan_sweep({"learners": [16]}, seeds=1, method=method).cells] == [for_16]

    for_4 = read(config, key)
    for given in (config.set({key: for_4}), stored(BASE.set({key: for_4}, method=method))):
        assert read(given.set(learners=16), key) == for_4


@pytest.mark.parametrize("method", METHODS)
def test_the_order_of_method_and_learners_does_not_matter(method):
    wanted = BASE.set(learners=16).set(method=method)
    assert wanted == BASE.set(method=method).set(learners=16) == BASE.set(method=method, learners=16)
    assert wanted == stored(BASE.set(method=method, learners=2)).set(learners=16)
    assert wanted.set(method="decoupled") == BASE.set(learners=16)
    assert method_of(flatten(wanted)) == method
    assert values_for(METHODS[method], learners=4) == METHODS[method].values


def test_another_option_of_a_part_leaves_its_constant_free_and_given_rounds_stay():
    config = load(sets=["method=async_local_sgd", "outer.momentum=0.9", "rounds=50"]).set(learners=16)
    assert (read(config, "outer.every"), read(config, "outer.momentum"), config.rounds) == (16, 0.9, 50)


def test_a_baseline_has_its_ring_in_virtual_time_and_a_star_on_real_processes():
    config = BASE.set(method="diloco")
    real = plan_run(config, "real").config
    assert (plan_run(config, "virtual").config.topology, real.topology) == ("ring", "star")
    assert claims_of(config) == claims_of(real)
    assert plan_run(stored(config.set(topology="ring")), "real").config.topology == "ring"


def test_a_baseline_gives_way_to_a_robust_rule_except_in_what_was_given():
    config = BASE.set(method="diloco")
    robust = config.set(merge="median")
    assert (robust.topology, robust.quorum) == ("star", 3)
    for given in ({"topology": "ring"}, {"quorum": 1}):
        with pytest.raises(ConfigError):
            config.set(given).set(merge="median")


@pytest.mark.parametrize("method", ["decoupled", "data_parallel"])
@pytest.mark.parametrize("key", ["virtual.slow", "virtual.far_s", "inner.batch_sizes"])
def test_an_entry_for_a_learner_that_a_run_never_has_is_refused(key, method):
    config = wb.preset("lab-4").set({key: (1, 1, 1, 1, 3)}).set(method=method)
    for start in (lambda: plan_run(config, "virtual"), plan_sweep({"overlap": [0]}, config=config).check_cells):
        with pytest.raises(ConfigError) as refusal:
            start()
        assert refusal.value.key == key
    plan_run(config.set(learners=5), "virtual")


def test_a_learner_that_a_fault_adds_may_have_an_entry():
    plan = plan_run(BASE.set(virtual_slow=(1, 1, 1, 1, 3)), "virtual", [{"kind": "add", "at_s": 1.0}])
    assert (plan.config.learners, plan.config.virtual.slow) == (4, (1, 1, 1, 1, 3))
