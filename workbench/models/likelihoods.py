"""Log-likelihoods of continuations under a built-in language model, in batches of few shapes."""

from collections import defaultdict
from collections.abc import Callable, Iterator, Mapping, Sequence
from functools import lru_cache
from typing import Any, NamedTuple

import jax
import jax.numpy as jnp
import numpy as np

from workbench.config import ModelConfig
from workbench.errors import ConfigError
from workbench.models.generation import PADDED_MIN, bind_fn
from workbench.utils.call_scope import work_platform

BATCH_TOKENS_ON_CPU = 1024
BATCH_TOKENS = 8192
"""Positions in a batch, unless one sequence is longer. A CPU gains nothing from more, and pays for their padding."""
HEAD_ROWS = 256
"""Positions whose logits exist at once. All of 8,192 positions would take 5 GB with a vocabulary of 150,000."""


class Continuation(NamedTuple):
    """Tokens to score, after a context of at least one token."""

    context: Sequence[int]
    targets: Sequence[int]


class Likelihood(NamedTuple):
    """The log-probability of a continuation [nats], and whether greedy decoding would produce it."""

    log_prob: float
    is_greedy: bool


class _Reading(NamedTuple):
    """Targets that the last positions of an input predict, and the number of the continuation that they belong to."""

    continuation: int
    targets: Sequence[int]


def score_continuations(
    config: ModelConfig,
    params: Mapping[str, Any],
    continuations: Sequence[Continuation],
    window: int,
    progress: Callable[[int, int], None] = lambda done, total: None,
) -> list[Likelihood]:
    """Return the likelihood of each continuation.

    Parameters
    ----------
    config : ModelConfig
        A decoder, a mixture of experts or GPT-2.
    params : mapping
        Its arrays by name, best on the device.
    continuations : sequence of Continuation
        Those with equal inputs share a forward pass, as the one-token answers to a question do.
    window : int
        Longest input [tokens]. A longer one loses the start of its context. Targets that do not fit by themselves are
        scored in pieces of half a window.
    progress : callable
        Called after each batch with (input tokens done, input tokens).

    Raises
    ------
    ConfigError
        A log-probability is not finite.
    """
    readings: dict[tuple[int, ...], list[_Reading]] = defaultdict(list)
    for number, continuation in enumerate(continuations):
        for inputs, targets in _cut_into_windows(continuation, window):
            readings[inputs].append(_Reading(number, targets))

    log_probs = np.zeros(len(continuations))
    misses = np.zeros(len(continuations), int)
    total = sum(map(len, readings))
    done = 0
    for batch, shape in _make_batches(list(readings), window):
        tokens = np.zeros(shape, np.int32)  # causal attention never sees the padding, which comes last
        positions: list[int] = []  # in the flattened batch
        target_ids: list[int] = []
        owners: list[int] = []
        for row, inputs in enumerate(batch):
            tokens[row, : len(inputs)] = inputs
            end = row * shape[1] + len(inputs)
            for reading in readings[inputs]:
                positions += range(end - len(reading.targets), end)
                target_ids += reading.targets
                owners += [reading.continuation] * len(reading.targets)
        token_log_probs, is_top = _score_positions(config, params, tokens, positions, target_ids)
        if not np.isfinite(token_log_probs).all():
            raise ConfigError("the model's logits are not finite: its training has diverged", code="diverged")
        np.add.at(log_probs, owners, token_log_probs)
        np.add.at(misses, owners, ~is_top)
        done += sum(map(len, batch))
        progress(done, total)
    return [Likelihood(float(log_prob), not missed) for log_prob, missed in zip(log_probs, misses, strict=True)]


def _cut_into_windows(continuation: Continuation, window: int) -> Iterator[tuple[tuple[int, ...], Sequence[int]]]:
    """Yield inputs of at most ``window`` tokens, each with the targets that its last positions predict.

    >>> list(_cut_into_windows(Continuation([1, 2, 3], [4, 5]), window=3))
    [((2, 3, 4), [4, 5])]
    >>> list(_cut_into_windows(Continuation([1], [2, 3, 4, 5, 6]), window=4))
    [((1, 2), [2, 3]), ((1, 2, 3, 4), [4, 5]), ((2, 3, 4, 5), [6])]
    """
    tokens = [*continuation.context, *continuation.targets]
    piece = window
    if len(continuation.targets) > window:
        piece = max(1, window // 2)
    for start in range(len(continuation.context), len(tokens), piece):
        end = min(start + piece, len(tokens))
        first_visible = max(0, end - 1 - window)
        yield tuple(tokens[first_visible : end - 1]), tokens[start:end]


def pad_length(length: int, window: int) -> int:
    """Return the next of the lengths 32, 48, 64, 96, 128, …, but at most ``window``. Each is compiled once.

    >>> [pad_length(length, window=200) for length in (1, 33, 64, 65, 97, 193)]
    [32, 48, 64, 96, 128, 200]
    """
    power = max(PADDED_MIN, 1 << (length - 1).bit_length())
    between = power * 3 // 4
    if power > PADDED_MIN and length <= between:
        return min(between, window)
    return min(power, window)


def _make_batches(
    inputs: Sequence[tuple[int, ...]], window: int
) -> Iterator[tuple[Sequence[tuple[int, ...]], tuple[int, int]]]:
    """Yield inputs of similar lengths with the shape of their batch. The longest come first, to fail early."""
    batch_tokens = BATCH_TOKENS_ON_CPU if work_platform() == "cpu" else BATCH_TOKENS
    ordered = sorted(inputs, key=len, reverse=True)
    start = 0
    while start < len(ordered):
        length = pad_length(len(ordered[start]), window)
        rows = max(1, batch_tokens // length)
        yield ordered[start : start + rows], (rows, length)
        start += rows


def _score_positions(
    config: ModelConfig, params: Mapping[str, Any], tokens: np.ndarray, positions: Sequence[int], targets: Sequence[int]
) -> tuple[np.ndarray, np.ndarray]:
    """Return the log-probability of each target, and whether it is the most probable token, (target,) each.

    ``positions`` are those of the flattened ``tokens`` (batch, position) that predict the targets.
    """
    run_body, run_head = _jitted_functions(config)
    padding = (0, -len(targets) % HEAD_ROWS)
    position_chunks = np.pad(np.asarray(positions, np.int32), padding).reshape(-1, HEAD_ROWS)
    target_chunks = np.pad(np.asarray(targets, np.int32), padding).reshape(-1, HEAD_ROWS)
    with jax.default_matmul_precision("highest"):  # an accelerator's default would round the products to fewer bits
        hidden = np.asarray(run_body(params, tokens)).reshape(tokens.size, -1)
        chunks = [run_head(params, hidden[rows], ids) for rows, ids in zip(position_chunks, target_chunks, strict=True)]
    log_probs, is_top = (np.concatenate(column)[: len(targets)] for column in zip(*chunks, strict=True))
    return log_probs, is_top


@lru_cache(maxsize=4)
def _jitted_functions(config: ModelConfig) -> tuple[Callable[..., Any], Callable[..., Any]]:
    """Return the model without its head, and the head, which is applied only to positions that predict a target."""
    bind = bind_fn(config)

    def run_body(params: Mapping[str, Any], tokens: jax.Array) -> jax.Array:
        hidden, _metrics = bind(params).hidden_states(tokens)
        return hidden

    def run_head(params: Mapping[str, Any], hidden: jax.Array, targets: jax.Array) -> tuple[jax.Array, jax.Array]:
        logits = hidden @ bind(params).head_matrix()
        target_logits = jnp.take_along_axis(logits, targets[:, None], axis=1)[:, 0]
        return target_logits - jax.nn.logsumexp(logits, axis=1), jnp.argmax(logits, axis=1) == targets

    return jax.jit(run_body), jax.jit(run_head)
