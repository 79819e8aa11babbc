"""First divergence of two tapes, as data and in words."""

from __future__ import annotations

from itertools import zip_longest
from typing import Any, NamedTuple

import numpy as np
import xarray as xr

from workbench.analysis.tables import NS, tables_of
from workbench.config.aliases import documented_key
from workbench.protocol.records import FIRST_LEARNER, SYNCER, Kind, Record, label_of, same
from workbench.replay.program import COLUMNS_READ

ENDED = "program ended"
"""Column of a divergence at which one run has no more events of the process."""
DID = {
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
OF = {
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
OF_KIND = {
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


def setting_title(key: str) -> str:
    return TITLES.get(key, documented_key(key))


def _did(kind: Any) -> str:
    return DID.get(str(kind), str(kind).replace("_", " "))


def _value_text(value: Any) -> str:
    if value is None:
        return "none"
    is_hash = isinstance(value, int) and value > 2**40
    text = f"{value:016x}" if is_hash else str(value)
    return text if len(text) <= 60 else f"{text[:57]}…"


_FOLLOWING = ("digest", "detail.outer_digest", "detail.eval_digest", "detail.norm", "detail.digests", "detail.weights")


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
        at = f"at {self.time_s:.3f} s" if self.time_s >= 0 else "before training began"
        who = "the syncer" if self.process == "syncer" else self.process
        who = f"in {names[0]}, {who} next" if self.column == "kind" else who
        places = ", ".join(f"{n} {v}" for n, v in (("round", self.round), ("fragment", self.fragment)) if v >= 0)
        where = f" ({places})" if places else ""
        merges = f"after {self.merge:,} merge{'s' * (self.merge != 1)}"
        number = self.event if self.event is not None else self.other_event
        return f"{at}, {merges}: {who} {_did(self.kind)}{where}; {self._otherwise(names)} (event {number})"

    def _otherwise(self, names: tuple[str, str]) -> str:
        """Return what the other run did instead."""
        if self.column == ENDED:
            return f"{names[self.other_event is None]} has no such event"
        if self.column == "kind":
            return f"in {names[1]} it {_did(self.other_value)} instead"
        column = self.column.removeprefix("detail.").replace("_", " ")
        what = OF_KIND.get((self.kind, self.column)) or OF.get(self.column, column)
        learners = self.column == "detail.learners"
        texts = [
            ", ".join(f"L{m}" for m in value) if learners and value else _value_text(value)
            for value in (self.value, self.other_value)
        ]
        return f"{what} {' vs '.join(texts)}"

    def to_json(self) -> dict[str, Any]:
        """Return everything as plain data; digests in hexadecimal."""
        fields = self._asdict()
        for name in ("value", "other_value"):
            if self.column.endswith("digest") and isinstance(fields[name], int):
                fields[name] = f"{fields[name]:016x}"
        return {**fields, "text": self.text()}


def first_divergence(a: xr.DataTree, b: xr.DataTree) -> Divergence | None:
    """Return the first difference between two runs; None if there is none.

    Related runs (see `related`) are compared event by event for each process, in the columns that a replay reads.
    The earliest difference in the journal of ``a`` counts. Other runs are compared merge by merge.
    """
    divergence = _of_programs(a.wb.records(), b.wb.records()) if related(a, b) else _of_merges(a, b)
    if divergence is None:
        return None
    began_ns, _ = tables_of(a if divergence.event is not None else b).span_ns
    return divergence._replace(time_s=divergence.time_s - began_ns * NS)


def incomparable(a: xr.DataTree, b: xr.DataTree) -> str:
    """Return why the computations of two runs cannot be compared; "" if they can."""
    ours = [bool(tree.attrs.get("imported")) for tree in (a, b)]
    if not any(ours) or related(a, b):
        return ""
    ordinal = "first" if ours[0] else "second"
    which = "both runs are imports" if all(ours) else f"the {ordinal} run is an import"
    return f"{which}: logs of another trainer hold no hashes of what was merged, so that no merge can be compared"


def related(a: xr.DataTree, b: xr.DataTree) -> bool:
    """Return whether runs have one identity, one parent, or one descends from the other."""
    ids, other = ({tree.attrs.get("run_id"), (tree.attrs.get("parent") or {}).get("run_id")} for tree in (a, b))
    return bool((ids & other) - {None, ""})


def _of_programs(a: list[Record], b: list[Record]) -> Divergence | None:
    programs = _programs(a)
    other = _programs(b)
    places = [
        place
        for process in sorted({*programs, *other})
        if (place := _part(a, b, programs.get(process, []), other.get(process, []))) is not None
    ]
    if not places:
        return None
    event, other_event, column = min(places, key=lambda place: place[0] if place[0] is not None else place[1] or 0)
    record = a[event] if event is not None else b[other_event or 0]
    before = a[: event if event is not None else len(a)]
    return Divergence(
        "programs",
        event,
        other_event,
        Kind(record.kind).name.lower(),
        label_of(record.process),
        column,
        _value(a, event, column),
        _value(b, other_event, column),
        record.round,
        record.fragment,
        merge=sum(r.kind == Kind.MERGED for r in before),
        time_s=record.time_ns * NS,
    )


def _programs(records: list[Record]) -> dict[int, list[int]]:
    """Return the events of each process's program."""
    programs: dict[int, list[int]] = {}
    for event, record in enumerate(records):
        is_relevant = record.process == SYNCER if record.kind == Kind.MERGED else record.process >= FIRST_LEARNER
        if is_relevant and record.kind in COLUMNS_READ:
            programs.setdefault(record.process, []).append(event)
    return programs


def _part(
    a: list[Record], b: list[Record], events: list[int], other: list[int]
) -> tuple[int | None, int | None, str] | None:
    """Return the events at which the programs of one process diverge, and the column."""
    for event, other_event in zip_longest(events, other):
        column = ENDED if event is None or other_event is None else _differs(a[event], b[other_event])
        if column:
            return event, other_event, column
    return None


def _differs(a: Record, b: Record) -> str:
    """Return the first column read by programs in which two records differ, "" if there is none.

    A column that follows from others, such as a digest, is named only if no other differs.
    """
    if a.kind != b.kind:
        return "kind"
    differing = [c for c in COLUMNS_READ[Kind(a.kind)] if not same(_read(a, c), _read(b, c))]
    return next((c for c in differing if c not in _FOLLOWING), next(iter(differing), ""))


def _read(record: Record, column: str) -> Any:
    name, *keys = column.split(".")
    value = getattr(record, name)
    for key in keys:
        value = value.get(key) if isinstance(value, dict) else None
    return value


def _value(records: list[Record], event: int | None, column: str) -> Any:
    if event is None or column == ENDED:
        return None
    value = _read(records[event], column)
    return Kind(value).name.lower() if column == "kind" else value


_OF_MERGE = ("digest", "round", "fragment", "version")


def _of_merges(a: xr.DataTree, b: xr.DataTree) -> Divergence | None:
    merges, other = ({name: tree["merges"].dataset[name].values for name in (*_OF_MERGE, "event")} for tree in (a, b))
    counts = len(merges["event"]), len(other["event"])
    both = slice(min(counts))
    unequal = np.any([merges[name][both] != other[name][both] for name in _OF_MERGE], axis=0)
    at = int(unequal.argmax()) if unequal.any() else min(counts)
    if at == counts[0] == counts[1]:
        return None
    column = next((name for name in _OF_MERGE if at < min(counts) and merges[name][at] != other[name][at]), ENDED)
    event, other_event = (int(run["event"][at]) if at < len(run["event"]) else None for run in (merges, other))
    value, other_value = (None if column == ENDED else int(run[column][at]) for run in (merges, other))
    tree, mine = (a, merges) if event is not None else (b, other)
    time_s = int(tree["events"].dataset["time_ns"][int(mine["event"][at])]) * NS
    return Divergence(
        "merges",
        event,
        other_event,
        "merged",
        label_of(SYNCER),
        column,
        value,
        other_value,
        int(mine["round"][at]),
        int(mine["fragment"][at]),
        at,
        time_s,
    )
