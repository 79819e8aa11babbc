"""Ranges of the sequences in a budget of epochs (docs/design/protocol.md, "Epochs").

The budget has a *part* for each of the run's first learners: the sequences that it reads if all are equally fast, in
that order. A range ``(part, start, stop)`` counts places in a part. No two ranges of a tuple overlap.
"""

from collections.abc import Iterable, Sequence

type SequenceRange = tuple[int, int, int]
type Ranges = tuple[SequenceRange, ...]


def as_ranges(stored: Iterable[Sequence[int]]) -> Ranges:
    """Return the ranges in a record, which has lists once it is stored."""
    return tuple((part, start, stop) for part, start, stop in stored)


def count_sequences(ranges: Ranges) -> int:
    return sum(stop - start for _, start, stop in ranges)


def split_ranges(ranges: Ranges, count: int) -> tuple[Ranges, Ranges]:
    """Return the first ``count`` sequences, and the others.

    >>> split_ranges(((0, 4, 6), (1, 0, 9)), 5)
    (((0, 4, 6), (1, 0, 3)), ((1, 3, 9),))
    """
    first = []
    others = []
    for part, start, stop in ranges:
        middle = min(start + count, stop)
        count -= middle - start
        if start < middle:
            first.append((part, start, middle))
        if middle < stop:
            others.append((part, middle, stop))
    return tuple(first), tuple(others)


def subtract_ranges(ranges: Ranges, removed: Ranges) -> Ranges:
    """Return the sequences that are not in ``removed``, in their order.

    >>> subtract_ranges(((1, 0, 9), (0, 4, 6)), ((1, 2, 3), (0, 0, 5)))
    ((1, 0, 2), (1, 3, 9), (0, 5, 6))
    """
    for removed_part, removed_start, removed_stop in removed:
        kept = []
        for part, start, stop in ranges:
            if part != removed_part:
                kept.append((part, start, stop))
                continue
            if start < removed_start:
                kept.append((part, start, min(stop, removed_start)))
            if removed_stop < stop:
                kept.append((part, max(start, removed_stop), stop))
        ranges = tuple(kept)
    return ranges


def unite_ranges(first: Ranges, second: Ranges) -> Ranges:
    """Return the sequences that are in either, sorted and in the fewest ranges.

    >>> unite_ranges(((1, 0, 2), (0, 4, 6)), ((1, 2, 3),))
    ((0, 4, 6), (1, 0, 3))
    """
    united: list[SequenceRange] = []
    for part, start, stop in sorted(first + second):
        if united and united[-1][0] == part and start <= united[-1][2]:
            _, last_start, last_stop = united[-1]
            united[-1] = (part, last_start, max(last_stop, stop))
        else:
            united.append((part, start, stop))
    return tuple(united)
