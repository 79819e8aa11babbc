"""Descriptions of a tape's variables that earlier releases had, and that the workbench no longer uses."""

from workbench.analysis.metrics.contribution_staleness import DEFINITIONS
from workbench.tape.schema import GROUPS

STALENESS_UNITS = {key: metric.unit for key, metric in DEFINITIONS.items()}


def describe_schema() -> str:
    """Return the schema as text: one line for each group and variable."""
    lines = []
    for group in GROUPS.values():
        lines.append(f"/{group.where} (dim {group.dim}): {group.title}")
        for variable in group.variables:
            dims = f"{group.dim} x {variable.axis}" if variable.axis else group.dim
            unit = "" if variable.units == "1" else f" [{variable.units}]"
            lines.append(f"    {variable.name} ({dims}, {variable.dtype}): {variable.long_name}{unit}")
    return "\n".join(lines) + "\n"
