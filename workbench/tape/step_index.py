"""The two indexes of the dimension ``step``: rows of the table combine by position, and selected rows by local step."""

from typing import Any, NoReturn

import xarray as xr
from xarray.indexes import Index, PandasIndex


class StepRowsIndex(PandasIndex):
    """Index of the local step that never aligns rows by it.

    Every learner has the same labels, so xarray could not align the table; and in the rows of one learner,
    ``loss[1:] - loss[:-1]`` would be zero. Without any index, ``groupby("step")`` would group by position.
    """

    __slots__ = ()

    def equals(self, other: Index, **options: Any) -> bool:
        return isinstance(other, StepRowsIndex) and self.dim == other.dim and len(self.index) == len(other.index)

    def join(self, other: Any, how: str = "inner") -> NoReturn:
        raise xr.AlignmentError(
            f"{len(self.index)} and {len(other.index)} steps cannot be combined by position; "
            "after sel(learner=...) they align by local step"
        )


def has_step_rows(data: xr.Dataset | xr.DataArray) -> bool:
    """Return whether data lie along rows of /steps, and nothing else, and ``sel`` has not chosen them."""
    return tuple(data.dims) == ("step",) and isinstance(data.xindexes.get("step"), StepRowsIndex)


def with_step_rows(table: xr.Dataset) -> xr.Dataset:
    """Give the table of steps its index. That reads a column, so it waits until the table is used."""
    return table.set_xindex("step", StepRowsIndex) if _lacks_index(table) else table


def aligned_by_step(table: xr.Dataset) -> xr.Dataset:
    """Give selected steps xarray's own index; return other tables unchanged."""
    if isinstance(table.xindexes.get("step"), StepRowsIndex):
        table = table.drop_indexes("step")
    return table.set_xindex("step") if _lacks_index(table) else table


def _lacks_index(table: xr.Dataset) -> bool:
    return "step" in table.dims and "step" in table.coords and "step" not in table.xindexes
