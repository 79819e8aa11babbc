"""Fresh data for an effect: other orders of the unread steps."""

import pytest

from workbench.config import RunConfig
from workbench.datasets.sampling import EpochSampler

SIZE = 1003
FIRST_STEP = 20


@pytest.mark.parametrize("settings", [{}, {"global_batch": 8}, {"data.shards": "file"}])
def test_unread_steps_are_permuted_within_their_epoch(settings):
    sampler = EpochSampler(RunConfig().set({"learners": 3, "inner.batch_size": 2, **settings}))
    epoch_steps = SIZE // (2 if "data.shards" in settings else settings.get("global_batch", 6))
    steps = range(FIRST_STEP, epoch_steps + 1)
    order, other_order = ([sampler.reshuffled_step(1, n, SIZE, FIRST_STEP, seed) for n in steps] for seed in (1, 2))
    assert sorted(order) == sorted(other_order) == list(steps)
    assert sum(a == b for a, b in zip(order, other_order, strict=True)) < len(steps) / 10
    assert [sampler._plan(n) for n in order] == [sampler._plan(n) for n in steps]
    later = range(epoch_steps + 1, 2 * epoch_steps)
    assert min(sampler.reshuffled_step(1, n, SIZE, FIRST_STEP, 1) for n in later) > epoch_steps
