"""Cards of simulated clusters: whatever was varied is drawn, and parts of the Dataset show themselves as ever."""

import holoviews as hv
import numpy as np
import pytest

import workbench as wb
from workbench.views.simulation_card import goodput_figure


@pytest.mark.parametrize(
    "varied",
    [
        {},
        {"learners": [1, 8]},
        {"learners": [1, 2], "mtbi_years": [1, 2], "method": ["decoupled", "data_parallel"]},
        {"repair": ["10 s", "exponential 1 h"]},
        {"mtbi_years": [0.5 + k for k in range(12)]},
    ],
    ids=lambda varied: "x".join(varied) or "none",
)
def test_a_simulation_draws_itself(varied) -> None:
    results = wb.simulate(days=0.2, seeds=2, **varied)
    card = results._repr_html_()
    assert card.count('role="img"') == 1 and "2 runs of 0.2 days" in card and "uptime" in card
    drawn = [layer.dimension_values(1) for layer in goodput_figure(results) if isinstance(layer, hv.Curve)]
    np.testing.assert_allclose(np.sort(drawn, axis=None), np.sort(100 * results.goodput.values, axis=None))
    assert 'role="img"' not in results[["uptime"]]._repr_html_()
