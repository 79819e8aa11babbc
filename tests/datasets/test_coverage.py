"""Spans and their counts equal what the sampler's indices give, one by one."""

from functools import partial

import numpy as np
import pytest

from workbench.config import RunConfig
from workbench.datasets import coverage
from workbench.datasets.coverage import count_reads
from workbench.datasets.sampling import EpochSampler, ReadSpans


def count_both_ways(sampler, steps_by_stream, size):
    """Return the counts of shard 0 from its spans, and from every index. Each stream has its steps and their rows."""
    reads = np.zeros(size, int)
    spans = []
    for stream, (steps, rows) in steps_by_stream.items():
        if sampler.shard_of(stream) == 0:
            spans += sampler.iterate_spans(stream, steps, rows, size)
            for step, step_rows in zip(steps.tolist(), rows.tolist(), strict=True):
                np.add.at(reads, sampler.indices(stream, step, step_rows, size), 1)
    counts = count_reads(ReadSpans.join(spans), size, partial(sampler.sequence_at, 0, size))
    return counts, ((reads == 0).sum(), (reads > 1).sum())


@pytest.mark.parametrize("shards", ["iid", "file"])
def test_counts_are_exact_for_any_steps_and_batch_sizes(shards):
    rng = np.random.default_rng(0)
    for seed in range(60):
        learners = int(rng.integers(1, 5))
        streams = int(rng.integers(1, 3))
        global_batch = int(rng.choice([0, 3 * (learners + 1), 3 * (2 * learners + 1)]))
        settings = {"inner.batch_size": 3, "data.streams": streams, "data.shards": shards, "global_batch": global_batch}
        if streams > 1:
            settings |= {"inner.batch_size": 6, "global_batch": 2 * global_batch}
        sampler = EpochSampler(RunConfig().set(settings, learners=learners, seed=seed))
        steps_by_stream = {}
        for stream in range((learners + int(rng.integers(3))) * streams):  # some are of added learners
            steps = rng.integers(1, 15, rng.integers(12))
            steps_by_stream[stream] = steps, rng.integers(0, 10, len(steps))
        counts, expected = count_both_ways(sampler, steps_by_stream, size=int(rng.choice([2, 17, 64, 300])))
        assert counts == pytest.approx(expected, abs=1e-9), seed


def test_the_expected_counts_of_a_large_training_set_are_close_to_the_exact_ones():
    size = 2 * coverage.TRACED_POSITIONS_MAX
    sampler = EpochSampler(RunConfig().set({"inner.batch_size": 50}, learners=4))
    epoch_steps = size // 200
    lengths = {0: 3 * epoch_steps // 2, 1: 3 * epoch_steps // 2, 2: epoch_steps // 4, 3: epoch_steps // 4}
    steps_by_stream = {stream: (np.arange(1, count + 1), np.full(count, 50)) for stream, count in lengths.items()}
    counts, exact = count_both_ways(sampler, steps_by_stream, size)
    assert counts != exact
    assert counts == pytest.approx(exact, abs=0.005 * size)


def test_no_sequence_of_a_huge_corpus_is_looked_up():
    size = 4_000_000_000
    sampler = EpochSampler(RunConfig().set({"inner.batch_size": 1000}, learners=4))
    steps = np.arange(1, 200_001)
    spans = [span for stream in (0, 1) for span in sampler.iterate_spans(stream, steps, np.full(200_000, 1000), size)]
    assert count_reads(ReadSpans.join(spans), size, sequence_at=None) == (size - 400_000_000, 0)
