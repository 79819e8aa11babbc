"""Fresh data from loaders that can only be read in order."""

import itertools
from types import SimpleNamespace

import numpy as np
import pytest

from workbench_loop import stream_shuffle
from workbench_loop.batch_reader import BatchReader
from workbench_loop.batch_share import BatchShare
from workbench_loop.data_seeds import DataSeeds
from workbench_loop.plan import CopyPlan
from workbench_loop.state import LoopRefusal

FRESH_STEP = 5


class OneBuffer:
    def __iter__(self):
        batch = {"inputs": SimpleNamespace(tokens=np.zeros(1, int))}
        for index in range(60):
            batch["inputs"].tokens[0] = index
            yield batch


@pytest.fixture(autouse=True)
def short_windows(monkeypatch):
    monkeypatch.setattr(stream_shuffle, "WINDOW_STEPS", 16)
    monkeypatch.setattr(stream_shuffle, "WINDOW_STEPS_MIN", 8)


def build_reader(loader, fresh_seed=None, length=None, **plan):
    seeds = DataSeeds(0)
    seeds.fresh_seed = fresh_seed
    seeds.fresh_step = FRESH_STEP
    return BatchReader(loader, length, BatchShare(1, 2), seeds, 0, CopyPlan(**plan)), seeds


def read(batches, count):
    return [int(batch["inputs"].tokens[0]) for batch in itertools.islice(batches, count)]


def test_each_seed_reads_each_unread_batch_of_a_pass_once():
    orders = [read(build_reader(OneBuffer(), seed)[0].stream(0), 60) for seed in (None, 1, 2)]
    assert len(set(map(tuple, orders))) == 3
    for order in orders:
        assert order[:FRESH_STEP] == orders[0][:FRESH_STEP]
        assert sorted(order[:30]) == sorted(order[30:]) == list(range(1, 60, 2))


@pytest.mark.parametrize("prefetched", [0, 1])
def test_a_joiner_reads_what_the_copy_before_it_would_have(prefetched):
    reader, seeds = build_reader(OneBuffer())
    batches = reader.stream(0)
    order = read(batches, FRESH_STEP - 1 + prefetched)
    seeds.fresh_seed = 1
    order += read(batches, 40)
    for position in (4, 9, 25, 33):
        assert read(build_reader(OneBuffer(), 1)[0].stream(position), 8) == order[position : position + 8]


def test_an_iterator_is_exhausted_only_after_its_last_batch():
    batches = build_reader(iter(OneBuffer()), 1)[0].stream(0)
    assert len(set(read(batches, 30))) == 30
    with pytest.raises(LoopRefusal) as refusal:
        next(batches)
    assert refusal.value.code == "loader_exhausted"


def test_an_iterator_with_a_length_shuffles_the_rest_of_its_pass():
    reader, seeds = build_reader(iter(OneBuffer()), length=60)
    batches = reader.stream(0)
    order = read(batches, 4)
    seeds.fresh_seed = 1
    order += read(batches, 26)
    assert order != sorted(order) == list(range(1, 60, 2))


def test_large_batches_shorten_the_window(monkeypatch):
    monkeypatch.setattr(stream_shuffle, "WINDOW_BYTES_MAX", 80)
    assert sorted(read(build_reader(OneBuffer(), 1)[0].stream(FRESH_STEP), 10)) == list(range(11, 31, 2))


@pytest.mark.parametrize(
    ("batch", "plan"),
    [(np.zeros(1000), {}), (memoryview(b""), {}), (0, {"is_recurrent": True})],
    ids=["large", "no copy", "recurrent"],
)
def test_batches_that_cannot_be_shuffled_are_refused(monkeypatch, batch, plan):
    monkeypatch.setattr(stream_shuffle, "WINDOW_BYTES_MAX", 10_000)
    with pytest.raises(LoopRefusal) as refusal:
        next(build_reader(itertools.repeat(batch), 1, **plan)[0].stream(FRESH_STEP))
    assert refusal.value.code == "fixed_order"
