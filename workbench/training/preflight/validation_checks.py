"""Checks, before training, that the loss works on a custom validation set. Only a few of its batches are scored."""

import math
from collections.abc import Callable, Iterator, Sequence
from functools import cache
from typing import Any

import jax
import jax.numpy as jnp
import numpy as np

from workbench.config import RunConfig
from workbench.config.examples import SPLIT_KEY, count_examples, count_split, names_examples, names_split
from workbench.config.registry import line_about
from workbench.errors import ConfigError
from workbench.models.building import Parameters, measured_loss
from workbench.models.refusals import model_name
from workbench.training.batches.example_batches import split_indices
from workbench.training.validation import scores


def check_validation_set(config: RunConfig, params: Parameters, batches: Any) -> str | None:
    """Refuse a loss that fails or is not finite on the validation ``batches``, at the initial ``params``.

    A fault after the first batch does not hinder training. So it is refused only in a validation split, which exists
    for nothing else, and otherwise returned as a warning.
    """
    name = model_name(config.model)
    losses = {0: _score_batch(config, params, batches[0])}
    warning = None
    if config.data.custom and config.eval_every:
        for index in sorted(_choose_suspects(batches) - {0}):
            try:
                losses[index] = _score_batch(config, params, batches[index])
            except Exception as error:
                if names_split(config.data.validation):
                    raise
                warning = f"{name} fails on validation batch {index + 1} ({line_about(error)})"

    finite = [index for index, loss in losses.items() if math.isfinite(loss)]
    if not finite:
        place = f" on {_describe_batch(config, batches, 0)}" if config.data.custom else ""
        raise ConfigError(
            f"{name} begins with a loss of {losses[0]}{place}; expected a finite one; look at its "
            "initial weights, its loss and its data, such as token ids beyond its embedding"
        )
    for index in sorted(losses.keys() - finite):
        # A batch without tokens has the loss 0 / 0, and no weight beside another.
        if math.isfinite(scores(config.model, params, [batches[finite[0]], batches[index]]).loss):
            continue
        line = (
            f"{name} begins with a loss of {losses[index]} on {_describe_batch(config, batches, index)}, "
            "so no validation loss would be finite; correct those examples, or leave them out"
        )
        if names_split(config.data.validation):
            raise ConfigError(line, code="conflict", key=SPLIT_KEY)
        if index == 0:
            raise ConfigError(line, code="conflict", key="data.custom")
        return line
    return warning


def _numeric_leaves(batch: Any) -> Iterator[tuple[str, np.ndarray]]:
    """Yield the arrays of numbers in a batch, each with its path, as ``batch['x']``."""
    for path, leaf in jax.tree.leaves_with_path(batch):
        if hasattr(leaf, "dtype") and jnp.issubdtype(leaf.dtype, jnp.number) and leaf.size:
            yield f"batch{jax.tree_util.keystr(path)}", np.asarray(leaf)


def _choose_suspects(batches: Sequence[Any]) -> set[int]:
    """Return the last batch, and for each array the first that is not finite, or those with its extreme integers."""
    not_finite: dict[str, int] = {}
    ranges: dict[str, dict[int, tuple[int, int]]] = {}
    for index, batch in enumerate(batches):
        for path, array in _numeric_leaves(batch):
            if array.dtype.kind in "iu":
                ranges.setdefault(path, {})[index] = int(array.min()), int(array.max())
            elif path not in not_finite and not np.isfinite(array).all():
                not_finite[path] = index
    suspects = {len(batches) - 1, *not_finite.values()}
    for range_by_batch in ranges.values():
        lows, highs = zip(*range_by_batch.values(), strict=True)
        indices = list(range_by_batch)
        suspects |= {indices[lows.index(min(lows))], indices[highs.index(max(highs))]}
    return suspects


def _describe_batch(config: RunConfig, batches: Sequence[Any], index: int) -> str:
    """Return which batch it is, and what in it may be the cause."""
    place = f"validation batch {index + 1} of {len(batches)}"
    examples = None
    if (count := count_split(config.data.validation)) is not None:
        examples = split_indices(config, count)[index]
        is_range = examples == list(range(examples[0], examples[-1] + 1))
        listed = f"{examples[0]} to {examples[-1]}" if is_range else ", ".join(map(str, sorted(examples)))
        place += f" (examples {listed} of {SPLIT_KEY})"

    ranges = []
    for path, array in _numeric_leaves(batches[index]):
        if array.dtype.kind in "iu":
            ranges.append(f"{path} has {array.min()} to {array.max()}")
        elif not (is_finite := np.isfinite(array)).all():
            position = np.unravel_index(np.argmin(is_finite), array.shape)
            example = f" in example {examples[position[0]]}" if examples else ""
            return f"{place}, where {path} has {array[position]}{example}"
    return f"{place}, where {' and '.join(ranges):.300}" if ranges else place


def _score_batch(config: RunConfig, params: Parameters, batch: Any) -> float:
    """Return the loss of a batch; `ConfigError` if it is of examples in memory, and fails only for their number."""

    @cache
    def takes_size(size: int) -> bool:
        resized = jax.tree.map(lambda leaf: np.broadcast_to(leaf[:1], (size, *leaf.shape[1:])), batch)
        try:
            jax.eval_shape(measured_loss(config.model), params, resized)
        except Exception:
            return False
        return True

    try:
        return scores(config.model, params, [batch]).loss
    except Exception as error:
        if not names_examples(config.data.custom) or takes_size(size := count_examples(batch)):
            raise
        if (advice := _advise_size(config, takes_size)) is None:
            raise
        which = "the short last validation batch" if size < config.eval_batch else "a validation batch"
        raise ConfigError(
            f"{model_name(config.model)} fails on {which}, of size {size} ({line_about(error)}); let the loss take any "
            f"batch size, or {advice}",
            code="conflict",
            key="eval_batch",
        ) from error


def _advise_size(config: RunConfig, takes_size: Callable[[int], bool]) -> str | None:
    """Return how to get only validation batches of sizes that the loss takes; None if it takes none."""
    count = count_split(config.data.validation) or 0  # without a split no batch is short
    candidates = (config.eval_batch, config.inner.batch_size, config.eval_batch - 1, config.eval_batch + 1)
    sizes = [size for size in candidates if size and takes_size(size)]
    if not sizes:
        return None
    for size in sizes:
        if not count % size or takes_size(count % size):
            return f"set eval_batch={size}"
    size = sizes[0]
    advice = f"give {SPLIT_KEY} a multiple of {size} examples, such as {max(1, count // size) * size}"
    return advice if size == config.eval_batch else f"set eval_batch={size} and {advice}"
