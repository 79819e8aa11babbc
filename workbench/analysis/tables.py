"""Tables of a run as plain numpy columns, which every analysis reads: from a tape, or made of records.

Columns of a tape are read on use and kept. Names, units and fill values are those of `workbench.tape.schema`, with two
exceptions: ``reason`` holds words, and ``details`` holds an event's data beyond its columns, by event.

A long run has ten times as many events as steps. So analyses index `Tables.events`, which reads slices, and leave the
whole columns of ``tables["events"]`` to figures of every event.
"""

from collections import ChainMap
from collections.abc import Callable, Iterator, Mapping, Sequence
from functools import cached_property, wraps
from os import PathLike
from typing import Any, Concatenate, cast

import numpy as np
import xarray as xr

from workbench.config import RunConfig
from workbench.config.derived import loss_unit
from workbench.datasets import ValidationSet, identify_validation_set
from workbench.protocol.details import Detail
from workbench.protocol.records import FIRST_LEARNER, Kind, Record
from workbench.tape import open_tape
from workbench.tape.causality.rollbacks import Rollback, rollbacks_of
from workbench.tape.ledger.vectorized import fragment_sizes
from workbench.tape.newer_release import read_recorded_config
from workbench.tape.saved_tables import decode_export
from workbench.tape.schema import GROUPS as SCHEMA
from workbench.tape.slices.columns import SlicedColumn
from workbench.tape.slices.details import SlicedDetails
from workbench.tape.slices.events import SlicedEvents
from workbench.tape.slices.merged_work import find_weightless_rows, has_entered_merge, read_included
from workbench.tape.slices.tape import TABLES, SlicedTape, sliced
from workbench.tape.store.tables import TapeTables as StoreTables
from workbench.tape.store.to_records import LazyDetails
from workbench.utils.array_type import Array

Columns = Mapping[str, Array]
NS = 1e-9
"""Seconds in a nanosecond."""


class Tables(dict[str, Columns]):
    """Tables of one run by name, and what most analyses ask of them.

    ``sizes`` are the elements of each fragment, ``config`` is the configuration at the start of the run. ``sliced``
    holds the same tables in slices; by default it is made of these columns.
    """

    def __init__(
        self,
        tables: Mapping[str, Columns],
        sizes: Sequence[int] | None = None,
        config: RunConfig | None = None,
        sliced: SlicedTape | None = None,
    ) -> None:
        super().__init__(tables)
        self.sliced = sliced or SlicedTape(tables)
        self._sizes = sizes
        self.config = config or RunConfig()
        self.cache: dict[Any, Any] = {}
        """Results of functions that are called `once`."""

    @property
    def events(self) -> SlicedEvents:
        """Columns of /events that read only the slices that they are indexed in."""
        return self.sliced.events

    @property
    def details(self) -> LazyDetails | SlicedDetails:
        """Details of events beyond their columns."""
        return cast("LazyDetails | SlicedDetails", self["details"]["detail"])

    @cached_property
    def learners(self) -> int:
        """Number of learner ids."""
        highest = self.events.highest("peers", self.events.width - 1)
        return max(0, highest - FIRST_LEARNER + 1)

    @cached_property
    def fragments(self) -> int:
        return self.events.highest("fragments", -1) + 1

    @cached_property
    def sizes(self) -> list[int]:
        """Elements of each fragment; one each if they are not known."""
        return list(self._sizes or [1] * max(1, self.fragments))

    @cached_property
    def end_event(self) -> int | None:
        """Event at which the run ended; None if it has not, or was resumed since."""
        ended = self.events_of(Kind.RUN_ENDED)
        starts = self.events_of(Kind.SYNCER_STARTED)
        if not len(ended) or "resume" in self.events["reason"][starts[starts > ended[-1]]].tolist():
            return None
        return int(ended[-1])

    @property
    def end_reason(self) -> str:
        """Reason of the run's end; empty without an `end_event`."""
        return "" if self.end_event is None else str(self.events["reason"][self.end_event])

    @cached_property
    def rollbacks(self) -> list[Rollback]:
        """Returns to a checkpoint, in order."""
        return rollbacks_of(self.events, self.details_of(Kind.SYNCER_STARTED))

    @cached_property
    def span_ns(self) -> tuple[int, int]:
        """Start of rounds and end of the run [ns], or the last event while it is open.

        The run ends when the learners are told to leave, after the last merge; the wait for their farewells does not
        count: from then on rounds in flight are aborted, and learners leave.
        """
        events = self.events
        time_ns = self.events["time_ns"]
        if self.end_event is None:
            return events.began_ns, events.highest("processes", 0)
        signs = self.events_of(Kind.ROUND_ABORTED, Kind.LEARNER_LOST)
        earlier_ends = self.events_of(Kind.RUN_ENDED)[:-1]  # the run was resumed after these
        signs = signs[signs > earlier_ends.max(initial=-1)]
        signs = signs[np.isin(events["reason"][signs].astype(str), ("run_ended", "ended"))]
        began = int(time_ns[signs].min(initial=time_ns[self.end_event]))
        return events.began_ns, max(began, events.latest_ns(Kind.MERGE_COMMITTED, Kind.MERGED))

    def since_began(self, time_ns: Any) -> Any:
        """Convert times [ns of a process's clock] to seconds from the start of training, as displayed."""
        return (time_ns - self.events.began_ns) * NS

    def edges_ns(self, bins: int) -> Array:
        """Return the edges of the bins, (bins + 1,) [ns], from the start of training to the end of the run."""
        began, closed = self.span_ns
        return began + (closed - began) * np.arange(bins + 1, dtype=float) / bins

    def bin_of(self, bins: int, time_ns: Array) -> Array:
        """Return the number of the bin that each time is in."""
        return np.clip(np.searchsorted(self.edges_ns(bins), time_ns, "right") - 1, 0, bins - 1)

    def bin_coords(self, bins: int) -> dict[str, Any]:
        """Return begin and end of the bins as coordinates."""
        edges_s = self.since_began(self.edges_ns(bins))
        return {
            "start_s": variable("bin", edges_s[:-1], "start of the time bin [s]"),
            "end_s": variable("bin", edges_s[1:], "end of the time bin [s]"),
        }

    def events_of(self, *kinds: Kind) -> Array:
        """Return the indices into ``events`` of the given kinds, in journal order."""
        return self.events.of(*kinds)

    def details_of(self, *kinds: Kind) -> dict[int, Detail]:
        """Return the remaining details of the events of the given kinds, by event."""
        return dict(self.details.read(self.events_of(*kinds)))

    def details_with(self, kind: Kind, key: str) -> Iterator[tuple[int, Any]]:
        """Yield the events of a frequent kind whose details have a key, with its value, a slice at a time."""
        for events in self.events.parts_of(kind):
            yield from (
                (event, detail.get(key)) for event, detail in self.details.read(events).items() if key in detail
            )

    @cached_property
    def left_out(self) -> dict[int, dict[int, str]]:
        """Learners that a GRACE_ENDED left out with the reasons, by event, where there are any."""
        candidates = self.details_with(Kind.GRACE_ENDED, "left_out")
        return {
            event: {int(learner): str(why) for learner, why in named.items()} for event, named in candidates if named
        }

    def steps_of(self, learner: int, by: str = "start_ns") -> Array:
        """Return the rows of a learner's steps in /steps, in order of a column."""
        steps = self["steps"]
        learner_rows = np.flatnonzero(steps["learner"] == learner)
        return learner_rows[np.argsort(steps[by][learner_rows], kind="stable")]

    @cached_property
    def merged_ns(self) -> Array:
        """Time of each merge, (merge,)."""
        return self.events["time_ns"][self["merges"]["event"]]

    @cached_property
    def merged_rows(self) -> Array:
        """Rows of /contributions that have entered a merge, which those of weight 0 have not."""
        rows = self["contributions"]
        return np.flatnonzero(has_entered_merge(rows) & (rows["merge"] >= 0))

    @cached_property
    def effective_merges(self) -> Columns:
        """/merges, without the contributions of weight 0 in ``included`` (bool) and ``tokens``."""
        merges = self["merges"]
        included = read_included(self.sliced, np.arange(len(merges["event"])))
        effective = {"included": included, "tokens": merges["tokens"] - self.weightless_tokens}
        return ChainMap(effective, cast("dict[str, Array]", merges))

    @cached_property
    def weightless_tokens(self) -> Array:
        """Tokens in the contributions of weight 0 to each merge, (merge,)."""
        count = self.sliced["merges"].count
        rows = find_weightless_rows(self.sliced, np.arange(count))
        merge, tokens = (self.sliced["contributions"][name][rows] for name in ("merge", "c_tokens"))
        return np.bincount(merge, np.maximum(tokens, 0), count).astype(np.int64)


def once[**P, T](function: Callable[Concatenate[Tables, P], T]) -> Callable[Concatenate[Tables, P], T]:
    """Keep the results of a function of the tables of a run; callers share them and must not change them."""

    @wraps(function)
    def asked(tables: Tables, /, *args: P.args, **kwargs: P.kwargs) -> T:
        key = function, args, *kwargs.items()
        if key not in tables.cache:
            tables.cache[key] = function(tables, *args, **kwargs)
        result: T = tables.cache[key]
        return result

    return asked


def ranks(keys: Sequence[Array], wanted: Sequence[Array]) -> tuple[Array, Array]:
    """Return ranks of the rows of ``keys`` and ``wanted``, in the order of their key tuples."""
    count = len(keys[0])
    rank = np.zeros(count + len(wanted[0]), np.int64)
    for have, want in zip(keys, wanted, strict=True):
        column = np.concatenate([np.asarray(have, np.int64), np.asarray(want, np.int64)])
        low = int(column.min(initial=0))
        high = int(column.max(initial=0))
        if (int(rank.max(initial=0)) + 1) * (high - low + 1) >= 2**62:
            rank = np.unique(rank, return_inverse=True)[1]
        rank = rank * (high - low + 1) + (column - low)
    return rank[:count], rank[count:]


def last_before(keys: Sequence[Array], order: Array, wanted: Sequence[Array], before: Array) -> Array:
    """Return the row with the same keys and the highest ``order`` below ``before``, -1 if there is none.

    ``keys`` (row,) and ``wanted`` (query,) are integer columns.
    """
    have, want = ranks(keys, wanted)
    positions, asked = ranks([have, order], [want, before])
    sort = np.argsort(positions, kind="stable")
    at = np.searchsorted(positions[sort], asked) - 1
    row = np.r_[sort, -1][at]
    return np.where((at >= 0) & (np.r_[have, -1][row] == want), row, -1)


def at_rows(column: Array | SlicedColumn, rows: Array, none: Any = np.nan) -> Array:
    """Return the values of a column at some rows, and ``none`` where a row is -1."""
    exists = rows >= 0
    if not len(column):
        return np.where(exists, none, none)
    return np.where(exists, column[np.where(exists, rows, rows.max(initial=0))], none)  # no other slice is read


def total_before(positions: Array, events: Array, values: Array) -> Array:
    """Return the sum of the values of the events before each position."""
    order = np.argsort(events, kind="stable")
    return np.r_[0, np.cumsum(values[order])][np.searchsorted(events[order], positions)]


type TableSource = Tables | xr.DataTree
"""Source of an analysis: a tape, or the tables of one."""
type RunLike = str | PathLike[str] | xr.DataTree
"""A run folder, a tape's folder, or an open tape."""


def opened(run: RunLike) -> xr.DataTree:
    return decode_export(run) if isinstance(run, xr.DataTree) else open_tape(run)


def variable(dims: str | Sequence[str], values: Any, meaning: str) -> tuple[Any, Any, dict[str, str]]:
    """Return a variable of a Dataset; ``meaning`` is its long name, with the unit in brackets unless that is 1."""
    long_name, _, unit = meaning.removesuffix("]").partition(" [")
    return dims, values, {"units": unit or "1", "long_name": long_name}


def dataset(dim: str, columns: Mapping[str, Array], meanings: Mapping[str, str]) -> xr.Dataset:
    """Return columns along one dim as a Dataset."""
    return xr.Dataset({name: variable(dim, values, meanings.get(name, name)) for name, values in columns.items()})


def or_none(value: float) -> float | None:
    """Return a number as plain data, None for NaN."""
    return None if value != value else float(value)


EVALUATION = ("event", "time_ns", "merges", "tokens", "loss", "seconds")
GROUPS = ("events", "steps", "folds", "contributions", "merges", "evals", "details")


class _LazyColumns(Mapping[str, Array]):
    """Columns of one group, read on use, with ``reason`` as words and decoded details."""

    def __init__(self, tree: xr.DataTree, name: str) -> None:
        self._table = name
        self._variables = tree[name].variables
        self._words = np.array([*tree.attrs["words"], ""], object)
        stored = tuple(column.name for column in SCHEMA[name].variables)
        self._names = ("event", "detail") if name == "details" else stored
        self._added = {column.name: column for column in SCHEMA[name].variables if column.added}
        self._read: dict[str, Any] = {}
        self._sliced = sliced(tree)

    def __getitem__(self, name: str) -> Array:
        if name in self._added and name not in self._variables:  # an older netCDF export
            return np.full(self._variables["event"].size, self._added[name].fill, self._added[name].numpy)
        if name not in self._read:
            values: Any = self._sliced.details if name == "detail" else self._load(name)
            self._read[name] = self._words[values] if name == "reason" else values
        column: Array = self._read[name]
        return column

    def _load(self, name: str) -> Array:
        if self._table in TABLES:  # so that those who index it by slices share these values
            return self._sliced[self._table][name].load()
        return self._variables[name].values

    def __iter__(self) -> Iterator[str]:
        return iter(self._names)

    def __len__(self) -> int:
        return len(self._names)


def tables_of(source: TableSource, config: RunConfig | None = None, sizes: Sequence[int] | None = None) -> Tables:
    """Return the tables of a tape, read once; return tables unchanged, unless they are to have other attributes."""
    tables: Tables = source.wb.kept(_tables) if isinstance(source, xr.DataTree) else source
    if config is None and sizes is None:
        return tables
    return Tables(tables, sizes or tables.sizes, config or tables.config, tables.sliced)


def _tables(tree: xr.DataTree) -> Tables:
    columns = {name: _LazyColumns(tree, name) for name in GROUPS}
    tables = Tables(columns, fragment_sizes(tree), config_of(tree), sliced(tree))
    if tree.attrs.get("evaluations") or tree.attrs.get("other_yardstick"):
        tables["evals"] = _evaluations(tree, tables)
    return tables


def _evaluations(tree: xr.DataTree, tables: Tables) -> Mapping[str, Array]:
    """Evaluations of the run and those that were made after it, in order of merges.

    The latter have the event of the merge that made their weights. If another validation set than the run's own is
    shown, only they count.
    """
    recorded = tables["evals"]
    merges = tables["merges"]["event"]
    measured_on = read_validation_set(tree)
    digest = "" if measured_on is None else measured_on.digest
    kept = slice(0 if tree.attrs.get("other_yardstick") else None)
    own = {name: recorded[name][kept] for name in EVALUATION} | {"accuracy": accuracies(recorded, tables)[kept]}
    known = set(own["merges"][has_kept_weights(own, tables)].tolist())
    rows = [r for r in tree.attrs.get("evaluations", ()) if r["yardstick"] == digest and r["merges"] not in known]
    event = np.array([merges[row["behind"] - 1] if row["behind"] else 0 for row in rows], np.int64)
    more = {name: np.array([row[name] for row in rows], own[name].dtype) for name in ("merges", "tokens", "loss")}
    more |= {"event": event, "time_ns": tables.events["time_ns"][event], "seconds": np.full(len(rows), np.nan)}
    more["accuracy"] = np.array([row.get("accuracy") or np.nan for row in rows], float)
    joined = {name: np.r_[own[name], more[name]] for name in own}
    order = np.argsort(joined["merges"], kind="stable") if rows else slice(None)
    return {name: values[order] for name, values in joined.items()}


def has_kept_weights(evals: Mapping[str, Array], tables: Tables) -> Array:
    """Return which evaluations (eval,) are of weights that no rollback has discarded."""
    is_kept = np.ones(len(evals["merges"]), bool)
    for rollback in tables.rollbacks:
        is_kept &= (evals["event"] > rollback.event) | (evals["merges"] <= rollback.merges)
    return is_kept


def accuracies(evals: Mapping[str, Array], tables: Tables) -> Array:
    """Return the accuracy of evaluations (eval,) [%]; NaN for models that do not classify."""
    if "accuracy" in evals:
        return evals["accuracy"]
    details = tables.details_of(Kind.EVALUATED)
    return np.array([details.get(event, {}).get("accuracy", np.nan) for event in evals["event"].tolist()], float)


def config_of(tape: xr.DataTree) -> RunConfig:
    """Return the configuration at the start of a tape's run; the defaults if none is stored."""
    if not tape.attrs.get("config"):
        return RunConfig()
    return read_recorded_config(tape.attrs, tape.name or "the run")


def unit_of(source: TableSource) -> str:
    if isinstance(source, xr.DataTree) and source.attrs.get("imported"):
        return "nats"  # a log does not say per what
    config = tables_of(source).config
    return loss_unit(config.model, config.data, config.script)


def read_validation_set(source: TableSource) -> ValidationSet | None:
    """Return the identity of a run's validation set; None if it is unknown, as for an import.

    If the run did not store this identity, it is derived from the tape.

    Returns
    -------
    ValidationSet or None
        Its ``digest``, the number of ``sequences``, the bytes that each predicts (``context``), and the size of the
        split (``text_bytes``). Two runs with the same digest were evaluated on the same data.
    """
    if not isinstance(source, xr.DataTree):
        return None
    stored = source.attrs.get("yardstick")
    if isinstance(stored, dict):
        return ValidationSet(**{name: stored[name] for name in ValidationSet._fields})
    manifest = source.attrs.get("data_manifest")
    if source.attrs.get("imported") or not source.attrs.get("config") or not manifest:
        return None
    return identify_validation_set(config_of(source), manifest)


def on_validation_set(tape: xr.DataTree, measured_on: ValidationSet) -> xr.DataTree:
    """Return a run with its evaluations on one validation set: its own, or one that `workbench.evaluate` used."""
    if read_validation_set(tape) == measured_on:
        return tape
    other = tape.copy()
    other.attrs = {**tape.attrs, "yardstick": measured_on._asdict(), "other_yardstick": True}
    return other


def on_one_validation_set(tapes: Sequence[xr.DataTree]) -> list[xr.DataTree]:
    """Return the runs on a validation set that all were measured on; unchanged if there is none."""
    own = [read_validation_set(tape) for tape in tapes]
    if None in own or len(set(own)) == 1:
        return list(tapes)
    for candidate in dict.fromkeys(own):
        if candidate is not None and all(
            candidate == mine or candidate.digest in _also(t) for mine, t in zip(own, tapes, strict=True)
        ):
            return [on_validation_set(tape, candidate) for tape in tapes]
    return list(tapes)


def _also(tape: xr.DataTree) -> set[str]:
    """Return the other validation sets on which a run was measured as far as on its own."""
    last = int(tape["evals"].dataset["merges"].values.max(initial=0))
    return {row["yardstick"] for row in tape.attrs.get("evaluations", ()) if row["merges"] >= last}


def tables_of_records(records: Sequence[Record], config: RunConfig | None = None) -> Tables:
    """Return the tables that a recorder makes of records in journal order."""
    store_tables = StoreTables()
    store_tables.add_records(list(records))
    words = np.array([*store_tables.words.words, ""], object)
    groups: dict[str, Columns] = {}
    for name in GROUPS:
        table = store_tables.tables[name]
        columns = {variable: table.view_unsettled(variable) for variable in table.columns}
        groups[name] = columns | ({"reason": words[columns["reason"]]} if "reason" in columns else {})
    details = groups["details"]
    data = store_tables.tables["detail_bytes"].view_unsettled("data").tobytes()
    groups["details"] = {"event": details["event"], "detail": LazyDetails(details, data)}  # type: ignore[dict-item]
    return Tables(groups, config=config)


ROWS = 1 << 14
"""Rows of a block."""


def blocks(table: xr.Dataset, dim: str, names: Sequence[str], rows: int = ROWS) -> Iterator[list[np.ndarray[Any, Any]]]:
    for start in range(0, table.sizes.get(dim, 0), rows):
        part = table.isel({dim: slice(start, start + rows)})
        yield [np.asarray(part[name].values) for name in names]


def rows_of(table: xr.Dataset, dim: str, names: Sequence[str]) -> Iterator[tuple[Any, ...]]:
    """Yield the rows of a table as plain values, in order."""
    for columns in blocks(table, dim, names):
        yield from zip(*(column.tolist() for column in columns), strict=True)
