"""A share of a PyTorch ``DataLoader``, read by its own sampler, workers and collator without loading the others."""

from __future__ import annotations

import copy
import itertools
import sys
from collections import deque
from collections.abc import Iterator
from typing import Any

import torch
from torch.utils.data import DataLoader, IterableDataset

from workbench_loop.generators import DataSeeds
from workbench_loop.shares import BatchShare
from workbench_loop.torch_tensors import is_instance_of

CHUNK_BATCHES = 2048
"""Batches whose examples are drawn at once. A sampler with replacement may have billions."""


def is_indexed(loader: Any) -> bool:
    """Return whether the batches are known to be those of the loader's sampler."""
    base = _base_of(loader)
    is_plain = getattr(type(base), "__iter__", None) is DataLoader.__iter__
    skips_batches = getattr(loader, "skip_batches", 0)
    return is_plain and not skips_batches and not isinstance(base.dataset, IterableDataset)


class IndexedLoader:
    """Reads through copies of a loader, so that the script can still use the whole one."""

    def __init__(self, loader: Any, length: int, share: BatchShare, seeds: DataSeeds, worker_seed: int) -> None:
        self._loader = loader
        self._base = _base_of(loader)
        self._seeds = seeds
        self._worker_seed = worker_seed
        self._sampler_name = "sampler" if self._base.batch_sampler is None else "batch_sampler"
        self._generators = seeds.as_at_join()
        self._passes = 0
        self._length = length
        self._share = share
        self._sampled: Iterator[Any] = iter(())
        self._own: Iterator[Any] = iter(())
        self._chunks: dict[int, list[Any]] = {}
        self._order_key: object = None
        self._order: list[int] = []

    def read(self, number: int, position: int) -> Iterator[Any]:
        """Yield the learner's batches of a pass over the loader, from a position on."""
        while self._passes <= number:  # a sampler's generator gets to a pass only through the earlier ones
            self._shuffle()
        examples = map(self._examples_at, range(position, self._share.count(self._length)))
        generator = torch.Generator("cpu").manual_seed(self._seeds.seed(self._worker_seed, number, position))
        reader = _copy(self._base, generator=generator, persistent_workers=False, **{self._sampler_name: examples})
        if self._base is self._loader:
            yield from reader
            return
        # Accelerate's wrapper moves batches to the device, and ends an accumulation at the last one.
        wrapper = _copy(self._loader, base_dataloader=reader, rng_types=None)
        try:
            yield from wrapper
        except GeneratorExit:
            wrapper.end()
            raise

    def _examples_at(self, position: int) -> Any:
        """Return the indices of a batch. The first chunk stays, since it fills up an epoch's last step."""
        chunk, offset = divmod(position, CHUNK_BATCHES)
        for drawn in range(max(self._chunks, default=-1) + 1, chunk + 1):
            self._chunks = {kept: self._chunks[kept] for kept in self._chunks if kept in (0, drawn - 1)}
            with self._generators.active():
                self._chunks[drawn] = list(itertools.islice(self._own, CHUNK_BATCHES))
        key = self._seeds.fresh_seed, self._passes, chunk
        if key != self._order_key:
            order = self._seeds.fresh_order(len(self._chunks[chunk]), self._share.learner, self._passes, chunk)
            self._order_key = key
            self._order = order
        return self._chunks[chunk][self._order[offset]]

    def _shuffle(self) -> None:
        loader = self._loader
        with self._generators.active():
            deque(self._sampled, maxlen=0)  # all learners must have drawn equally much
            if getattr(loader, "rng_types", None):
                sys.modules["accelerate.utils"].synchronize_rng_states(loader.rng_types, loader.synchronized_generator)
            self._seeds.announce_pass(loader, self._passes)
            if not (self._passes and self._base.persistent_workers):
                # A loader draws the seed of its workers before the sampler draws its own.
                torch.empty((), dtype=torch.int64).random_(generator=self._base.generator)
            sampler = getattr(self._base, self._sampler_name)
            # One batch more lets the sampler run to its end, as it does alone. Some samplers reuse their list.
            self._sampled = map(copy.copy, itertools.islice(sampler, self._length + 1))
        self._own = self._share.of_pass(self._sampled, self._length)
        self._chunks = {}
        self._passes += 1


def _base_of(loader: Any) -> Any:
    return getattr(loader, "base_dataloader", loader) if is_instance_of(loader, "DataLoaderShard") else loader


def _copy(loader: Any, **attributes: Any) -> Any:
    """Return a shallow copy with other attributes, which a loader does not let anybody set."""
    twin = object.__new__(type(loader))
    vars(twin).update(vars(loader), **attributes)
    return twin
