"""A share of a PyTorch ``DataLoader``, read by its own sampler, workers and collator without loading the others.

Every learner draws the indices of all batches from the sampler, and keeps its own. A shallow copy of the loader then
gets these in place of its sampler.
"""

from __future__ import annotations

import copy
import itertools
import sys
from collections import deque
from collections.abc import Iterator
from typing import Any

import torch
from torch.utils.data import DataLoader, IterableDataset

from workbench_loop.batch_share import BatchShare
from workbench_loop.data_seeds import DataSeeds
from workbench_loop.torch_tensors import is_instance_named

CHUNK_BATCHES = 2048
"""Batches whose indices are drawn at once. A sampler with replacement may have billions."""


def is_indexed(loader: Any) -> bool:
    """Return whether a loader is a plain ``DataLoader`` of a map-style dataset, bare or in Accelerate's wrapper.

    Its batches are then those of its sampler, so a learner can load its own ones alone. That does not hold for a
    subclass with its own ``__iter__``, or for a wrapper that skips batches.
    """
    base = _unwrap_loader(loader)
    is_plain = getattr(type(base), "__iter__", None) is DataLoader.__iter__
    skips_batches = getattr(loader, "skip_batches", 0)
    return is_plain and not skips_batches and not isinstance(base.dataset, IterableDataset)


class IndexedLoader:
    """Reads through copies of a loader, so that the script can still use the whole one.

    Parameters
    ----------
    loader
        A loader that `is_indexed`, bare or in Accelerate's wrapper.
    length
        Batches of all learners in a pass.
    share
        Which of them belong to this learner.
    seeds
        Seeds of their order.
    worker_seed
        Seed of this rank's workers.
    """

    def __init__(self, loader: Any, length: int, share: BatchShare, seeds: DataSeeds, worker_seed: int) -> None:
        self._loader = loader
        self._base = _unwrap_loader(loader)
        self._length = length
        self._share = share
        self._seeds = seeds
        self._worker_seed = worker_seed
        self._sampler_name = "sampler" if self._base.batch_sampler is None else "batch_sampler"
        self._generators = seeds.build_sampler_generators()
        self._passes_begun = 0
        # The indices of the open pass: those of all learners, this learner's, and the chunks drawn from the latter
        self._all_indices: Iterator[Any] = iter(())
        self._own_indices: Iterator[Any] = iter(())
        self._chunks: dict[int, list[Any]] = {}
        # The order within the last chunk that was read, and what it depends on
        self._order: list[int] = []
        self._order_key: object = None

    def read_pass(self, pass_number: int, position: int) -> Iterator[Any]:
        """Yield the learner's batches of a pass over the loader, from a position on."""
        while self._passes_begun <= pass_number:  # a sampler's generator gets to a pass only through the earlier ones
            self._begin_pass()
        sampler = map(self._get_batch_indices, range(position, self._share.count_batches(self._length)))
        seed = self._seeds.derive_seed(self._worker_seed, pass_number, position)
        generator = torch.Generator("cpu").manual_seed(seed)
        reader = _copy_loader(
            self._base, generator=generator, persistent_workers=False, **{self._sampler_name: sampler}
        )
        if self._base is self._loader:
            yield from reader
            return

        # Accelerate's wrapper moves batches to the device, and ends an accumulation at the last one.
        wrapper = _copy_loader(self._loader, base_dataloader=reader, rng_types=None)
        try:
            yield from wrapper
        except GeneratorExit:
            wrapper.end()
            raise

    def _get_batch_indices(self, position: int) -> Any:
        """Return the indices of the examples in the learner's batch at a position of the open pass."""
        chunk, offset = divmod(position, CHUNK_BATCHES)
        for next_chunk in range(max(self._chunks, default=-1) + 1, chunk + 1):
            # The first chunk stays, since it fills up an epoch's last step.
            self._chunks = {kept: self._chunks[kept] for kept in self._chunks if kept in (0, next_chunk - 1)}
            with self._generators.active():
                self._chunks[next_chunk] = list(itertools.islice(self._own_indices, CHUNK_BATCHES))
        batches = self._chunks[chunk]

        order_key = self._seeds.fresh_seed, self._passes_begun, chunk
        if order_key != self._order_key:
            self._order = self._seeds.draw_fresh_order(len(batches), self._share.learner, self._passes_begun, chunk)
            self._order_key = order_key
        return batches[self._order[offset]]

    def _begin_pass(self) -> None:
        """Start the sampler anew, with the random draws that the loader makes when the script runs alone."""
        loader = self._loader
        with self._generators.active():
            deque(self._all_indices, maxlen=0)  # all learners must have drawn equally much
            if getattr(loader, "rng_types", None):
                sys.modules["accelerate.utils"].synchronize_rng_states(loader.rng_types, loader.synchronized_generator)
            self._seeds.set_loader_epoch(loader, self._passes_begun)
            if self._passes_begun == 0 or not self._base.persistent_workers:
                # A loader draws the seed of its workers before the sampler draws its own.
                torch.empty((), dtype=torch.int64).random_(generator=self._base.generator)
            sampler = getattr(self._base, self._sampler_name)
            # One batch more lets the sampler run to its end, as it does alone. Some samplers reuse their list.
            self._all_indices = map(copy.copy, itertools.islice(sampler, self._length + 1))
        self._own_indices = self._share.select_from_pass(self._all_indices, self._length)
        self._chunks = {}
        self._passes_begun += 1


def _unwrap_loader(loader: Any) -> Any:
    """Return the ``DataLoader`` within Accelerate's wrapper, and any other loader as it is."""
    if is_instance_named(loader, "DataLoaderShard"):
        return getattr(loader, "base_dataloader", loader)
    return loader


def _copy_loader(loader: Any, **attributes: Any) -> Any:
    """Return a shallow copy with other attributes, which a loader does not let anybody set."""
    twin = object.__new__(type(loader))
    vars(twin).update(vars(loader), **attributes)
    return twin
