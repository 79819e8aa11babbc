"""The runs of a comparison: their labels, their parents, their faults and their validation sets."""

from collections.abc import Sequence
from os import PathLike, fspath
from typing import Any, TypedDict

import xarray as xr

from workbench.analysis.tables import Tables, read_validation_set, tables_of
from workbench.protocol.records import Kind, label_of


class ComparedFault(TypedDict):
    """An injected fault: the label of the process that it aimed at, and its time from the start of training [s]."""

    process: str
    time_s: float


ComparedRun = TypedDict(
    "ComparedRun",
    {
        "label": str,
        "run_id": str,
        "parent": str | None,
        "branch_event": int | None,
        "class": str | None,
        "closed": bool,
        "faults": list[ComparedFault],
        "method": str,
    },
)
"""One run of a comparison. Only a what-if has a ``parent``, a ``branch_event`` and a ``class``.

label, run_id: its name in the comparison, and its identity
parent: the label of the run that it descends from, or that run's identity if it is not compared
branch_event: the event at which it left its parent
class: the class of the what-if's question
closed: whether its tape is complete
faults: those that were injected
method: the name of its method; "" if it has none
"""


class ComparedValidationSet(TypedDict):
    """The fields of a run's `ValidationSet`."""

    digest: str
    sequences: int
    context: int
    text_bytes: int


def unpack_runs(argument: Any) -> list[Any]:
    """Return the runs in an argument of `compare`: those of a what-if, the members of a list, or else itself."""
    if isinstance(argument, xr.DataTree | str):
        return [argument]
    members = getattr(argument, "runs", argument)
    if isinstance(members, list | tuple) and not isinstance(members, PathLike):  # a named tuple may be a path
        return list(members)
    return [argument]


def label_runs(sources: Sequence[Any], tapes: Sequence[xr.DataTree]) -> list[str]:
    """Return a label for each run: the path that was given for it, or else its identity. Equal labels get numbers."""
    names = []
    for source, tape in zip(sources, tapes, strict=True):
        if isinstance(source, str | PathLike):
            names.append(fspath(source))
        else:
            names.append(_get_run_id(tape) or str(tape.name))

    labels = list(names)
    for position, name in enumerate(names):
        if names.count(name) > 1:
            labels[position] = f"{name} ({position + 1})"
    return labels


def describe_runs(tapes: Sequence[xr.DataTree], labels: Sequence[str], methods: Sequence[str]) -> list[ComparedRun]:
    """Return the entries of `Comparison.runs`, given the tape, the label and the method of each run."""
    label_by_run_id = {_get_run_id(tape): label for tape, label in zip(tapes, labels, strict=True)}
    runs = []
    for tape, label, method in zip(tapes, labels, methods, strict=True):
        lineage = tape.attrs.get("parent") or {}
        parent_id = str(lineage.get("run_id", ""))
        run: ComparedRun = {
            "label": label,
            "run_id": _get_run_id(tape),
            "parent": label_by_run_id.get(parent_id, parent_id) or None,
            "branch_event": lineage.get("event"),
            "class": lineage.get("class"),
            "closed": bool(tape.attrs.get("closed", False)),
            "faults": _list_faults(tables_of(tape)),
            "method": method,
        }
        runs.append(run)
    return runs


def describe_validation_set(tape: xr.DataTree) -> ComparedValidationSet | None:
    """Return the validation set of a run as plain data; None if it is unknown, as for an import."""
    validation_set = read_validation_set(tape)
    if validation_set is None:
        return None
    return ComparedValidationSet(
        digest=validation_set.digest,
        sequences=validation_set.sequences,
        context=validation_set.context,
        text_bytes=validation_set.text_bytes,
    )


def _get_run_id(tape: xr.DataTree) -> str:
    return str(tape.attrs.get("run_id", ""))


def _list_faults(tables: Tables) -> list[ComparedFault]:
    injections = tables.events_of(Kind.FAULT_INJECTED)
    targets = tables.events["peer"][injections].tolist()
    times_s = tables.since_began(tables.events["time_ns"][injections])
    return [
        ComparedFault(process=label_of(target), time_s=round(float(time_s), 2))
        for target, time_s in zip(targets, times_s, strict=True)
    ]
