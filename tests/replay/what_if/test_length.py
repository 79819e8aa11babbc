"""Answers to what-ifs about a run with a budget, and those that give a run one."""

import pytest

import workbench as wb
from tests.replay.runs import live
from tests.replay.test_budget_resume import budget_config
from tests.replay.test_part_states import merge_digests
from workbench.config import from_toml, to_toml
from workbench.config.length import RunLength
from workbench.errors import ConfigError
from workbench.replay.what_if.changes import resolve_changes


def stored(**settings):
    return from_toml(to_toml(wb.preset("lab-4").set(settings)))


def test_a_budget_joins_the_rounds_of_a_preset():
    parent = stored()
    config = resolve_changes(parent, {"until.tokens": 5000}).config
    assert RunLength.of(config) == RunLength(rounds=parent.rounds, tokens=5000)
    assert config.inner.decay_steps == 0
    twin = resolve_changes(parent, {"method": "diloco", "until.tokens": 5000}).config
    assert twin.rounds == parent.set(method="diloco").rounds


def test_other_rounds_refit_a_schedule_only_if_it_follows_a_budget():
    parent = stored(rounds=100, until_tokens=5000)
    refitted = resolve_changes(parent, {"rounds": 10})
    assert (refitted.config.inner.decay_steps, refitted.from_start) == (0, True)
    assert resolve_changes(stored(until_tokens=5000), {"rounds": 10, "until.tokens": 0}).config.inner.decay_steps == 0


def test_an_answer_without_any_length_is_refused():
    with pytest.raises(ConfigError) as refusal:
        resolve_changes(stored(until_tokens=5000), {"until.tokens": 0})
    assert (refusal.value.code, refusal.value.key) == ("conflict", "rounds")


def test_a_schedule_by_tokens_keeps_the_recorded_schedule():
    parent = stored(until_tokens=5000, inner_schedule_by="tokens")
    assert not resolve_changes(parent, {"merge": "mean"}).from_start


@pytest.mark.parametrize(
    ("method", "route", "change"),
    [
        ("decoupled", "branch", {"quorum": 3}),
        ("diloco", "simulate", {"rounds": 6}),
    ],
)
def test_an_answer_has_the_bits_of_a_fresh_run(method, route, change, corpus_path, tmp_path):
    config = budget_config(corpus_path, method)
    parent = wb.train_virtual(config, tmp_path / "parent")
    answer = wb.what_if(parent, change, out=tmp_path / "answer")
    assert answer.route == route and "kept_lr_schedule" not in dict(answer.caveats)
    assert merge_digests(answer.tape.wb.records()) == merge_digests(live(config.set(change)).records)


def test_a_fold_that_keeps_work_for_the_last_rounds_gives_a_fresh_run(corpus_path, tmp_path):
    config = budget_config(corpus_path).set({"virtual.slow": (1.0, 1.0, 2.0)}).ending_at(tokens=4800)
    answer = wb.what_if(wb.train_virtual(config, tmp_path / "parent"), fold="delay_corrected", out=tmp_path / "answer")
    assert merge_digests(answer.tape.wb.records()) == merge_digests(live(config.set(fold="delay_corrected")).records)
