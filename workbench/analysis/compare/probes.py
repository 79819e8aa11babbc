"""The finding of a what-if that logs values which its parent lacks."""

from collections.abc import Mapping, Sequence

import numpy as np
import xarray as xr

from workbench.analysis.compare.caveats import select_caveats
from workbench.analysis.metrics.logged_series import LoggedSeries, logged_series
from workbench.analysis.tables import tables_of
from workbench.reporting.caveat import OF_WHAT_IFS
from workbench.reporting.finding import FAILURE_HEADS, Finding
from workbench.utils.formatting import listed

NAMED_MAX = 5
"""Most logged values that a finding gives."""


def add_probes(
    finding: Finding, parent: xr.DataTree, children: Sequence[xr.DataTree], has_equal_weights: bool
) -> Finding:
    """Return a what-if's finding with a note on its probes, the values that only it has logged.

    Parameters
    ----------
    finding : Finding
        The finding about the loss. It stays as it is without probes.
    parent : xarray.DataTree
        The tape of the parent.
    children : sequence of xarray.DataTree
        The tapes of the what-if; only the first is read.
    has_equal_weights : bool
        Whether the what-if has the parent's weights after every merge. The probes then describe the parent, and
        replace the finding about the loss.
    """
    probes = _find_probes(parent, children[0], has_equal_weights)
    if not probes:
        return finding
    subject = "The what-if" if len(children) == 1 else "Its first run"
    note = f"{subject} logged {_summarize_probes(probes)}; its tape.wb.logged() has all values."

    if has_equal_weights:
        return Finding(
            claim="The weights equal the parent's after every merge, bit for bit.",
            details=(note,),
            caveats=tuple(select_caveats(finding.caveats, *OF_WHAT_IFS, *FAILURE_HEADS, "guard_excluded")),
            notes=(note,),
        )
    note += " Its weights differ from the parent's, so these values describe another run."
    return finding._replace(details=(*finding.details, note), notes=(*finding.notes, note))


def _find_probes(parent: xr.DataTree, child: xr.DataTree, has_equal_weights: bool) -> dict[str, LoggedSeries]:
    """Return the series that a what-if has logged and its parent has not, by name."""
    parent_series = logged_series(tables_of(parent))

    def is_new(name: str, series: LoggedSeries) -> bool:
        if name not in parent_series:
            return True
        # With equal weights, other values under the same name must be another quantity.
        return has_equal_weights and not np.array_equal(series.values, parent_series[name].values, equal_nan=True)

    child_series = logged_series(tables_of(child))
    return {name: series for name, series in child_series.items() if is_new(name, series)}


def _summarize_probes(probes: Mapping[str, LoggedSeries]) -> str:
    """Return a list such as "cosine (mean 0.31) and accuracy (last 0.9)", which counts those beyond `NAMED_MAX`."""
    texts = []
    for name, series in list(probes.items())[:NAMED_MAX]:
        statistic = "last" if series.is_validation else "mean"
        texts.append(f"{name} ({statistic} {series.summary:.4g})")
    if len(probes) > NAMED_MAX:
        texts.append(f"{len(probes) - NAMED_MAX:,} more")
    return listed(texts)
