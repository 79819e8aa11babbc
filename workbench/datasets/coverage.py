"""Counts of the unread and repeated sequences of a training set, from spans of the epochs' permutations.

The cost grows with the number of steps, and not with the size of the training set.
"""

from collections import Counter
from collections.abc import Callable
from typing import NamedTuple

import numpy as np

from workbench.datasets.sampling import ReadSpans

TRACED_POSITIONS_MAX = 20_000
"""Most positions of one shard whose sequences are looked up. Each costs about ten microseconds."""


class ReadCounts(NamedTuple):
    """Numbers of sequences that were never read, and that were read more than once."""

    unread: float
    repeated: float


class _Segments(NamedTuple):
    """Consecutive ranges of positions that tile whole epochs, each with how often it was read; int64 (segment,)."""

    epochs: np.ndarray
    starts: np.ndarray
    lengths: np.ndarray
    reads: np.ndarray


def count_reads(spans: ReadSpans, size: int, sequence_at: Callable[[int, int], int]) -> ReadCounts:
    """Count the unread and the repeated sequences of one shard.

    Each epoch has another permutation. So if several were read in part, the sequences at their positions are looked up.
    Beyond `TRACED_POSITIONS_MAX` the result is the expected value under independent permutations instead.

    Parameters
    ----------
    spans : ReadSpans
        What was read.
    size : int
        Sequences in the shard.
    sequence_at : callable
        Returns the sequence at an epoch and a position in it.

    Examples
    --------
    >>> spans = ReadSpans(epochs=np.array([0, 0]), starts=np.array([0, 3]), lengths=np.array([5, 4]))
    >>> count_reads(spans, 10, lambda epoch, position: position)
    ReadCounts(unread=3.0, repeated=2.0)
    """
    if not len(spans.epochs):
        return ReadCounts(unread=float(size), repeated=0.0)
    segments = _overlay_spans(spans, size)
    unread_by_epoch = np.bincount(segments.epochs, segments.lengths * (segments.reads == 0))
    once_by_epoch = np.bincount(segments.epochs, segments.lengths * (segments.reads == 1))

    # Only positions that differ from most others of their epoch need looking up.
    usual_reads = (unread_by_epoch < size / 2).astype(np.int64)
    extra_reads = segments.reads - usual_reads[segments.epochs]
    is_unusual = extra_reads != 0
    is_one_permutation = len(np.unique(segments.epochs[is_unusual])) <= 1
    has_two_full_epochs = np.count_nonzero(unread_by_epoch == 0) >= 2
    is_expectation_exact = is_one_permutation or has_two_full_epochs
    if is_expectation_exact or segments.lengths[is_unusual].sum() > TRACED_POSITIONS_MAX:
        return _expect_counts(unread_by_epoch, once_by_epoch, size)

    unusual = _Segments(*(column[is_unusual] for column in segments._replace(reads=extra_reads)))
    return _trace_counts(unusual, int(usual_reads.sum()), size, sequence_at)


def _overlay_spans(spans: ReadSpans, size: int) -> _Segments:
    """Cut all epochs up to the last into ranges whose positions were read equally often."""
    span_starts = np.sort(spans.epochs * size + spans.starts)  # counted through all epochs
    span_ends = np.sort(spans.epochs * size + spans.starts + spans.lengths)
    epoch_edges = np.arange(spans.epochs.max() + 2) * size
    edges = np.sort(np.concatenate([span_starts, span_ends, epoch_edges]))
    lengths = np.diff(edges)
    starts = edges[:-1][lengths > 0]
    reads = np.searchsorted(span_starts, starts, "right") - np.searchsorted(span_ends, starts, "right")
    return _Segments(epochs=starts // size, starts=starts % size, lengths=lengths[lengths > 0], reads=reads)


def _expect_counts(unread_by_epoch: np.ndarray, once_by_epoch: np.ndarray, size: int) -> ReadCounts:
    """Combine the sequences that each epoch left unread and read once, (epoch,), as if its permutation were random."""
    unread = float(size)
    once = 0.0
    for epoch_unread, epoch_once in zip(unread_by_epoch.tolist(), once_by_epoch.tolist(), strict=True):
        once = (once * epoch_unread + unread * epoch_once) / size
        unread = unread * epoch_unread / size
    return ReadCounts(unread=unread, repeated=max(0.0, size - unread - once))


def _trace_counts(
    unusual: _Segments, usual_reads: int, size: int, sequence_at: Callable[[int, int], int]
) -> ReadCounts:
    """Count exactly: every sequence has ``usual_reads``, plus the ``reads`` of the segments that hold it."""
    extra_reads = Counter[int]()
    for epoch, start, length, reads in zip(*(column.tolist() for column in unusual), strict=True):
        for position in range(start, start + length):
            extra_reads[sequence_at(epoch, position)] += reads

    sequences_by_reads = Counter(usual_reads + extra for extra in extra_reads.values())
    sequences_by_reads[usual_reads] += size - len(extra_reads)
    unread = sequences_by_reads[0]
    return ReadCounts(unread=float(unread), repeated=float(size - unread - sequences_by_reads[1]))
