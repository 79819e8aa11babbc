"""Batches of a user's function or examples (``data.custom``), and the tokens in them."""

from collections.abc import Iterator
from functools import partial
from typing import Any

import jax
import numpy as np

from workbench.algorithms.digest import digest
from workbench.algorithms.logged.collector import separate_call
from workbench.algorithms.sequence_ranges import Ranges
from workbench.config import RunConfig
from workbench.config.capabilities import follows_batch_size
from workbench.config.examples import names_examples, names_split
from workbench.config.registry import function_of, read_part
from workbench.datasets.sampling import FreshData, data_seed
from workbench.errors import ConfigError
from workbench.models.batch_weights import mask_of
from workbench.models.numerics import numerics_of
from workbench.training.batches.example_batches import ExampleBatches
from workbench.utils.call_scope import call_setup

VALIDATION = -1
"""Learner whose batches are the validation set."""


class CustomLoader:
    """Counterpart of `workbench.datasets.DataLoader` for examples in memory, or a function (seed, learner, n)."""

    def __init__(self, config: RunConfig) -> None:
        self._config = config
        self._part = read_part(config.data.custom)
        self._source = partial(function_of("data", self._part), **self._part.options)
        self.examples: ExampleBatches | None = None
        if names_examples(config.data.custom):
            self.examples = ExampleBatches(config, self._source(), _load_split(config.data.validation))

    def _function(self, seed: int, learner: int, n: int) -> Any:
        with separate_call():
            batch = self._source(seed, learner, n)
        return jax.tree.map(_uncommit_foreign, batch) if call_setup().devices else batch

    def batch(
        self,
        learner: int,
        n: int,
        sequences: int | None = None,
        accumulation: int | None = None,
        fresh_data: FreshData | None = None,
        dealt: Ranges = (),
    ) -> Any:
        """Return the batch of local step n; several micro-batches are stacked on a new leading axis.

        A micro-batch keeps the size of the function or of ``inner.batch_size``, so ``sequences`` has no effect.
        """
        config = self._config
        if self.examples is not None:
            batch = self.examples.batch(
                learner, n, accumulation or config.inner.gradient_accumulation_steps, fresh_data, dealt
            )
            return self._checked_rows(batch, learner, n)
        seed = data_seed(config, fresh_data, learner, n)
        if not numerics_of(config.model).draws_micro_batches:
            return self._draw(seed, learner, n)
        count = accumulation or config.inner.gradient_accumulation_steps
        # A share of a global batch varies from step to step; with a fixed stride no micro-batch comes twice.
        stride = max(
            count, config.accumulation_max if config.global_batch else config.inner.gradient_accumulation_steps
        )
        micro_batches = [self._joint(seed, learner, (n - 1) * stride + index + 1) for index in range(count)]
        return self._combined(np.stack, micro_batches)

    def iterate_first_batches(self, count: int) -> Iterator[Any]:
        """Yield about so many batches of a function: the first ones of each data stream, equally many of each."""
        streams = self._config.learners * self._config.data.streams
        for n in range(1, max(1, count // streams) + 1):
            for stream in range(streams):
                yield self._checked(self._config.seed, stream, n)

    def validation_batches(self) -> list[Any]:
        if self.examples is not None:
            if isinstance(rows := self._source(), np.ndarray):  # before training, and not at the step that draws one
                self._checked_rows(rows, VALIDATION, 0)
            batches = self.examples.validation_batches()
            return [self._checked_rows(batch, VALIDATION, n) for n, batch in enumerate(batches, 1)]
        return [self._checked(self._config.seed, VALIDATION, n) for n in range(1, self._config.eval_batches + 1)]

    def validation_depends_on_seed(self) -> bool:
        """Return whether the validation batches differ from those of seed 0, or for that seed from those of seed 1."""
        if self.examples is not None:
            return False
        seed = self._config.seed
        try:
            return any(
                self._validation_digests(seed, n) != self._validation_digests(0 if seed else 1, n)
                for n in range(1, self._config.eval_batches + 1)
            )
        except Exception:  # the function need not have data for a seed that the run does not use
            return True

    def _validation_digests(self, seed: int, n: int) -> list[int]:
        return [digest(np.asarray(leaf)) for leaf in jax.tree.leaves(self._function(seed, VALIDATION, n))]

    def _joint(self, seed: int, learner: int, n: int) -> Any:
        """Return a micro-batch; that of a data-parallel baseline has the rows of all learners that it stands for."""
        streams = self._config.data.streams
        return self._combined(np.concatenate, [self._checked(seed, learner * streams + at, n) for at in range(streams)])

    def _combined(self, combine: Any, batches: list[Any]) -> Any:
        try:
            return batches[0] if len(batches) == 1 else jax.tree.map(lambda *leaves: combine(leaves), *batches)
        except ValueError as error:
            raise ConfigError(f"{self._part.name}: batches of one step need equal shapes: {error}") from error

    def _draw(self, seed: int, learner: int, n: int) -> Any:
        """Return a copy: the function may refill its buffer for the next batch while the device reads this one."""
        batch = self._function(seed, learner, n)
        if learner == VALIDATION and not numerics_of(self._config.model).copies_validation_batches:  # as recorded
            return batch
        return jax.tree.map(lambda leaf: leaf.copy() if isinstance(leaf, np.ndarray) else leaf, batch)

    def _checked(self, seed: int, learner: int, n: int) -> Any:
        batch = self._draw(seed, learner, n)
        if self._needs_token_ids():
            if not _is_token_array(batch):
                kind = self._config.model.kind
                raise ConfigError(f"{self._part.name} must return token ids (batch, context + 1) for a {kind}")
            self._check_vocab(batch, learner, n)
        return batch

    def _checked_rows(self, batch: Any, learner: int, n: int) -> Any:
        """Return a batch of examples, which may be several micro-batches."""
        if self._needs_token_ids():
            if getattr(batch, "ndim", 0) < 2 or batch.dtype.kind not in "iu":
                raise ConfigError(
                    f"a {self._config.model.kind} needs data that is one array of token ids (examples, context + 1); "
                    "cut a stream into rows, as ids[: len(ids) // 65 * 65].reshape(-1, 65), or give a model of yours",
                    code="conflict",
                    key="data.custom",
                )
            self._check_vocab(batch, learner, n)
        return batch

    def _needs_token_ids(self) -> bool:
        model = self._config.model
        return not model.custom and model.kind in ("decoder", "moe", "gpt2") and numerics_of(model).checks_token_ids

    def _check_vocab(self, batch: Any, learner: int, n: int) -> None:
        """Refuse a token beyond a built-in model's embedding, which JAX would read without an error."""
        model = self._config.model
        for token in (int(batch.min()), int(batch.max())):
            if not 0 <= token < model.vocab:
                problem = f"{self._part.name} returns the token id {token} (learner {learner}, n = {n})"
                if self.examples is not None:
                    problem = f"data holds the token id {token}"
                raise ConfigError(
                    f"{problem}; allowed: 0 to {model.vocab - 1}, or a larger model.vocab",
                    code="conflict",
                    key="model.vocab",
                )


def check_global_batch(config: RunConfig) -> None:
    """Refuse a ``global_batch`` that would be missed, since it counts a function's batch as ``inner.batch_size``."""
    if not config.global_batch or follows_batch_size(config):
        return
    batch = CustomLoader(config).batch(0, 1, accumulation=1)
    lengths = [len(leaf) for leaf in jax.tree.leaves(batch) if np.ndim(leaf)]
    if not lengths or config.inner.batch_size in lengths:
        return
    stated_examples = config.inner.batch_size // config.data.streams
    examples = lengths[0] // config.data.streams
    advice = f"inner.batch_size={examples}"
    if config.data.streams > 1:  # a baseline or a stored configuration has the batch of all learners
        advice += f" beside method=data_parallel, or else {lengths[0]}"
    raise ConfigError(
        f"global_batch counts each batch as inner.batch_size = {stated_examples}, but the data function returns "
        f"{examples} examples; train with {advice}, and a global_batch that is a multiple of it",
        code="conflict",
        key="global_batch",
    )


def _load_split(validation: str) -> Any:
    """Return the examples that a value of ``data.validation`` stands for; None if it stands for none."""
    return function_of("data", read_part(validation))() if names_split(validation) else None


def _uncommit_foreign(leaf: Any) -> Any:
    """Free an array that is committed to other devices than the call's; JAX would compute the step on those."""
    if not isinstance(leaf, jax.Array) or not leaf.committed or leaf.devices() <= set(call_setup().devices):
        return leaf
    if jax.dtypes.issubdtype(leaf.dtype, jax.dtypes.prng_key):
        return jax.random.wrap_key_data(_uncommit_foreign(jax.random.key_data(leaf)), impl=jax.random.key_impl(leaf))
    return jax.device_put(np.asarray(leaf))


def _is_token_array(value: Any) -> bool:
    return getattr(value, "ndim", 0) == 2 and value.dtype.kind in "iu"


def count_tokens(batch: Any) -> int:
    """Return the tokens in a micro-batch; without token ids in it, its examples (docs/extend/custom-models.md).

    >>> ids = np.zeros((4, 9), np.int32)
    >>> count_tokens(ids), count_tokens((ids, ids)), count_tokens({"image": np.zeros((5, 8, 8))})
    (32, 36, 5)
    """
    if _is_token_array(batch):
        return int(batch.shape[0] * max(1, batch.shape[1] - 1))
    if (mask := mask_of(batch)) is not None:
        return int(np.count_nonzero(mask))
    arrays = [leaf for leaf in jax.tree.leaves(batch) if np.ndim(leaf)]
    return max([leaf.size for leaf in arrays if _is_token_array(leaf)] or [len(leaf) for leaf in arrays[:1]] or [1])


def has_doubtful_count(batch: Any) -> bool:
    """Return whether `count_tokens` takes the length of a first array that none of the others has.

    >>> times, series = np.zeros(10), np.zeros((32, 10))
    >>> has_doubtful_count((times, series)), has_doubtful_count((series, series, times))
    (True, False)
    """
    arrays = [leaf for leaf in jax.tree.leaves(batch) if np.ndim(leaf)]
    if len(arrays) < 2 or mask_of(batch) is not None or any(map(_is_token_array, arrays)):
        return False
    first_length, *other_lengths = map(len, arrays)
    return first_length not in other_lengths
