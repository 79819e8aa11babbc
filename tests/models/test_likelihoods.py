"""Batched likelihoods equal those from the logits of each token's own window."""

import jax
import numpy as np
import pytest

from tests.engine.real_runs import tiny
from tests.models.plain_logits import logits_fn
from workbench.errors import ConfigError
from workbench.models import packing
from workbench.models.building import initial_values
from workbench.models.layerwise import LayerwiseModel
from workbench.models.likelihoods import Continuation, score_continuations
from workbench.models.packing import ROW_CHOICES, pack_inputs

WINDOW = 40


def sum_log_probs(config, params, tokens, targets):
    """Return the log-probability of the last tokens of a sequence that fits the window."""
    padded = np.pad(tokens[:-1], (0, WINDOW + 1 - len(tokens)))
    log_probs = np.asarray(jax.nn.log_softmax(logits_fn(config)(params, padded[None])[0]))
    return sum(log_probs[position - 1, tokens[position]] for position in range(len(tokens) - targets, len(tokens)))


@pytest.mark.parametrize("kind", ["decoder", "moe"])
def test_batches_change_no_likelihood(kind):
    config = tiny(**{"model.kind": kind}).model
    params = initial_values(config, 0)
    rng = np.random.default_rng(0)
    continuations = [
        Continuation(*(rng.integers(256, size=size).tolist() for size in (n, 1 + n % 30))) for n in range(1, 70)
    ]
    continuations += [Continuation([9] * 12, rng.integers(2, size=1 + n % 5).tolist()) for n in range(20)]  # a tree
    continuations += [Continuation([7, 8], [token]) for token in range(256)]
    model = LayerwiseModel(config, params)
    model.threads = 1
    scored = score_continuations(model, continuations, WINDOW)
    model.threads = 3
    assert score_continuations(model, continuations, WINDOW) == scored
    expected = [
        sum_log_probs(config, params, [*context, *targets][-WINDOW - 1 :], len(targets))
        for context, targets in continuations
    ]
    assert [likelihood.log_prob for likelihood in scored] == pytest.approx(expected, abs=1e-4)
    assert np.flatnonzero([likelihood.is_greedy for likelihood in scored[-256:]]) == [np.argmax(expected[-256:])]

    tokens = rng.integers(256, size=55).tolist()
    (long,) = score_continuations(model, [Continuation(tokens[:5], tokens[5:])], WINDOW)
    pieces = [(tokens[:25], 20), (tokens[4:45], 20), (tokens[14:], 10)]
    assert long.log_prob == pytest.approx(sum(sum_log_probs(config, params, *piece) for piece in pieces), abs=1e-4)


def test_all_lengths_up_to_8192_take_9_shapes():
    inputs = [(length,) * length for length in range(1, 8193, 29)]
    batches = list(pack_inputs(inputs, window=8192))
    assert len({batch.tokens.shape for batch in batches}) <= 9
    assert (
        sorted(tuple(batch.tokens.ravel()[slots].tolist()) for batch in batches for slots in batch.slots.values())
        == inputs
    )


def test_the_answers_to_a_long_question_share_it():
    question = tuple(range(900))
    (batch,) = pack_inputs([(*question, *[answer] * 20) for answer in range(4)], window=2048)
    assert len(np.unique(list(batch.slots.values()))) == 900 + 4 * 20


@pytest.mark.parametrize(
    ("platform", "question_tokens", "answer_tokens", "shapes"),
    [
        ("cpu", 200, 130, [(1, 768)] * 8),
        ("cpu", 200, 70, [(1, 512)] * 8),
        ("gpu", 200, 130, [(16, 512)]),
    ],
)
def test_a_cpu_takes_longer_rows_where_they_save_work(platform, question_tokens, answer_tokens, shapes, monkeypatch):
    monkeypatch.setattr(packing, "work_platform", lambda: platform)
    questions = [(number,) * question_tokens for number in range(8)]
    inputs = [question + (100 + answer,) * answer_tokens for question in questions for answer in range(4)]
    batches = list(pack_inputs(inputs, window=512, row_choices=ROW_CHOICES))
    assert [batch.tokens.shape for batch in batches] == shapes
    packed = [tuple(batch.tokens.ravel()[slots].tolist()) for batch in batches for slots in batch.slots.values()]
    assert sorted(packed) == inputs


def test_of_equally_probable_tokens_only_the_first_is_greedy():
    config = tiny().model
    params = {name: np.zeros_like(param) for name, param in initial_values(config, 0).items()}
    continuations = [Continuation([1], [token]) for token in (0, 1, 255)]
    scored = score_continuations(LayerwiseModel(config, params), continuations, WINDOW)
    assert [likelihood.is_greedy for likelihood in scored] == [True, False, False]


def test_a_diverged_model_gets_no_likelihood():
    config = tiny().model
    params = {name: np.full_like(param, np.nan) for name, param in initial_values(config, 0).items()}
    with pytest.raises(ConfigError) as refusal:
        score_continuations(LayerwiseModel(config, params), [Continuation([1], [2])], WINDOW)
    assert refusal.value.code == "diverged"
