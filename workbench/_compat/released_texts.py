"""Functions of earlier releases whose sentences the workbench no longer prints."""

from collections.abc import Mapping
from typing import Any

from workbench.utils.formatting import seconds
from workbench.views.incident_text import PHASES


def phases(row: Mapping[str, Any]) -> str:
    """Return how long after a fault each phase of the recovery was reached, after a semicolon; "" if none was."""
    clauses = []
    for phase, name in PHASES.items():
        delay_s = row["after_s"][phase]
        if delay_s is not None:
            clauses.append(f"{name} after {seconds(delay_s)}")
    if not clauses:
        return ""
    return f"; {', '.join(clauses)}"
