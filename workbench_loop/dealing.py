"""Reading of a learner's share of a loader, from any position."""

from __future__ import annotations

import itertools
import sys
from collections import deque
from collections.abc import Iterable, Iterator, Sequence
from operator import itemgetter
from typing import Any

import numpy as np

from workbench_loop.generators import DataSeeds, SharedGenerators
from workbench_loop.plan import DEFAULT_PLAN, CopyPlan
from workbench_loop.shares import BatchShare
from workbench_loop.state import LoopRefusal
from workbench_loop.windows import shuffled_in_windows

SKIPPED_BATCHES_MAX = 16
"""Over a longer gap an indexed loader starts its workers again, instead of loading the batches between."""


class BatchDealer:
    """Reads a share of a loader with ``length`` batches in a pass, or of a stream if that is None."""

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
                self._indexed = IndexedLoader(loader, length, share, seeds, seeds.seed("workers", share.learner, rank))
        self._batches: Iterator[Any] = iter(())
        self._pass = -1
        self._position = 0
        self._fresh_seed: int | None = None
        self._unread: Iterator[Any] = iter(())

    def take(self, number: int, position: int) -> Any:
        """Return this learner's batch at a position of a pass."""
        gap = position - self._position
        is_other_order = number != self._pass
        if self._follow_fresh_seed() and not is_other_order:
            if isinstance(self._loader, Iterator) or _is_stateful(self._loader):  # it cannot begin this pass again
                self._batches = self._shuffled_pass(self._batches, number)
            else:
                is_other_order = True
        if is_other_order or gap < 0 or (self._indexed is not None and gap > SKIPPED_BATCHES_MAX):
            read = self._skim if self._indexed is None else self._indexed.read
            self._batches = read(number, position)
            gap = 0
        self._pass = number
        self._position = position + 1
        return next(itertools.islice(self._batches, gap, None))

    def stream(self, position: int) -> Iterator[Any]:
        """Yield this learner's batches from a position on, in pass after pass."""
        if self._length:
            yield from (
                self.take(*divmod(place, self._share.count(self._length))) for place in itertools.count(position)
            )
        own = self._share.of_stream(self._numbered_batches())
        place = 0
        while not self._is_fresh(place):
            numbered = next(own, None)
            if numbered is None:
                raise self._exhausted()
            if place >= position:
                yield numbered[1]
            place += 1
        # A window ends with its pass, so that no batch comes a second time before all have come once.
        passes = itertools.groupby(own, itemgetter(0))
        shuffled = (self._shuffled(map(itemgetter(1), batches), number) for number, batches in passes)
        yield from itertools.islice(itertools.chain.from_iterable(shuffled), max(position - place, 0), None)
        raise self._exhausted()

    def _is_fresh(self, place: int) -> bool:
        """Return whether the learner's batch at a place of a stream is shuffled.

        Those of the first fresh step are not. A script may have taken them in advance, and a joiner must agree with it.
        """
        self._follow_fresh_seed()
        return self._fresh_seed is not None and place >= self._seeds.fresh_step * self._plan.shape.accumulation

    def _numbered_batches(self) -> Iterator[tuple[int, Any]]:
        """Yield the number of the pass with each batch, until a pass is empty."""
        for number in itertools.count():
            is_empty = True
            for batch in self._read_pass(number):
                is_empty = False
                yield number, batch
            if is_empty:
                return

    def _shuffled(self, batches: Iterable[Any], number: int) -> Iterator[Any]:
        def order(count: int, window: int) -> list[int]:
            return self._seeds.fresh_order(count, self._share.learner, number, window)

        return shuffled_in_windows(batches, self._plan.shape.accumulation, order)

    def _shuffled_pass(self, batches: Iterable[Any], number: int) -> Iterator[Any]:
        def to_the_end() -> Iterator[Any]:
            yield from batches
            if not isinstance(self._loader, Iterator):
                # While Accelerate's loader stands at its last batch, every batch would end an accumulation.
                deque(self._unread, maxlen=0)

        return self._shuffled(to_the_end(), number)

    def _follow_fresh_seed(self) -> bool:
        """Return whether the run has just asked for other data; refuse if the batches have only one order."""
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

    def _skim(self, number: int, position: int) -> Iterator[Any]:
        """Read a loader that has no sampler, and drop the batches of the others."""
        length = self._length or 0
        if self._fresh_seed is not None and isinstance(self._loader, (Sequence, np.ndarray)):
            places = list(self._share.of_pass(range(length), length))
            order = self._seeds.fresh_order(len(places), self._share.learner, number)
            return (self._loader[places[index]] for index in order[position:])
        limit = None if length == length_of(self._loader) else length  # a whole pass runs to its end, as alone
        if _is_stateful(self._loader):
            deque(self._unread, maxlen=0)
            for skipped in range(self._pass + 1, number):
                deque(itertools.islice(self._whole_pass(skipped), limit), maxlen=0)
        self._unread = itertools.islice(self._whole_pass(number), limit)
        own = self._share.of_pass(self._unread, length)
        return itertools.islice(own if self._fresh_seed is None else self._shuffled_pass(own, number), position, None)

    def _whole_pass(self, number: int) -> Iterator[Any]:
        is_empty = True
        for batch in self._read_pass(number):
            is_empty = False
            yield batch
        if is_empty:
            raise self._exhausted()

    def _exhausted(self) -> LoopRefusal:
        kind = type(self._loader).__name__
        message = f"the {kind} has no batch left; give learner.batches a loader that can be read again"
        return LoopRefusal("loader_exhausted", message)

    def _read_pass(self, number: int) -> Iterator[Any]:
        generators = SharedGenerators(self._seeds.seed("pass", number))
        end = object()
        self._seeds.announce_pass(self._loader, number)
        with generators.active():
            batches = iter(self._loader)
            batch = next(batches, end)
        while batch is not end:
            yield batch
            with generators.active():
                batch = next(batches, end)


def _is_stateful(loader: Any) -> bool:
    """Return whether a loader gets to a pass only through the earlier ones. Accelerate's is told the number."""
    return hasattr(loader, "state_dict") and not hasattr(loader, "iteration")


def length_of(loader: Any) -> int | None:
    """Return the batches of a loader; None for a stream."""
    try:
        return len(loader)
    except (TypeError, NotImplementedError):
        return None
