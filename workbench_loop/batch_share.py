"""Assignment of a loader's batches to the learners.

Whole batches are assigned in round-robin order, as Accelerate assigns them to its ranks.
"""

from __future__ import annotations

import itertools
from collections.abc import Iterable, Iterator
from dataclasses import dataclass
from typing import Any

from workbench_loop.plan import ceil_div
from workbench_loop.state import LoopRefusal


@dataclass(frozen=True)
class BatchShare:
    """One learner's share of the batches.

    Attributes
    ----------
    learner
        Number of the learner. One that was added during the run has a number of ``learners`` or more.
    learners
        Number of learners at the start of the run.
    block
        Number of successive batches that a learner gets in each turn.

    Examples
    --------
    >>> list(BatchShare(1, 2).select_from_pass(range(5), 5))
    [1, 3, 0]
    >>> list(BatchShare(1, 2, block=2).select_from_pass(range(8), 8))
    [2, 3, 6, 7]
    """

    learner: int
    learners: int
    block: int = 1

    def count_batches(self, length: int) -> int:
        """Return how many of a pass of ``length`` batches the learner gets. As under DDP, all get equally many."""
        turns = ceil_div(length, self.block * self.learners)
        return min(length, turns * self.block)

    def select_from_pass(self, batches: Iterable[Any], length: int) -> Iterator[Any]:
        """Yield the learner's share of the first ``length`` batches."""
        share = self.select_from_stream(self._pad_pass(batches, length))
        return itertools.islice(share, self.count_batches(length))

    def select_from_stream(self, batches: Iterable[Any]) -> Iterator[Any]:
        """Yield the learner's share: ``block`` batches of every ``block * learners``.

        A learner that was added during the run gets the share of an original one, without its first turns.
        """
        from_first_turn = itertools.islice(batches, self.learner * self.block, None)
        for index, batch in enumerate(from_first_turn):
            if index // self.block % self.learners == 0:
                yield batch

    def _pad_pass(self, batches: Iterable[Any], length: int) -> Iterator[Any]:
        """Yield ``length`` batches, and then the first ones again, so that the learner's last turn is complete."""
        turns = ceil_div(self.count_batches(length), self.block)
        blocks_needed = (turns - 1) * self.learners + self.learner + 1
        missing = blocks_needed * self.block - length
        padding = []
        count = 0
        for count, batch in enumerate(itertools.islice(batches, length), start=1):
            if count <= missing:
                padding.append(batch)
            yield batch
        if count < length:
            message = f"the loader has {count} batches, not {length}; give learner.batches the right length="
            raise LoopRefusal("loader_length", message)
        yield from itertools.cycle(padding)
