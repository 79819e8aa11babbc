"""The heat map of staleness counts work of weight 0 as dropped, like the other figures."""

import numpy as np
import pytest
import xarray as xr

from tests.analysis.tapes import taped
from tests.analysis.test_zero_weights import ROUNDS, sampled_world
from workbench import views


@pytest.fixture(scope="module")
def tape(tmp_path_factory: pytest.TempPathFactory) -> xr.DataTree:
    """A run in which L0 always has a weight, L1 in every second merge of a fragment, and L2 never."""
    world = sampled_world()
    return taped(tmp_path_factory.mktemp("runs") / "sampled", world.records, world.config)


def test_work_of_weight_zero_is_hatched(tape: xr.DataTree) -> None:
    boxes = views.staleness(tape).Rectangles.Dropped
    bottoms = boxes.dimension_values(1)
    assert set(np.round(bottoms + 0.5)) == {0, 1}  # the rows of L2 and L1, counted from below


def test_a_measure_of_merged_work_leaves_out_work_of_weight_zero(tape: xr.DataTree) -> None:
    cells = views.staleness(tape, measure="steps").Image.I.data  # (learner, round)
    assert np.isfinite(cells).sum() == 1.5 * ROUNDS
