"""Values that custom parts, losses and scripts have logged."""

import logging
import math
from bisect import bisect_left
from collections import defaultdict
from collections.abc import Collection, Iterator, Mapping
from functools import cache, partial
from typing import Any, NamedTuple

import numpy as np
import xarray as xr

from workbench.algorithms.logged.entries import LOGGED, LogChecker, LogEntry, get_entries, read_array
from workbench.algorithms.row_blocks import whole_name
from workbench.analysis.metrics.evaluations import locate_evaluations
from workbench.analysis.metrics.merge_costs import count_merges_in_weights, count_processed_tokens, find_merge_times_s
from workbench.analysis.tables import Tables, TableSource, has_kept_weights, tables_of, variable
from workbench.errors import ConfigError
from workbench.protocol.records import FIRST_LEARNER, KEPT_ALPHA, UNKNOWN_ALPHA, Kind
from workbench.tape.causality.rollbacks import is_undone
from workbench.tape.coordinates import ATTRIBUTES
from workbench.utils.array_type import Array
from workbench.utils.formatting import plural

logger = logging.getLogger(__name__)

PER = ("merge", "contribution", "round", "fold", "step", "eval", "event")
"""Kinds of row, in their order."""
_PER_KIND: dict[int, str] = {
    Kind.MERGED: "merge",
    Kind.FRAGMENT_CAPTURED: "contribution",
    Kind.GRACE_ENDED: "round",
    Kind.ROUND_SKIPPED: "round",
    Kind.ROUND_ABORTED: "round",
    Kind.STEP_ENDED: "step",
    Kind.EVALUATED: "eval",
}
_MEANINGS = {
    "per": "what the row is",
    "event": "index of the event in /events",
    "merges": "merges so far",
    "rolled_back": "whether a return to a checkpoint discarded the event",
}
RESERVED = frozenset({"row", "tensor", *_MEANINGS, *ATTRIBUTES})
"""Names of coordinates. A value with such a name gets a trailing underscore."""
CELLS_MAX = 1 << 28
"""Most numbers in a result, with the NaN between them: 2 GiB."""


class _LoggedRow(NamedTuple):
    """An occasion on which values were logged; rows sort by these fields."""

    per: int  # index in `PER`
    is_in_merge: bool  # a contribution has one row at its learner, and one in its merge
    event: int
    learner: int  # -1: that of the event


type _Column = list[tuple[_LoggedRow, LogEntry]]


def logged(source: TableSource, *names: str, per: str | None = None) -> xr.Dataset:
    """Return the values of ``wb.log``, and the metrics of a custom loss or a script, as one variable for each name.

    Parameters
    ----------
    *names : str
        Only these variables, and only the rows that have one of them. All by default.
    per : str, optional
        Only the rows of one kind: ``merge``, ``contribution``, ``round``, ``fold``, ``step``, ``eval`` or ``event``.

    Returns
    -------
    xarray.Dataset
        Variables (row, ...), NaN in a row that did not log them. Rows are grouped by ``per``, then in journal order.
        A dict adds the dimension ``tensor`` or ``NAME_key``, and an array ``NAME_dim_0`` and so on. Names of an
        evaluation start with ``validation_``. The attribute ``refused`` has the messages about bad values, if any.
        ``missing_folds`` counts the folds whose values are not on the tape, since no step followed them.

    Raises
    ------
    ConfigError
        Nothing was logged under a name, ``per`` is unknown, or the result would take more than 2 GiB.

    Notes
    -----
    The part that logs a value decides its ``per``:

    - ``merge``: merge rule, outer optimiser and schedule, update codec, topology, policy
    - ``contribution``: correction, weights and under gossip the outer optimiser in one row, and the codec's
      ``encode`` in another
    - ``round``: a trigger's decision, and the parts of a merge that was skipped
    - ``fold``: fold
    - ``step``: loss, model, data source, inner optimiser, inner schedule, a trigger's summary, a script's ``step``
    - ``eval``: loss, model and data source in validation, a script's ``evaluate``
    - ``event``: a policy when a learner joins

    The rows' coordinates are ``learner``, ``fragment``, ``step``, ``round``, ``merges``, ``time_s``,
    ``tokens_processed`` and ``event``, with -1 where one does not apply. ``rolled_back`` marks those that a return to a
    checkpoint discarded. The values of a fold reach the tape with the learner's next step, so those just before a kill
    or the end of the run are missing.

    Examples
    --------
    >>> import workbench as wb
    >>> def logging_mean(v, w):
    ...     wb.log(largest_weight=w.max())
    ...     return w @ v
    >>> run = wb.testing.train_tiny(merge=logging_mean, quorum=4, weights="uniform", rounds=3)
    >>> logged = run.tape.wb.logged("largest_weight", per="merge")
    >>> logged["largest_weight"].values.tolist(), logged["fragment"].values.tolist()
    ([0.25, 0.25, 0.25], [1, 0, 1])
    """
    if per is not None and per not in PER:
        raise ConfigError(f"per = {per!r}; allowed: {', '.join(PER)}")
    tables = tables_of(source)
    columns, refusals = _columns(tables)
    if unknown := [name for name in names if name not in columns and f"{name}_" not in columns]:
        known = f"{unknown[0]!r} was not logged; this run has {', '.join(columns) or 'no logged values':.300}"
        raise ConfigError("; ".join([known, *refusals]))
    for refusal in refusals:
        logger.warning("%s", refusal)
    chosen = {}
    for name in [name if name in columns else f"{name}_" for name in names] or columns:
        if column := [(row, entry) for row, entry in columns[name] if per in (None, PER[row.per])]:
            chosen[name] = column
    rows = sorted({row for column in chosen.values() for row, _ in column})
    tensors = source.attrs.get("manifest", ()) if isinstance(source, xr.DataTree) else ()
    result = _variables(chosen, rows, tensors).assign_coords(_coordinates(tables, rows))
    folds = {row.event for row in rows if PER[row.per] == "fold"}
    if folds and (missing := len(_folds_without_step(tables) - folds)):  # a process that rejoins keeps its values
        logger.info("no values of %s, after which a learner made no further step", plural(missing, "fold"))
        result.attrs["missing_folds"] = missing
    return result.assign_attrs(refused=refusals) if refusals else result


def _folds_without_step(tables: Tables) -> set[int]:
    """Return the events of the custom folds after the last step of their incarnation."""
    events = tables.events_of(Kind.UPDATE_FOLDED, Kind.STEP_ENDED)
    columns = [tables.events[name][events].tolist() for name in ("kind", "process", "incarnation", "value")]
    waiting: dict[tuple[int, int], list[int]] = defaultdict(list)
    for event, kind, process, incarnation, alpha in zip(events.tolist(), *columns, strict=True):
        if kind == Kind.STEP_ENDED:
            waiting[process, incarnation].clear()
        elif alpha in (UNKNOWN_ALPHA, KEPT_ALPHA):
            waiting[process, incarnation].append(event)
    return {event for folds in waiting.values() for event in folds}


def placed_entries(tables: Tables) -> tuple[list[LogEntry], dict[str, Array]]:
    """Return accepted entries in journal order and their coordinates (entry,), without the NaN of a dense table."""
    # A comparison may have replaced the run's evaluations by those on another validation set.
    evaluated = set(tables["evals"]["event"].tolist())
    placed = [
        (row, entry)
        for row, entry in _entries(tables, LogChecker())
        if PER[row.per] != "eval" or row.event in evaluated
    ]
    coords = _coordinates(tables, [row for row, _ in placed]) if placed else {}
    return [entry for _, entry in placed], {name: values for name, (_, values, _) in coords.items()}


def _columns(tables: Tables) -> tuple[dict[str, _Column], list[str]]:
    """Return the entries by the name of their variable, and the messages about those that were refused."""
    checker = LogChecker()
    columns: dict[str, _Column] = defaultdict(list)
    for row, entry in _entries(tables, checker):
        columns[entry["name"]].append((row, entry))
    for name in sorted(RESERVED & columns.keys()):
        columns[_unused(name, columns)] = columns[name]
        del columns[name]
    return dict(columns), list(checker.refusals.values())


def _unused(name: str, taken: Collection[str]) -> str:
    while name in taken:
        name += "_"
    return name


def _entries(tables: Tables, checker: LogChecker) -> Iterator[tuple[_LoggedRow, LogEntry]]:
    """Yield the accepted entries of a tape in journal order, each with its row."""
    details = tables.details.search(LOGGED)
    kinds = tables.events["kind"][np.array(list(details), np.int64)].tolist()
    folds = cache(partial(_fold_events, tables))
    for kind, (event, detail) in zip(kinds, details.items(), strict=True):
        for entry in checker.accept_entries(get_entries(detail)):
            if "fold" in entry:  # a fold is recorded before it is computed, so the next step has its values
                events = folds()[int(tables.events["process"][event]), *entry["fold"]]
                earlier = bisect_left(events, event)
                fold_event = events[earlier - 1] if earlier else event  # a failover may have lost its record
                yield _LoggedRow(PER.index("fold"), False, fold_event, -1), entry
                continue
            per = "contribution" if "learner" in entry else _PER_KIND.get(kind, "event")
            yield _LoggedRow(PER.index(per), "learner" in entry, event, entry.get("learner", -1)), entry


def _fold_events(tables: Tables) -> dict[tuple[int, ...], list[int]]:
    """Return the events of the folds, ascending, by process, fragment and version."""
    events = tables.events_of(Kind.UPDATE_FOLDED)
    columns = [tables.events[name][events].tolist() for name in ("process", "fragment", "version")]
    folds = defaultdict(list)
    for event, *key in zip(events.tolist(), *columns, strict=True):
        folds[tuple(key)].append(event)
    return folds


def _variables(columns: Mapping[str, _Column], rows: list[_LoggedRow], tensors: Collection[str]) -> xr.Dataset:
    """Return the entries as dense variables, with the labels of their dicts as coordinates."""
    label_dims, labels = _label_axes(columns, tensors)
    sizes = {}
    for name, column in columns.items():
        sizes[name] = {"row": len(rows)}
        if name in label_dims:
            sizes[name][label_dims[name]] = len(labels[label_dims[name]])
        for axis, size in enumerate(column[0][1].get("shape", ())):
            sizes[name][_unused(f"{name}_dim_{axis}", columns)] = size
    cells = sum(math.prod(by_dim.values()) for by_dim in sizes.values())
    if cells > CELLS_MAX:
        raise ConfigError(
            f"the logged values make a table of {cells:,} numbers; allowed: {CELLS_MAX:,}; "
            f"ask for fewer, as in logged({next(iter(columns))!r}) or logged(per='merge')"
        )
    row_index = {row: index for index, row in enumerate(rows)}
    variables = {}
    for name, column in columns.items():
        values = np.full(tuple(sizes[name].values()), np.nan)
        label_index = {str(label): index for index, label in enumerate(labels.get(label_dims.get(name, ""), ()))}
        for row, entry in column:
            places: Any = [label_index[str(label)] for label in entry["labels"]] if label_index else ...
            values[row_index[row], places] = read_array(entry)
        attrs = {"units": "1", "long_name": name, "source": column[0][1]["source"]}
        variables[name] = (tuple(sizes[name]), values, attrs)
    return xr.Dataset(variables, labels)


def _label_axes(
    columns: Mapping[str, _Column], tensors: Collection[str]
) -> tuple[dict[str, str], dict[str, list[Any]]]:
    """Return the dimension of each variable that was a dict, and the sorted labels of each such dimension."""
    tensor_names = {*tensors, *map(whole_name, tensors)}
    dims = {}
    labels: dict[str, set[Any]] = defaultdict(set)
    for name, column in columns.items():
        keys = {label for _, entry in column for label in entry.get("labels", ())}
        if keys:
            dims[name] = "tensor" if keys <= tensor_names else _unused(f"{name}_key", columns)
            labels[dims[name]].update(keys if all(isinstance(key, int) for key in keys) else map(str, keys))
    return dims, {dim: sorted(keys) for dim, keys in labels.items()}


def _coordinates(tables: Tables, rows: list[_LoggedRow]) -> dict[str, Any]:
    """Return the tape's coordinates (row,); -1 where a row has none."""
    per, _, events, learners = np.array(rows, np.int64).reshape(-1, len(_LoggedRow._fields)).T
    columns: dict[str, Array] = {name: tables.events[name][events] for name in ("fragment", "step", "round")}
    own_learners = tables.events["process"][events] - FIRST_LEARNER
    totals = np.r_[0, np.cumsum(tables["steps"]["tokens"])]
    columns |= {
        "per": np.array(PER)[per],
        "event": events,
        "learner": np.maximum(learners, own_learners),
        "time_s": tables.since_began(tables.events["time_ns"][events]),
        "tokens_processed": totals[np.searchsorted(tables["steps"]["event"], events, "right")],
        "merges": _merges_at(tables, events),
        "rolled_back": _is_rolled_back(tables, events, own_learners, columns["step"]),
    }
    is_eval = columns["per"] == "eval"
    if is_eval.any():
        for name, values in _eval_coordinates(tables, events[is_eval]).items():
            columns[name][is_eval] = values
    coords = {name: variable("row", columns[name], meaning) for name, meaning in _MEANINGS.items()}
    return coords | {name: ("row", columns[name], attrs) for name, attrs in ATTRIBUTES.items()}


def _merges_at(tables: Tables, events: Array) -> Array:
    """Return the number of merges in the syncer's weights at each event."""
    merged = tables["merges"]["event"]
    rows = np.searchsorted(merged, events, "right")
    merges: Array = np.r_[0, count_merges_in_weights(tables)][rows]
    for rollback in tables.rollbacks:
        merges[(events > rollback.event) & (rows == np.searchsorted(merged, rollback.event))] = rollback.merges
    return merges


def _is_rolled_back(tables: Tables, events: Array, learners: Array, steps: Array) -> Array:
    """Return which events were discarded. A learner's records arrive late, so its local step decides."""
    is_discarded: Array = is_undone(events, tables.rollbacks) & (learners < 0)
    for rollback in tables.rollbacks:
        kept_steps = tables.details_of(Kind.SYNCER_STARTED)[rollback.event]["cut"]["steps"]
        last_kept = np.array([kept_steps.get(str(learner), 0) for learner in learners.tolist()])
        is_discarded |= (learners >= 0) & (events < rollback.event) & (steps > last_kept)
    return is_discarded


def _eval_coordinates(tables: Tables, events: Array) -> dict[str, Array]:
    """Return the coordinates of the weights that were evaluated, as the validation curve has them."""
    evals = tables["evals"]
    row_of = {event: row for row, event in enumerate(evals["event"].tolist())}
    rows = [row_of[event] for event in events.tolist()]
    behind = locate_evaluations(tables)[rows]
    return {
        "merges": evals["merges"][rows],
        "time_s": find_merge_times_s(tables, behind),
        "tokens_processed": np.r_[0, count_processed_tokens(tables)][behind],
        "rolled_back": ~has_kept_weights(evals, tables)[rows],
    }
