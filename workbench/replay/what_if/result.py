"""Answer to a what-if: its run folder, an ordinary one whose header names its parent; and parent against child."""

from __future__ import annotations

import os
from collections.abc import Iterator, Mapping, Sequence
from contextlib import contextmanager
from dataclasses import dataclass
from functools import cached_property
from itertools import pairwise
from pathlib import Path
from statistics import median
from typing import Any, NamedTuple

import xarray as xr
from msgspec.structs import astuple, replace

from workbench import display
from workbench.algorithms.digest import digest
from workbench.config import RunConfig, registry, to_toml
from workbench.protocol.learner.input_log import InputRow
from workbench.protocol.records import Kind, Record, label_of, same
from workbench.replay.starting_point import FROM_THE_START, StartingPoint
from workbench.replay.what_if.parent import ParentRun
from workbench.reporting.caveat import Caveat
from workbench.reporting.finding import Finding
from workbench.tape import Input, create_run_folder, open_tape
from workbench.tape.branch import share_past
from workbench.tape.errors import is_full, no_room
from workbench.tape.eval_digests import merges_judged_alike
from workbench.tape.run_files import folder_of
from workbench.tape.run_folder import RunFolder
from workbench.training.program import run_header
from workbench.training.trainer import Program
from workbench.utils.interrupts import sigterm_as_interrupt
from workbench.utils.ownership import layout_at, remove_own
from workbench.utils.run_layout import ANSWERS_LAYOUT
from workbench.virtual.tape_writer import TapeWriter

NUMBERS = (
    "val_loss_last",
    "tokens_merged",
    "tokens_processed",
    "participation",
    "goodput",
    "merges",
    "rounds",
    "time_s",
    "participation_of_possible",
    "merged_share",
)
"""Compared keys of `workbench.analysis.run_summary`."""


@dataclass(frozen=True)
class WhatIf:
    """A counterfactual; usable wherever a run folder is.

    Attributes
    ----------
    kind : str
        ``arithmetic``: one exact answer on the schedule of the tape; ``schedule``: virtual time from the branch on.
    asked : str
        Class of the question. An arithmetic question may have a ``schedule`` answer, if changed values changed a
        decision.
    changes : dict
        Keys with their new values.
    without : tuple of str
        Faults that were removed, in words.
    branch_event : int or None
        Event of the parent at which the child branches off; None if it does not.
    branch : str
        That event in words.
    shared_events : int
        Number of events before the branch.
    parent : dict
        Numbers of the parent.
    children : list of dict
        The same of each child.
    runs : list of Path
        Folders of the children.
    drawn, used : dict by kind
        Durations that were drawn because the tape lacks them, and all durations needed, over all children.
    rebuilt, differing : int
        Records that learners' machines made again at the branch, and how many of them differ from the tape.
    learners_per_core : float or None
        On the parent's machine.
    added : tuple of str
        Added faults in words; a moved fault is removed and added.
    seeds_asked : int
        Requested number of children; an arithmetic answer has one.
    unlike : int or None
        Number of records that differ from the parent, if nothing was changed.
    calibration : Calibration or None
        Accuracy of the simulation, if nothing was changed and everything was simulated.
    from_round : int or None
        First round with the change.
    unheard : bool
        The tape lacks the learners' inputs, so the answer is simulated from the start.
    caveats : tuple of Caveat
        Limits of setting the answer's loss against the parent's, each with ``code`` and ``text`` as in a verdict.
    start : StartingPoint
        The parent's checkpoint at which the recomputation began, and those that it could not use.
    route, reason : str
        How the answer was made, and why: ``recompute`` (on the recorded schedule), ``branch`` (virtual time from a fork
        on) or ``simulate`` (virtual time from the start).
    recomputed_parent : Path or None
        On another kind of device: the parent as it was computed there, whose numbers ``parent`` then has.
    finding : Finding or None
        What the change did to the validation loss, in words; None if nothing was changed.
    equal_weights : bool
        Whether all children have the parent's global weights after every merge, as after adding a probe.
    """

    kind: str
    asked: str
    changes: dict[str, Any]
    without: tuple[str, ...]
    branch_event: int | None
    branch: str
    shared_events: int
    parent: dict[str, Any]
    children: list[dict[str, Any]]
    runs: list[Path]
    drawn: dict[str, int]
    used: dict[str, int]
    rebuilt: int
    differing: int
    learners_per_core: float | None
    added: tuple[str, ...] = ()
    seeds_asked: int = 1
    unlike: int | None = None
    calibration: Calibration | None = None
    from_round: int | None = None
    unheard: bool = False
    caveats: tuple[Caveat, ...] = ()
    start: StartingPoint = FROM_THE_START
    route: str = ""
    reason: str = ""
    recomputed_parent: Path | None = None
    finding: Finding | None = None
    equal_weights: bool = False

    @property
    def exact(self) -> bool:
        """Whether the answer has the recorded schedule, and this machine computes the values that the run did."""
        return self.kind == "arithmetic" and "other_device" not in dict(self.caveats) and not self.unlike

    def __fspath__(self) -> str:
        """Folder of the first child."""
        return os.fspath(self.runs[0])

    @property
    def path(self) -> Path:
        """Folder of the first child."""
        return self.runs[0]

    @cached_property
    def tape(self) -> xr.DataTree:
        """Tape of the first child."""
        return open_tape(self.runs[0])

    @property
    def seeds(self) -> int:
        return len(self.children)

    @property
    def interval(self) -> dict[str, tuple[float, float, float] | None]:
        """Median, smallest and largest value of each number over the seeds; None if a child has none."""
        return {name: _spread([child[name] for child in self.children]) for name in self.parent}

    def to_json(self) -> dict[str, Any]:
        """Return everything as plain data."""
        return {
            "class": self.kind,
            "asked": self.asked,
            "route": self.route,
            "reason": self.reason,
            "exact": self.exact,
            "equal_weights": self.equal_weights,
            "recomputed_parent": None if self.recomputed_parent is None else str(self.recomputed_parent),
            "seeds": self.seeds,
            "seeds_asked": self.seeds_asked,
            "branch_event": self.branch_event,
            "branch": self.branch,
            "shared_events": self.shared_events,
            "changed": bool(self.changes or self.without or self.added),
            "changes": self.changes,
            "from_round": self.from_round,
            "unheard": self.unheard,
            "start": self.start.to_json(),
            "caveats": [caveat._asdict() for caveat in self.caveats],
            "finding": None if self.finding is None else self.finding.to_json(),
            "without": list(self.without),
            "added": list(self.added),
            "bit_exact": None if self.unlike is None else self.unlike == 0,
            "records_unlike": self.unlike,
            "calibration": None if self.calibration is None else self.calibration._asdict(),
            "parent": self.parent,
            "child": {name: spread[0] if spread else None for name, spread in self.interval.items()},
            "interval": {name: list(spread) if spread else None for name, spread in self.interval.items()},
            "children": self.children,
            "durations_used": self.used,
            "durations_drawn": dict.fromkeys(self.used, 0) | self.drawn if self.drawn else {},
            "learner_records_rebuilt": self.rebuilt,
            "learner_records_differing": self.differing,
            "learners_per_core": self.learners_per_core,
            "tape": str(self.path),
            "tapes": [str(path) for path in self.runs],
        }

    def __repr__(self) -> str:
        where = f" from event {self.branch_event}" if self.branch_event is not None else ""
        head = f"WhatIf({self.kind}{where}, {self.seeds} seed{'s' * (self.seeds != 1)}, {self.path})"
        if self.finding is not None:
            return f"{self.finding}\n{head}"
        return "\n".join([head, *(f"caveat: {caveat.text}" for caveat in self.caveats)])

    def _repr_html_(self) -> str:
        return display.html(self)


def numbers_of(tape: xr.DataTree) -> dict[str, Any]:
    """Return loss, merged tokens, participation, goodput, merges and training time."""
    summary: Mapping[str, Any] = tape.wb.summary()
    return {name: summary[name] for name in NUMBERS}


def have_equal_weights(parent: xr.DataTree, child: xr.DataTree) -> bool:
    """Return whether two runs start from the same weights, and all their merges give the same bits."""
    trains_alike = parent.attrs.get("initial_digest") == child.attrs.get("initial_digest") and all(
        parent["merges"][name].variable.equals(child["merges"][name].variable) for name in ("fragment", "digest")
    )
    merges = parent["merges"]["digest"].size
    return trains_alike and merges_judged_alike(parent, child, merges) == merges


def words_of(record: Record, event: int, began_ns: int) -> str:
    """Return an event in words, with its time from the start of training."""
    where = "".join(f", {k} {v}" for k, v in (("round", record.round), ("fragment", record.fragment)) if v >= 0)
    preposition = "into" if record.kind == Kind.FAULT_INJECTED else "of"
    peer = f" {preposition} {label_of(record.peer)}" if record.peer >= 0 else ""
    name = Kind(record.kind).name.lower().replace("_", " ")
    time_s = (record.time_ns - began_ns) / 1e9
    at = f"at {time_s:.2f} s" if time_s >= 0 else "before training began"
    return f"event {event} {at}: {name}{peer}{where} ({label_of(record.process)})"


def _spread(values: Sequence[Any]) -> tuple[float, float, float] | None:
    if any(value is None for value in values):
        return None
    return median(values), min(values), max(values)


class Calibration(NamedTuple):
    """A run simulated again without a change, compared with its tape merge by merge; the children count together."""

    merges: list[int]  # of the parent, then of each child
    interval_error: float  # median relative error of the intervals between merges; NaN without intervals
    same_set: float  # share of the merges that hold contributions of the same learners

    def text(self) -> str:
        """Return the result in one line."""
        return (
            f"intervals between merges off by {self.interval_error:.2%} (median), the same learners in "
            f"{self.same_set:.1%} of the merges"
        )


def calibrated(parent: Sequence[Record], children: Sequence[xr.DataTree]) -> Calibration:
    """Compare the merges of children with those of their parent; a merge that only one has counts as different."""
    parent_merges = _merges(parent)
    errors: list[float] = []
    alike = 0
    count = 0
    merges = [len(parent_merges)]
    for tape in children:
        here = _merges(tape.wb.records())
        merges.append(len(here))
        alike += sum(a.detail["learners"] == b.detail["learners"] for a, b in zip(parent_merges, here, strict=False))
        count += max(len(parent_merges), len(here))
        pairs = zip(_intervals(parent_merges), _intervals(here), strict=False)
        errors += [abs(b - a) / max(1, a) for a, b in pairs]
    return Calibration(merges, median(errors) if errors else float("nan"), alike / count if count else float("nan"))


def _merges(records: Sequence[Record]) -> list[Record]:
    return [r for r in records if r.kind == Kind.MERGED]


def _intervals(merges: Sequence[Record]) -> list[int]:
    return [b.time_ns - a.time_ns for a, b in pairwise(merges)]


def unlike(parent: Sequence[Record], child: xr.DataTree) -> int:
    """Return how many records differ in some column, or exist in only one of the two."""
    child_records = child.wb.records()
    pairs = zip(map(_compared, parent), map(_compared, child_records), strict=False)
    return sum(not same(a, b) for a, b in pairs) + abs(len(parent) - len(child_records))


_PROVENANCE = {Kind.PROCESS_STARTED: ("host", "pid"), Kind.FAULT_INJECTED: ("planned",)}
"""Details that say where a process or a fault came from. A simulation has none, and no result depends on them."""


def _compared(record: Record) -> tuple[Any, ...]:
    if ignored := _PROVENANCE.get(Kind(record.kind)):
        record = replace(record, detail={key: value for key, value in record.detail.items() if key not in ignored})
    return astuple(record)


@contextmanager
def answering(out: Path) -> Iterator[list[Path]]:
    """Keep only whole answers in ``out`` if Ctrl-C or a full disk ends a question; asked again it gives the same.

    Yields a list to which the caller adds each finished answer. `KeyboardInterrupt` and `StorageFull` name them.
    """
    existed = out.exists()
    complete_runs = list[Path]()
    try:
        with sigterm_as_interrupt():
            yield complete_runs
    except BaseException as error:
        full = is_full(error)
        if not full and not isinstance(error, KeyboardInterrupt):
            raise
        remove_begun(out, complete_runs, existed)
        left = f"complete: {', '.join(map(str, complete_runs))}; partial output was removed" if complete_runs else GONE
        raise (no_room(f"the answer in {out}", left) if full else KeyboardInterrupt(f"interrupted; {left}")) from error


GONE = "partial output was removed"


def remove_begun(out: Path, complete_runs: Sequence[Path], existed: bool) -> None:
    """Remove all answers but the ``complete_runs`` from ``out``, and the folder if it is new and empty then."""
    if not out.is_dir() or out in complete_runs:
        return
    for each in out.iterdir():
        if each not in complete_runs:
            remove_own(each, layout_at(ANSWERS_LAYOUT, each.name))
    if not existed and not any(out.iterdir()):
        out.rmdir()


def header_of(
    parent: ParentRun, config: RunConfig, program: Program, clock: str, lineage: Mapping[str, Any]
) -> dict[str, Any]:
    """Return the header of a counterfactual; ``lineage`` names its parent, and is part of its identity."""
    header = run_header(config, program.corpus, program, clock, parent.header["faults"])
    own = f"{header['run_id']} {sorted(lineage.items())!r}"
    return {**header, "run_id": f"{digest(own.encode()):016x}-{header['run_id'][-8:]}", "parent": dict(lineage)}


class RunWriter(TapeWriter):
    """Journal and tape of a counterfactual, in a new folder; ``header`` is from `header_of`.

    They begin with the past of a ``parent`` that was read from an origin on.
    """

    def __init__(self, out: Path, config: RunConfig, header: dict[str, Any], parent: ParentRun | None = None) -> None:
        self.folder = create_run_folder(out, to_toml(config))
        shared_bytes = 0
        if parent is not None and parent.origin is not None and (source := folder_of(parent.tape)):
            shared_bytes = share_past(parent.tape, RunFolder(source), self.folder, header, parent.origin)
            self._store_parts(parent.records[: parent.first_event])
        super().__init__(self.folder, header, shared_bytes)

    def take(self, log: Sequence[tuple[list[Input], list[Record]]]) -> None:
        for inputs, records in log:
            self._store_parts(records)
            self.journal.append([*inputs, *records])

    def append(self, inputs: list[InputRow], records: list[Record]) -> None:
        self._store_parts(records)
        super().append(inputs, records)

    def _store_parts(self, records: Sequence[Record]) -> None:
        """Store the parts that the parent was switched to with its answers."""
        for record in records:
            if record.kind == Kind.SETTING_CHANGED:
                registry.store(self.folder.path, map(str, record.detail["values"].values()))
