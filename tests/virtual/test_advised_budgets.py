"""A budget that a refusal advises gives a merge."""

import random
import re

import pytest

from workbench.config import ConfigError, load
from workbench.config.length.budgets import check_length
from workbench.config.length.conversions import step_tokens
from workbench.config.methods import METHODS
from workbench.virtual.backend import SymbolicBackend
from workbench.virtual.first_merge import check_virtual_time_budget, check_virtual_token_budget
from workbench.virtual.world import World

PARAM_COUNT = 48_000
FAR = {"learners": 2, "virtual.far_s": (0.5, 0.5)}
SINGLE_CAUSES = [
    FAR,
    {**FAR, "method": "diloco"},
    {"virtual.delay_s": 0.0, "virtual.step_model": "fixed"},
    {"method": "collapipe", "virtual.jitter": 0.0},
    {"virtual.delay_s": 0.3, "virtual.delay_jitter": 1.0},
    {"virtual.bandwidth": 1e5, "virtual.step_model": "heavy", "virtual.jitter": 1.0},
    {"virtual.packet_loss": 0.2, "method": "local_sgd"},
    {"learners": 2, "virtual.far_s": (1.5, 1.5)},
    {"learners": 2, "virtual.far_s": (0.0, 3.0), "method": "diloco"},
    {"virtual.bandwidth": 3e4},
    {"virtual.bandwidth": 1e4, "fragments": 1},
]


def draw_config(seed):
    """Return a run of any method on a random network."""
    rng = random.Random(seed)
    learners = rng.choice([1, 2, 4, 7])
    choices = {
        "virtual.far_s": [[rng.choice([0, 0.05, 0.5, 2]) for _ in range(learners)], [0.5] * learners],
        "virtual.slow": [[rng.choice([0.3, 1, 3, 10]) for _ in range(learners)]],
        "virtual.delay_s": [0, 0.02, 0.3],
        "virtual.delay_jitter": [0.3, 1],
        "virtual.step_s": [0.01, 1],
        "virtual.step_model": ["fixed", "heavy"],
        "virtual.jitter": [0, 0.5, 1],
        "virtual.bandwidth": [3e4, 1e5, 1e6, 1e7],
        "virtual.syncer_bandwidth": [1e6, 1e7],
        "virtual.merge_s": [0.3],
        "virtual.packet_loss": [0.02, 0.2],
        "quorum": range(1, learners + 1),
        "grace": ["fixed", "all", "adaptive"],
        "lead": [None, 0, 2],
    }
    while True:
        settings = {key: rng.choice(values) for key, values in choices.items() if rng.random() < 0.3}
        method = rng.choice(["decoupled", rng.choice(sorted(METHODS))])
        try:
            return load(method=method, learners=learners, seed=seed, eval_every=0, **settings)
        except ConfigError:  # the method does not allow these settings
            continue


def check_budget(config):
    check_length(config)
    check_virtual_time_budget(config, PARAM_COUNT)
    check_virtual_token_budget(config, step_tokens(config), PARAM_COUNT)


def follow_advice(config):
    """Return the run with the budget that its refusal advises; that one is not refused."""
    with pytest.raises(ConfigError) as refusal:
        check_budget(config)
    name, number = re.search(r"until[. ](tokens|seconds)=([\d.]+)", str(refusal.value)).groups()
    advised = config.ending_at(**{name: float(number)})
    if limit := re.search(r"heartbeat_limit_s=(\d+)", str(refusal.value)):
        advised = advised.set(heartbeat_limit_s=limit[1])
    check_budget(advised)
    return advised


def has_merge(config):
    learner_tokens = step_tokens(config) // config.learners
    backend = SymbolicBackend(config.fragments, learner_tokens, fragment_bytes=4 * PARAM_COUNT // config.fragments)
    world = World(config, backend)
    world.run(until_ns=1000 * 10**9, until=lambda world: world.syncer.machine.state.merges > 0)
    return world.syncer.machine.state.merges > 0


@pytest.mark.parametrize("budget", [{"tokens": 1}, {"seconds": 1e-6}])
def test_the_advised_budget_gives_a_merge(budget):
    configs = [load(eval_every=0, **settings) for settings in SINGLE_CAUSES]
    configs += [draw_config(seed) for seed in range(25)]
    assert [config for config in configs if not has_merge(follow_advice(config.ending_at(**budget)))] == []


def test_the_time_that_suffices_for_near_learners_gives_far_ones_no_merge():
    near_s = follow_advice(load(learners=2, eval_every=0).ending_at(seconds=1e-6)).until.seconds
    assert not has_merge(load(eval_every=0, **FAR).ending_at(seconds=near_s))
    one_is_near = load(learners=2, eval_every=0, virtual_far_s=(0.0, 0.5)).ending_at(seconds=near_s)
    check_budget(one_is_near)
    assert has_merge(one_is_near)


def test_the_advised_tokens_allow_for_the_short_steps_of_a_trace(tmp_path):
    (tmp_path / "trace").write_text("0.01\n0.02\n")
    virtual = {"step_model": "trace", "trace": str(tmp_path / "trace"), "bandwidth": 1e6}
    assert has_merge(follow_advice(load(eval_every=0, virtual=virtual).ending_at(tokens=1)))


@pytest.mark.parametrize(
    "settings",
    [
        {"inner.schedule_by": "tokens", "until.seconds": 60},
        {"inner.schedule_by": "tokens", "rounds": None},
        {"inner.schedule_by": "tokens", "rounds": 1},
        {"pace": "any_step", "rounds": 1},
    ],
)
def test_tokens_that_are_advised_in_place_of_another_length_are_of_a_usual_size(settings):
    advised = follow_advice(load(eval_every=0, **settings))
    assert advised.until.tokens <= 600 * step_tokens(advised)
    assert has_merge(advised)
