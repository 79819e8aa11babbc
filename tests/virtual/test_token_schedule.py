"""A learning rate schedule that follows tokens, under the growing batches of AdLoCo."""

import math

import pytest

import workbench as wb
from tests.replay.runs import SECOND, live
from tests.virtual.test_related_methods import BATCH, LEARNERS, LEARNING_RATE, config_of
from workbench.faults.kinds import Fault
from workbench.protocol.records import Kind

HORIZON = 120
WARMUP = 4
STEP_TOKENS = LEARNERS * BATCH * 4
GROWING = {"work": "norm_test(eta=0.05, batch_max=4, accumulation_max=4)"}


def scheduled(method, **settings):
    schedule = {"inner.lr_schedule": "cosine", "inner.warmup_steps": WARMUP}
    return config_of(method, **schedule, **settings).ending_at(tokens=HORIZON * STEP_TOKENS)


def cosine(step):
    progress = min((step - WARMUP) / (HORIZON - WARMUP), 1)
    return LEARNING_RATE * (step / WARMUP if step < WARMUP else 0.1 + 0.45 * (1 + math.cos(math.pi * progress)))


def steps_of(records):
    return [record for record in records if record.kind == Kind.STEP_ENDED]


def learning_rate(step):
    return step.detail["measures"]["learning_rate"]


def test_grown_batches_reach_the_end_of_the_schedule(tmp_path):
    run = wb.train_virtual(scheduled("adloco", **GROWING), tmp_path / "run").path
    steps = steps_of(wb.open_tape(run).wb.records())
    assert steps[-1].global_step < HORIZON / 2

    # A learner hears of the others' steps a little late: by a few steps, each of which may hold 16 configured batches.
    tokens_before = 0
    for step in steps:
        schedule_step = step.global_step + step.detail.get("schedule_offset", 0)
        assert learning_rate(step) == pytest.approx(cosine(schedule_step))
        assert abs(schedule_step - tokens_before / STEP_TOKENS) <= HORIZON / 10
        tokens_before += step.tokens
    assert learning_rate(steps[-1]) < 0.12 * LEARNING_RATE
    assert wb.replay(run, trust=True).report.bit_exact


def test_a_schedule_of_a_given_length_follows_the_tokens_only_if_asked():
    given = {"inner.decay_steps": HORIZON, **GROWING}
    by_steps = steps_of(live(scheduled("adloco", **given)).records)
    assert [learning_rate(step) for step in by_steps] == pytest.approx([cosine(step.global_step) for step in by_steps])

    by_tokens = steps_of(live(scheduled("adloco", **given, **{"inner.schedule_by": "tokens"})).records)
    assert learning_rate(by_tokens[-1]) < 0.12 * LEARNING_RATE < 0.8 * LEARNING_RATE < learning_rate(by_steps[-1])


@pytest.mark.parametrize("method", ["diloco", "elastic_data_parallel"])
def test_in_lock_step_a_budget_gives_the_weights_of_as_many_rounds_at_any_speeds(method):
    by_tokens = scheduled(method, **{"virtual.slow": (1, 3)})
    by_rounds = by_tokens.set(rounds=HORIZON // by_tokens.sync_interval, until_tokens=0)
    assert (live(by_tokens).params[0] == live(by_rounds).params[0]).all()


def test_a_restarted_learner_and_a_restarted_syncer_keep_the_offset():
    faults = [Fault("kill", 2 * SECOND, 1, SECOND), Fault("kill_syncer", 5 * SECOND, -1, SECOND)]
    records = live(scheduled("adloco", **GROWING), faults).records
    assert sum(record.kind == Kind.SYNCER_STARTED for record in records) == 2
    grown = [step for step in steps_of(records) if step.time_ns > 2 * SECOND]
    assert min(step.detail.get("schedule_offset", 0) for step in grown) > 0
    assert learning_rate(grown[-1]) < 0.12 * LEARNING_RATE


def test_it_needs_a_budget_of_tokens(tmp_path):
    with pytest.raises(wb.ConfigError) as refused:
        wb.train_virtual(config_of("adloco", **{"inner.schedule_by": "tokens"}), tmp_path / "run")
    assert refused.value.key == "inner.schedule_by"
