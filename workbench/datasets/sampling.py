"""Sampling without replacement, as a pure function of seed, learner and step.

An epoch is a pseudo-random permutation of the non-overlapping sequences of the training set. Step n of all learners
takes the n-th slice of it, in which each data stream has its part: its planned batch.

Under a budget of epochs, the syncer moves sequences between these parts, and names those of each step.

In other runs no learner knows what the others have read. So rows outside the plan (of an added learner, or of a batch
that has grown) come from further cursors on the same permutation. These start at 1/2, 1/4, 3/4, 1/8, … of the epoch and
move at the speed of the first, so nothing repeats until one reaches the start of another.

With up to twice the batch size, nothing repeats for half of an epoch's steps. With three times the size this holds for
a quarter, with four times for an eighth, and with up to twice the learners for a quarter. With ``data.shards=file``, an
added learner with the number m gets the files of learner m mod M, in another order.
"""

import math
import struct
from collections.abc import Iterable, Iterator, Mapping
from functools import cached_property, lru_cache
from typing import Any, NamedTuple

import numpy as np
import xxhash

from workbench.algorithms.batch_shares import dealt, share_at
from workbench.algorithms.rng import sub_seed
from workbench.algorithms.sequence_ranges import Ranges
from workbench.config import RunConfig
from workbench.config.layouts import get_batch_size
from workbench.config.length.conversions import joint_micro_batches

FEISTEL_ROUNDS = 6
_pack = struct.Struct("<3Q").pack


def permute(index: int, size: int, key: int) -> int:
    """Return element ``index`` of a pseudo-random permutation of ``range(size)``, in constant memory.

    A Feistel network permutes the next power of four, and is applied again until the result is in range (cycle
    walking).

    >>> sorted(permute(index, 5, key=7) for index in range(5))
    [0, 1, 2, 3, 4]
    """
    half_bits = ((size - 1).bit_length() + 1) // 2
    mask = (1 << half_bits) - 1
    while True:
        left = index >> half_bits
        right = index & mask
        for number in range(FEISTEL_ROUNDS):
            left, right = right, left ^ (xxhash.xxh3_64_intdigest(_pack(key, number, right)) & mask)
        index = left << half_bits | right
        if index < size:
            return index


def split_evenly(total: int, parts: int) -> list[int]:
    """Return shares of ``total``; the first take the remainder."""
    return [total // parts + (part < total % parts) for part in range(parts)]


class FreshData(NamedTuple):
    """Other batches than a run's own: those of ``seed``, from a local step of each learner on (by default 1)."""

    seed: int
    first_steps: Mapping[int, int]

    def first_step(self, learner: int) -> int:
        return self.first_steps.get(learner, 1)


def fresh_at(fresh_data: FreshData | None, learner: int, n: int) -> FreshData | None:
    """Return ``fresh_data`` if it applies to a learner's local step ``n``."""
    return fresh_data if fresh_data is not None and n >= fresh_data.first_step(learner) else None


def data_seed(config: RunConfig, fresh_data: FreshData | None, learner: int, n: int) -> int:
    """Return the seed of a learner's batch and dropout at local step ``n``."""
    return fresh_data.seed if fresh_data is not None and n >= fresh_data.first_step(learner) else config.seed


class ReadSpans(NamedTuple):
    """Ranges of positions in the permutations of epochs, none beyond the end of its epoch; int64 (span,) each."""

    epochs: np.ndarray
    starts: np.ndarray
    lengths: np.ndarray

    @classmethod
    def join(cls, parts: Iterable[ReadSpans]) -> ReadSpans:
        empty = cls(*np.zeros((3, 0), np.int64))
        return cls(*(np.concatenate(columns) for columns in zip(empty, *parts, strict=True)))


class EpochSampler:
    """Indices of sequences for each data stream, of which a learner has ``data.streams``."""

    def __init__(self, config: RunConfig) -> None:
        self._micro_batches = joint_micro_batches(config)
        self._learners = config.learners
        self._streams = config.data.streams
        self._rows = [  # of a micro-batch, by learner and stream
            split_evenly(get_batch_size(config, learner), self._streams) for learner in range(config.learners)
        ]
        self._own_files = config.data.shards == "file"
        self._seed = config.seed
        # Shares of a global batch rotate, so only steps that lie whole turns apart have the same rows.
        self._turn_steps = self._learners // math.gcd(self._micro_batches, self._learners)

    def indices(self, stream: int, n: int, rows: int, size: int) -> np.ndarray:
        """Return the sequences, int64 (rows,), that a stream reads at step ``n`` (from 1) out of ``size``."""
        plan = self._plan(n)
        cohort, slot = divmod(stream, len(plan))
        shard = self.shard_of(stream)
        first = int(self._first_position(slot, n, plan))
        indices = []
        for row in range(rows):
            excess, within = divmod(row, plan[slot])
            epoch, position = divmod(first + within, size)
            position = (position + _cursor_start(cohort, excess, size)) % size
            indices.append(self.sequence_at(shard, size, epoch, position))
        return np.array(indices, np.int64)

    def iterate_spans(self, stream: int, steps: np.ndarray, rows: np.ndarray, size: int) -> Iterator[ReadSpans]:
        """Yield the positions whose sequences `indices` returns, for many steps at once and without permuting any.

        ``steps`` (from 1) and their ``rows`` are int64 (step,).
        """
        phases = (steps - 1) % self._turn_steps
        for phase in np.unique(phases).tolist():
            plan = self._plan(phase + 1)
            cohort, slot = divmod(stream, len(plan))
            planned = plan[slot]
            firsts = self._first_position(slot, steps[phases == phase], plan)
            phase_rows = rows[phases == phase]
            for excess in range(-(-int(phase_rows.max()) // planned)):
                lengths = np.minimum(phase_rows - excess * planned, planned)
                spans = _split_at_epochs(firsts[lengths > 0], lengths[lengths > 0], size)
                yield _rotate_spans(spans, _cursor_start(cohort, excess, size), size)

    def dealt_indices(self, ranges: Ranges, size: int, fresh_data: FreshData | None = None) -> np.ndarray:
        """Return the sequences, int64 (sequence,), in some ranges of the parts of a budget of epochs."""
        positions = self.dealt_positions(ranges, size, fresh_data).tolist()
        return np.array([self.sequence_at(0, size, *divmod(position, size)) for position in positions], np.int64)

    def dealt_positions(self, ranges: Ranges, size: int, fresh_data: FreshData | None = None) -> np.ndarray:
        """Return the positions of `dealt_indices`, counted through all epochs, int64 (sequence,)."""
        turn_rows = sum(map(len, self._turn_positions))
        positions = []
        for part, start, stop in ranges:
            turn_positions = self._turn_positions[part]
            turns, places = np.divmod(np.arange(start, stop), len(turn_positions))
            if fresh_data is not None:
                turns = np.array([self._reshuffle_turn(part, turn, size, fresh_data) for turn in turns.tolist()])
            positions.append(turns * turn_rows + turn_positions[places])
        return np.concatenate(positions)

    def _reshuffle_turn(self, part: int, turn: int, size: int, fresh_data: FreshData) -> int:
        first_step = turn * self._turn_steps + 1
        stream = part * self._streams
        step = self.reshuffled_step(stream, first_step, size, fresh_data.first_step(part), fresh_data.seed)
        return (step - 1) // self._turn_steps

    @cached_property
    def _turn_positions(self) -> list[np.ndarray]:
        """For each learner, the positions of its planned rows in the first turn, in the order of its batches."""
        batches: list[list[np.ndarray]] = [[] for _ in self._rows]
        position = 0
        for step in range(self._turn_steps):
            for learner, stream_rows in enumerate(self._rows):
                share = share_at(self._micro_batches, self._learners, learner, step)
                streams = []
                for rows in stream_rows:
                    streams.append(position + np.arange(share * rows).reshape(share, rows))
                    position += share * rows
                batches[learner].append(np.concatenate(streams, axis=1).ravel())
        return [np.concatenate(learner_batches) for learner_batches in batches]

    def shard_of(self, stream: int) -> int:
        """Return the number of the part of the training set that a stream reads; without file shards all read one."""
        return stream % (self._learners * self._streams) if self._own_files else 0

    def sequence_at(self, shard: int, size: int, epoch: int, position: int) -> int:
        """Return the sequence at a position in an epoch's permutation of a shard with ``size`` sequences."""
        return permute(position, size, _epoch_key(self._seed, shard, epoch))

    def reshuffled_step(self, stream: int, n: int, size: int, first_step: int, seed: int) -> int:
        """Return the step whose sequences a stream reads in place of those of step ``n``, from ``first_step`` on.

        Its unread steps are permuted within each epoch. A new permutation of the sequences would repeat read ones.
        """
        turn_steps = self._turn_steps
        plans = [self._plan(step + 1) for step in range(turn_steps)]
        turn_rows = sum(plan[stream % len(plan)] if self._own_files else sum(plan) for plan in plans)
        turn, within = divmod(n - 1, turn_steps)
        epoch = turn * turn_rows // size
        first_turn = max(-(-epoch * size // turn_rows), -(-(first_step - 1 - within) // turn_steps))
        turns = (epoch + 1) * size // turn_rows - first_turn
        if not 0 <= turn - first_turn < turns:  # it reaches into the next epoch
            return n
        key = sub_seed(seed, "reshuffle", stream, epoch, within)
        return (first_turn + permute(turn - first_turn, turns, key)) * turn_steps + within + 1

    def _first_position(self, slot: int, n: Any, plan: list[int]) -> Any:
        """Return where a slot's planned rows of step ``n`` begin, counted through all epochs.

        ``n`` may be an array of steps that have this ``plan``.
        """
        if not self._own_files:
            return (n - 1) * sum(plan) + sum(plan[:slot])
        learner, own_stream = divmod(slot, self._streams)
        read = dealt(self._micro_batches, self._learners, learner, n - 1) * self._rows[learner][own_stream]
        return np.maximum(read, n - 1)

    def _plan(self, n: int) -> list[int]:
        """Return the planned rows of each stream at step ``n``."""
        shares = [share_at(self._micro_batches, self._learners, place, n - 1) for place in range(self._learners)]
        plan = []
        for share, learner_rows in zip(shares, self._rows, strict=True):
            plan += [max(1, share * stream_rows) for stream_rows in learner_rows]
        return plan


def spans_of(positions: np.ndarray, size: int) -> ReadSpans:
    """Return positions that are counted through all epochs, int64 (position,), as spans."""
    starts = np.flatnonzero(np.diff(positions, prepend=positions[0]) != 1)
    return _split_at_epochs(positions[starts], np.diff(starts, append=len(positions)), size)


def _split_at_epochs(firsts: np.ndarray, lengths: np.ndarray, size: int) -> ReadSpans:
    """Return ranges of positions that are counted through all epochs, (range,), as spans within epochs."""
    first_epochs = firsts // size
    span_counts = (firsts + lengths - 1) // size - first_epochs + 1
    ranges = np.repeat(np.arange(len(firsts)), span_counts)  # the range of each span
    places_in_range = np.arange(len(ranges)) - (np.cumsum(span_counts) - span_counts)[ranges]
    epochs = first_epochs[ranges] + places_in_range
    starts = np.maximum(firsts[ranges] - epochs * size, 0)
    ends = np.minimum((firsts + lengths)[ranges] - epochs * size, size)
    return ReadSpans(epochs=epochs, starts=starts, lengths=ends - starts)


def _rotate_spans(spans: ReadSpans, shift: int, size: int) -> ReadSpans:
    """Move spans forward within their epochs; what passes the end of one goes on at its beginning."""
    starts = (spans.starts + shift) % size
    overhangs = np.maximum(starts + spans.lengths - size, 0)
    wraps = overhangs > 0
    heads = ReadSpans(epochs=spans.epochs, starts=starts, lengths=spans.lengths - overhangs)
    tails = ReadSpans(epochs=spans.epochs[wraps], starts=np.zeros_like(starts[wraps]), lengths=overhangs[wraps])
    return ReadSpans.join([heads, tails])


@lru_cache(maxsize=256)
def _epoch_key(seed: int, shard: int, epoch: int) -> int:
    return sub_seed(seed, "shuffle", shard, epoch)


@lru_cache(maxsize=256)
def _cursor_start(cohort: int, excess: int, size: int) -> int:
    """Return where in an epoch the cursor starts for a cohort of learners and a multiple of the planned batch."""
    cursor = (cohort + excess) * (cohort + excess + 1) // 2 + cohort  # Cantor's pairing
    reversed_bits = f"{cursor:b}"[::-1]  # van der Corput's sequence
    return size * int(reversed_bits, 2) >> len(reversed_bits)
