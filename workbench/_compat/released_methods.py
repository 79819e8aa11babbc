"""Functions that `workbench.config.methods` exported, and that the workbench no longer uses."""

from collections.abc import Mapping
from copy import replace
from typing import Any

from workbench.config.chosen_method import ChosenMethod
from workbench.config.methods import apply_changes
from workbench.config.methods.data_parallel import DATA_PARALLEL, counts_on_each_merge


def changed(before: Mapping[str, Any], changes: Mapping[str, Any]) -> dict[str, Any]:
    """Return the settings of `apply_changes`, for bare values without a stored method."""
    return apply_changes(before, None, changes)[0]


def note_given(chosen: ChosenMethod | None, given: Mapping[str, Any]) -> ChosenMethod | None:
    """Return the method to store after the user gave some values: they may fix the sync interval of data_parallel."""
    if chosen is not None and chosen.name == DATA_PARALLEL and counts_on_each_merge(given):
        return replace(chosen, fixed_period=True)
    return chosen
