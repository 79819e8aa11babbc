import numpy as np
from hypothesis import given
from hypothesis import strategies as st

from workbench.views.lines import downsample_evenly, downsample_extremes, find_stretches, measure_covered_shares


@given(st.lists(st.floats(-1e6, 1e6) | st.just(float("nan")), max_size=300), st.integers(6, 60))
def test_thinning_keeps_ends_and_extremes(values: list[float], most: int) -> None:
    y = np.array(values)
    kept = downsample_extremes(y, most)
    assert len(kept) <= max(most, 0) and (np.diff(kept) > 0).all()
    if len(y):
        assert kept[0] == 0 and kept[-1] == len(y) - 1
    if np.isfinite(y).any():
        assert np.nanmin(y[kept]) == np.nanmin(y) and np.nanmax(y[kept]) == np.nanmax(y)


@given(st.lists(st.integers(0, 2), max_size=50))
def test_stretches_put_together_are_the_values(values: list[int]) -> None:
    start, stop, value = find_stretches(np.array(values, np.int64))
    assert np.repeat(value, stop - start).tolist() == values
    assert (value[1:] != value[:-1]).all()


def test_a_monotonic_series_is_thinned_evenly() -> None:
    assert downsample_evenly(5).tolist() == [0, 1, 2, 3, 4] and downsample_evenly(0).tolist() == []
    assert downsample_evenly(101, 11).tolist() == list(range(0, 101, 10))


def test_cover_of_bins_by_hand() -> None:
    low = np.array([0.0, 1.5, 3.0])
    high = np.array([1.0, 2.5, 3.0])
    assert measure_covered_shares(low, high, np.arange(5.0)).tolist() == [1.0, 0.5, 0.5, 0.0]
    assert measure_covered_shares(low[:0], high[:0], np.arange(3.0)).tolist() == [0.0, 0.0]
