"""Log-likelihoods of continuations under a built-in language model, in batches of few shapes."""

import math
from collections import defaultdict
from collections.abc import Callable, Iterator, Mapping, Sequence
from typing import NamedTuple

import numpy as np

from workbench.models.interleaving import interleave
from workbench.models.layerwise import LayerwiseModel
from workbench.models.packing import ROW_CHOICES, PackedBatch, Tokens, pack_inputs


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


class _ScoredBatch(NamedTuple):
    """The number of a batch's input tokens, and the likelihood of each of its readings."""

    tokens: int
    likelihoods: list[tuple[_Reading, Likelihood]]


def score_continuations(
    model: LayerwiseModel,
    continuations: Sequence[Continuation],
    window: int,
    progress: Callable[[int, int], None] = lambda done, total: None,
) -> list[Likelihood]:
    """Return the likelihood of each continuation.

    Parameters
    ----------
    model : LayerwiseModel
    continuations : sequence of Continuation
        Those that begin alike share that part of the forward pass, as the answers to a question do.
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
    readings: dict[Tokens, list[_Reading]] = defaultdict(list)
    for number, continuation in enumerate(continuations):
        for inputs, targets in _cut_into_windows(continuation, window):
            readings[inputs].append(_Reading(number, targets))

    pieces: list[list[Likelihood]] = [[] for _ in continuations]
    total = sum(map(len, readings))
    done = 0

    def collect(scored: _ScoredBatch) -> None:
        nonlocal done
        for reading, likelihood in scored.likelihoods:
            pieces[reading.continuation].append(likelihood)
        done += scored.tokens
        progress(done, total)

    batches = pack_inputs(readings, window, ROW_CHOICES, model.batch_tokens_on_cpu)
    jobs = (_score_batch(model, batch, readings) for batch in batches)
    interleave(jobs, model.threads, collect)
    return [_join_pieces(likelihoods) for likelihoods in pieces]


def _score_batch(
    model: LayerwiseModel, batch: PackedBatch, readings: Mapping[Tokens, list[_Reading]]
) -> Iterator[_ScoredBatch]:
    """Score a batch, as a job of one step."""
    placed = [(reading, slots) for inputs, slots in batch.slots.items() for reading in readings[inputs]]
    scored_slots = np.concatenate([slots[-len(reading.targets) :] for reading, slots in placed])
    target_ids = np.concatenate([reading.targets for reading, _ in placed], dtype=np.int32)
    hidden, _ = model.run_packed(batch)
    log_probs, is_top = model.score_targets(hidden[scored_slots], target_ids)

    likelihoods = []
    end = 0
    for reading, _ in placed:
        own = slice(end, end + len(reading.targets))
        likelihoods.append((reading, Likelihood(float(log_probs[own].sum(dtype=np.float64)), bool(is_top[own].all()))))
        end = own.stop
    yield _ScoredBatch(tokens=sum(map(len, batch.slots)), likelihoods=likelihoods)


def _join_pieces(pieces: Sequence[Likelihood]) -> Likelihood:
    """Return the likelihood of all pieces. The sum is exact, so the order in which batches finish changes no bit."""
    return Likelihood(math.fsum(piece.log_prob for piece in pieces), all(piece.is_greedy for piece in pieces))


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
