"""Goodput, badput by cause and uptime (docs/analyse/metrics.md).

Steps are timed on the learner's clock, membership on the syncer's and the supervisor's; all count from the start of the
run. A step's ``waited_ns`` holds waiting inside the step and before it. The part that fits into the gap before the step
is taken from there. The time of a failover for which the run's clock stood still is added where that failover began.
"""

from collections.abc import Sequence
from dataclasses import dataclass
from itertools import pairwise, zip_longest
from statistics import median
from typing import Any, TypedDict

import numpy as np
import xarray as xr

from workbench.analysis import spans
from workbench.analysis.failover_times import failover_spans, failovers_of, measure_off_clock_ns, measure_wall_ns
from workbench.analysis.fault_times import injections_of, stopped_spans
from workbench.analysis.presence import FOREVER, Presence, presences
from workbench.analysis.tables import NS, Tables, TableSource, once, or_none, ranks, tables_of, variable
from workbench.faults.joint_process import count_members
from workbench.protocol.records import Kind, learner_of, process_of
from workbench.utils.array_type import Array

CAUSES = ("down", "starting", "recovering", "waiting", "overhead", "injected", "lost", "nonfinite", "data", "failover")
"""Causes of badput.

- ``down``: the process is dead, suspended, hung or silent, or a fault makes it start late;
- ``starting``: it starts and compiles, also for a new shape of batch;
- ``recovering``: it waits for its state;
- ``waiting``: for its lead, for a full queue, or for the slowest learner of data parallel;
- ``overhead``: between steps;
- ``injected``: slow-downs by faults;
- ``lost``: steps cut off by a death, or rolled back;
- ``nonfinite``: steps whose loss was NaN or infinite;
- ``data``: the device waits for a batch;
- ``failover``: there is no syncer until a standby has taken over.
"""
COMPILING_FACTOR = 3.0
"""The first step of a process, or of a shape of batch, has compiled if it took this many times as long as the next."""
COMPARED_STEPS = 9
"""Number of those next steps, of which the median counts."""


@dataclass(frozen=True)
class TimeShares:
    """Use of the allocated time of each learner.

    ``useful_ns`` (learner,) is the sum over completed steps with a finite loss, not rolled back, of end - start -
    injected - waits - compilation. ``badput_ns`` (learner, cause) is the rest, by `CAUSES`. ``is_unmeasured``
    (learner, cause) says where the tape may lack some of that time.
    """

    useful_ns: Array
    badput_ns: Array
    is_unmeasured: Array

    def of_learner(self, learner: int) -> TimeShares:
        return TimeShares(self.useful_ns[[learner]], self.badput_ns[[learner]], self.is_unmeasured[[learner]])

    @property
    def learner_badput_s(self) -> Array:
        """Lost time (learner, cause) [s]; NaN in place of a 0 that was not measured."""
        return np.where(self.is_unmeasured & (self.badput_ns == 0), np.nan, self.badput_ns * NS)

    @property
    def badput_s(self) -> Array:
        """Lost time of all learners (cause,) [s]; NaN in place of a 0 that was not measured."""
        total_ns = self.badput_ns.sum(0)
        return np.where(self.is_unmeasured.any(0) & (total_ns == 0), np.nan, total_ns * NS)

    @property
    def allocated_ns(self) -> Array:
        """From the first WELCOME, not before the start of training, to the close or the planned removal; (learner,)."""
        return self.useful_ns + self.badput_ns.sum(1)

    @property
    def goodput(self) -> float:
        """Useful over allocated time, summed over learners, NaN without any."""
        total = self.allocated_ns.sum()
        return float(self.useful_ns.sum() / total) if total else float("nan")

    @property
    def badput(self) -> dict[str, float]:
        """Shares of allocated time by cause, NaN if unknown; the others add up to 1 with goodput."""
        total = self.allocated_ns.sum()
        shares = self.badput_s / (total * NS) if total else np.full(len(CAUSES), np.nan)
        return dict(zip(CAUSES, shares.tolist(), strict=True))


@once
def rolled_back_steps(tables: Tables) -> Array:
    """Return whether each row of ``steps`` was rolled back: the same own step exists in a later epoch.

    In another trainer's log, whose steps have no batch, a step that is made again was.
    """
    steps = tables["steps"]
    result = np.zeros(len(steps["n"]), bool)
    for process in np.unique(steps["process"]).tolist() if not (steps["batch"] > 0).any() else ():
        process_rows = np.flatnonzero(steps["process"] == process)
        later = np.minimum.accumulate(steps["n"][process_rows][::-1])[::-1]
        result[process_rows[:-1]] = later[1:] <= steps["n"][process_rows[:-1]]
    for epoch in np.unique(steps["epoch"])[1:].tolist():
        later = steps["epoch"] == epoch
        first = np.full(int(steps["process"].max()) + 1, FOREVER)
        np.minimum.at(first, steps["process"][later], steps["n"][later])
        result |= (steps["epoch"] < epoch) & (steps["n"] >= first[steps["process"]])
    return result


@once
def nonfinite_steps(tables: Tables) -> Array:
    """Return whether the loss of each row of ``steps`` was NaN or infinite, which made the step useless.

    Steps without a batch come from another trainer's log, where NaN stands for a loss that was not logged.
    """
    steps = tables["steps"]
    return np.asarray(~np.isfinite(steps["loss"]) & (steps["batch"] > 0))


def time_shares(tables: Tables) -> TimeShares:
    return shares_within(tables, [(0, FOREVER)])[0]


def shares_within(tables: Tables, windows: Sequence[tuple[int, int]]) -> list[TimeShares]:
    """Return goodput and badput of every learner within windows of time [ns]."""
    adopted = tables.events_of(Kind.STATE_ADOPTED)
    spent = np.zeros((len(windows), tables.learners, 1 + len(CAUSES)))
    is_unmeasured = np.zeros((tables.learners, len(CAUSES)), bool)
    for learner, presence in enumerate(presences(tables)):
        allocated = _find_allocated_spans_ns(tables)[learner]
        since_ns, until_ns = np.clip(windows, *allocated).astype(np.int64).reshape(-1, 2).T
        is_unmeasured[learner] = _find_unmeasured_causes(tables, learner)
        steps = _steps_of(tables, learner)
        stopped = stopped_spans(tables, process_of(learner))
        learner_adoptions = adopted[tables.events["process"][adopted] == process_of(learner)]
        gaps = _gap_causes(tables, presence, steps, learner_adoptions, stopped)
        gaps["failover"] = failover_spans(tables, process_of(learner))

        parts = _sum_steps(since_ns, until_ns, steps, stopped)
        for cause, between_steps in _divide_gaps(allocated, steps, gaps).items():
            parts[cause] = parts.get(cause, 0.0) + spans.covered(between_steps, since_ns, until_ns)
        if len(gaps["failover"]):
            parts["failover"] += measure_off_clock_ns(tables, since_ns, until_ns)
        spent[:, learner] = np.stack([parts[name] for name in ("useful", *CAUSES)], 1)
    return [TimeShares(part[:, 0], part[:, 1:], is_unmeasured) for part in spent]


def _find_unmeasured_causes(tables: Tables, learner: int) -> list[bool]:
    """Return for each of `CAUSES` whether the tape cannot tell all of a learner's time with that cause."""
    steps = _steps_of(tables, learner)
    lacks_data_wait = bool((steps["data_wait_ns"] < 0).any())
    is_foreign = len(steps["batch"]) > 0 and not (steps["batch"] > 0).any()  # another trainer's log
    unmeasured = {
        "data": lacks_data_wait,
        "failover": is_foreign or not failovers_of(tables).is_complete,
        # The two waits within a step have been recorded for equally long.
        "waiting": lacks_data_wait
        and bool((steps["straggler_wait_ns"] < 0).any())
        and count_members(tables.config) > 1,
    }
    return [unmeasured.get(cause, False) for cause in CAUSES]


@once
def _find_allocated_spans_ns(tables: Tables) -> list[tuple[int, int]]:
    """Return the start and the end of the time that counts as allocated to each learner [ns].

    It starts once the learner has joined and training has begun, and ends with its removal or the close of the run.
    Both starts count as they would have been without the fault ``late``.
    """
    began_ns = tables.span_ns[0]
    joined_ns = [presence.first_joined_ns for presence in presences(tables)]
    due_ns = _find_due_joins_ns(tables)
    awaited = [learner for learner, time_ns in enumerate(joined_ns) if 0 <= time_ns <= began_ns]
    if awaited:
        began_ns -= max(joined_ns[learner] for learner in awaited) - max(due_ns[learner] for learner in awaited)

    allocated = []
    for presence, learner_due_ns in zip(presences(tables), due_ns, strict=True):
        end_ns = presence.removed_ns if presence.removed_ns >= 0 else presence.close_ns
        start_ns = max(learner_due_ns, began_ns) if learner_due_ns >= 0 else end_ns
        allocated.append((min(start_ns, end_ns), end_ns))
    return allocated


def _find_due_joins_ns(tables: Tables) -> list[int]:
    """Return when each learner would first have joined without the fault ``late`` [ns]; -1 for never."""
    due_ns = [presence.first_joined_ns for presence in presences(tables)]
    for fault in injections_of(tables):
        learner = learner_of(fault.process)
        if fault.kind != "late" or not 0 <= learner < len(due_ns):
            continue
        presence = presences(tables)[learner]
        loading_ns = 0
        if presence.first_joined_ns >= 0:
            loading_ns = presence.first_joined_ns - presence.incarnations[0].started_ns
        due_ns[learner] = fault.start_ns + loading_ns
    return due_ns


@once
def _steps_of(tables: Tables, learner: int) -> dict[str, Array]:
    """Return the columns of a learner's steps by start, with the end so far (``ended_ns``).

    A step begins (``begin_ns``) not before the end of the previous one; the first starts at 0. ``before_ns`` is the
    part of its waiting that fits into the gap before it.
    """
    rows = tables.steps_of(learner)
    names = (
        "event",
        "start_ns",
        "end_ns",
        "injected_ns",
        "waited_ns",
        "data_wait_ns",
        "straggler_wait_ns",
        "incarnation",
        "batch",
        "accumulation",
    )
    learner_steps = {name: tables["steps"][name][rows] for name in names}
    gone_back = rolled_back_steps(tables)[rows]
    ended = np.maximum.accumulate(learner_steps["end_ns"])
    previous = np.r_[np.int64(0), ended][:-1]
    begin = np.maximum(learner_steps["start_ns"], previous)
    steps = {
        **learner_steps,
        "begin_ns": begin,
        "before_ns": np.minimum(np.maximum(learner_steps["waited_ns"], 0), begin - previous),
        "ended_ns": ended,
        "compiling_ns": np.zeros(len(rows)),
        "gone_back": gone_back,
        "nonfinite": nonfinite_steps(tables)[rows] & ~gone_back,
    }
    steps["compiling_ns"] = _measure_compilation_ns(steps, stopped_spans(tables, process_of(learner)))
    return steps


def _measure_compilation_ns(steps: dict[str, Array], stopped: Array) -> Array:
    """Return how much longer than usual each step computed, if it is the first of its process or its shape of batch.

    It is 0 where the wait for data is unknown, since a loader's start looks the same.
    """
    compiling_ns = np.zeros(len(steps["event"]))
    parts = _in_steps((0, FOREVER), steps, stopped)
    computing_ns = parts["useful"] + parts["lost"] + parts["nonfinite"]
    keys = [steps[name] for name in ("incarnation", "batch", "accumulation")]
    programs, _ = ranks(keys, [key[:0] for key in keys])
    order = np.argsort(programs, kind="stable")
    for rows in np.split(order, np.flatnonzero(np.diff(programs[order])) + 1):
        if len(rows) < 2 or steps["data_wait_ns"][rows[0]] < 0:
            continue
        usual_ns = median(computing_ns[rows[1 : 1 + COMPARED_STEPS]].tolist())
        if computing_ns[rows[0]] > COMPILING_FACTOR * usual_ns:
            compiling_ns[rows[0]] = computing_ns[rows[0]] - usual_ns
    return compiling_ns


def _sum_steps(since_ns: Array, until_ns: Array, steps: dict[str, Array], stopped: Array) -> dict[str, Array]:
    """Return the time in steps within each window, (window,), by cause of badput, and ``useful``."""
    firsts = np.searchsorted(steps["ended_ns"], since_ns, "right")
    stops = np.minimum(np.searchsorted(steps["begin_ns"], until_ns) + 1, len(steps["begin_ns"]))
    counts = np.maximum(stops - firsts, 0)
    edges = np.r_[0, np.cumsum(counts)]
    window = np.repeat(np.arange(len(counts)), counts)  # a step once for each window that it is near
    rows = firsts[window] + np.arange(len(window)) - edges[window]
    near = {name: column[rows] for name, column in steps.items()}
    parts = _in_steps((since_ns[window], until_ns[window]), near, stopped)

    spent_ns = np.stack(list(parts.values()))  # (part, row)
    sums_ns = np.zeros((len(parts), len(counts)))
    for number, (start, stop) in enumerate(pairwise(edges.tolist())):
        sums_ns[:, number] = spent_ns[:, start:stop].sum(1)  # pairwise, so it rounds less than `np.bincount`
    return dict(zip(parts, sums_ns, strict=True))


def _in_steps(window: tuple[Any, Any], steps: dict[str, Array], stopped: Array) -> dict[str, Array]:
    """Return the time of each step within a window, or its own one, by cause of badput, and ``useful``."""
    low, high = (np.clip(steps[name], *window) for name in ("begin_ns", "end_ns"))
    inside = np.maximum(high - low, 0).astype(float)
    share = inside / np.maximum(steps["end_ns"] - steps["begin_ns"], 1)
    injected = np.minimum(np.maximum(steps["injected_ns"], 0) * share, inside)
    waited = np.minimum((np.maximum(steps["waited_ns"], 0) - steps["before_ns"]) * share, inside - injected)
    frozen = np.clip(spans.covered(stopped, low, high) - injected, 0, inside - injected - waited)
    net = inside - injected - waited - frozen

    data_wait = np.minimum(np.maximum(steps["data_wait_ns"], 0) * share, net)
    straggling = np.minimum(np.maximum(steps["straggler_wait_ns"], 0) * share, net - data_wait)
    compiling = np.minimum(steps["compiling_ns"] * share, net - data_wait - straggling)
    net = net - data_wait - straggling - compiling
    lost = net * steps["gone_back"]
    nonfinite = net * steps["nonfinite"]
    return {
        "useful": net - lost - nonfinite,
        "injected": injected,
        "waiting": waited + straggling,
        "data": data_wait,
        "starting": compiling,
        "down": frozen,
        "lost": lost,
        "nonfinite": nonfinite,
    }


def _divide_gaps(allocated: tuple[int, int], steps: dict[str, Array], gaps: dict[str, Array]) -> dict[str, Array]:
    """Return the allocated time of a learner outside its steps, as disjoint spans by cause."""
    start = steps["begin_ns"]
    rest = spans.subtract(spans.union([allocated]), spans.union(np.stack([start, steps["end_ns"]], 1)))
    gaps = gaps | {"waiting": spans.union(np.stack([start - steps["before_ns"], start], 1))}
    by_cause = dict.fromkeys(("failover", "down", "starting", "recovering", "waiting", "lost"), spans.EMPTY)
    for cause in by_cause:
        if len(gaps[cause]):
            by_cause[cause] = spans.intersect(rest, gaps[cause])
            rest = spans.subtract(rest, by_cause[cause])
    return by_cause | {"overhead": rest}


def _gap_causes(
    tables: Tables, presence: Presence, steps: dict[str, Array], adoptions: Array, stopped: Array
) -> dict[str, Array]:
    """Return the spans outside steps by cause; if they overlap, the first of down, starting, recovering, lost counts.

    The steps of a process come after its WELCOME and before the next process's in the journal.
    """
    by_cause: dict[str, list[tuple[int, int]]] = {"starting": [], "recovering": [], "lost": []}
    for incarnation, following in zip_longest(presence.incarnations, presence.incarnations[1:]):
        until = following.joined_event if following is not None and following.joined_event >= 0 else FOREVER
        first, last = (
            np.searchsorted(steps["event"], [incarnation.joined_event, until])
            if incarnation.joined_event >= 0
            else (0, 0)
        )
        end = incarnation.ended_ns if incarnation.ended_ns >= 0 else presence.close_ns
        ready = int(steps["start_ns"][first]) if first < last else end
        joined = incarnation.joined_ns if incarnation.joined_ns >= 0 else end
        before_step = int(steps["event"][first]) if first < last else FOREVER
        since = incarnation.joined_event if incarnation.joined_event >= 0 else FOREVER
        recent_adoptions = adoptions[(adoptions >= since) & (adoptions < before_step)]
        state = min(int(tables.events["time_ns"][recent_adoptions[-1]]), ready) if len(recent_adoptions) else joined
        by_cause["recovering"].append((joined, state))
        by_cause["starting"] += [(incarnation.started_ns, joined), (max(joined, state), ready)]
        if incarnation.died and first < last:
            by_cause["lost"].append((int(steps["end_ns"][last - 1]), end))
    down = np.concatenate([spans.subtract(spans.union([(0, FOREVER)]), presence.alive), stopped])
    return {"down": spans.union(down), **{cause: spans.union(given) for cause, given in by_cause.items()}}


def uptime_of(tables: Tables) -> float:
    """Return the share of the training time in which some learner makes progress.

    That is inside a completed step, or within two of its median steps after one, and outside its outages and failovers.
    """
    began, closed = tables.span_ns
    steps = tables["steps"]
    reached = [spans.EMPTY]
    if closed <= began:
        return float("nan")
    for learner in np.unique(steps["learner"]).tolist():
        is_learner = steps["learner"] == learner
        start = steps["start_ns"][is_learner]
        end = steps["end_ns"][is_learner]
        near_steps = spans.union(np.stack([start, end + int(2 * np.median(end - start))], 1))
        reached.append(spans.subtract(near_steps, stopped_spans(tables, process_of(learner))))
    progressing = spans.subtract(spans.union(np.concatenate(reached)), failover_spans(tables))
    return spans.length(spans.clip(progressing, began, closed)) / int(measure_wall_ns(tables, began, closed))


def useful_over_time(tables: Tables, bins: int) -> Array:
    """Return the useful time of each learner over the length of each bin, (learner, bin).

    An outage counts as nothing, as does the time before the learner came.
    """
    edges = tables.edges_ns(bins).astype(np.int64)
    useful_ns = np.zeros((tables.learners, bins))
    for learner in range(tables.learners):
        steps = _steps_of(tables, learner)
        stopped = stopped_spans(tables, process_of(learner))
        first, last = (tables.bin_of(bins, steps[name]) for name in ("begin_ns", "end_ns"))
        row = np.repeat(np.arange(len(first)), last - first + 1)  # a step once for each bin that it meets
        at = first[row] + np.arange(len(row)) - np.searchsorted(row, row)
        parts = _in_steps((edges[at], edges[at + 1]), {name: column[row] for name, column in steps.items()}, stopped)
        useful_ns[learner] = np.bincount(at, parts["useful"], bins)
    return np.round(useful_ns / np.maximum(measure_wall_ns(tables, edges[:-1], edges[1:]), 1), 9)


def goodput(source: TableSource) -> xr.Dataset:
    """Return goodput, and badput by cause.

    Returns
    -------
    xarray.Dataset
        ``allocated_s``, ``useful_s`` (learner) [s], ``badput_s`` (learner, cause) [s], ``goodput`` and
        ``badput`` (cause), which add up to 1. A cause that the tape cannot tell is NaN, and counts as useful or not
        at all.

    Notes
    -----
    For example, take two learners that train for 10 s. The steps of L0 cover 9.0 s, without a gap of over 0.1 s. The
    steps of L1 cover 3.6 s before it dies at 4 s, and another 2.5 s after it returns at 7 s. Goodput is then 15.1 s /
    20 s = 0.755, and uptime is 1.
    """
    shares = time_shares(tables_of(source))
    return xr.Dataset(
        {
            "allocated_s": variable("learner", shares.allocated_ns * NS, "allocated time [s]"),
            "useful_s": variable("learner", shares.useful_ns * NS, "time in completed steps [s]"),
            "badput_s": variable(("learner", "cause"), shares.learner_badput_s, "allocated time lost, by cause [s]"),
            "goodput": variable((), shares.goodput, "useful time divided by allocated time"),
            "badput": variable("cause", list(shares.badput.values()), "share of allocated time lost, by cause"),
        },
        coords={"learner": np.arange(len(shares.useful_ns)), "cause": list(CAUSES)},
    )


def uptime(source: TableSource) -> xr.DataArray:
    """Return the share of the time in which some learner makes progress.

    Returns
    -------
    xarray.DataArray
        A scalar from 0 to 1.
    """
    return xr.DataArray(xr.Variable(*variable((), uptime_of(tables_of(source)), "system uptime")), name="uptime")


def goodput_over_time(source: TableSource, bins: int = 60) -> xr.Dataset:
    """Return goodput and badput by cause in time bins of equal length.

    Parameters
    ----------
    source : tape or tables
        Omit it when you call this as a method of ``tape.wb``.
    bins : int
        Number of bins into which the time of the run is divided.

    Returns
    -------
    xarray.Dataset
        ``allocated_s`` (bin) [s]; ``goodput`` (bin) and ``badput`` (bin, cause), which add up to 1, NaN where no time
        was allocated or the cause is unknown; ``start_s`` and ``end_s`` (bin), from the start of training.
    """
    tables = tables_of(source)
    shares = shares_within(tables, list(pairwise(tables.edges_ns(bins).astype(np.int64).tolist())))
    useful_s = np.array([part.useful_ns.sum() for part in shares]) * NS
    badput_s = np.array([part.badput_s for part in shares])
    allocated_s = useful_s + np.nansum(badput_s, 1)
    denominator_s = np.where(allocated_s > 0, allocated_s, np.nan)
    return xr.Dataset(
        {
            "allocated_s": variable("bin", allocated_s, "allocated time of all learners [s]"),
            "goodput": variable("bin", useful_s / denominator_s, "useful time divided by allocated time"),
            "badput": variable(
                ("bin", "cause"), badput_s / denominator_s[:, None], "share of allocated time, by cause"
            ),
        },
        coords={"cause": list(CAUSES), **tables.bin_coords(bins)},
    )


BINS = 40
"""Parts of the run for the useful time over time."""


class GoodputShares(TypedDict):
    """Useful time, and lost time by cause: in seconds, and as shares of the allocated time; None if unknown."""

    allocated_s: float
    useful_s: float
    goodput: float | None
    badput: dict[str, float | None]
    badput_s: dict[str, float | None]


class LearnerGoodput(GoodputShares):
    """The shares of one learner, and its goodput in each part of the run."""

    learner: int
    over_time: list[float]


class GoodputSummary(GoodputShares):
    """The part of `report` that an overview holds."""

    duration_s: float
    uptime: float | None
    causes: list[str]


class GoodputReport(GoodputSummary):
    """The result of `report`, which explains its keys."""

    by_learner: list[LearnerGoodput]
    edges_s: list[float]


def report(source: TableSource) -> GoodputReport:
    """Report goodput and badput by cause, which add up to 1; for each learner too.

    ``over_time`` holds useful time over the length of each part of the run between ``edges_s``.
    """
    tables = tables_of(source)
    shares = time_shares(tables)
    over_time = useful_over_time(tables, BINS)
    began, closed = tables.span_ns
    return {
        "duration_s": (closed - began) * NS,
        **_shares_row(shares),
        "uptime": or_none(uptime_of(tables)),
        "causes": list(CAUSES),
        "by_learner": [
            {
                "learner": learner,
                **_shares_row(shares.of_learner(learner)),
                "over_time": over_time[learner].tolist(),
            }
            for learner in range(tables.learners)
        ],
        "edges_s": tables.since_began(tables.edges_ns(BINS)).tolist(),
    }


def _shares_row(shares: TimeShares) -> GoodputShares:
    """Return goodput and badput of all learners together, as shares and in seconds."""
    return {
        "allocated_s": float(shares.allocated_ns.sum()) * NS,
        "useful_s": float(shares.useful_ns.sum()) * NS,
        "goodput": or_none(shares.goodput),
        "badput": {cause: or_none(share) for cause, share in shares.badput.items()},
        "badput_s": dict(zip(CAUSES, map(or_none, shares.badput_s.tolist()), strict=True)),
    }
