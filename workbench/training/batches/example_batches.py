"""Batches of examples in memory (``data=(x, y)``), drawn as the sequences of a corpus are."""

from collections.abc import Iterable, Iterator
from typing import Any

import jax
import numpy as np

from workbench.algorithms.sequence_ranges import Ranges
from workbench.config import RunConfig
from workbench.config.examples import SPLIT_KEY, TUPLE_ADVICE, batch_of, count_examples
from workbench.config.layouts import get_batch_size
from workbench.datasets.sampling import EpochSampler, FreshData, fresh_at, permute, split_evenly
from workbench.errors import ConfigError

HOLDOUT_KEY = 0
"""Key of the order whose first examples are validated. Examples are often sorted, so neither end would do."""
NUMBER_KINDS = {"b": "bool", "i": "int", "u": "int", "c": "complex"}
"""Names of numpy's kinds of number, other than floats."""


class ExampleBatches:
    """Training and validation batches of arrays or a data set; `ConfigError` if they do not suit the run.

    Without a validation ``split``, a part of the examples is held out.
    """

    def __init__(self, config: RunConfig, examples: Any, split: Any = None) -> None:
        self._config = config
        self._examples = examples
        self._split = split
        self._sampler = EpochSampler(config)
        self._count = count_examples(examples)
        self._held_out = self._count // config.data.holdout_every if split is None else 0
        self._check_sampling()
        if split is None:
            self._check_held_out()
        else:
            self._check_split()

    @property
    def num_training_examples(self) -> int:
        return self._count - self._held_out

    def iterate_training_set(self, examples_max: int) -> Iterator[tuple[Any, int]]:
        """Yield batches with their rows, which hold each training example once, or so many random ones."""
        rows = split_evenly(self._config.inner.batch_size, self._config.data.streams)[0]
        places = range(self._held_out, self._count)[:examples_max]
        for start in range(0, len(places), rows):
            batch_places = places[start : start + rows]
            yield self._at(batch_places), len(batch_places)

    def batch(self, learner: int, n: int, accumulation: int, fresh_data: FreshData | None, dealt: Ranges = ()) -> Any:
        """Return the batch of local step n: arrays (batch, …), or (accumulation, batch, …) for several."""
        config = self._config
        streams = config.data.streams
        batch_size = get_batch_size(config, learner)
        if dealt:
            places = self._sampler.dealt_indices(dealt, self.num_training_examples, fresh_at(fresh_data, learner, n))
        else:
            stream_places = [
                self._places(learner * streams + stream, n, accumulation * rows, fresh_data).reshape(accumulation, rows)
                for stream, rows in enumerate(split_evenly(batch_size, streams))
                if rows
            ]
            places = np.concatenate(stream_places, axis=1).ravel()
        batch = self._at(self._held_out + places)
        if accumulation == 1:
            return batch
        return jax.tree.map(lambda leaf: leaf.reshape(accumulation, batch_size, *leaf.shape[1:]), batch)

    def validation_batches(self) -> list[Any]:
        """Return ``eval_batches`` batches of ``eval_batch`` examples, which repeat only if too few are held out."""
        if self._split is not None:
            return [batch_of(self._split, rows) for rows in split_indices(self._config, count_examples(self._split))]
        batches = self._config.eval_batches
        rows = self._config.eval_batch
        places = np.arange(batches * rows) % self._held_out
        return [self._at(batch_places) for batch_places in places.reshape(batches, rows)]

    def _places(self, stream: int, n: int, rows: int, fresh_data: FreshData | None) -> np.ndarray:
        """Return places among the training examples, int64 (rows,)."""
        learner = stream // self._config.data.streams
        size = self.num_training_examples
        if fresh_data is not None and n >= fresh_data.first_step(learner):
            n = self._sampler.reshuffled_step(stream, n, size, fresh_data.first_step(learner), fresh_data.seed)
        return self._sampler.indices(stream, n, rows, size)

    def _at(self, places: Iterable[int]) -> Any:
        return batch_of(self._examples, [permute(int(place), self._count, HOLDOUT_KEY) for place in places])

    def _check_sampling(self) -> None:
        config = self._config
        if config.data.shards != "iid" or config.data.sampling == "random":
            key = "data.sampling" if config.data.shards == "iid" else "data.shards"
            line = f"examples in memory are shuffled and dealt to all learners; leave out {key}"
            raise ConfigError(f"{line}, or pass a function (seed, learner, n) as data", code="conflict", key=key)

    def _check_split(self) -> None:
        learners = self._config.learners
        if self._count < learners:
            line = f"data has {self._count} examples, too few for {learners} learners; give more"
            raise ConfigError(line, code="conflict", key="data.custom")

        expected = _describe_example(self._examples)
        given = _describe_example(self._split)
        if given != expected:
            line = f"an example of {SPLIT_KEY} is {given!s:.200}, and one of data is {expected!s:.200}"
            line += "; prepare both alike"
            if isinstance(expected, tuple) and isinstance(given, str) and count_examples(self._split) == len(expected):
                line += f"; {TUPLE_ADVICE}"
            raise ConfigError(line, code="conflict", key=SPLIT_KEY)

    def _check_held_out(self) -> None:
        config = self._config
        count = self._count
        if not self._held_out or count - self._held_out < config.learners:
            raise ConfigError(
                f"data has {count} examples, too few for {config.learners} learners and a validation set of one in "
                f"{config.data.holdout_every}; give more, or lower data.holdout_every; {TUPLE_ADVICE}",
                code="conflict",
                key="data.holdout_every",
            )


def split_indices(config: RunConfig, count: int) -> list[list[int]]:
    """Return the indices in each batch of a validation split of ``count`` examples; the last batch may be short."""
    rows = config.eval_batch
    count_max = config.eval_batches * rows
    indices = list(range(min(count, count_max)))
    if count > count_max:
        indices = [permute(place, count, HOLDOUT_KEY) for place in indices]
    return [indices[start : start + rows] for start in range(0, len(indices), rows)]


def _describe_example(examples: Any) -> Any:
    """Return the tuples and dicts of an example, with the kind of number and the shape for each array.

    The width of a number is left out, since JAX narrows it. Integers beside floats are as a rule unscaled pixels.

    >>> _describe_example((np.zeros((9, 8, 8)), {"label": np.arange(9)}))
    ('float[8, 8]', {'label': 'int[]'})
    """

    def describe(column: np.ndarray) -> str:
        kind = NUMBER_KINDS.get(column.dtype.kind, "float")  # numpy has no kind for bfloat16
        return f"{kind}{list(column.shape[1:])}"

    return jax.tree.map(describe, batch_of(examples, [0]))
