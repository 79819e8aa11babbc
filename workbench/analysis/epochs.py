"""Passes of a run over its training set."""

from __future__ import annotations

import numpy as np
import xarray as xr

from workbench.analysis.metrics.ledger import ledger_of
from workbench.analysis.tables import Tables, TableSource, tables_of
from workbench.datasets.prepare import epoch_tokens


def epochs(source: TableSource) -> float | None:
    """Return the tokens processed, without those rolled back, over those of the training set; None if it is unknown."""
    if not isinstance(source, xr.DataTree) or source.attrs.get("imported"):
        return None
    tables = tables_of(source)
    per_epoch = _measure_epoch_tokens(source, tables)
    if not per_epoch:
        return None
    totals = ledger_of(tables).totals()
    return float(totals["tokens_processed"] - totals["tokens_rolled_back"]) / per_epoch


def _measure_epoch_tokens(tape: xr.DataTree, tables: Tables) -> float | None:
    """Return the tokens of one pass. Where padding or a custom loss decides them, the run's steps give their mean."""
    config = tables.config
    corpus_tokens = epoch_tokens(config, tape.attrs.get("data_manifest") or ())
    num_examples = tape.attrs.get("training_examples")
    if not num_examples and not (corpus_tokens and config.model.custom):
        return corpus_tokens

    steps = tables["steps"]
    rows = config.inner.batch_size if num_examples else np.asarray(steps["batch"])
    sequences = np.sum(rows * np.asarray(steps["accumulation"]))
    if not sequences:
        return None
    epoch_sequences = num_examples or (corpus_tokens or 0) / config.model.seq_len
    return float(epoch_sequences * np.sum(steps["tokens"]) / sequences)
