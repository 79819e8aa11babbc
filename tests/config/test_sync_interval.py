"""A real data-parallel process merges rarely, and still makes the same steps."""

import pytest

from tests.virtual.worlds import SECOND, of_kind, world_of
from workbench.cli.main import main
from workbench.config import ConfigError, RunConfig, flatten
from workbench.config.given_keys import with_adapting
from workbench.config.length import NO_LIMIT
from workbench.config.length.conversions import horizon_of, step_tokens
from workbench.config.methods import method_of
from workbench.config.sync_interval import with_rare_hand_overs
from workbench.protocol.records import Kind
from workbench.virtual.backend import SymbolicBackend

JOINT = RunConfig().set(method="data_parallel")
TOKENS = step_tokens(JOINT)


def last_steps(config):
    """Return the last step that was made, and the last that was merged."""
    world = world_of(config, arithmetic=SymbolicBackend(1, TOKENS))
    world.run(until_ns=100 * SECOND)
    assert world.finished in ("rounds", "tokens")
    return of_kind(world, Kind.STEP_ENDED)[-1].step, of_kind(world, Kind.MERGED)[-1].round


@pytest.mark.parametrize(
    ("config", "sync_interval"),
    [
        (JOINT.set(rounds=40), 10),
        (JOINT.set(rounds=41), 10),
        (JOINT.set(rounds=7), 7),
        (JOINT.set(rounds=53, eval_every=0), 50),
        (JOINT.set(rounds=23, checkpoint_every=4), 4),
        (JOINT.ending_at(tokens=40 * TOKENS), 10),
        (JOINT.ending_at(tokens=40 * TOKENS + 1), 10),
        (JOINT.ending_at(tokens=90 * TOKENS).set(rounds=30), 10),
        (JOINT.ending_at(tokens=33 * TOKENS).set(rounds=90), 10),
    ],
)
def test_steps_schedule_and_method_stay_the_same(config, sync_interval):
    rare, note = with_rare_hand_overs(with_adapting(config, ["sync_interval"]))
    assert note
    assert rare.sync_interval == sync_interval
    if config.until.tokens:
        assert (rare.inner.decay_steps, rare.until) == (0, config.until)
    if config.rounds != NO_LIMIT:
        assert horizon_of(rare) == horizon_of(config)
    made, merged = last_steps(rare)
    made_before, merged_before = last_steps(config)
    assert merged >= merged_before, "a last round has the number of the next hand-over"
    assert config.until.tokens or merged == merged_before
    assert made - made_before in (0, 1), "it does not wait, so a step is under way when the budget is spent"
    assert method_of(flatten(rare)) == "data_parallel"


@pytest.mark.parametrize(
    "config",
    [
        JOINT.set(rounds=200),
        JOINT.set(sync_interval=1),
        JOINT.set(eval_every=50),
        with_adapting(JOINT.ending_at(tokens=90 * TOKENS).set(rounds=33), ["sync_interval"]),
        JOINT.set(codec="int8"),
        JOINT.set(outer_learning_rate=0.5),
        RunConfig().set(method="elastic_data_parallel"),
    ],
)
def test_a_run_that_counts_on_each_merge_keeps_them(config):
    assert with_rare_hand_overs(config) == (config, "")


def test_a_change_of_the_method_keeps_the_steps():
    rare, _ = with_rare_hand_overs(RunConfig(rounds=43).set(method="data_parallel"))
    elastic = rare.set(method="elastic_data_parallel")
    assert (elastic.rounds, elastic.sync_interval, elastic.first_round, elastic.learners) == (43, 1, 0, 4)


@pytest.mark.parametrize("values", [{"first_round": 3}, {"first_round": 12, "fragments": 1}])
def test_a_first_round_needs_one_fragment_and_a_longer_period(values):
    with pytest.raises(ConfigError) as refusal:
        RunConfig().set(values)
    assert refusal.value.key == "first_round"


@pytest.mark.parametrize(
    ("flags", "sync_interval"),
    [
        ("", 10),
        ("--until tokens=1e6", 10),
        ("--set eval_every=0", 50),
        ("--set sync_interval=1", 1),
        ("--set rounds=100", 1),
        ("--chaos mtbi=40s,kinds=kill", 1),
    ],
)
def test_the_command_merges_rarely_unless_merges_or_faults_are_given(flags, sync_interval, monkeypatch, tmp_path):
    launched = []
    monkeypatch.setattr("workbench.training.devices.process_setup.stay_on_cpu", lambda: None)
    monkeypatch.setattr("workbench.engine.launch.launch", lambda config, *_, **__: launched.append(config))
    monkeypatch.setattr("workbench.cli.live.watch_until_ended", lambda run: (0, {}))
    assert main(["train", "--method", "data_parallel", "--out", str(tmp_path / "run"), *flags.split()]) == 0
    assert [config.sync_interval for config in launched] == [sync_interval]
