"""Assignment of a loader's batches to learners. They go round whole, as they do round the ranks of Accelerate."""

from __future__ import annotations

import itertools
from collections.abc import Iterable, Iterator
from dataclasses import dataclass
from typing import Any

from workbench_loop.state import LoopRefusal


@dataclass(frozen=True)
class BatchShare:
    """The batches of one of several ``learners``; ``block`` successive ones stay together.

    >>> list(BatchShare(1, 2).of_pass(range(5), 5)), list(BatchShare(1, 2, block=2).of_pass(range(8), 8))
    ([1, 3, 0], [2, 3, 6, 7])
    """

    learner: int
    learners: int
    block: int = 1

    def count(self, length: int) -> int:
        """Return this learner's batches in a pass. As under DDP, all get equally many, and the first fill up."""
        return min(length, -(-length // (self.block * self.learners)) * self.block)

    def of_pass(self, batches: Iterable[Any], length: int) -> Iterator[Any]:
        """Yield this learner's among the first ``length`` batches."""
        return itertools.islice(self.of_stream(self._filled_up(batches, length)), self.count(length))

    def of_stream(self, batches: Iterable[Any]) -> Iterator[Any]:
        """Yield this learner's batches. One that was added to the run is a turn ahead of the one whose seat it has."""
        later = itertools.islice(batches, self.learner * self.block, None)
        return (batch for index, batch in enumerate(later) if index // self.block % self.learners == 0)

    def _filled_up(self, batches: Iterable[Any], length: int) -> Iterator[Any]:
        first = []
        count = 0
        turns = -(-self.count(length) // self.block)
        missing = ((turns - 1) * self.learners + self.learner + 1) * self.block - length
        for count, batch in enumerate(itertools.islice(batches, length), 1):
            if count <= missing:
                first.append(batch)
            yield batch
        if count < length:
            message = f"the loader has {count} batches, not {length}; give learner.batches the right length="
            raise LoopRefusal("loader_length", message)
        yield from itertools.cycle(first)
