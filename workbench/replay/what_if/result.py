"""The result of `workbench.what_if`: the runs of an answer, beside their parent."""

import json
import os
from dataclasses import dataclass
from functools import cached_property
from pathlib import Path
from statistics import median
from typing import Any, NamedTuple

import xarray as xr

from workbench import display
from workbench.config.stored_keys import documented_key
from workbench.protocol.records import POLICY_AUTHOR
from workbench.replay.starting_point import FROM_THE_START, StartingPoint
from workbench.replay.what_if.plan import WHO
from workbench.reporting.caveat import Caveat
from workbench.reporting.finding import Finding
from workbench.tape import open_tape


class Calibration(NamedTuple):
    """A run that was simulated again without a change, compared with its tape merge by merge. All seeds count together.

    Attributes
    ----------
    merges : list of int
        Number of merges of the parent, and then of each child.
    interval_error : float
        Median relative error of the intervals between merges; NaN without intervals.
    same_set : float
        Share of the merges that hold contributions of the same learners.
    """

    merges: list[int]
    interval_error: float
    same_set: float

    def text(self) -> str:
        """Return the result in one line."""
        return (
            f"intervals between merges off by {self.interval_error:.2%} (median), the same learners in "
            f"{self.same_set:.1%} of the merges"
        )


@dataclass(frozen=True)
class WhatIf:
    """The answer to a what-if: one run for each seed, its *children*, beside the parent.

    It can be passed wherever a run folder is expected, and then stands for its first child. Printing it gives the
    finding.

    Attributes
    ----------
    finding : Finding or None
        What the change did to the validation loss, in words; None if nothing was changed.
    caveats : tuple of Caveat
        Limits of comparing the answer's loss with the parent's, each with ``code`` and ``text`` as in a verdict.
    runs : list of Path
        Folders of the children.
    parent : dict
        Main figures of the parent's ``tape.wb.summary()``, such as ``val_loss_last``, ``goodput`` and ``time_s``.
    children : list of dict
        The same figures of each child.
    equal_weights : bool
        Whether all children have the parent's global weights after every merge, as after adding a probe.
    changes : dict
        The settings that differ from the parent's, with their new values.
    from_round : int or None
        First round with these settings.
    without, added : tuple of str
        The incidents that were left out, and the faults that were added, in words. A moved fault is in both.
    seeds_asked : int
        Requested number of children. An ``arithmetic`` answer has only one.
    route, reason : str
        How the answer was made, and why: ``recompute`` (on the recorded schedule), ``branch`` (virtual time from a fork
        on) or ``simulate`` (virtual time from the start).
    kind : str
        ``arithmetic`` for the one exact answer on the recorded schedule, and ``schedule`` for simulated ones.
    asked : str
        The same of the question. An ``arithmetic`` one gets a ``schedule`` answer if new values change a decision.
    branch_event : int or None
        Event of the parent at which the children branch off; None if they do not.
    branch : str
        That event in words.
    shared_events : int
        Number of events before the branch.
    start : StartingPoint
        The parent's checkpoint at which the recomputation began, and those that it could not use.
    used, drawn : dict of str to int
        By kind, over all children: the durations that were needed, and those that were drawn since the tape lacks them.
    rebuilt, differing : int
        Records that the learners' state machines made again to reach the branch, and those that differ from the tape.
    unheard : bool
        Whether the answer is simulated from the start because the tape lacks the learners' inputs.
    learners_per_core : float or None
        On the parent's machine, if it ran in real processes.
    recomputed_parent : Path or None
        On another kind of device, or for a run of earlier rules: the parent as it was computed again, whose figures
        ``parent`` then has.
    unlike : int or None
        If nothing was changed: the number of records that differ from the parent's.
    calibration : Calibration or None
        If nothing was changed but ``resimulate`` was set, or the run has earlier rules: the accuracy of the simulation.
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
    def changed_again(self) -> list[tuple[str, Any]]:
        """The parent's later live changes that override `changes` in the first child, as (setting, value) in order."""
        settings = self.tape["settings"].dataset
        columns = [settings[name].values.tolist() for name in ("key", "value", "who")]
        overrides: list[tuple[str, Any]] = []
        for stored, value, author in zip(*columns, strict=True):
            key = documented_key(stored)
            if author == WHO:  # the what-if's own change
                overrides = []
            elif key in self.changes and author != POLICY_AUTHOR:  # a caveat reports the changes of a policy
                overrides.append((key, json.loads(value)))
        return overrides

    @property
    def seeds(self) -> int:
        """Number of children."""
        return len(self.children)

    @property
    def interval(self) -> dict[str, tuple[float, float, float] | None]:
        """Median, smallest and largest value of each figure over the children; None if one of them lacks it."""
        intervals: dict[str, tuple[float, float, float] | None] = dict.fromkeys(self.parent)
        for name in intervals:
            values = [child[name] for child in self.children]
            if None not in values:
                intervals[name] = median(values), min(values), max(values)
        return intervals

    def to_json(self) -> dict[str, Any]:
        """Return everything as plain data, as ``workbench what-if --json`` prints it."""
        medians: dict[str, float | None] = dict.fromkeys(self.parent)
        intervals: dict[str, list[float] | None] = dict.fromkeys(self.parent)
        for name, interval in self.interval.items():
            if interval is not None:
                medians[name], _smallest, _largest = intervals[name] = list(interval)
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
            "without": list(self.without),  # the incidents that were left out
            "added": list(self.added),  # faults
            "bit_exact": None if self.unlike is None else self.unlike == 0,
            "records_unlike": self.unlike,
            "calibration": None if self.calibration is None else self.calibration._asdict(),
            "parent": self.parent,
            "child": medians,
            "interval": intervals,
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
        kind = self.kind
        if self.branch_event is not None:
            kind += f" from event {self.branch_event}"
        noun = "seed" if self.seeds == 1 else "seeds"
        head = f"WhatIf({kind}, {self.seeds} {noun}, {self.path})"
        if self.finding is not None:
            return f"{self.finding}\n{head}"
        return "\n".join([head, *(f"caveat: {caveat.text}" for caveat in self.caveats)])

    def _repr_html_(self) -> str:
        return display.html(self)
