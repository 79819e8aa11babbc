"""The values of one setting as the sides of a comparison."""

from collections.abc import Iterator, Mapping, Sequence
from pathlib import Path
from typing import Any

import numpy as np
import xarray as xr

from workbench.analysis.compare.costs import OF_BYTES, OF_TIME
from workbench.analysis.compare.judge import LAST_LOSS
from workbench.analysis.compare.run_pairs import lacks_shared_past, pair_runs
from workbench.analysis.compare.side_tables import OF_LOSS
from workbench.analysis.compare.sides import Side, SideRun
from workbench.analysis.run_sets.collecting import update_entry
from workbench.analysis.run_sets.figures import RUN_RECORD, VARIABLES, number
from workbench.analysis.run_sets.finding import RunSource
from workbench.analysis.run_sets.grid import RUN, SEED
from workbench.analysis.run_sets.logged import LOGGED_AS, judged_as
from workbench.analysis.run_sets.records import RunRecord
from workbench.analysis.run_sets.run_entries import decode_entry, list_texts
from workbench.analysis.run_sets.saved import JUDGED
from workbench.analysis.run_sets.task_scores import is_task_score
from workbench.reporting.caveat import Caveat
from workbench.sweeps.value_names import name_values
from workbench.sweeps.verdict_inputs import VerdictInputs
from workbench.utils.formatting import listed


def build_sides(inputs: VerdictInputs, key: str, labels: Sequence[Any]) -> list[Side]:
    """Return a side for each of the ``labels`` of the setting ``key``, with all runs that have this value."""
    names = name_values(inputs.runs, key)
    sides = []
    for label in labels:
        table = inputs.runs.sel({key: label})
        runs = _read_side_runs(table, inputs.variable, inputs.sources)
        sides.append(Side(label=label, name=names[label], table=table, runs=runs))
    return sides


def _read_side_runs(table: xr.Dataset, variable: str, sources: Mapping[str, RunSource]) -> list[SideRun]:
    """Return the runs of one side, each with its value, and with its record if the judge needs that.

    Parameters
    ----------
    table : xarray.Dataset
        The side, along ``seed`` and any other settings. A returned run has its index along ``seed`` as its seed.
    variable : str
        The compared variable.
    sources : mapping
        Runs that are open already, by their entry in the variable ``run``. For any other, that entry is its folder.
    """
    column = table.variables[variable].transpose(SEED, ...)
    runs = [SideRun(seed=index[0], value=float(value)) for index, value in np.ndenumerate(column.values)]
    needs_settings = variable in (*OF_BYTES, *OF_TIME) or is_task_score(table, variable) or LOGGED_AS in column.attrs
    if not _needs_records(table, variable) and not needs_settings:
        return runs

    is_last_loss = judged_as(table, variable) == LAST_LOSS
    run_names = list_texts(table, RUN, column)
    encoded_entries = list_texts(table, RUN_RECORD, column)
    for run, run_name, encoded_entry in zip(runs, run_names, encoded_entries, strict=True):
        source: RunSource | None = None
        if run_name:
            source = sources.get(run_name, Path(run_name))
        entry, source = update_entry(decode_entry(encoded_entry), source)
        record = entry.record
        if LOGGED_AS in column.attrs and _needs_records(table, variable):
            record = _use_metric_as_loss(record, column.attrs[LOGGED_AS])

        # A folder may hold another run by now, and a caller may have changed the Dataset's losses.
        if is_last_loss and not np.isclose(number(record.figures, LAST_LOSS), run.value, equal_nan=True):
            continue
        run.record = record
        run.source = source
        run.saved = entry
    return runs


def _needs_records(runs: xr.Dataset, variable: str) -> bool:
    """Return whether the judge reads more of each run than its value: curves for a loss, the fold for merged tokens."""
    return judged_as(runs, variable) in OF_LOSS or variable == "merged_share"


def _use_metric_as_loss(record: RunRecord, name: str) -> RunRecord:
    """Return a record with the logged metric ``name`` in the place of the loss, so that it is cut and checked alike."""
    if name not in record.logged:
        return record
    metric = record.logged[name]
    renamed_columns = {"values": "loss"}
    curve = {renamed_columns.get(column, column): values for column, values in metric["curve"].items()}
    return record._replace(figures={**record.figures, LAST_LOSS: metric["summary"]}, curve=curve)


def name_missing_data(first: Side, second: Side, variable: str) -> Iterator[Caveat]:
    """Yield caveats if two sides lack what the judge would read of a whole study: variables, records or tapes."""
    table = first.table  # both sides come from one Dataset
    missing_variables = [name for name in JUDGED if name not in table]
    if RUN_RECORD in table and missing_variables:
        text = f"the Dataset lacks {listed(missing_variables)}, from which caveats and costs are read"
        yield Caveat("missing_data", text)
    if not _comes_from_runs(table, variable):
        return

    runs = [*first.counted, *second.counted]
    if variable in OF_BYTES and not all(run.settings for run in runs):
        text = f"neither {RUN_RECORD} nor a folder has the settings of these runs, so their topologies are unknown"
        yield Caveat("missing_data", text)
    if not _needs_records(table, variable):
        return

    if not all(run.record.figures for run in runs):
        text = (
            f"neither {RUN_RECORD} nor a folder has the runs behind these values, so they are not cut at equal "
            "tokens, no interval is widened, and no tokens saved are given"
        )
        yield Caveat("missing_data", text)
        return

    has_headers = all(run.header for run in runs)
    if not has_headers or any(lacks_shared_past(*pair) for pair in pair_runs(first, second)):
        text = "the tapes were gone before these runs were opened together, so a past that they share is unknown"
        yield Caveat("missing_data", text)


def _comes_from_runs(table: xr.Dataset, variable: str) -> bool:
    """Return whether the workbench made a Dataset. One that a user built from bare numbers has no runs to miss."""
    if RUN in table or RUN_RECORD in table:
        return True
    metric = VARIABLES[variable if variable in OF_BYTES else LAST_LOSS]
    return table[variable].attrs.get("long_name") == metric.about
