"""Under a budget, a learner's custom parts are told the share that is really spent."""

import numpy as np
import optax
import pytest

import workbench as wb
from tests.replay.runs import config_of
from tests.replay.test_part_states import KILL, RESTART, disturbed
from workbench.algorithms.outer_schedule import fragment_schedule_note
from workbench.config import flatten
from workbench.protocol.records import PART_ELAPSED, Kind

SECONDS = 6.0
TOKENS = 50 * 3 * 2 * 16
SLOW = {"virtual.slow": (1.0, 1.0, 2.0)}


def fading_fold(local, update, ctx):
    wb.log(fold_share=ctx.elapsed)
    return update + (1 - ctx.elapsed / 2) * (local - ctx.reference)


def fading_codec():
    def encode(v, ctx):
        return (v * (1 - ctx.elapsed / 2)).astype(np.float16).tobytes()

    return encode, lambda data, n: data.view(np.float16)


def fading_summary():
    return (lambda drift, ctx: ctx.elapsed), (lambda summaries: bool(np.max(summaries) > 0.1))


def told_share(record):
    return record.detail.get("elapsed", record.detail.get("measures", {}).get(PART_ELAPSED))


@pytest.mark.parametrize("budget", ["tokens", "seconds"])
def test_parts_are_told_the_spent_share_and_replay(budget, corpus_path, tmp_path):
    parts = {"fold": fading_fold, "codec": fading_codec, "trigger": fading_summary}
    limit = {"tokens": TOKENS, "seconds": SECONDS}[budget]
    config = config_of(corpus_path).set(SLOW | parts).ending_at(**{budget: limit})
    records = disturbed(config, tmp_path, (KILL, RESTART)).records

    began_ns = next(record.time_ns for record in records if record.kind == Kind.ROUNDS_BEGAN)
    tokens = 0
    errors = {Kind.STEP_ENDED: [], Kind.FRAGMENT_CAPTURED: [], Kind.UPDATE_FOLDED: []}
    for record in sorted(records, key=lambda record: record.time_ns):
        if record.time_ns > RESTART.at_ns or record.kind not in errors:  # without a syncer, a learner can only guess
            continue
        spent = {"tokens": tokens, "seconds": (record.time_ns - began_ns) / 1e9}[budget]
        if told_share(record) is not None:
            errors[record.kind].append(abs(told_share(record) - spent / limit))
        if record.kind == Kind.STEP_ENDED:
            tokens += record.tokens
    assert max(max(of_kind) for of_kind in errors.values()) < 0.05
    assert [told_share(record) for record in records if record.kind == Kind.FRAGMENT_CAPTURED][-1] == 1.0


def test_a_schedule_inside_the_outer_optimiser_gets_a_note_under_a_budget():
    config = wb.RunConfig(fragments=1).set(outer=optax.sgd(optax.linear_schedule(0.7, 0.0, 200)))
    assert fragment_schedule_note(flatten(config)) is None
    assert fragment_schedule_note(flatten(config.ending_at(tokens=TOKENS))) is not None
