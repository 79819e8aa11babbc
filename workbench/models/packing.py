"""Inputs of any lengths as batches of few shapes, with little padding, in which a shared prefix appears once."""

from bisect import bisect_right
from collections.abc import Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from itertools import pairwise
from typing import NamedTuple

import numpy as np

from workbench.utils.call_scope import work_platform

PADDED_MIN = 32
ROW_TOKENS = 512
"""Length of the rows that short inputs share. Longer rows would spend more on the attention that their mask drops."""
ROW_CHOICES = (ROW_TOKENS, 768, 1024)
"""Such lengths to choose from. A longer row can still cost less, if it has less padding or repeats fewer prefixes."""
ATTENTION_PAR_TOKENS = 1536
"""Length of a row whose attention takes as long as the rest of a narrow layer on a CPU. A wide one's is longer."""
BATCH_TOKENS_ON_CPU = 512
BATCH_TOKENS = 8192
"""Slots in a batch, unless one row is longer. A CPU gains little from more, and pays for their padding."""
SHARED_MIN = 1 / 8
"""Part of an input that must repeat the one before it, for both to lie in one row."""

type Tokens = tuple[int, ...]


class PackedBatch(NamedTuple):
    """Rows of prefix trees, each in depth-first order.

    Attributes
    ----------
    tokens, positions : numpy.ndarray
        Each slot's token, and its position in the inputs that have it, (row, slot).
    ends : numpy.ndarray
        The slot after a token's last descendant, (row, slot). The tokens up to there see it.
    slots : dict of numpy.ndarray
        For each input, the places of its tokens in the flattened batch.
    """

    tokens: np.ndarray
    positions: np.ndarray
    ends: np.ndarray
    slots: dict[Tokens, np.ndarray]


@dataclass
class _PrefixTree:
    """The number of distinct prefixes of some inputs, and for each input the nodes of its tokens."""

    size: int = 0
    paths: dict[Tokens, np.ndarray] = field(default_factory=dict)

    def add(self, tokens: Tokens, shared: int) -> None:
        """Add an input whose first ``shared`` tokens are those of the last one."""
        path = np.arange(len(tokens), dtype=np.int32) + self.size - shared
        if shared:
            path[:shared] = next(reversed(self.paths.values()))[:shared]
        self.paths[tokens] = path
        self.size += len(tokens) - shared


class _BatchLayout(NamedTuple):
    """The trees in each row of a batch, and the length of the rows [slots]."""

    rows: list[list[_PrefixTree]]
    length: int


def pack_inputs(
    inputs: Iterable[Tokens],
    window: int,
    row_choices: Sequence[int] = (ROW_TOKENS,),
    batch_tokens_on_cpu: int = BATCH_TOKENS_ON_CPU,
) -> Iterator[PackedBatch]:
    """Yield batches that have each distinct input. The longest come first, to fail early.

    Parameters
    ----------
    inputs : iterable of tuple of int
        Of 1 to ``window`` tokens each.
    window : int
        Longest input [tokens].
    row_choices : sequence of int
        Lengths for the rows that short inputs share [slots]. A CPU takes the cheapest, and an accelerator the first.
    batch_tokens_on_cpu : int
        Most slots in a batch on a CPU, unless one row is longer.

    Examples
    --------
    >>> (batch,) = pack_inputs([(7, 8, 1), (7, 8, 2, 3)], window=16)
    >>> [array[0, :5].tolist() for array in (batch.tokens, batch.positions, batch.ends)]
    [[7, 8, 1, 2, 3], [0, 1, 2, 2, 3], [5, 5, 3, 5, 5]]
    """
    batch_tokens = batch_tokens_on_cpu
    if work_platform() != "cpu":
        batch_tokens = BATCH_TOKENS
        row_choices = row_choices[:1]
    shared_by_input = _find_shared_prefixes(inputs)
    plans = (_plan_batches(shared_by_input, window, row_tokens, batch_tokens) for row_tokens in row_choices)
    yield from map(_fill_batch, min(plans, key=_estimate_cost))


def next_power_of_two(count: int) -> int:
    """Return the smallest power of two that is at least ``count``."""
    return 1 << (count - 1).bit_length()


def pad_length(length: int, window: int) -> int:
    """Return the next of the lengths 32, 48, 64, 96, 128, …, but at most ``window``. Each is compiled once.

    >>> [pad_length(length, window=200) for length in (1, 33, 64, 65, 97, 193)]
    [32, 48, 64, 96, 128, 200]
    """
    power = max(PADDED_MIN, next_power_of_two(length))
    between = power * 3 // 4
    if power > PADDED_MIN and length <= between:
        return min(between, window)
    return min(power, window)


def _find_shared_prefixes(inputs: Iterable[Tokens]) -> dict[Tokens, int]:
    """Return the distinct inputs in ascending order, each with the length of its common prefix with the one before."""
    neighbours = pairwise([(), *sorted(set(inputs))])
    return {tokens: _count_shared(previous, tokens) for previous, tokens in neighbours}


def _count_shared(first: Tokens, second: Tokens) -> int:
    """Return the length of the common prefix."""
    length = min(len(first), len(second))
    return next((index for index in range(length) if first[index] != second[index]), length)


def _plan_batches(
    shared_by_input: Mapping[Tokens, int], window: int, row_tokens: int, batch_tokens: int
) -> list[_BatchLayout]:
    """Return batches of up to ``batch_tokens`` slots, in which short inputs share rows of ``row_tokens`` slots."""
    trees = sorted(_grow_trees(shared_by_input, window, row_tokens), key=lambda tree: tree.size)
    total = sum(tree.size for tree in trees)
    batch_tokens = min(batch_tokens, next_power_of_two(total))
    plan = []
    while trees:
        length = max(pad_length(total, row_tokens), pad_length(trees[-1].size, window))
        rows = [_take_row(trees, length) for _ in range(max(1, batch_tokens // length))]
        plan.append(_BatchLayout(rows=rows, length=length))
    return plan


def _grow_trees(shared_by_input: Mapping[Tokens, int], window: int, row_tokens: int) -> list[_PrefixTree]:
    """Return inputs in trees. One outgrows ``row_tokens`` only while half of it is shared, and never the window."""
    trees: list[_PrefixTree] = []
    for tokens, shared in shared_by_input.items():
        room = max(row_tokens, min(2 * shared, window))
        if shared < SHARED_MIN * len(tokens) or trees[-1].size + len(tokens) - shared > room:
            trees.append(_PrefixTree())
            shared = 0
        trees[-1].add(tokens, shared)
    return trees


def _take_row(trees: list[_PrefixTree], length: int) -> list[_PrefixTree]:
    """Move trees from a list in ascending order of size into a row, always the largest that still fits."""
    row = []
    room = length
    while fitting := bisect_right(trees, room, key=lambda tree: tree.size):
        row.append(trees.pop(fitting - 1))
        room -= row[-1].size
    return row


def _estimate_cost(plan: Iterable[_BatchLayout]) -> float:
    """Return the work of some batches, in slots without attention."""
    return sum(len(rows) * length * (1 + length / ATTENTION_PAR_TOKENS) for rows, length in plan)


def _fill_batch(layout: _BatchLayout) -> PackedBatch:
    rows = len(layout.rows)
    length = layout.length
    batch = PackedBatch(
        tokens=np.zeros((rows, length), np.int32),
        positions=np.zeros((rows, length), np.int32),
        ends=np.tile(np.arange(1, length + 1, dtype=np.int32), (rows, 1)),  # padding sees only itself
        slots={},
    )
    for row, trees in enumerate(layout.rows):
        start = 0
        for tree in trees:
            for tokens, path in tree.paths.items():
                slots = start + path
                batch.tokens[row, slots] = tokens
                batch.positions[row, slots] = np.arange(len(tokens))
                batch.ends[row, slots] = slots[-1] + 1
                batch.slots[tokens] = row * length + slots
            start += tree.size
    return batch
