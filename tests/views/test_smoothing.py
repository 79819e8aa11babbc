import numpy as np
import pytest
from hypothesis import example, given
from hypothesis import strategies as st

from tests.views.runs import faulty
from workbench import views
from workbench.config import ConfigError
from workbench.views.lines import compute_moving_average


@given(st.floats(-1e6, 1e6), st.integers(1, 50), st.floats(0.0, 0.99))
def test_a_series_of_equal_values_stays_as_it_is(value: float, count: int, smooth: float) -> None:
    assert (compute_moving_average(np.full(count, value), smooth) == value).all()


@given(st.lists(st.floats(-1e6, 1e6), min_size=1, max_size=50), st.floats(0, 0.999))
@example([5.304401397705078, 5.2], 0.9)
def test_the_average_begins_at_the_first_value_and_stays_within_the_values(values: list[float], smooth: float) -> None:
    means = compute_moving_average(np.array(values), smooth)
    assert means[0] == values[0]
    assert min(values) <= means.min() and means.max() <= max(values)


def test_every_value_has_the_weight_that_the_formula_gives() -> None:
    values = np.array([3.0, np.nan, 1.0, 4.0, 1.0, 5.0])
    smooth = 0.7
    finite = np.isfinite(values)
    for n, mean in enumerate(compute_moving_average(values, smooth).tolist()):
        kept = values[: n + 1][finite[: n + 1]]
        weights = smooth ** np.arange(len(kept) - 1, -1, -1.0)
        assert mean == pytest.approx((weights * kept).sum() / weights.sum())


@pytest.mark.parametrize("name", ["loss", "norms", "step_times"])
def test_figures_draw_the_average_before_the_line_if_it_is_asked_for(name: str) -> None:
    draw = getattr(views, name)
    plain = draw(faulty())
    smooth = draw(faulty(), smooth=0.9)
    labels = [[layer.label for layer in figure] for figure in (plain, smooth)]
    words = [word for word in labels[1] if "smoothed" in word or "average" in word]
    assert words and not any("smoothed" in word or "average" in word for word in labels[0])
    assert len(labels[1]) > len(labels[0]), "the line itself is still there"
    with pytest.raises(ConfigError, match=r"smooth = 1.0; allowed: 0 \(as it is\) to below 1"):
        draw(faulty(), smooth=1.0)
