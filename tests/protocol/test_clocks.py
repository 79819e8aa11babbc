"""Vector clocks and moving averages."""

import pytest
from hypothesis import given
from hypothesis import strategies as st

from workbench.protocol.records import ema, entry, merge_clocks, tick_clock

CLOCKS = st.lists(st.integers(0, 9), max_size=5).map(tuple)


def happened_before(a: tuple[int, ...], process: int, seq: int, b: tuple[int, ...]) -> bool:
    """Return whether the event (``process``, ``seq``, clock ``a``) is in the causal past of one with clock ``b``."""
    return a != b and entry(b, process) >= seq


def test_merging_takes_the_elementwise_maximum_and_the_longer_length() -> None:
    assert merge_clocks((1, 5), (3, 2, 7)) == (3, 5, 7) == merge_clocks((3, 2, 7), (1, 5))
    assert merge_clocks((), (1,)) == (1,) and merge_clocks((2,), (2,)) == (2,)


@given(CLOCKS, CLOCKS, CLOCKS)
def test_merging_is_a_join(a: tuple[int, ...], b: tuple[int, ...], c: tuple[int, ...]) -> None:
    assert merge_clocks(a, b) == merge_clocks(b, a)
    assert merge_clocks(a, merge_clocks(b, c)) == merge_clocks(merge_clocks(a, b), c)
    assert merge_clocks(a, a) == a
    assert all(entry(merge_clocks(a, b), i) == max(entry(a, i), entry(b, i)) for i in range(6))


def test_an_event_sets_its_own_entry_to_its_seq_and_axes_grow() -> None:
    assert tick_clock((4, 5, 6), 1, 9) == (4, 9, 6)
    assert tick_clock((), 2, 1) == (0, 0, 1)
    assert tick_clock((7,), 0, 8) == (8,)


def test_an_entry_that_is_not_there_is_zero() -> None:
    assert (entry((3,), 0), entry((3,), 1), entry((), 0)) == (3, 0, 0)


def test_before_means_that_the_other_has_heard_of_it() -> None:
    sent = tick_clock((), 0, 1)
    received = tick_clock(merge_clocks((), sent), 1, 1)
    later = tick_clock(sent, 0, 2)
    assert happened_before(sent, 0, 1, received) and happened_before(sent, 0, 1, later)
    assert not happened_before(received, 1, 1, sent)
    assert not happened_before(later, 0, 2, received) and not happened_before(received, 1, 1, later), "concurrent"
    assert not happened_before(sent, 0, 1, sent)


def test_the_first_sample_is_taken_whole_and_an_eighth_of_the_next() -> None:
    assert ema(-1.0, 8.0) == 8.0
    assert ema(8.0, 0.0) == 7.0
    assert ema(0.0, 8.0) == pytest.approx(1.0)
