"""First divergence of two tapes, as data and in words."""

from collections.abc import Iterator
from itertools import zip_longest
from typing import Any, NamedTuple

import numpy as np
import xarray as xr

from workbench.analysis.tables import NS, tables_of
from workbench.protocol.records import FIRST_LEARNER, SYNCER, Kind, Record, label_of, same
from workbench.replay.program import COLUMNS_READ
from workbench.utils.array_type import Array
from workbench.utils.formatting import plural

ENDED = "program ended"
"""Column of a divergence at which one run has no more events of the process."""
ACTIONS = {
    "state_adopted": "loaded a state",
    "step_ended": "finished an inner step",
    "update_folded": "folded an update",
    "fragment_captured": "captured a contribution",
    "contribution_acknowledged": "had its contribution acknowledged",
    "setting_applied": "applied a setting",
    "fault_applied": "had its values corrupted by a fault",
    "state_copied": "copied its state",
    "snapshot_recorded": "recorded a checkpoint",
    "restored": "went back to a checkpoint",
}
"""Actions of a process, by the kind of its event, if not its own name."""
COLUMN_TITLES = {
    "digest": "outcome (hash)",
    "detail.outer_digest": "state of the outer optimiser (hash)",
    "detail.eval_digest": "evaluation params of the outer optimiser (hash)",
    "detail.norm": "norm of the outer gradient",
    "detail.weights": "weights of the learners",
    "detail.weights_rule": "weighting rule",
    "detail.outer": "outer optimiser",
    "detail.fresh_outer": "fresh outer optimiser",
    "detail.steps_captured": "last steps of the contributions",
    "detail.c_steps": "steps in the contributions",
    "detail.c_tokens": "tokens in the contributions",
    "detail.base_versions": "base versions of the contributions",
    "detail.digests": "contributions (hashes)",
    "detail.batch": "batch size",
    "detail.reference": "reference step",
    "detail.values.rate_scale": "scale of the inner learning rate",
    "step": "local step",
    "steps": "steps since the last reset",
}
"""Names of differing columns, if not their own."""
COLUMN_TITLES_BY_KIND = {
    ("merged", "reason"): "merge rule",
    ("update_folded", "reason"): "fold rule",
    ("update_folded", "value"): "alpha",
    ("step_ended", "value"): "loss",
    ("contribution_acknowledged", "value"): "outcome (1: taken)",
    ("fragment_captured", "reason"): "codec",
    ("state_adopted", "reason"): "source",
    ("fault_applied", "reason"): "kind",
}
"""Names of differing columns that depend on the kind of the event."""
TITLES = {
    "faults.chaos": "faults drawn (chaos)",
    "faults.scenario": "faults planned (scenario)",
    "faults.added": "faults added",
    "what-if without": "faults left out (what-if)",
    "what-if seed": "seed of the what-if",
}
"""Names of settings that are no configuration keys."""
RUNS = ("the first run", "the second run")
"""Default names of the two runs."""
VALUE_LENGTH_MAX = 60
"""Most characters of a value in a text."""

_DERIVED_COLUMNS = (
    "digest",
    "detail.outer_digest",
    "detail.eval_digest",
    "detail.norm",
    "detail.digests",
    "detail.weights",
)
"""Columns that follow from others, and so show a difference without being its cause."""
_MERGE_COLUMNS = ("digest", "round", "fragment", "version")
"""Columns of /merges in which unrelated runs are compared."""


def setting_title(key: str) -> str:
    return TITLES.get(key, key)


class Divergence(NamedTuple):
    """The first difference between two runs.

    ``basis`` is ``programs`` where related runs were compared event by event, in what programs read, else ``merges``:
    digests of the merges, one after the other. ``event`` and ``other_event`` are None if that run had ended. ``column``
    is the first that differs, with the values on both tapes. ``round`` and ``fragment`` are -1 for none. ``merge``
    counts the merges before it in the first run. ``time_s`` counts from the start of training, in the first run that
    has the event.
    """

    basis: str
    event: int | None
    other_event: int | None
    kind: str
    process: str
    column: str
    value: Any
    other_value: Any
    round: int
    fragment: int
    merge: int
    time_s: float

    def text(self, names: tuple[str, str] = RUNS) -> str:
        """Return one line with names of both runs; its time counts from the start of training.

        Examples
        --------
        >>> divergence.text()   # doctest: +SKIP
        'at 1.005 s, after 9 merges: the syncer merged (round 10); learners L0, L2 vs L0, L1 (event 302)'
        >>> other.text(("A", "B"))   # doctest: +SKIP
        'at 2 s, after 3 merges: in A, L1 next folded an update; in B it applied a setting instead (event 75)'
        """
        moment = "before training began"
        if self.time_s >= 0:
            moment = f"at {self.time_s:.3f} s"
        merges = plural(self.merge, "merge")
        event = self.other_event if self.event is None else self.event
        action = self._describe_event(names)
        contrast = self._describe_contrast(names)
        return f"{moment}, after {merges}: {action}; {contrast} (event {event})"

    def _describe_event(self, names: tuple[str, str]) -> str:
        """Return who did what at the divergence, as in "the syncer merged (round 10, fragment 2)"."""
        subject = "the syncer" if self.process == "syncer" else self.process
        if self.column == "kind":  # only the first run did it
            subject = f"in {names[0]}, {subject} next"
        places = []
        if self.round >= 0:
            places.append(f"round {self.round}")
        if self.fragment >= 0:
            places.append(f"fragment {self.fragment}")

        clause = f"{subject} {_name_action(self.kind)}"
        if places:
            return f"{clause} ({', '.join(places)})"
        return clause

    def _describe_contrast(self, names: tuple[str, str]) -> str:
        """Return how the runs differ at the event: one had ended, the second did something else, or a value differs."""
        first_name, second_name = names
        if self.column == ENDED:
            ended_name = second_name if self.other_event is None else first_name
            return f"{ended_name} has no such event"
        if self.column == "kind":
            return f"in {second_name} it {_name_action(self.other_value)} instead"
        value = _format_value(self.column, self.value)
        other_value = _format_value(self.column, self.other_value)
        return f"{_name_column(self.kind, self.column)} {value} vs {other_value}"

    def to_json(self) -> dict[str, Any]:
        """Return everything as plain data; digests in hexadecimal."""
        fields = self._asdict()
        for name in ("value", "other_value"):
            if self.column.endswith("digest") and isinstance(fields[name], int):
                fields[name] = f"{fields[name]:016x}"
        return {**fields, "text": self.text()}


def _name_action(kind: str) -> str:
    return ACTIONS.get(kind, kind.replace("_", " "))


def _name_column(kind: str, column: str) -> str:
    if (kind, column) in COLUMN_TITLES_BY_KIND:
        return COLUMN_TITLES_BY_KIND[kind, column]
    if column in COLUMN_TITLES:
        return COLUMN_TITLES[column]
    return column.removeprefix("detail.").replace("_", " ")


def _format_value(column: str, value: Any) -> str:
    """Return the value of a column for a text: learners by their labels, hashes in hexadecimal, long values cut."""
    if value is None:
        return "none"
    if column == "detail.learners" and value:
        return ", ".join(f"L{learner}" for learner in value)
    if isinstance(value, int) and value > 2**40:  # only a hash is so large
        return f"{value:016x}"
    text = str(value)
    if len(text) > VALUE_LENGTH_MAX:
        return f"{text[: VALUE_LENGTH_MAX - 3]}…"
    return text


def find_first_divergence(a: xr.DataTree, b: xr.DataTree) -> Divergence | None:
    """Return the first difference between two runs; None if there is none.

    Related runs (see `are_related`) are compared event by event for each process, in the columns that a replay reads.
    The earliest difference in the journal of ``a`` counts. Other runs are compared merge by merge.
    """
    if are_related(a, b):
        return _compare_programs(a, b)
    return _compare_merges(a, b)


def explain_incomparable(a: xr.DataTree, b: xr.DataTree) -> str:
    """Return why the computations of two runs cannot be compared; "" if they can, as in `Comparison.incomparable`."""
    is_first_imported = bool(a.attrs.get("imported"))
    is_second_imported = bool(b.attrs.get("imported"))
    if not (is_first_imported or is_second_imported) or are_related(a, b):
        return ""
    if is_first_imported and is_second_imported:
        cause = "both runs are imports"
    elif is_first_imported:
        cause = "the first run is an import"
    else:
        cause = "the second run is an import"
    return f"{cause}: logs of another trainer hold no hashes of what was merged, so that no merge can be compared"


def are_related(a: xr.DataTree, b: xr.DataTree) -> bool:
    """Return whether two runs have one identity or one parent, or one is the parent of the other."""
    return bool(_read_family_ids(a) & _read_family_ids(b))


def _read_family_ids(tape: xr.DataTree) -> set[str]:
    """Return the identities of a run and of its parent, as far as it has them."""
    lineage = tape.attrs.get("parent") or {}
    return {run_id for run_id in (tape.attrs.get("run_id"), lineage.get("run_id")) if run_id}


def _convert_to_training_s(tape: xr.DataTree, time_ns: int) -> float:
    """Return a time on a run's clock in seconds from its start of training."""
    start_ns, _end_ns = tables_of(tape).span_ns
    return time_ns * NS - start_ns * NS


class _ProgramMismatch(NamedTuple):
    """The first events at which one process differs between two runs; None in a run where it has no more."""

    event: int | None
    other_event: int | None
    column: str

    @property
    def position(self) -> int:
        """The event of the first run, or else that of the second."""
        if self.event is not None:
            return self.event
        assert self.other_event is not None
        return self.other_event


def _compare_programs(tape: xr.DataTree, other_tape: xr.DataTree) -> Divergence | None:
    """Return the earliest event at which any process computes something else in two runs; None if none does.

    A process's program is the sequence of its events that a replay executes. Mismatches are ordered by their place in
    the journal of ``tape``, or in that of ``other_tape`` where only it has the event.
    """
    records = tape.wb.records()
    other_records = other_tape.wb.records()
    mismatches = list(_find_mismatches(records, other_records))
    if not mismatches:
        return None
    earliest = min(mismatches, key=lambda mismatch: mismatch.position)

    if earliest.event is not None:
        record = records[earliest.event]
        time_s = _convert_to_training_s(tape, record.time_ns)
    else:
        record = other_records[earliest.position]
        time_s = _convert_to_training_s(other_tape, record.time_ns)
    earlier_records = records[: earliest.event]  # all of them, if the first run lacks the event
    return Divergence(
        basis="programs",
        event=earliest.event,
        other_event=earliest.other_event,
        kind=Kind(record.kind).name.lower(),
        process=label_of(record.process),
        column=earliest.column,
        value=_read_differing_value(records, earliest.event, earliest.column),
        other_value=_read_differing_value(other_records, earliest.other_event, earliest.column),
        round=record.round,
        fragment=record.fragment,
        merge=sum(earlier.kind == Kind.MERGED for earlier in earlier_records),
        time_s=time_s,
    )


def _find_mismatches(records: list[Record], other_records: list[Record]) -> Iterator[_ProgramMismatch]:
    """Yield the first mismatch of each process whose program differs between the records of two runs.

    A program is the sequence of those events of a process that a replay executes.
    """
    programs = _list_programs(records)
    other_programs = _list_programs(other_records)
    for process in sorted({*programs, *other_programs}):
        for event, other_event in zip_longest(programs.get(process, []), other_programs.get(process, [])):
            column: str | None = ENDED
            if event is not None and other_event is not None:
                column = _find_differing_column(records[event], other_records[other_event])
            if column is not None:
                yield _ProgramMismatch(event=event, other_event=other_event, column=column)
                break


def _list_programs(records: list[Record]) -> dict[int, list[int]]:
    """Return by process the events that a replay executes: merges for the syncer, and all other kinds for learners."""
    programs: dict[int, list[int]] = {}
    for event, record in enumerate(records):
        is_merge_of_syncer = record.kind == Kind.MERGED and record.process == SYNCER
        is_action_of_learner = record.kind != Kind.MERGED and record.process >= FIRST_LEARNER
        if record.kind in COLUMNS_READ and (is_merge_of_syncer or is_action_of_learner):
            programs.setdefault(record.process, []).append(event)
    return programs


def _find_differing_column(record: Record, other: Record) -> str | None:
    """Return the first column that a replay reads in which two records differ; None if there is none.

    A column that follows from others, such as a digest, is named only if no other differs.
    """
    if record.kind != other.kind:
        return "kind"
    columns = COLUMNS_READ[Kind(record.kind)]
    differing = [column for column in columns if not same(_read_column(record, column), _read_column(other, column))]
    if not differing:
        return None
    causes = [column for column in differing if column not in _DERIVED_COLUMNS]
    return (causes or differing)[0]


def _read_column(record: Record, column: str) -> Any:
    """Return a field of a record, or an entry in it by a path such as ``detail.norm``; None if it has no such entry."""
    field, *keys = column.split(".")
    value = getattr(record, field)
    for key in keys:
        if not isinstance(value, dict):
            return None
        value = value.get(key)
    return value


def _read_differing_value(records: list[Record], event: int | None, column: str) -> Any:
    """Return one run's value for a `Divergence`, with a kind by its name; None if either run had ended."""
    if event is None or column == ENDED:
        return None
    if column == "kind":
        return Kind(records[event].kind).name.lower()
    return _read_column(records[event], column)


def _compare_merges(tape: xr.DataTree, other_tape: xr.DataTree) -> Divergence | None:
    """Return the first merge that differs between two runs, or that only one of them has; None if there is none."""
    merges = _read_merges(tape)
    other_merges = _read_merges(other_tape)
    row, column = _find_unequal_merge(merges, other_merges)
    event = _get_merge_event(merges, row)
    other_event = _get_merge_event(other_merges, row)
    if event is None and other_event is None:
        return None

    value = None
    other_value = None
    if column != ENDED:
        value = int(merges[column][row])
        other_value = int(other_merges[column][row])
    described_tape = other_tape if event is None else tape
    merge = {name: int(values[row]) for name, values in _read_merges(described_tape).items()}
    time_ns = int(described_tape["events"].dataset["time_ns"][merge["event"]])
    return Divergence(
        basis="merges",
        event=event,
        other_event=other_event,
        kind="merged",
        process=label_of(SYNCER),
        column=column,
        value=value,
        other_value=other_value,
        round=merge["round"],
        fragment=merge["fragment"],
        merge=row,
        time_s=_convert_to_training_s(described_tape, time_ns),
    )


def _read_merges(tape: xr.DataTree) -> dict[str, Array]:
    merges = tape["merges"].dataset
    return {name: merges[name].values for name in (*_MERGE_COLUMNS, "event")}


def _find_unequal_merge(merges: dict[str, Array], other_merges: dict[str, Array]) -> tuple[int, str]:
    """Return the first row and column in which two runs' merges differ; else the shorter one's length, and `ENDED`."""
    common_count = min(len(merges["event"]), len(other_merges["event"]))
    differs_by_column = [merges[name][:common_count] != other_merges[name][:common_count] for name in _MERGE_COLUMNS]
    rows, columns = np.nonzero(np.column_stack(differs_by_column))  # sorted by row, and then by column
    if not len(rows):
        return common_count, ENDED
    return int(rows[0]), _MERGE_COLUMNS[int(columns[0])]


def _get_merge_event(merges: dict[str, Array], row: int) -> int | None:
    """Return the event of a row of /merges; None if the run has ended before it."""
    if row >= len(merges["event"]):
        return None
    return int(merges["event"][row])
