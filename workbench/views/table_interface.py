"""A data interface through which HoloViews reads a table of contributions by its rows.

HoloViews takes any xarray object for a grid, so it would not find ``learner``, or cross it with other coordinates.
"""

from functools import cache
from typing import Any

import holoviews as hv
import pandas as pd
import xarray as xr
from holoviews.core.data import Interface, PandasInterface, XArrayInterface

from workbench.tape.labelled import is_contribution_table


class ContributionInterface(PandasInterface):
    """Gives a table the dimensions, labels and units of an xarray object, and the operations of a DataFrame."""

    datatype = "workbench_contributions"

    @classmethod
    def applies(cls, obj: Any) -> bool:
        return is_contribution_table(obj)

    @classmethod
    def init(cls, eltype: type, data: Any, kdims: Any, vdims: Any) -> Any:
        """Return the rows of a table as a DataFrame, with the dimensions that xarray's interface finds for it."""
        if isinstance(data, pd.DataFrame):  # the result of an operation
            return super().init(eltype, data, kdims, vdims)
        if not cls.applies(data):
            raise TypeError("this is no table of contributions")
        is_whole_table = isinstance(data, xr.Dataset) and kdims is None and vdims is None
        if isinstance(data, xr.Dataset):
            data = data.set_coords([dim.name for dim in kdims or () if dim.name in data.data_vars])
        table, dims, _ = XArrayInterface.init(eltype, data, kdims, vdims)
        # If no dimensions were chosen, the other coordinates, such as ``learner``, become columns too.
        if is_whole_table and eltype is hv.Dataset:
            dims["vdims"] += [hv.Dimension(name) for name in table.coords if name not in dims["kdims"]]
        return table.to_dataframe().reset_index(), dims, {}

    @classmethod
    def aggregate(cls, dataset: Any, dimensions: Any, function: Any, **kwargs: Any) -> Any:
        """Group by any columns. The interface of DataFrames takes only key dimensions, so they are made keys first."""
        keys = [dim for dim in dataset.vdims if dim in dimensions]
        values = [dim for dim in dataset.vdims if dim not in dimensions]
        keyed = dataset.clone(kdims=[*dataset.kdims, *keys], vdims=values)
        frame, dropped = super().aggregate(keyed, dimensions, function, **kwargs)
        return frame, [*dropped, *keys]


@cache
def register_interface() -> None:
    """Add the interface to those of HoloViews, ahead of xarray's. It takes no other objects."""
    Interface.register(ContributionInterface)
    datatypes = hv.Dataset.datatype
    datatypes.insert(datatypes.index(XArrayInterface.datatype), ContributionInterface.datatype)
