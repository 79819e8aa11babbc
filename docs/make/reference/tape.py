"""The page of the tape's schema."""

from collections.abc import Iterator

from docs.make.reference.markdown import MADE
from workbench.tape.coordinates import DERIVED_VARIABLES, TABLE_COORDINATES
from workbench.tape.schema import GROUPS


def tape() -> Iterator[str]:
    """Groups and variables of the tape's schema."""
    yield f"""# The tape

{MADE}

A tape is an Icechunk repository of Zarr arrays. `wb.open_tape(run)` opens it as an `xarray.DataTree`, in which each
table below is a group. Variables with codes carry their meanings as CF `flag_values` and `flag_meanings`.
[Tables](tables.md) are computed from it, and [Concepts](../start/concepts.md) defines the terms.

| group | one row is | [coordinates](../analyse/python.md#selecting-grouping-and-plotting) |
|---|---|---|"""
    for group in GROUPS.values():
        coordinates = ", ".join(f"`{name}`" for name in TABLE_COORDINATES.get(group.name, ()))
        yield f"| [`/{group.where}`](#{group.where}) | {group.title} | {coordinates} |"
    last = ""
    for group in GROUPS.values():
        if group.where != last:
            yield f"\n## {group.where}\n\n| variable | dimensions | type | meaning |\n|---|---|---|---|"
        last = group.where
        for variable in group.variables:
            dims = f"{group.dim}, {variable.axis}" if variable.axis else group.dim
            unit = "" if variable.units == "1" else f" [{variable.units}]"
            yield f"| `{variable.name}` | {dims} | {variable.dtype} | {variable.long_name}{unit} |"
        for name, attributes in DERIVED_VARIABLES.get(group.name, {}).items():
            yield f"| `{name}` | {group.dim} | float64 | {attributes['long_name']}, or NaN; computed on reading |"
