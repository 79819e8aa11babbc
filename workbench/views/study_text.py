"""Words about a study beside its result: the names of its settings, and the faults of its runs."""

import numpy as np
import xarray as xr

from workbench.analysis.run_sets.figures import RUN_RECORD
from workbench.analysis.run_sets.grid import SEED
from workbench.analysis.run_sets.run_entries import decode_entry, list_texts
from workbench.analysis.run_sets.sweep_files import CHAOS
from workbench.utils.array_type import Array
from workbench.utils.formatting import quote_labels
from workbench.views.fault_text import describe_faults

PLAIN_NAMES = {CHAOS: "failures", "grace_s": "grace window", "merge": "merge rule"}
GROUPS_MAX = 4
"""Most sets of faults that are named."""


def name_setting(key: str) -> str:
    """Return the name of a setting for use in a sentence, given its key."""
    return PLAIN_NAMES.get(key) or key.replace("_", " ")


def list_remarks(runs: xr.Dataset) -> list[str]:
    """Return the lines below a study's result: its faults, and its author's attribute ``description``."""
    remarks = (_describe_study_faults(runs), str(runs.attrs.get("description", "")))
    return [remark for remark in remarks if remark]


def _describe_study_faults(runs: xr.Dataset) -> str | None:
    """Return a sentence on which runs had which faults; None if none had any, or if that is unknown."""
    losses = runs["val_loss"]
    entries = [decode_entry(text) for text in list_texts(runs, RUN_RECORD, losses.variable)]
    settings = [entry.record.settings if entry else None for entry in entries]
    is_known = np.reshape([run is not None for run in settings], losses.shape)
    descriptions = [describe_faults(run or {}) for run in settings]
    distinct = [text for text in dict.fromkeys(descriptions) if text]
    if not distinct:
        return None

    grid = np.reshape(descriptions, losses.shape)
    clauses = [f"in {_name_runs(losses, grid == text, is_known)}: {text}" for text in distinct[:GROUPS_MAX]]
    if len(distinct) > GROUPS_MAX:
        clauses.append("and others in further runs")
    return f"Faults {'; '.join(clauses)}."


def _name_runs(losses: xr.DataArray, is_selected: Array, is_known: Array) -> str:
    """Return the shortest name for some runs: "every run", the values of one setting that select them, or a count.

    Both masks have the shape of ``losses``. ``is_known`` marks the runs whose settings are known.
    """
    if (is_selected == is_known).all():
        return "every run"
    for dim, positions in zip(losses.dims, np.indices(losses.shape), strict=True):
        if dim in (SEED, CHAOS):  # runs are not named by their seeds, nor by the setting of random faults itself
            continue
        selected_positions = np.unique(positions[is_selected])
        has_selected_value = np.isin(positions, selected_positions) & is_known
        if (is_selected == has_selected_value).all():
            return quote_labels(losses[dim].values[selected_positions].tolist())
    return f"{is_selected.sum()} of {is_known.sum()} runs"
