"""A Trainer's data and length in runs that began with the client's first revision, which chose the examples itself."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from typing import Any

from workbench_loop.learner import Learner


class SampledBatches:
    """Micro-batches of the learner's present step, from the dataset and the collator of the Trainer's own loader."""

    def __init__(self, loader: Any, learner: Callable[[], Learner], args: Any) -> None:
        self.dataset = loader.dataset
        self._loader = loader
        self._learner = learner
        self._batch = args.train_batch_size
        self._accumulation = args.gradient_accumulation_steps

    def __len__(self) -> int:
        """Return the loader's length in whole steps, so that the schedule is as long as it is alone."""
        return -(-len(self._loader) // self._accumulation) * self._accumulation

    def __iter__(self) -> Iterator[Any]:
        learner = self._learner()
        while not learner.over:
            indices = learner.indices(len(self.dataset), self._batch * self._accumulation)
            for micro_batch in indices.reshape(self._accumulation, self._batch).tolist():
                yield self._loader.collate_fn([self.dataset[index] for index in micro_batch])
