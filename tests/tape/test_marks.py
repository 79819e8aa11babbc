"""Marks of a tape: all recorded, unless its header says that it is a counterfactual."""

from typing import Any

import numpy as np
import xarray as xr

from workbench.protocol.records import Kind
from workbench.tape.causality.queries import marks

KINDS = [Kind.ROUND_OPENED, Kind.STEP_ENDED, Kind.MERGED, Kind.STEP_ENDED, Kind.MERGED]


def tape(parent: Any) -> xr.DataTree:
    """As much of a tape as marks need."""
    events = xr.Dataset({"kind": ("event", np.array(KINDS, np.int16))})
    return xr.DataTree.from_dict({"/": xr.Dataset(attrs={"parent": parent}), "/events": events})


def test_a_run_of_its_own_is_recorded() -> None:
    assert marks(tape(None)).values.tolist() == [0] * 5


def test_events_are_marked_recorded_before_the_branch_and_simulated_after_it() -> None:
    event_marks = marks(tape({"shared_events": 3, "recomputed": False}))
    assert event_marks.values.tolist() == [0, 0, 0, 1, 1]
    assert event_marks.attrs["flag_meanings"] == "recorded re_simulated recomputed"


def test_values_of_another_arithmetic_are_recomputed_decisions_are_not() -> None:
    assert marks(tape({"shared_events": 3, "recomputed": True})).values.tolist() == [0, 2, 2, 1, 1]
