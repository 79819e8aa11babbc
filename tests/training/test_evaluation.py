"""Validation loss against the mean of its batches."""

from typing import Any

import numpy as np
import pytest

from tests.models.reference_modules import build, cross_entropy
from workbench.config import RunConfig
from workbench.datasets import Corpus, identify_validation_set
from workbench.training.program import TrainingProgram, run_header
from workbench.training.tensors.initial_weights import initial_weights
from workbench.training.validation import _shared_loss, compiled_loss


def test_validation_loss_is_the_mean_over_the_validation_batches(config: RunConfig, program: TrainingProgram) -> None:
    from workbench.algorithms.rng import sub_seed

    model = build(config.model, sub_seed(config.seed, "weights"))
    expected = np.mean([float(cross_entropy(model, batch)) for batch in program.heldout])
    assert program.scores(initial_weights(config)).loss == pytest.approx(expected, rel=1e-5)
    assert program.heldout.shape == (2, 8, 17)


def test_the_validation_set_is_the_same_at_every_batch_size(config: RunConfig, corpus: Corpus) -> None:
    wide = config.set({"inner.batch_size": 32, "learners": 1, "merge": "mean"})
    program, other = (TrainingProgram(each, corpus) for each in (config, wide))
    assert np.array_equal(program.heldout, other.heldout)
    weights = initial_weights(config)
    assert program.scores(weights) == other.scores(weights)
    stored = [
        run_header(each, corpus, program, "virtual", {"chaos": "", "scenario": ""})["yardstick"]
        for each in (config, wide)
    ]
    assert stored[0] == stored[1]
    assert (stored[0]["sequences"], stored[0]["context"], stored[0]["text_bytes"]) == (16, 16, corpus.heldout.size)
    assert identify_validation_set(config.set(eval_batches=3), corpus_rows(corpus)).digest != stored[0]["digest"]


def corpus_rows(corpus: Corpus) -> list[dict[str, Any]]:
    return corpus.manifest


def test_one_compiled_form_serves_all_batches(config: RunConfig, program: TrainingProgram) -> None:
    _shared_loss.cache_clear()  # other tests may have measured this model on batches of another size
    program.scores(initial_weights(config))
    assert compiled_loss(config.model)._cache_size() == 1  # type: ignore[attr-defined]
