"""Rows of a Dataset as ``workbench inspect --rows`` prints them."""

from collections.abc import Iterator
from typing import TYPE_CHECKING, Any

from rich.console import RenderableType

from workbench.cli.output import bold, draw_pairs
from workbench.utils import formatting

if TYPE_CHECKING:
    import xarray as xr

LONG = ("merge", "contribution", "row", "eval")
"""Dimensions that grow with the run; the others are never cut."""


def select_rows(data: xr.Dataset, rows: int) -> xr.Dataset:
    """Return the first ``rows`` rows of a Dataset; the last ones if ``rows`` is negative, and all for 0.

    Rows lie along the dimensions in `LONG`. They keep their positions in the whole Dataset as coordinates.
    """
    selection = slice(rows) if rows > 0 else slice(rows, None)
    long_dims = [name for name in data.dims if name in LONG]
    numbered = data.assign_coords({name: range(data.sizes[name]) for name in long_dims})
    return numbered.isel(dict.fromkeys(long_dims, selection))


def render_rows(title: str, data: xr.Dataset, width: int) -> Iterator[RenderableType]:
    """Yield a table of the scalars, and one for the variables of each leading dimension.

    Parameters
    ----------
    title
        Title of each table.
    data
        Variables with more than two dimensions are left out.
    width
        Width of the terminal [cells].
    """
    import pandas as pd

    scalars = []
    leading_dims = []
    for name, variable in data.data_vars.items():
        if variable.dims:
            leading_dims.append(variable.dims[0])
        else:
            scalars.append((str(name), variable.values))

    if scalars:
        yield draw_pairs(title, scalars)
    for dimension in dict.fromkeys(leading_dims):
        columns = dict(_format_columns(data, dimension))
        columns.pop(str(dimension), None)  # its labels are the index
        table = pd.DataFrame(columns, index=_list_labels(data, dimension))
        yield bold(title)
        yield table.rename_axis(columns=str(dimension)).to_string(line_width=width)


def _list_labels(data: xr.Dataset, dimension: Any) -> list[str]:
    """Return the labels along a dimension. For one without a coordinate, xarray gives the positions."""
    prefix = "L" if dimension == "learner" else ""
    return [f"{prefix}{value}" for value in data[dimension].values.tolist()]


def _format_columns(data: xr.Dataset, dimension: Any) -> Iterator[tuple[str, list[str]]]:
    """Yield head and cells of each variable along a dimension. A second dimension gives a column for each label."""
    for name, variable in {**data.coords, **data.data_vars}.items():
        head = str(name)
        unit = variable.attrs.get("units", "1")
        # The unit "1" marks a plain number, and a name such as time_s already says its unit.
        if unit not in ("", "1") and not head.endswith(f"_{unit}"):
            head += f" [{unit}]"

        if variable.dims == (dimension,):
            yield head, list(map(formatting.number, variable.values.tolist()))
        elif variable.ndim == 2 and variable.dims[0] == dimension:
            for label, values in zip(_list_labels(data, variable.dims[1]), variable.values.T.tolist(), strict=True):
                yield f"{head} {label}", list(map(formatting.number, values))
