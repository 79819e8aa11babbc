"""Policies and schedules in the syncer's machine, without arithmetic."""

import numpy as np
import optax
import pytest

from workbench.algorithms.dry_run import part_notes, try_coordination
from workbench.algorithms.part_errors import keep_last_error
from workbench.config import ConfigError, RunConfig, flatten, from_toml, load, to_toml
from workbench.config.learning_rates import needed_tuning
from workbench.faults.kinds import FaultPlan
from workbench.faults.tables import parse_fault
from workbench.protocol.events import SettingsRequested
from workbench.protocol.records import Kind, failure_of
from workbench.protocol.settings import SECOND, fixed_settings_of, settings_book_of
from workbench.protocol.syncer.machine import new_state
from workbench.protocol.syncer.revisions import refusal_of
from workbench.virtual.backend import SymbolicBackend
from workbench.virtual.world import World

CONFIG = RunConfig(learners=3, rounds=30, sync_interval=4, fragments=4, eval_every=0)


def run(faults=(), request=None, **settings):
    plan = FaultPlan(tuple(parse_fault(fault, "test", CONFIG.learners) for fault in faults))
    world = World(CONFIG.set(settings), SymbolicBackend(CONFIG.fragments), plan)
    if request:
        world.at(2 * SECOND, world.ask, (SettingsRequested(request, "python"),))
    while not world.finished:
        assert world.now < 60 * SECOND
        world.step()
    return world.records


def details(records, name, kind=Kind.MERGED):
    return [record.detail[name] for record in records if record.kind == kind]


def decay(ctx):
    return {"outer_lr": np.float32(1 - ctx.elapsed), "outer_momentum": ctx.merges / 100}


def test_a_person_takes_a_key_from_the_policy_also_beyond_a_restart():
    records = run([{"kind": "kill_syncer", "at_s": 2.5, "down_s": 0.1}], {"outer_learning_rate": 2.0}, work=decay)
    rates = details(records, "outer_rate")
    assert rates[0] == 1.0
    assert set(rates[rates.index(2.0) :]) == {2.0}
    assert details(records, "outer_momentum")[-1] > 0.25


def test_a_quorum_of_all_follows_a_loss():
    def everybody(ctx):
        return {"quorum": len(ctx.learners)}

    learners = details(run([{"kind": "kill", "learner": 1, "at_s": 2.0, "down_s": 99}], work=everybody), "learners")
    assert (learners[0], learners[-1]) == ([0, 1, 2], [0, 2])


def test_a_policy_that_only_watches_adds_no_record():
    def count(ctx, state=0):
        return None, state + 1

    assert [(r.kind, r.time_ns) for r in run(work=count)] == [(r.kind, r.time_ns) for r in run()]


def test_a_value_in_force_is_no_change():
    def same(ctx):
        return {"lr": 0.0007, "codec": "topk", "codec.share": 0.5}

    assert len(details(run(work=same), "values", Kind.SETTING_CHANGED)) == 1


def test_a_policy_can_grow_the_global_batch():
    def ramp(ctx):
        return {"global_batch": 3 * ctx.batch * (1 + (ctx.merges > 10))}

    accumulation = details(run(work=ramp), "accumulation", Kind.STEP_ENDED)
    assert (accumulation[0], accumulation[-1]) == (1, 2)


@pytest.mark.parametrize("key", ["quorum", "outer_momentum", "sync_interval", "qourum", "merge.trim", "outer_lr.peak"])
def test_illegal_values_are_told_once_and_change_nothing(key):
    def illegal(ctx):
        return {key: ctx.merges, "grace": "none"} if ctx.merges > 5 else {}

    records = run(work=illegal)
    (line,) = filter(None, map(failure_of, records))
    assert line.startswith(f"illegal, line {illegal.__code__.co_firstlineno}: ")
    assert details(records, "values", Kind.SETTING_CHANGED) == []


def more_work(ctx):
    return {"assignments": [work._replace(accumulation=2) for work in ctx.assignments]}


@pytest.mark.parametrize("settings", [{"script": ["never-started"]}, {"global_batch": 96}])
def test_only_assignments_are_refused_where_others_size_the_batch(settings):
    try_coordination(flatten(load(work=decay, **settings)))
    with pytest.raises(ConfigError) as refusal:
        try_coordination(flatten(load(work=more_work, **settings)))
    assert refusal.value.key == "work"


def test_a_global_batch_is_accepted_beside_a_policy_that_assigns_nothing():
    config = CONFIG.set(work=decay)
    state = new_state(fixed_settings_of(config), settings_book_of(config))
    assert refusal_of(state, {"global_batch": 96}) is None


def test_a_schedule_from_a_file_has_options_and_counts_overlapping_merges(tmp_path):
    (tmp_path / "rates.py").write_text("def fall(count, *, peak=1.0):\n    return peak / (1 + count)\n")
    config = load(sets=[f"outer_lr={tmp_path}/rates.py:fall", "outer_learning_rate.peak=2"])
    assert from_toml(to_toml(config)) == config
    assert needed_tuning(config) == ["inner.learning_rate", "outer_learning_rate.peak"]
    records = run(outer_lr=config.outer_learning_rate, **{"virtual.merge_s": 0.3})
    assert details(records, "outer_rate") == [2 / (1 + count) for count in range(CONFIG.rounds)]
    live = details(run(request={"outer_learning_rate": config.outer_learning_rate}), "outer_rate")
    assert (live[0], live[-1]) == (0.5, 2 / CONFIG.rounds)


@pytest.mark.parametrize("value", [-1.0, float("nan"), "0.5", None, [0.5]])
def test_a_schedule_without_a_legal_rate_is_refused(value):
    with pytest.raises(ConfigError) as refusal:
        try_coordination(flatten(CONFIG.set(outer_lr=lambda count: value)))
    assert refusal.value.key == "outer_learning_rate"


def test_parts_that_act_otherwise_than_they_seem_are_noted():
    def notes(**settings):
        return len(part_notes(flatten(CONFIG.set(settings)), "virtual"))

    scheduled = optax.sgd(optax.linear_schedule(0.7, 0.0, 30))
    assert [notes(outer=scheduled), notes(outer=scheduled, fragments=1), notes(outer=optax.adam(0.1))] == [1, 0, 0]
    assert [notes(work=decay), notes(work=decay, outer="sgd")] == [0, 1]


def test_a_policy_need_not_test_for_a_join():
    def plain(ctx, state=0):
        return {"outer_lr": len(ctx.last_merge.ages) / (4 + state)}, state + 1

    def careful(ctx, state=0):
        return {} if ctx.last_merge is None else plain(ctx, state)

    try_coordination(flatten(CONFIG.set(work=plain)))
    faults = [{"kind": "kill", "learner": 1, "at_s": 2.0, "down_s": 0.2}]
    with keep_last_error() as errors:
        records = run(faults, work=plain)
    assert not errors and not any(map(failure_of, records))
    assert details(records, "outer_rate") == details(run(faults, work=careful), "outer_rate")


def test_a_name_that_is_never_logged_fails_after_a_merge():
    (line,) = filter(None, map(failure_of, run(work=lambda ctx: {"outer_lr": ctx.logged["nosie"]})))
    assert "nosie" in line
