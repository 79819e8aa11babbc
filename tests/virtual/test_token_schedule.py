"""A learning rate schedule that follows tokens, under the growing batches of AdLoCo."""

import math

import pytest

import workbench as wb
from tests.replay.runs import SECOND, live
from tests.virtual.test_related_methods import BATCH, LEARNERS, LEARNING_RATE, PERIOD, config_of
from workbench.faults.kinds import Fault
from workbench.protocol.records import Kind

HORIZON = 120
WARMUP = 4
STEP_TOKENS = LEARNERS * BATCH * 4
GROWING = {"work": "norm_test(eta=0.05, batch_max=4, accumulation_max=4)"}


def scheduled(method, schedule_by, **settings):
    schedule = {"inner.schedule": "cosine", "inner.warmup": WARMUP, "inner.schedule_by": schedule_by}
    return config_of(method, **schedule, **settings).ending_at(tokens=HORIZON * STEP_TOKENS)


def cosine(step):
    progress = min((step - WARMUP) / (HORIZON - WARMUP), 1)
    return LEARNING_RATE * (step / WARMUP if step < WARMUP else 0.1 + 0.45 * (1 + math.cos(math.pi * progress)))


def steps_of(records):
    return [record for record in records if record.kind == Kind.STEP_ENDED]


def learning_rate(step):
    return step.detail["measures"]["learning_rate"]


def assert_follows_tokens(steps):
    """Each step has the learning rate of the tokens up to the last merge, and of the steps since then."""
    for step in steps:
        since = step.global_step % PERIOD
        tokens = sum(earlier.tokens for earlier in steps if earlier.global_step < step.global_step - since)
        assert learning_rate(step) == pytest.approx(cosine(round(tokens / STEP_TOKENS) + since))


def test_grown_batches_reach_the_end_of_the_schedule_only_by_tokens(tmp_path):
    by_steps = steps_of(live(scheduled("adloco", "steps", **GROWING)).records)
    assert learning_rate(by_steps[-1]) > 0.8 * LEARNING_RATE
    run = wb.train_virtual(scheduled("adloco", "tokens", **GROWING), tmp_path / "run").path
    by_tokens = steps_of(wb.open_tape(run).wb.records())
    assert_follows_tokens(by_tokens)
    assert learning_rate(by_tokens[-1]) < 0.11 * LEARNING_RATE
    assert wb.replay(run, trust=True).report.bit_exact


def test_with_the_configured_batches_it_is_the_schedule_by_steps():
    by_tokens, by_steps = (live(scheduled("diloco", by)).params[0] for by in ("tokens", "steps"))
    assert (by_tokens == by_steps).all()


def test_a_restarted_learner_and_a_restarted_syncer_keep_the_offset():
    faults = [Fault("kill", 2 * SECOND, 1, SECOND), Fault("kill_syncer", 5 * SECOND, -1, SECOND)]
    records = live(scheduled("adloco", "tokens", **GROWING), faults).records
    assert sum(record.kind == Kind.SYNCER_STARTED for record in records) == 2
    grown = [step for step in steps_of(records) if step.time_ns > 2 * SECOND]
    assert min(step.detail.get("schedule_offset", 0) for step in grown) > 0
    assert learning_rate(grown[-1]) < 0.12 * LEARNING_RATE


def test_it_needs_a_budget_of_tokens(tmp_path):
    with pytest.raises(wb.ConfigError) as refused:
        wb.train_virtual(config_of("adloco", **{"inner.schedule_by": "tokens"}), tmp_path / "run")
    assert refused.value.key == "inner.schedule_by"
