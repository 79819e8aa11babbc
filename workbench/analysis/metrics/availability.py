"""The bound B on the wait for a merge, and the time beyond it (docs/design/protocol.md, "Liveness").

A merge comes within B of the moment at which K clean learners have g >= t - 1, t the oldest open round's step:

    B = (ceil(H / P) + tau + 2) x s_K + grace cap + pull limit + 0.5 s

with s_K the slowest of the K fastest clean learners' longest step in their last 50, from a fault on with the
values before it; there is no B for grace ``all``.
"""

import math
from collections.abc import Sequence
from dataclasses import dataclass
from functools import cached_property
from itertools import accumulate, pairwise
from statistics import median
from typing import Any

import numpy as np
import xarray as xr

from workbench.algorithms.round_schedule import RoundSchedule
from workbench.analysis import spans
from workbench.analysis.failover_times import failover_spans, measure_off_clock_ns, measure_wall_ns
from workbench.analysis.fault_times import all_faults, injected_faults, outages_of, stopped_spans
from workbench.analysis.metrics.exchanges import declined_rounds
from workbench.analysis.presence import FOREVER, presences
from workbench.analysis.tables import NS, Tables, TableSource, dataset, last_before, once, tables_of, variable
from workbench.config import RunConfig
from workbench.protocol.records import Kind, learner_of, process_of
from workbench.utils.array_type import Array

RECENT_STEPS = 50
SLACK_S = 0.5
EMA = 0.125


def bound_s(config: RunConfig, longest_s: Sequence[float], grace_cap_s: float, pull_limit_s: float) -> float:
    """Return B [s]; infinite if grace has no cap or fewer than K learners are clean.

    ``longest_s`` is the longest recent step of each clean learner, with the values before a fault.
    """
    if len(longest_s) < config.quorum:
        return math.inf
    slowest = sorted(longest_s)[config.quorum - 1]
    steps = math.ceil(config.sync_interval / config.fragments)
    return (steps + config.overlap + 2) * slowest + grace_cap_s + pull_limit_s + SLACK_S


def shortest_bound_s(config: RunConfig) -> float:
    """Return a lower limit of B [s], however short the steps are."""
    return SLACK_S + config.pull_limit_min_s


def grace_cap_s(config: RunConfig, step_s: float) -> float:
    """Return the longest grace window [s] that the policy allows; infinite for ``all``."""
    caps = {"none": 0.0, "fixed": config.grace_s, "adaptive": config.grace_cap_steps * step_s, "all": math.inf}
    return caps[config.grace]


@dataclass(frozen=True)
class MergeGaps:
    """Stretches of time in which a merge was due, each up to the merge that ended it, (gap,).

    For ``stopped_ns`` the syncer itself was suspended; that is no part of the gap. ``off_clock_ns`` is what failovers
    add to it. ``bound_s`` is B at the start, infinite if there is none. ``span_ns`` is the time from the start of
    training to the close, with failovers.
    """

    start_ns: Array
    end_ns: Array
    stopped_ns: Array
    off_clock_ns: Array
    bound_s: Array
    span_ns: int

    @property
    def gap_s(self) -> Array:
        return (self.end_ns - self.start_ns + self.off_clock_ns) * NS

    @property
    def excess_s(self) -> Array:
        return np.maximum(self.gap_s - self.stopped_ns * NS - self.bound_s, 0.0)

    @property
    def merge_availability(self) -> float:
        """1 - sum of the excess over the span; NaN for an empty span."""
        return 1.0 - float(self.excess_s.sum()) / (self.span_ns * NS) if self.span_ns > 0 else float("nan")


def gaps(tables: Tables) -> MergeGaps:
    """Return the gaps longer than the shortest possible B, with their B.

    A learner counts as clean while it is connected, healed, not quarantined and (without a lead) its last step is
    younger than max(3 x its median step, 1 s), or (with one) no outage stops it. Its base is not checked. A round that
    the trigger declines ends a gap.
    A merge is due throughout a failover and a shard's outage, since only the syncer is missing.
    """
    began, closed = tables.span_ns
    merged = np.r_[tables.merged_ns, tables.events["time_ns"][declined_rounds(tables)]]
    edges = np.unique(np.clip(np.r_[began, merged, closed], began, closed))
    long = np.flatnonzero(np.diff(edges) * NS > shortest_bound_s(tables.config))
    fleet = fleet_of(tables)
    due = spans.EMPTY if not len(long) else np.concatenate([fleet.due(edges[i], edges[i + 1]) for i in long])
    without_syncer = spans.union(np.concatenate([failover_spans(tables), _find_shard_spans(tables, edges)]))
    if len(without_syncer := spans.clip(without_syncer, began, closed)):
        due = spans.union(np.concatenate([due, without_syncer]))
    start, end = due.T
    return MergeGaps(
        start_ns=start,
        end_ns=end,
        stopped_ns=spans.covered(self_stops(tables), start, end),
        off_clock_ns=measure_off_clock_ns(tables, start, end),
        bound_s=fleet.bounds(start),
        span_ns=int(measure_wall_ns(tables, began, closed)),
    )


def _find_shard_spans(tables: Tables, merge_times_ns: Array) -> Array:
    """Return the outages of shards, each from the last merge in it, since the others merge until it is noticed."""
    waits = []
    for outage in outages_of(tables):
        if outage.shard is not None:
            end_ns = outage.until_ns(tables.span_ns[1])
            waits.append((merge_times_ns[merge_times_ns < end_ns].max(initial=outage.start_ns), end_ns))
    return spans.union(waits)


class FleetActivity:
    """Data that the gaps of one run are judged by; see `fleet_of`."""

    def __init__(self, tables: Tables) -> None:
        self.tables = tables
        steps = tables["steps"]
        rows = [tables.steps_of(learner, by="end_ns") for learner in range(tables.learners)]
        took = (steps["end_ns"] - steps["start_ns"]) * NS
        self.steps = [
            (steps["end_ns"][learner_rows], took[learner_rows]) for learner_rows in rows
        ]  # end [ns] and duration [s], by end
        self.clean = _clean(tables, self.steps)
        self.policy = _policies(tables)
        self.fault_spans = all_faults(tables).spans()

    @cached_property
    def progress(self) -> list[tuple[Array, Array]]:
        """Times and the largest g so far of each learner; after a step g is one more than in its schedule."""
        events = self.tables.events
        every = self.tables.events_of(Kind.STEP_ENDED, Kind.UPDATE_FOLDED)
        after = events["global_step"][every] + (events["kind"][every] == Kind.STEP_ENDED)
        return [
            (events["time_ns"][every[learner_rows]], np.maximum.accumulate(after[learner_rows]))
            for learner_rows in self._of_each(events["process"][every])
        ]

    def _of_each(self, process: Array) -> list[Array]:
        """Return the rows of each learner."""
        return [np.flatnonzero(process == process_of(learner)) for learner in range(len(self.steps))]

    @cached_property
    def flights(self) -> Array:
        """Rounds in flight, (flight, 3): the round, since when and until when [ns]."""
        events = self.tables.events
        opens = (Kind.ROUND_OPENED, Kind.ROUND_RESTARTED)
        transitions = self.tables.events_of(*opens, Kind.MERGE_COMMITTED, Kind.ROUND_SKIPPED, Kind.ROUND_ABORTED)
        transitions = transitions[np.argsort(events["round"][transitions], kind="stable")]
        round_ = events["round"][transitions].astype(np.int64)
        since = events["time_ns"][transitions]
        until = np.where(np.diff(round_, append=-1) == 0, np.r_[since[1:], FOREVER][: len(since)], FOREVER)
        return np.stack([round_, since, until], 1)[np.isin(events["kind"][transitions], opens)]

    @cached_property
    def pulls(self) -> list[tuple[Array, Array]]:
        """Times of answers, and the moving average of pull times, of each learner."""
        events = self.tables.events
        times = self.tables.events["time_ns"]
        sent = self.tables.events_of(Kind.PULL_SENT)
        answers = self.tables.events_of(Kind.FRAGMENT_ARRIVED, Kind.FRAGMENT_DROPPED, Kind.REFUSAL_ARRIVED)
        keys, wanted = ([events[name][at] for name in ("round", "peer")] for at in (sent, answers))
        pull = last_before(keys, sent, wanted, answers)
        answers = answers[pull >= 0]
        sent = sent[pull[pull >= 0]]
        took = (times[answers] - times[sent]) * NS
        return [
            (times[answers[learner_rows]], _moving_average(took[learner_rows]))
            for learner_rows in self._of_each(events["peer"][answers])
        ]

    def due(self, start: int, end: int) -> Array:
        """Return the stretches of [start, end) in which K clean learners have g >= t - 1."""
        round_, since, until = self.flights[(self.flights[:, 1] < end) & (self.flights[:, 2] > start)].T
        changes = [time for time, _ in self.policy]
        edges = np.unique(np.clip(np.r_[start, since, until, changes, end], start, end))
        pieces = [spans.EMPTY]
        for low, high in pairwise(edges.tolist()):
            flying = round_[(since <= low) & (until > low)]
            if len(flying):
                pieces.append(self._ready_for(int(flying.min()), low, high))
        return spans.union(np.concatenate(pieces))

    def _ready_for(self, round_: int, start: int, end: int) -> Array:
        step = RoundSchedule.of(self.tables.config).step_of(round_)
        ready = []
        for clean, (times, reached) in zip(self.clean, self.progress, strict=True):
            since = 0
            if step > 1:
                row = reached.searchsorted(step - 1)
                since = times[row] if row < len(times) else end
            ready.append(spans.clip(clean, max(start, since), end))
        return spans.at_least(ready, self._config_at(start).quorum)

    def _config_at(self, time_ns: int) -> RunConfig:
        return [config for since, config in self.policy if since <= time_ns][-1]

    def bounds(self, times_ns: Array) -> Array:
        """Return B at each time [s]; from a fault on with the values before it."""
        if not len(times_ns):  # as in most runs, whose pulls then need not be read
            return np.zeros(0)
        longest: list[list[float]] = [[] for _ in times_ns]  # (time, clean learner)
        typical: list[list[float]] = [[] for _ in times_ns]
        for clean, (ended, took) in zip(self.clean, self.steps, strict=True):
            counts = ended.searchsorted(self._before_faults(times_ns, ended), "right")
            rows = np.flatnonzero(spans.inside(clean, times_ns) & (counts > 0))
            for row, count in zip(rows.tolist(), counts[rows].tolist(), strict=True):
                recent = took[max(0, count - RECENT_STEPS) : count].tolist()
                longest[row].append(max(recent))
                typical[row].append(median(recent))

        pulls_s = self._slowest_pulls_s(times_ns).tolist()
        bounds = np.zeros(len(times_ns))
        for row, time_ns in enumerate(times_ns.tolist()):
            config = self._config_at(time_ns)
            cap_s = grace_cap_s(config, median(typical[row] or [0.0]))
            pull_limit_s = min(max(4 * pulls_s[row], config.pull_limit_min_s), config.heartbeat_limit_s)
            bounds[row] = bound_s(config, longest[row], cap_s, pull_limit_s)
        return bounds

    def _before_faults(self, times_ns: Array, ended: Array) -> Array:
        """Return for each time the start of the faults that act then, unless no step ended before them."""
        if not len(self.fault_spans) or not len(ended):
            return times_ns
        starts = self.fault_spans[:, 0]
        latest_start_ns = starts[starts.searchsorted(times_ns, "right") - 1]
        counts_from_start = spans.inside(self.fault_spans, times_ns) & (ended[0] <= latest_start_ns)
        return np.where(counts_from_start, latest_start_ns, times_ns)

    def _slowest_pulls_s(self, times_ns: Array) -> Array:
        """Return the largest moving average of a learner's pulls at each time; 0 before the first."""
        averages = [np.r_[0.0, average][times.searchsorted(times_ns, "right")] for times, average in self.pulls]
        return np.asarray(np.max([np.zeros(len(times_ns)), *averages], axis=0))


fleet_of = once(FleetActivity)


def _clean(tables: Tables, steps: list[tuple[Array, Array]]) -> list[Array]:
    out = _quarantines(tables)
    result = []
    for learner, (presence, (ended, took)) in enumerate(zip(presences(tables), steps, strict=True)):
        clean = spans.subtract(presence.expected, out.get(learner, spans.EMPTY))
        if tables.config.lead is not None:  # it may rightly wait for long, so only an outage tells that it is out
            clean = spans.subtract(clean, stopped_spans(tables, process_of(learner)))
        elif len(ended):
            fresh = int(max(3 * float(np.median(took)), 1.0) / NS)
            late = np.flatnonzero(np.diff(ended) > fresh)
            recent = np.stack([ended[np.r_[0, late + 1]], ended[np.r_[late, -1]] + fresh], 1)
            clean = spans.intersect(clean, recent)
        result.append(clean)
    return result


def _quarantines(tables: Tables) -> dict[int, Array]:
    """Return the times in which learners were quarantined, manually or by a guard."""
    quarantines: dict[int, Array] = {}
    for event, detail in tables.details_of(Kind.SETTING_CHANGED).items():
        out = detail.get("values", {}).get("quarantined")
        if out is not None:
            learner = learner_of(int(tables.events["peer"][event]))
            time_ns = int(tables.events["time_ns"][event])
            before = spans.clip(quarantines.get(learner, spans.EMPTY), spans.NEVER, time_ns)
            quarantines[learner] = spans.union([*before.tolist(), (time_ns, tables.span_ns[1] if out else time_ns)])
    return quarantines


def _policies(tables: Tables) -> list[tuple[int, RunConfig]]:
    """Return the configuration from each accepted change on, and from each rollback."""
    keys = ("quorum", "grace", "grace_s", "grace_gamma", "grace_cap_steps", "pull_limit_min_s")
    changes = tables.details_of(Kind.SETTING_CHANGED)
    checkpoints = {rollback.event: rollback.checkpoint_event for rollback in tables.rollbacks} if changes else {}
    config = tables.config
    by_event = dict[int, RunConfig]()
    for event in sorted([*changes, *checkpoints]):
        if event in checkpoints:
            earlier = [then for since, then in by_event.items() if since < checkpoints[event]]
            config = by_event[event] = earlier[-1] if earlier else tables.config
        elif changed := {key: value for key, value in changes[event].get("values", {}).items() if key in keys}:
            config = by_event[event] = config.set(changed)
    time_ns = tables.events["time_ns"]
    return [(spans.NEVER, tables.config), *((int(time_ns[event]), then) for event, then in by_event.items())]


def _moving_average(values: Array) -> Array:
    """Return the exponential moving average after each value; the first counts whole."""
    return np.array(list(accumulate(values.tolist(), lambda mean, value: mean + EMA * (value - mean))), float)


def self_stops(tables: Tables) -> Array:
    """Return the spans in which the syncer or its machine was suspended: it woke over 0.5 s late [ns].

    A wait for room on the disk also makes it late, but is an outage of the run.
    """
    stops, waits = (_spans_before(tables, kind) for kind in (Kind.SELF_STOPPED, Kind.STORAGE_FREED))
    return stops[~spans.touches(waits, stops[:, 0], stops[:, 1])] if len(waits) else stops


def _spans_before(tables: Tables, kind: Kind) -> Array:
    """Return the spans of events that record their own length at their end [ns]."""
    events = tables.events
    at = tables.events_of(kind)
    end = events["time_ns"][at]
    return spans.union(np.stack([end - (events["value"][at] / NS).astype(np.int64), end], 1))


def fault_waits(tables: Tables) -> list[dict[str, Any]]:
    """Return each fault with its longest wait for a merge, in order of time.

    ``for_s`` lasts to the end of its effect, at the latest the close of the run. ``longest_s`` is the longest time
    between two merges around it, without suspensions of the syncer; None without two such merges. ``bound_s`` is B at
    its start, ``learner`` -1 for the syncer.
    """
    injected = injected_faults(tables)
    stopped = self_stops(tables)
    rows = []
    merged = np.sort(tables.events["time_ns"][tables.events_of(Kind.MERGED)])
    bounds_s = fleet_of(tables).bounds(injected.start_ns).tolist()
    for i in np.argsort(injected.start_ns, kind="stable").tolist():
        start = int(injected.start_ns[i])
        end = int(min(injected.end_ns[i], max(tables.span_ns[1], start)))
        first = int(np.searchsorted(merged, start, "right")) - 1
        last = int(np.searchsorted(merged, end))
        edges = merged[max(first, 0) : last + 1]
        between = measure_wall_ns(tables, edges[:-1], edges[1:]) - spans.covered(stopped, edges[:-1], edges[1:])
        rows.append(
            {
                "kind": str(injected.kind[i]),
                "learner": max(learner_of(int(injected.process[i])), -1),
                "start_s": tables.since_began(start),
                "for_s": (end - start) * NS,
                "longest_s": float(between.max()) * NS if len(between) else None,
                "bound_s": bounds_s[i],
            }
        )
    return rows


def merge_availability(source: TableSource, config: RunConfig | None = None) -> xr.Dataset:
    """Return merge availability, and the gaps longer than the shortest possible bound.

    Parameters
    ----------
    source : tape or tables
        Omit it when you call this as a method of ``tape.wb``.
    config : RunConfig, optional
        Configuration at the start of the run, from which the bound follows; by default the tape's.

    Returns
    -------
    xarray.Dataset
        ``merge_availability`` and, by gap, ``start_s``, ``gap_s``, ``bound_s`` and ``excess_s`` [s].
    """
    merge_gaps = gaps(tables_of(source, config))
    columns = {
        "start_s": merge_gaps.start_ns * NS,
        "gap_s": merge_gaps.gap_s,
        "bound_s": merge_gaps.bound_s,
        "excess_s": merge_gaps.excess_s,
    }
    meanings = {
        "start_s": "time at which a quorum of eligible learners had reached the round [s]",
        "gap_s": "time from then until the next merge [s]",
        "bound_s": "the protocol's liveness bound B on that wait [s]",
        "excess_s": "time beyond the bound [s]",
    }
    share = variable((), merge_gaps.merge_availability, "1 - time beyond the bound / time of the run")
    return dataset("gap", columns, meanings).assign(merge_availability=share)
