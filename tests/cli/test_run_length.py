"""The length of a run in commands: its flags, its progress, and the limit that ended it."""

import math
import re

import pytest

import workbench as wb
from tests.messages import assert_mentions
from workbench.cli import live_display
from workbench.cli.main import main
from workbench.config import ConfigError, from_toml, load, to_toml
from workbench.config.length import NO_LIMIT, RunLength, RunProgress, Spent
from workbench.config.length.budgets import parse_until
from workbench.config.toml_text import settings_toml
from workbench.views.cards import tape_card

STAND_IN = re.compile(r"1,?000,?000,?000|1e\+09|999,?999,?9")
TOKENS = 2304
PRESET = ["--preset", "tiny-4"]


def test_until_is_its_setting_and_replaces_only_rounds_that_nobody_chose(run_json, tmp_path):
    def values_of(*flags):
        return {key: setting["value"] for key, setting in run_json("train", "--keys", *flags).items()}

    def rounds_beside_a_budget(text):
        (tmp_path / "run.toml").write_text(text)
        return values_of("--config", str(tmp_path / "run.toml"), "--until", "seconds=5")["rounds"]

    by_flag = values_of(*PRESET, "--until", "tokens=1e5")
    assert by_flag == values_of(*PRESET, "--set", "until.tokens=100000")
    assert (by_flag["rounds"], by_flag["until.tokens"], by_flag["inner.decay_steps"]) == (NO_LIMIT, 100_000, 0)
    assert values_of(*PRESET, "--until", "tokens=1e5", "--set", "rounds=900")["rounds"] == 900
    assert values_of(*PRESET, "--until", "loss=2")["rounds"] == 900
    assert rounds_beside_a_budget('preset = "tiny-4"\nrounds = 900') == 900
    assert rounds_beside_a_budget(to_toml(load("tiny-4"))) == NO_LIMIT
    assert rounds_beside_a_budget(to_toml(load("tiny-4", rounds=50))) == 50


def test_no_limit_is_spelled_none_but_hashed_as_before():
    config = load("tiny-4", sets=["rounds=none"])
    assert config == load("tiny-4", rounds=None) == load("tiny-4", rounds=NO_LIMIT)
    assert not STAND_IN.search(to_toml(config) + repr(config))
    assert from_toml(to_toml(config)) == from_toml(settings_toml(config)) == config
    assert f"\nrounds = {NO_LIMIT}\n" in settings_toml(config)


@pytest.mark.parametrize(
    ("length", "progress", "expected_merges"),
    [
        (RunLength(rounds=100), RunProgress("merges", 10, 98), 98),
        (RunLength(rounds=100, tokens=8000), RunProgress("tokens", 2000, 8000), 40),
        (RunLength(rounds=24, tokens=8000), RunProgress("merges", 10, 22), 22),
        (RunLength(seconds=4.0), RunProgress("seconds", 4.0, 4.0), 10),
        (RunLength(loss=2.0), RunProgress("merges", 10, None), NO_LIMIT),
    ],
)
def test_progress_counts_toward_the_nearest_limit(length, progress, expected_merges):
    assert length.progress(Spent(rounds=12, tokens=2000, seconds=5.0, declined=2)) == progress
    assert progress.expect_merges(10) == expected_merges


def test_the_terminal_shows_the_spent_tokens():
    progress = {"unit": "tokens", "done": 41_000, "total": 98_304}
    status = {"phase": "running", "merges": 28, "rounds": 67, "progress": progress, "elapsed_s": 9.0, "learners": []}
    for text in (
        live_display.describe_status(status),
        " ".join(line.text for line in live_display.build_heading(status)),
    ):
        assert "41,000 of 98,304 tokens" in text and "28" in text and "67" not in text


def test_a_run_with_two_limits_names_the_one_that_ended_it(small_words, run_json, tmp_path, capsys):
    flags = [*small_words, "--set", "learners=3", "--until", f"tokens={TOKENS}"]
    by_tokens = str(tmp_path / "tokens")
    by_rounds = str(tmp_path / "rounds")
    assert run_json("train", *flags, "--set", "rounds=6", "--out", by_rounds)["ended_by"] == "rounds"
    assert main(["train", *flags, "--out", by_tokens]) == 0
    trained = capsys.readouterr()
    assert re.search(rf"tokens \d+/{TOKENS}", trained.err)

    tape = wb.open_tape(by_tokens)
    summary = tape.wb.summary()
    run = run_json("inspect", by_tokens)["run"]
    assert (summary["ended_by"], run["merges_wanted"]) == ("tokens", summary["merges"])
    assert run["progress"] == {"unit": "tokens", "done": summary["tokens_processed"], "total": TOKENS}
    assert_mentions(tape_card(wb.open_tape(by_rounds)), "reached 6 merges", f"{TOKENS:,} tokens")

    assert main(["inspect", by_tokens]) == main(["compare", by_tokens, by_rounds]) == 0
    shown = capsys.readouterr().out
    assert_mentions(shown, f"reached {TOKENS:,} tokens")
    assert not STAND_IN.search(trained.out + trained.err + shown + tape_card(tape))


@pytest.mark.parametrize(
    ("name", "text", "value"),
    [("tokens", "1M", 10**6), ("tokens", "300k", 300_000), ("tokens", "1,000,000", 10**6), ("seconds", "5min", 300)],
)
def test_every_entry_reads_a_budget_alike(name, text, value):
    assert parse_until([f"{name}={text}"]) == {name: value}
    assert load(sets=[f"until.{name}={text}"]) == load().ending_at(**{name: text}) == load().ending_at(**{name: value})


@pytest.mark.parametrize("tokens", [math.inf, math.nan, "many"])
def test_ending_at_refuses_what_is_no_number_of_tokens(tokens):
    with pytest.raises(ConfigError) as refusal:
        load().ending_at(tokens=tokens)
    assert refusal.value.key == "until.tokens"


def test_epochs_replace_the_tokens_of_a_stored_run(tmp_path):
    def length_with(text, *sets):
        (tmp_path / "config.toml").write_text(text)
        return RunLength.of(load(toml=tmp_path / "config.toml", sets=["until.epochs=2", *sets]))

    stored = to_toml(load("tiny-4", until_tokens=TOKENS))
    assert length_with(stored) == RunLength(epochs=2)
    assert length_with(stored, "until.tokens=5000") == RunLength(tokens=5000, epochs=2)
    assert length_with(f"until.tokens = {TOKENS}") == RunLength(tokens=TOKENS, epochs=2)


@pytest.mark.parametrize(
    ("sets", "decay_steps"),
    [
        (["until.tokens=9000", "inner.decay_steps=0"], 0),
        (["until.tokens=9000", "inner.decay_steps=59"], 59),
        (["seed=1"], 59),
    ],
)
def test_a_new_budget_for_a_stored_schedule_needs_a_choice(sets, decay_steps, tmp_path):
    (tmp_path / "config.toml").write_text(to_toml(load("tiny-4", inner={"decay_steps": 59})))
    assert load(toml=tmp_path / "config.toml", sets=sets).inner.decay_steps == decay_steps
    with pytest.raises(ConfigError) as refusal:
        load(toml=tmp_path / "config.toml", sets=["until.tokens=9000"])
    assert refusal.value.key == "inner.decay_steps"
