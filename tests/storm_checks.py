"""Checks of a run under a storm of faults, from its records alone, for virtual time and real processes."""

from collections import Counter
from pathlib import Path
from statistics import median
from typing import Any

import numpy as np

from workbench.analysis.metrics.availability import gaps
from workbench.analysis.metrics.participation import participation_of
from workbench.analysis.tables import tables_of
from workbench.config import RunConfig
from workbench.protocol.records import SYNCER, Kind, Record, learner_of
from workbench.tape.ledger.incremental import Ledger

STORM = Path(__file__).parent.parent / "data" / "storm.toml"
SECOND = 10**9
LONG = ("stall", "cut")
OUTAGE_SLACK_S = 2.0


def of_kind(records: list[Record], *kinds: Kind) -> list[Record]:
    return [r for r in records if r.kind in kinds]


def acted(records: list[Record]) -> list[Record]:
    """Faults whose target was there."""
    return [r for r in of_kind(records, Kind.FAULT_INJECTED) if r.detail["effect"]]


def injected(records: list[Record], long_s: float) -> Counter[str]:
    """Faults that acted, by kind; stalls and cuts of so many seconds only."""
    return Counter(r.reason for r in acted(records) if r.reason not in LONG or r.value >= long_s)


def two_down(records: list[Record]) -> int:
    """Return the number of deaths of a learner while another one was dead."""
    down: set[int] = set()
    times = 0
    for record in of_kind(records, Kind.PROCESS_ENDED, Kind.LEARNER_JOINED):
        if learner_of(record.peer) < 0:
            continue
        if record.kind == Kind.PROCESS_ENDED:
            times += bool(down - {record.peer})
            down.add(record.peer)
        else:
            down.discard(record.peer)
    return times


def ledger_of(records: list[Record], config: RunConfig) -> Ledger:
    """Books of a run, balanced at every event."""
    ledger = Ledger(config.learners, [1] * config.fragments)
    for record in records:
        ledger.apply(record)
        ledger.check_last()
    return ledger


def excesses(records: list[Record], tables: Any, config: RunConfig) -> list[tuple[float, float, float]]:
    """Gaps between merges beyond B (start, gap, B) [s], those apart that the syncer's own outage explains."""
    waits = gaps(tables_of(tables, config))
    ups = [r.time_ns for r in of_kind(records, Kind.SYNCER_STARTED)]
    outages = [
        (r.time_ns, next((up for up in ups if up > r.time_ns), r.time_ns) + int(OUTAGE_SLACK_S * SECOND))
        for r in of_kind(records, Kind.PROCESS_ENDED)
        if r.peer == SYNCER and r.reason == "SIGKILL"
    ]
    return [
        (start / SECOND, (end - start) / SECOND, bound)
        for start, end, bound, excess in zip(
            waits.start_ns.tolist(), waits.end_ns.tolist(), waits.bound_s.tolist(), waits.excess_s.tolist(), strict=True
        )
        if excess > 0 and not any(start < back and end > out for out, back in outages)
    ]


def recoveries(records: list[Record]) -> list[tuple[Record, Record]]:
    """States that were adopted from peers, each with the donor's record of what it gave."""
    left = {(r.process, r.version): r for r in of_kind(records, Kind.STATE_LEFT)}
    adopted = [r for r in of_kind(records, Kind.STATE_ADOPTED) if r.reason == "peer"]
    return [(r, left[r.peer, r.version]) for r in adopted]


def after_kills(records: list[Record]) -> dict[str, float]:
    """Medians over kills [s]: the others' next merge; from then the victim trains, and is merged, again."""
    times: dict[str, list[float]] = {"others merge": [], "victim trains": [], "victim is merged": []}
    for kill in acted(records):
        if kill.reason not in ("kill", "exit"):
            continue
        later = [r for r in records if r.time_ns > kill.time_ns]
        merges = of_kind(later, Kind.MERGED)
        joined = next((r.time_ns for r in of_kind(later, Kind.LEARNER_JOINED) if r.peer == kill.peer), None)
        steps = [r for r in of_kind(later, Kind.STEP_ENDED) if r.process == kill.peer and joined and r.time_ns > joined]
        again = [r for r in merges if joined and r.time_ns > joined and learner_of(kill.peer) in r.detail["learners"]]
        for name, seen in (("others merge", merges), ("victim trains", steps), ("victim is merged", again)):
            if seen:
                times[name].append((seen[0].time_ns - kill.time_ns) / SECOND)
    return {name: median(samples) for name, samples in times.items() if samples}


def shares(tables: Any) -> tuple[float, list[float]]:
    """Participation of the run, and of each learner."""
    participation = participation_of(tables)
    return float(participation.share), np.asarray(participation.per_learner).tolist()
