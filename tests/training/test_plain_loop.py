"""The contract of custom models: one learner without an outer step equals its author's plain loop."""

from functools import partial

import jax
import numpy as np
import pytest

import workbench as wb
from tests.training import author_models as kinds
from tests.training import plain_loops
from tests.training.author_models import dense
from tests.training.plain_loops import LEARNING_RATE, SYNC_INTERVAL, NnxAuthor, linen_author, pure_author
from workbench.algorithms.rng import sub_seed

STEPS = 12
EVAL_BATCHES = 3
TOLERANCE = 1e-5
ALONE = {"method": "local_sgd", "learners": 1, "fragments": 1, "rounds": STEPS // SYNC_INTERVAL}


def pure():
    return kinds.init_layers, kinds.layers_loss


def pure_collections():
    return kinds.init_collections, kinds.collections_loss


def partitioned():
    return wb.Model(kinds.Partitioned(), kinds.bound_loss, example=dense(0, 0, 1))


def linen_experts():
    return wb.Model(kinds.LinenExperts(), kinds.bound_loss, example=dense(0, 0, 1))


def inner_apply():
    return wb.Model(kinds.LinenNorms(), kinds.inner_apply_loss, example=dense(0, 0, 1))


def router(rngs):
    return kinds.Router(rngs), kinds.module_loss


def fourier(rngs):
    return kinds.Fourier(rngs), kinds.module_loss


def scanned(rngs):
    return kinds.Scanned(rngs), kinds.module_loss


AUTHORS = {
    pure: partial(pure_author, *pure()),
    pure_collections: partial(linen_author, kinds.LinenNorms(), prefix="params."),
    partitioned: partial(linen_author, kinds.Partitioned()),
    linen_experts: partial(linen_author, kinds.LinenExperts()),
    inner_apply: partial(linen_author, kinds.LinenNorms()),
    router: partial(NnxAuthor, kinds.Router),
    fourier: partial(NnxAuthor, kinds.Fourier),
    scanned: partial(NnxAuthor, kinds.Scanned),
}
OPTIMIZERS = kinds.FINISHED | {factory.__name__: factory for factory in kinds.FACTORIES}


def last_validation_loss(run):
    return float(wb.open_tape(run)["evals"]["loss"].values[-1])


@pytest.mark.parametrize(
    ("seed", "model", "optimizer", "data", "accumulation", "goes_on"),
    [
        (0, partitioned, "frozen_trunk", kinds.classified, 1, False),
        (0, linen_experts, "multi_steps", kinds.masked, 3, False),
        (1, router, "polyak", kinds.classified, 1, True),
    ],
)
def test_one_learner_equals_the_plain_loop(seed, model, optimizer, data, accumulation, goes_on, tmp_path):
    inner = {
        "optimizer": OPTIMIZERS[optimizer],
        "learning_rate": LEARNING_RATE,
        "lr_schedule": "constant",
        "gradient_accumulation_steps": accumulation,
    }
    settings = {"model": model, "data": data, "inner": inner, "sync_interval": SYNC_INTERVAL, "seed": seed}
    settings |= {"eval_batches": EVAL_BATCHES}
    run = wb.train_virtual(out=tmp_path / "alone", **settings, **ALONE)

    author = AUTHORS[model](jax.random.key(sub_seed(seed, "weights") % 2**32))
    losses = plain_loops.train(author, OPTIMIZERS[optimizer], data, accumulation, STEPS)
    np.testing.assert_allclose(run.tape["steps"]["loss"].values[:STEPS], losses, atol=TOLERANCE)
    expected = author.tensors()
    weights = wb.load_weights(run).params
    assert expected.keys() - weights.keys() <= {"table"}  # the code gives a table of numpy again
    for name, tensor in weights.items():
        np.testing.assert_allclose(tensor, expected[name], atol=TOLERANCE, err_msg=name)
    validation_loss = plain_loops.validation_loss(author, data, EVAL_BATCHES)
    assert last_validation_loss(tmp_path / "alone") == pytest.approx(validation_loss, abs=TOLERANCE)
    if goes_on:
        check_two_learners(settings, tmp_path / "two")


def check_two_learners(settings, path):
    kill = {"kind": "kill", "learner": 1, "at_merge": 2, "down_s": 0.1}
    first = wb.train_virtual(out=path, **settings, learners=2, fragments=2, rounds=8, checkpoint_every=4, faults=[kill])
    assert len(first.tape.wb.events("learner_joined")["learner"]) == 3
    wb.resume(path, checkpoint=1, trust=True)
    assert wb.load_weights(path).merges == 8
    assert wb.replay(path, trust=True).bit_exact

    stranger = AUTHORS[settings["model"]](jax.random.key(12345))
    stranger.load(wb.load_weights(path).params)
    validation_loss = plain_loops.validation_loss(stranger, settings["data"], EVAL_BATCHES)
    assert last_validation_loss(path) == pytest.approx(validation_loss, abs=TOLERANCE)
