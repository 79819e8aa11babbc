"""Sampling without replacement, on a corpus whose tokens are their own positions."""

from collections.abc import Iterable
from typing import Any

import numpy as np
import pytest
from scipy.stats import chisquare

from tests.datasets.corpora import config_of
from workbench.config import RunConfig, from_toml, to_toml
from workbench.datasets import DataLoader, batch, open_text
from workbench.datasets.sampling import permute
from workbench.engine.remote.handshake import claims_of

CONTEXT = 4
SEQUENCES = 960
TOKENS = CONTEXT * SEQUENCES


@pytest.fixture(scope="module")
def config(tmp_path_factory: pytest.TempPathFactory) -> RunConfig:
    folder = tmp_path_factory.mktemp("positions")
    for number, tokens in enumerate(np.array_split(np.arange(TOKENS + 1), 3)):
        np.save(folder / f"train_{number}.npy", tokens)
    np.save(folder / "val.npy", np.arange(9))
    return config_of(folder).set({"learners": 3, "inner.batch_size": 4, "model.seq_len": CONTEXT, "model.vocab": 4096})


def loader_of(config: RunConfig) -> DataLoader:
    return DataLoader(config, open_text(config.data))


def targets(batches: Iterable[np.ndarray]) -> list[int]:
    return [token for drawn in batches for token in drawn[..., 1:].ravel().tolist()]


@pytest.mark.parametrize("size", [1, 2, 3, 4, 5, 63, 64, 65, 1000])
def test_permute_is_a_permutation(size: int) -> None:
    assert sorted(permute(index, size, 3) for index in range(size)) == list(range(size))


def test_the_start_of_an_epoch_is_spread_over_the_corpus() -> None:
    deciles = np.array([permute(index, 10**11, 0) for index in range(5000)]) // 10**10
    assert chisquare(np.bincount(10 * deciles[::2] + deciles[1::2], minlength=100)).pvalue > 0.001


@pytest.mark.parametrize(
    ("settings", "accumulations"),
    [
        ({}, [[1, 1, 1]]),
        ({"inner.gradient_accumulation_steps": 2}, [[2, 2, 2]]),
        ({"global_batch": 20}, [[2, 2, 1], [2, 1, 2], [1, 2, 2]]),
        ({"data.streams": 3}, [[1, 1, 1]]),
    ],
)
def test_each_epoch_predicts_every_token_once(
    config: RunConfig, settings: dict[str, Any], accumulations: list[list[int]]
) -> None:
    loader = loader_of(config.set(settings))
    steps = SEQUENCES // (4 * sum(accumulations[0]))
    by_step = accumulations * 2 * steps
    read = targets(loader.batch(m, n + 1, 4, by_step[n][m]) for n in range(2 * steps) for m in range(3))
    first = read[:TOKENS]
    second = read[TOKENS:]
    assert sorted(first) == sorted(second) == list(range(1, TOKENS + 1)) and first != second


@pytest.mark.parametrize(
    ("learners", "largest", "steps"), [(3, 8, 40), (6, 4, 20), (3, 12, 20), (6, 8, 10), (3, 16, 10)]
)
def test_added_learners_and_changing_batches_repeat_nothing(
    config: RunConfig, learners: int, largest: int, steps: int
) -> None:
    loader = loader_of(config)  # an epoch has 80 steps
    read = targets(loader.batch(m, n, largest if n % 3 else 2) for n in range(1, steps + 1) for m in range(learners))
    assert len(set(read)) == len(read)


def test_learners_with_their_own_files_stay_in_them(config: RunConfig) -> None:
    loader = loader_of(config.set({"data.shards": "file"}))
    for learner in range(3):
        read = targets(loader.batch(learner, n) for n in range(1, 80))
        assert len(set(read)) == len(read) and max(read) - min(read) < TOKENS / 3


def test_data_parallel_reads_the_batches_of_all_learners(config: RunConfig) -> None:
    config = config.set({"inner.gradient_accumulation_steps": 2})
    expected = np.concatenate([loader_of(config).batch(learner, 7) for learner in range(3)], axis=1)
    np.testing.assert_array_equal(loader_of(config.set(method="data_parallel")).batch(0, 7), expected)


def test_the_order_is_that_which_stored_runs_depend_on(config: RunConfig) -> None:
    assert loader_of(config).batch(4, 100, 6)[:, 0].tolist() == [1956, 848, 192, 1264, 2736, 76]
    assert targets([loader_of(config.set(seed=1)).batch(0, 1)]) != targets([loader_of(config).batch(0, 1)])


def test_earlier_runs_and_the_default_text_sample_with_replacement(config: RunConfig) -> None:
    stored = from_toml(to_toml(config).replace('format = "auto"\n', "").replace('sampling = "auto"\n', ""))
    assert stored.data.format == "raw"
    for old in (stored, RunConfig()):
        expected = batch(open_text(old.data), 0, 1, 5, old.inner.batch_size, old.model.seq_len)
        np.testing.assert_array_equal(loader_of(old).batch(1, 5), expected)


def test_a_remote_learner_must_know_the_global_batch(config: RunConfig) -> None:
    assert claims_of(config.set(global_batch=20))["global_batch"] == "20"
