"""A validation set on which the loss fails, or is not finite, is noticed before training."""

import re

import jax.numpy as jnp
import numpy as np
import optax
import pytest

import workbench as wb
from workbench.cli.main import main
from workbench.config import load
from workbench.datasets import corpus_of
from workbench.training.preflight import validation_checks
from workbench.training.preflight.checks import checked_weights
from workbench.training.program import TrainingProgram

X = np.random.default_rng(0).standard_normal((41, 4), np.float32)
Y = np.arange(41) % 3
SETTINGS = {"learners": 1, "inner.batch_size": 4, "eval_batch": 4, "fragments": 1, "sync_interval": 3, "rounds": 3}


def classifier(*, form="plain"):
    def loss(params, batch):
        x, y = batch
        if form == "fixed":
            x = x.reshape(4, 4)
        if form == "masked":
            is_known = jnp.isfinite(x).all(axis=1)
            x = jnp.nan_to_num(x)
        logits = jnp.squeeze(x @ params["w"]) if form == "squeezed" else x @ params["w"]
        losses = optax.softmax_cross_entropy_with_integer_labels(logits, y)
        return (losses * is_known).sum() / is_known.sum() if form == "masked" else losses.mean()

    return lambda key: {"w": jnp.zeros((4, 3))}, loss


def checked(split, form="plain", **settings):
    """Return the program of a new run, and its validation loss at the start."""
    config = load(model=classifier, data=(X, Y), validation=split, **SETTINGS | {"model.custom.form": form} | settings)
    program = TrainingProgram(config, corpus_of(config))
    weights = checked_weights(program, 1, in_one_process=True, has_trial=False)
    return program, program.scores(weights).loss


def with_value(array, rows, value):
    changed = array.copy()
    changed[rows] = value
    return changed


@pytest.mark.parametrize(
    ("split", "row", "named"),
    [
        ((with_value(X, 21, np.nan), Y), 21, "example 21"),
        ((with_value(X, 40, np.inf), Y), 40, "example 40"),
        ((with_value(X, 2, np.nan), Y), 2, "example 2"),
        ((X, with_value(Y, 21, 3)), 21, "20 to 23"),
        ((X, with_value(Y, 21, -100)), 21, "20 to 23"),
    ],
)
def test_a_bad_example_of_a_split_is_named_and_leaving_it_out_works(split, row, named):
    with pytest.raises(wb.ConfigError, match=named) as refusal:
        checked(split)
    assert refusal.value.key == "data.validation"
    _, loss = checked(tuple(np.delete(column, row, axis=0) for column in split))
    assert loss == pytest.approx(np.log(3))


@pytest.mark.parametrize("rows", [21, slice(20, 24), slice(0, 4)])
def test_what_the_loss_masks_is_no_fault_even_if_it_fills_a_batch(rows):
    program, loss = checked((with_value(X, rows, np.nan), Y), "masked")
    assert program.validation_note is None
    assert loss == pytest.approx(np.log(3))


def test_only_the_first_and_the_last_batch_of_a_healthy_split_are_scored(monkeypatch):
    scored = []
    scores = validation_checks.scores
    monkeypatch.setattr(validation_checks, "scores", lambda *given: scored.extend(given[2]) or scores(*given))
    checked((X, Y))
    assert [len(x) for x, _ in scored] == [4, 1]


@pytest.mark.parametrize(("form", "eval_batch"), [("fixed", 4), ("fixed", 8), ("squeezed", 4)])
def test_a_loss_that_fails_on_a_batch_size_gets_advice_that_works(form, eval_batch):
    with pytest.raises(wb.ConfigError) as refusal:
        checked((X, Y), form, eval_batch=eval_batch)
    assert refusal.value.key == "eval_batch"
    count = len(X)
    if advised := re.search(r"eval_batch=(\d+)", str(refusal.value)):
        eval_batch = int(advised[1])
    if advised := re.search(r"such as (\d+)", str(refusal.value)):
        count = int(advised[1])
    assert count == {"fixed": 40, "squeezed": 41}[form]
    _, loss = checked((X[:count], Y[:count]), form, eval_batch=eval_batch)
    assert loss == pytest.approx(np.log(3))


def test_a_data_function_with_a_bad_later_batch_trains_with_a_warning_and_can_be_inspected(tmp_path, caplog):
    def data(seed, learner, n):
        return X[:4] * np.float32("nan" if (learner, n) == (-1, 2) else 1), Y[:4]

    with pytest.warns(wb.NonFiniteLossWarning):
        run = wb.train_virtual(
            out=tmp_path / "run",
            model=classifier,
            data=data,
            data_shared="all",
            eval_batches=3,
            eval_every=1,
            **SETTINGS,
        )
    assert sum("batch 2 of 3" in message for message in caplog.messages) == 1
    assert np.isnan(run.tape["evals"]["loss"].values).all()
    assert main(["inspect", str(run.path)]) == 0
    assert main(["inspect", str(run.path), "validation"]) == 0
