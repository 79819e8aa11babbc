"""Every spelling of a length gives the same `RunLength`."""

import pytest

from workbench.config import RunConfig, UntilConfig, from_toml, load, preset, to_toml
from workbench.config.idle_settings import idle_in
from workbench.config.length import NO_LIMIT, RunLength, Spent

LAB = preset("lab-4")


def stored(config):
    return from_toml(to_toml(config))


@pytest.mark.parametrize(
    "spell",
    [
        lambda: LAB.ending_at(tokens=5000),
        lambda: LAB.set(until_tokens=5000),
        lambda: LAB.set({"until.tokens": 5000}),
        lambda: LAB.set(until={"tokens": 5000}),
        lambda: LAB.set(method="diloco").set(sync_interval=48).set(until_tokens=5000),
        lambda: LAB.set(until_tokens=5000).set(method="fedbuff"),
        lambda: stored(LAB.set(method="diloco")).set(until_tokens=5000),
        lambda: load("lab-4", until_tokens=5000, method="diloco"),
        lambda: load("lab-4", sets=["until.tokens=5000"]),
        lambda: RunConfig(until=UntilConfig(tokens=5000)),
    ],
)
def test_a_budget_replaces_the_rounds_of_a_preset(spell):
    config = spell()
    assert (RunLength.of(config), config.inner.decay_steps) == (RunLength(tokens=5000), 0)
    assert stored(config) == config


@pytest.mark.parametrize(
    "spell",
    [
        lambda: LAB.set(rounds=160, until_tokens=5000),
        lambda: LAB.set(rounds=160).set(until_tokens=5000),
        lambda: LAB.ending_at(tokens=5000).set(rounds=160),
        lambda: stored(RunConfig(rounds=160)).set(until_tokens=5000),
        lambda: load("lab-4", rounds=160, until_tokens=5000),
        lambda: RunConfig(rounds=160, until=UntilConfig(tokens=5000)),
    ],
)
def test_rounds_that_the_user_gave_hold_beside_a_budget(spell):
    assert RunLength.of(spell()) == RunLength(rounds=160, tokens=5000)


def test_the_rounds_in_a_users_file_hold_and_those_of_a_stored_preset_do_not(tmp_path):
    (tmp_path / "mine.toml").write_text('preset = "lab-4"\nrounds = 160\n')
    (tmp_path / "config.toml").write_text(to_toml(LAB))
    assert RunLength.of(load(toml=tmp_path / "mine.toml", until_seconds=9)).rounds == 160
    assert RunLength.of(load(toml=tmp_path / "config.toml", until_seconds=9)).rounds is None


def test_the_rounds_of_the_preset_return_when_the_budget_is_taken_back():
    assert LAB.set(until_tokens=5000).set(until_tokens=0) == LAB


def test_a_switch_of_the_method_makes_no_limit_of_rounds_that_are_none():
    open_ended = LAB.set(rounds=NO_LIMIT - 1)  # as the run of a script with pace = any_step stores them
    assert RunLength.of(open_ended.set(method="diloco")).rounds is None


def test_a_stored_budget_needs_no_line_for_rounds(tmp_path):
    text = to_toml(LAB.ending_at(tokens=5000)).replace('\nrounds = "none"', "")
    (tmp_path / "config.toml").write_text(text)
    assert from_toml(text) == load(toml=tmp_path / "config.toml") == LAB.ending_at(tokens=5000)


def test_a_target_loss_keeps_the_rounds():
    assert RunLength.of(LAB.ending_at(loss=2.0)) == RunLength.of(LAB.set(until_loss=2.0)) == RunLength(160, loss=2.0)


def test_the_share_is_that_of_the_nearest_limit():
    length = RunLength(rounds=100, tokens=1000)
    assert [length.share(Spent(10, tokens)) for tokens in (50, 500, 5000)] == [0.1, 0.5, 1.0]
    assert RunLength(loss=2.0).share(Spent(10, 50)) is None


def test_only_a_schedule_length_that_the_user_set_is_noted_as_idle():
    constant = RunConfig().set({"inner.lr_schedule": "constant"}).ending_at(tokens=1e6)
    assert (len(idle_in(constant, "real")), len(idle_in(constant.set({"inner.decay_steps": 7}), "real"))) == (0, 1)
