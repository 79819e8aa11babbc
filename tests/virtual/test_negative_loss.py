"""A loss of 0 or less is a loss like any other: only ``until.loss`` makes it end a run."""

import jax.numpy as jnp
import numpy as np
import pytest

import workbench as wb
from workbench.config import load
from workbench.config.length.budgets import parse_until
from workbench.replay.machines import rerun_machines

TOKENS = 3200


def shifted_line():
    def init(key):
        return {"kernel": jnp.ones(4)}

    def loss(params, batch):
        return jnp.mean((batch["x"] @ params["kernel"]) ** 2) - 2

    return init, loss


def inputs(seed, learner, n):
    return {"x": np.random.default_rng([seed, learner + 1, n]).standard_normal((16, 4), np.float32)}


@pytest.fixture(scope="module")
def config():
    small = {"learners": 2, "fragments": 1, "sync_interval": 4, "eval_every": 1, "eval_batches": 2}
    return load(model=shifted_line, data=inputs, lr=0.05, warmup_steps=2, until_tokens=TOKENS, **small)


@pytest.fixture(scope="module")
def run(config, tmp_path_factory):
    return wb.train_virtual(config, tmp_path_factory.mktemp("negative") / "run")


def test_a_run_spends_its_tokens_although_its_loss_is_negative(run):
    summary = run.tape.wb.summary()
    assert np.median(run.tape["evals"]["loss"]) < 0
    assert summary["ended_by"] == "tokens" and summary["tokens_processed"] >= TOKENS
    assert rerun_machines(run.tape).equal


def test_a_negative_target_ends_the_run_at_the_first_loss_below_it(config, tmp_path):
    run = wb.train_virtual(config.ending_at(**parse_until(["loss=-1.8"])), tmp_path / "run")
    *earlier_losses, last_loss = run.tape["evals"]["loss"].values
    assert run.tape.wb.summary()["ended_by"] == "loss"
    assert last_loss <= -1.8 < min(earlier_losses) < 0
