"""Reading of a learner's share of a loader, from any position, so that a restarted copy finds its place again.

A *pass* is one iteration over the loader. A *position* counts the learner's own batches, from 0. An effect may ask for
*fresh data*, which is the same share in another order.
"""

from __future__ import annotations

import itertools
import sys
from collections import deque
from collections.abc import Iterable, Iterator, Sequence
from operator import itemgetter
from typing import Any

import numpy as np

from workbench_loop.batch_share import BatchShare
from workbench_loop.data_seeds import DataSeeds, SharedGenerators
from workbench_loop.plan import DEFAULT_PLAN, CopyPlan
from workbench_loop.state import LoopRefusal
from workbench_loop.stream_shuffle import shuffle_in_windows

SKIPPED_BATCHES_MAX = 16
"""Over a longer gap an indexed loader starts its workers again, instead of loading the batches between."""


class BatchReader:
    """Reads a learner's share of a loader.

    A PyTorch ``DataLoader`` with a sampler loads only that share. Any other loader is read whole, and the batches of
    the other learners are dropped.

    Parameters
    ----------
    loader
        Any iterable of batches.
    length
        Batches of all learners in a pass; None for a stream.
    share
        Which of them belong to this learner.
    seeds
        Seeds of their order.
    rank
        This process's rank, which enters the seed of a ``DataLoader``'s workers.
    plan
        Tells how many batches a step takes, and whether the model is recurrent.
    """

    def __init__(
        self,
        loader: Any,
        length: int | None,
        share: BatchShare,
        seeds: DataSeeds,
        rank: int,
        plan: CopyPlan = DEFAULT_PLAN,
    ) -> None:
        self._plan = plan
        self._loader = loader
        self._length = length
        self._share = share
        self._seeds = seeds
        self._indexed = None
        if length and "torch" in sys.modules:
            from workbench_loop.torch_loaders import IndexedLoader, is_indexed

            if is_indexed(loader):
                worker_seed = seeds.derive_seed("workers", share.learner, rank)
                self._indexed = IndexedLoader(loader, length, share, seeds, worker_seed)
        self._fresh_seed: int | None = None
        # The open pass: the learner's batches from `_position` on, and the loader's own iterator behind them.
        self._pass_number = -1
        self._position = 0
        self._batches: Iterator[Any] = iter(())
        self._unread: Iterator[Any] = iter(())

    def read_batch(self, pass_number: int, position: int) -> Any:
        """Return the learner's batch at a position of a pass.

        The open pass is read on if it can be. It is opened again to go back, to jump far ahead in a ``DataLoader``, or
        when an effect has changed the order.
        """
        must_reopen = pass_number != self._pass_number
        if self._update_fresh_seed() and not must_reopen:
            if isinstance(self._loader, Iterator) or _is_stateful(self._loader):  # it cannot begin this pass again
                self._batches = self._shuffle(self._finish_pass(self._batches), pass_number)
            else:
                must_reopen = True

        gap = position - self._position
        is_far_ahead = self._indexed is not None and gap > SKIPPED_BATCHES_MAX
        if must_reopen or gap < 0 or is_far_ahead:
            self._batches = self._open_pass(pass_number, position)
            gap = 0
        self._pass_number = pass_number
        self._position = position + 1
        return next(itertools.islice(self._batches, gap, None))

    def stream(self, start: int) -> Iterator[Any]:
        """Yield the learner's batches in pass after pass, without the first ``start`` of them.

        It never ends normally: a loader that has run out is refused. The turns of a loader without a length go on
        across its passes, and its batches are shuffled once an effect asks for another order.
        """
        if self._length:
            for position in itertools.count(start):  # never ends
                yield self.read_batch(*divmod(position, self._share.count_batches(self._length)))

        share = self._share.select_from_stream(self._read_all_passes())
        position = 0
        while not self._is_shuffled_at(position):
            try:
                _, batch = next(share)
            except StopIteration:
                raise self._exhausted_refusal() from None
            if position >= start:
                yield batch
            position += 1
        yield from itertools.islice(self._shuffle_each_pass(share), max(start - position, 0), None)
        raise self._exhausted_refusal()

    def _open_pass(self, pass_number: int, position: int) -> Iterator[Any]:
        """Return the learner's batches of a pass, from a position on; in the order of an effect, if one has asked."""
        if self._indexed is not None:
            return self._indexed.read_pass(pass_number, position)

        length = self._length or 0
        if self._fresh_seed is not None and isinstance(self._loader, (Sequence, np.ndarray)):
            indices = list(self._share.select_from_pass(range(length), length))
            order = self._seeds.draw_fresh_order(len(indices), self._share.learner, pass_number)
            return (self._loader[indices[index]] for index in order[position:])

        # A whole pass has no limit, so that the loader runs to its end as it does without a run.
        limit = None if length == find_length(self._loader) else length
        if _is_stateful(self._loader):
            _exhaust(self._unread)
            for skipped_pass in range(self._pass_number + 1, pass_number):
                _exhaust(itertools.islice(self._read_nonempty_pass(skipped_pass), limit))
        self._unread = itertools.islice(self._read_nonempty_pass(pass_number), limit)
        share = self._share.select_from_pass(self._unread, length)
        if self._fresh_seed is not None:
            share = self._shuffle(self._finish_pass(share), pass_number)
        return itertools.islice(share, position, None)

    def _read_pass(self, pass_number: int) -> Iterator[Any]:
        """Yield all batches of the loader. It draws from random generators that are equal in all learners."""
        generators = SharedGenerators(self._seeds.derive_seed("pass", pass_number))
        end = object()
        self._seeds.set_loader_epoch(self._loader, pass_number)
        with generators.active():
            batches = iter(self._loader)
            batch = next(batches, end)
        while batch is not end:
            yield batch
            with generators.active():
                batch = next(batches, end)

    def _read_nonempty_pass(self, pass_number: int) -> Iterator[Any]:
        is_empty = True
        for batch in self._read_pass(pass_number):
            is_empty = False
            yield batch
        if is_empty:
            raise self._exhausted_refusal()

    def _read_all_passes(self) -> Iterator[tuple[int, Any]]:
        """Yield each batch with the number of its pass, until a pass is empty."""
        for pass_number in itertools.count():
            is_empty = True
            for batch in self._read_pass(pass_number):
                is_empty = False
                yield pass_number, batch
            if is_empty:
                return

    def _exhausted_refusal(self) -> LoopRefusal:
        kind = type(self._loader).__name__
        message = f"the {kind} has no batch left; give learner.batches a loader that can be read again"
        return LoopRefusal("loader_exhausted", message)

    # Fresh data

    def _update_fresh_seed(self) -> bool:
        """Take over the seed with which an effect reorders the batches, and return whether it has changed.

        A change is refused if the order matters: for a recurrent model, or if a learner gets blocks of successive
        batches.
        """
        if self._seeds.fresh_seed == self._fresh_seed:
            return False
        if self._share.block > 1 or self._plan.is_recurrent:
            raise LoopRefusal(
                "fixed_order",
                "an effect needs another order of the data for each pair, but each batch of this script continues or "
                "repeats the one before; ask the what-if without pairs",
            )
        self._fresh_seed = self._seeds.fresh_seed
        return True

    def _is_shuffled_at(self, position: int) -> bool:
        """Update the seed of an effect's order; return whether that order applies at a position of a stream.

        It applies after the step ``fresh_step``. A script may have taken the batches of that step in advance, before it
        knew the seed, and a joiner must read the same ones.
        """
        self._update_fresh_seed()
        return self._fresh_seed is not None and position >= self._seeds.fresh_step * self._plan.shape.accumulation

    def _shuffle(self, batches: Iterable[Any], pass_number: int) -> Iterator[Any]:
        """Return ``batches`` in the order that an effect asks for, which shuffles them within windows."""

        def draw_order(count: int, window: int) -> list[int]:
            return self._seeds.draw_fresh_order(count, self._share.learner, pass_number, window)

        return shuffle_in_windows(batches, self._plan.shape.accumulation, draw_order)

    def _shuffle_each_pass(self, numbered_batches: Iterable[Any]) -> Iterator[Any]:
        """Shuffle results of `_read_all_passes` pass by pass, so that no batch comes twice before all have come."""
        for pass_number, group in itertools.groupby(numbered_batches, key=itemgetter(0)):
            yield from self._shuffle((batch for _, batch in group), pass_number)

    def _finish_pass(self, batches: Iterable[Any]) -> Iterator[Any]:
        """Yield ``batches``, and then read the loader's open pass to its end."""
        yield from batches
        if not isinstance(self._loader, Iterator):
            # While Accelerate's loader stands at its last batch, every batch would end an accumulation.
            _exhaust(self._unread)


def find_length(loader: Any) -> int | None:
    """Return the number of a loader's batches; None for a stream."""
    try:
        return len(loader)
    except (TypeError, NotImplementedError):
        return None


def _is_stateful(loader: Any) -> bool:
    """Return whether a loader gets to a pass only through the earlier ones.

    Accelerate's loader, which is known by its ``iteration``, does not: it is told the number of the pass.
    """
    return hasattr(loader, "state_dict") and not hasattr(loader, "iteration")


def _exhaust(batches: Iterable[Any]) -> None:
    deque(batches, maxlen=0)
