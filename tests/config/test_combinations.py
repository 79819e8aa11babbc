"""Settings that a topology, a trigger or a work policy refuses, at launch and live."""

import numpy as np
import pytest

from workbench.algorithms.part_loading import load_parts
from workbench.config import ConfigError, RunConfig, flatten, from_toml, to_toml
from workbench.config.keys import parse
from workbench.config.methods import COORDINATION, METHODS, method_of
from workbench.protocol.settings import fixed_settings_of, settings_book_of


def batches(seed, learner, n):
    return np.zeros((2, 3), np.int32)


CONFLICTS = [
    ("noloco", {"merge": "rda"}, "merge"),
    ("noloco", {"codec": "int8"}, "codec"),
    ("noloco", {"lead": None}, "max_staleness"),
    ("noloco", {"outer_momentum": 0.9}, "topology"),
    ("noloco", {"outer_learning_rate": 1.9}, "topology"),
    ("factored_gossip", {"weights": "tokens2_per_step"}, "weights"),
    ("factored_gossip", {"correct": "mixing"}, "correct"),
    ("ravnest", {"merge": "rda"}, "merge"),
    ("salf", {"merge": "mean"}, "merge"),
    ("adloco", {"global_batch": 64}, "global_batch"),
]
AT_LAUNCH = [
    ("noloco", {"update_codec": "int4"}, "update_codec"),
    ("sparseloco", {"update_codec": "bf16"}, "update_codec"),
    ("decoupled", {"topology": "pairs"}, "max_staleness"),
    ("elastic_data_parallel", {"topology": "pairs", "weights": "uniform"}, "inner.payload"),
    ("elastic_data_parallel", {"trigger": "variance"}, "inner.payload"),
    ("fedbuff", {"trigger": "variance"}, "pace"),
    ("diloco", {"work": "deadline", "merge": "layerwise"}, "sync_interval"),
    ("local_adam", {"work": "deadline", "merge": "layerwise", "lead": None}, "lead"),
    ("diloco", {"work": "norm_test"}, "topology"),
    ("adel_fl", {"data.custom": batches}, "data.custom"),
]


@pytest.mark.parametrize(("method", "settings", "key"), CONFLICTS + AT_LAUNCH)
def test_a_conflict_is_refused_by_its_key(method, settings, key):
    with pytest.raises(ConfigError) as refusal:
        RunConfig().set(method=method).set(settings)
    assert (refusal.value.code, refusal.value.key) == ("conflict", key)


@pytest.mark.parametrize(("method", "settings", "key"), CONFLICTS)
def test_live_change_to_an_invalid_combination_is_refused(method, settings, key):
    config = RunConfig().set(method=method)
    book = settings_book_of(config)
    with pytest.raises(ConfigError) as refusal:
        book.apply(settings, fixed_settings_of(config))
    assert (refusal.value.key, book.revision) == (key, 0)


def test_quotes_around_a_typed_option_are_not_part_of_it():
    assert [parse("work.devices", text) for text in ('"1,0.5:2 1,1"', "'1'")] == ["1,0.5:2 1,1", "1"]


def test_unstable_noloco_can_be_asked_for():
    assert RunConfig().set({"method": "noloco", "outer_momentum": 0.9, "topology.allow_unstable": True})


def to_the_first(ctx):
    return np.eye(len(ctx.learners))[[0] * len(ctx.learners)]


def negative(ctx):
    return 2 * np.eye(len(ctx.learners)) - 1 / len(ctx.learners)


def only_for_four(ctx):
    return np.full((4, 4), 0.25)


def empty_batches(ctx):
    return [assignment._replace(batch=0) for assignment in ctx.assignments]


def deadline_without_layers(ctx):
    return [assignment._replace(deadline_s=1.0) for assignment in ctx.assignments]


def long_summary():
    return (lambda drift, ctx: np.zeros(5000)), (lambda summaries: True)


def no_answer():
    return (lambda drift, ctx: 1.0), (lambda summaries: None)


@pytest.mark.parametrize(
    ("method", "settings"),
    [
        *(("factored_gossip", {"topology": function}) for function in (to_the_first, negative, only_for_four)),
        ("factored_gossip", {"topology.gradients_group": -2}),
        *(("diloco", {"work": function}) for function in (empty_batches, deadline_without_layers)),
        *(("fda", {"trigger": function}) for function in (long_summary, no_answer)),
        ("fda", {"trigger.estimator": "exact"}),
        ("fda", {"trigger.estimator": "sketch", "trigger.width": 0}),
        *(("collapipe", {"work.devices": devices}) for devices in ("1:1", "1,1 1:0,2:1", "fast", "0,1", "", "nan")),
        ("adloco", {"work.eta": 0.0}),
        ("salf", {"work.seconds": -1.0}),
        ("salf", {"merge.correction": "other"}),
    ],
)
def test_a_part_that_cannot_work_is_refused_before_training(method, settings):
    with pytest.raises(ConfigError) as refusal:
        load_parts(flatten(RunConfig().set(method=method).set(settings)))
    assert refusal.value.key == next(iter(settings)).partition(".")[0]


@pytest.mark.parametrize("method", METHODS)
def test_a_method_is_recognised_and_leaves_nothing_behind(method):
    config = RunConfig().set(method=method)
    load_parts(flatten(config))
    assert method_of(flatten(from_toml(to_toml(config)))) == method
    after = flatten(config.set(outer_learning_rate=0.6).set(method="decoupled"))
    assert {key: after[key] for key in (*COORDINATION, "eligibility")} == {**COORDINATION, "eligibility": "fresh"}
