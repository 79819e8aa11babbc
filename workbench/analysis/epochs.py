"""Passes of a run over its training set."""

from __future__ import annotations

import xarray as xr

from workbench.analysis.metrics.ledger import ledger_of
from workbench.analysis.tables import TableSource, tables_of
from workbench.datasets.prepare import epoch_tokens


def epochs(source: TableSource) -> float | None:
    """Return the tokens processed, without those rolled back, over those of the training set; None if it is unknown."""
    if not isinstance(source, xr.DataTree) or source.attrs.get("imported"):
        return None
    tables = tables_of(source)
    per_epoch = epoch_tokens(tables.config, source.attrs.get("data_manifest") or ())
    if not per_epoch:
        return None
    totals = ledger_of(tables).totals()
    return float(totals["tokens_processed"] - totals["tokens_rolled_back"]) / per_epoch
