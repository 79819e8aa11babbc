"""Parts that read the run's time, and under gossip their learner, through faults, resumes, replays and forks."""

import math

import numpy as np
import pytest

import workbench as wb
from tests.replay.test_part_states import KILL, RESTART, config, disturbed  # noqa: F401
from workbench.protocol.records import Kind
from workbench.replay.machines import rerun_machines


def timed_outer(theta, delta, ctx):
    wb.log(outer_s=ctx.time_s, who=ctx.learner)
    return theta - delta / (1 + ctx.time_s)


def timed_fold(local, update, ctx):
    wb.log(fold_s=ctx.time_s)
    return update + (1 - 0.1 / (1 + ctx.time_s)) * (local - ctx.reference)


def timed_weights(steps, tokens, age, ctx):
    return 1 + ctx.learner * ctx.time_s


def timed_codec():
    def encode(v, ctx):
        wb.log(codec_s=ctx.time_s)
        return (v / (1 + ctx.time_s)).astype(np.float16).tobytes()

    return encode, lambda data, n: data.view(np.float16)


def timed_summary():
    return (lambda drift, ctx: ctx.time_s), (lambda summaries, ctx: bool(0.5 < np.max(summaries) < ctx.time_s))


def adacomm(ctx, state=None, *, first_interval=16, every_s=1.5):
    first_loss, interval, due_s, merged_step = state or (ctx.loss, first_interval, every_s, 0)
    if ctx.time_s >= due_s:
        proposed = math.ceil(first_interval * math.sqrt(ctx.loss / first_loss))
        interval = proposed if proposed < interval else max(1, interval // 2)
        due_s += every_s
    merges = ctx.step - merged_step >= interval
    return merges, (first_loss, interval, due_s, ctx.step if merges else merged_step)


TIMED = {
    "outer": timed_outer,
    "fold": timed_fold,
    "weights": timed_weights,
    "codec": timed_codec,
}


@pytest.mark.parametrize(
    "parts", [TIMED | {"trigger": timed_summary}, {"trigger": adacomm, "update_codec": timed_codec}]
)
def test_parts_that_read_the_time_replay_after_kills_and_a_resume(parts, config, tmp_path):  # noqa: F811
    run = disturbed(config.set(parts), tmp_path, (KILL, RESTART))
    began_ns = next(r.time_ns for r in run.records if r.kind == Kind.ROUNDS_BEGAN)
    merges = [r.detail for r in run.records if r.kind == Kind.MERGED]
    assert len(merges) > 4
    assert [merge["time_s"] for merge in merges] == [(merge["pull_ns"] - began_ns) / 1e9 for merge in merges]


def test_under_gossip_an_outer_optimiser_knows_and_logs_for_each_learner(config, tmp_path):  # noqa: F811
    run = wb.train_virtual(config.set(method="noloco"), tmp_path / "run", learners=4, outer=timed_outer, rounds=3)
    who = run.tape.wb.logged()["who"]
    assert who.values.tolist() == who["learner"].values.tolist() == [0, 1, 2, 3] * 3
    assert wb.replay(run.path).report.bit_exact
    assert rerun_machines(run.tape).equal
