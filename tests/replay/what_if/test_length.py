"""Answers to what-ifs and effects about a run with a budget, and those that give a run one."""

import shutil

import pytest

import workbench as wb
from tests.effects.test_effect import recorded_draws_first
from tests.replay.runs import live
from tests.replay.test_budget_resume import TOKENS, budget_config
from tests.replay.test_part_states import merge_digests
from workbench.config import from_toml, to_toml
from workbench.config.length import RunLength
from workbench.effects import arms
from workbench.errors import ConfigError
from workbench.protocol.records import Kind
from workbench.replay.machines import rerun_machines
from workbench.replay.what_if.changes import resolve_changes


def stored(**settings):
    return from_toml(to_toml(wb.preset("lab-4").set(settings)))


def count_tokens(tape):
    return sum(record.tokens for record in tape.wb.records() if record.kind == Kind.STEP_ENDED)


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


def test_a_fork_from_stored_states_keeps_the_budget(corpus_path, tmp_path):
    config = budget_config(corpus_path).ending_at(tokens=4 * TOKENS)
    parent = wb.train_virtual(config, tmp_path / "parent", checkpoint_every=20)
    assert any((parent.path / "machines").iterdir())
    merges = [record for record in parent.tape.wb.records() if record.kind == Kind.MERGED]
    bare = shutil.copytree(parent.path, tmp_path / "bare")
    shutil.rmtree(bare / "snapshots")
    for back in (8, 1):  # the second one forks in the last rounds
        question = {"pull_limit_min_s": 1.5, "from_round": merges[-back].round}
        late = wb.what_if(parent, out=tmp_path / f"late-{back}", **question)
        whole = wb.what_if(bare, out=tmp_path / f"whole-{back}", **question)
        assert late.start.checkpoint and not whole.start.checkpoint
        assert merge_digests(late.tape.wb.records()) == merge_digests(whole.tape.wb.records())
        assert count_tokens(late.tape) == count_tokens(parent.tape)
        assert rerun_machines(late.tape).equal


def test_a_fold_that_keeps_work_for_the_last_rounds_gives_a_fresh_run(corpus_path, tmp_path):
    config = budget_config(corpus_path).set({"virtual.slow": (1.0, 1.0, 2.0)}).ending_at(tokens=4800)
    answer = wb.what_if(wb.train_virtual(config, tmp_path / "parent"), fold="delay_corrected", out=tmp_path / "answer")
    assert merge_digests(answer.tape.wb.records()) == merge_digests(live(config.set(fold="delay_corrected")).records)


def test_the_arms_of_an_effect_end_after_their_last_rounds(corpus_path, tmp_path, one_worker, monkeypatch):
    monkeypatch.setattr(arms, "PairDraws", recorded_draws_first)
    config = budget_config(corpus_path).set(eval_every=1000)
    parent = wb.train_virtual(config, tmp_path / "parent")
    fresh = wb.train_virtual(config, tmp_path / "fresh", quorum=3)
    effect = wb.effect(parent, quorum=3, pairs=1)
    assert effect["to_the_end"]
    assert effect["last_merge"].values.tolist() == [[fresh.merges, parent.merges]]
    changed, unchanged = (float(run.tape["evals"]["loss"].values[-1]) for run in (fresh, parent))
    assert float(effect["final_loss_difference"][0]) == pytest.approx(changed - unchanged, abs=1e-6)
