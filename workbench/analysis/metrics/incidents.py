"""Recorded incidents: starved, stalled and refused learners, lost quorums, failed functions, drop-outs, resumes.

Rows are dictionaries. Points in time (``…_s``) are seconds from the start of rounds.
"""

from __future__ import annotations

from bisect import bisect
from collections import Counter
from itertools import groupby
from typing import Any, NamedTuple

from workbench.analysis.metrics.confounders import confounders
from workbench.analysis.metrics.rounds import around
from workbench.analysis.tables import NS, Tables
from workbench.protocol.records import RENEWED, Kind, label_of, learner_of, process_of
from workbench.protocol.syncer.checkpoints import why_given_up
from workbench.protocol.syncer.guards import POISON

DEADLY = ("kill", "exit", "kill_syncer")
"""Kinds of fault that end a process."""
FAULT_SHOWS_NS = 5_000_000_000
"""Time after such a fault in which the end of its target counts as the fault's [ns]."""


class _Event(NamedTuple):
    """One event: columns of /events, and its details."""

    event: int
    time_s: float
    kind: int
    process: int
    peer: int
    version: int
    steps: int
    value: float
    reason: str
    setting: int
    epoch: int
    time_ns: int
    detail: dict[str, Any]

    @property
    def learner(self) -> int:
        """Learner that another process recorded something about."""
        return learner_of(self.peer)


def _events(tables: Tables, *kinds: Kind) -> list[_Event]:
    """Return the events of some kinds, in journal order."""
    events, at, details = tables["events"], tables.events_of(*kinds), tables.details_of(*kinds)
    times_s = tables.since_began(events["time_ns"][at]).tolist()
    columns = (events[name][at].tolist() for name in _Event._fields[2:-1])
    rows = zip(at.tolist(), times_s, *columns, strict=True)
    return [_Event._make((*row, details.get(row[0], {}))) for row in rows]


def _by_learner(tables: Tables, kind: Kind) -> list[tuple[int, list[_Event]]]:
    """Return the events of a kind by the learner that they are about, ascending."""
    ordered = sorted(_events(tables, kind), key=lambda one: one.learner)
    return [(learner, list(mine)) for learner, mine in groupby(ordered, key=lambda one: one.learner)]


def starved(tables: Tables) -> list[dict[str, Any]]:
    """Return learners that were left out of 2 H rounds in a row while connected and healed, by learner.

    ``cause`` is the one that was named most often.
    """
    remedies = {one.reason: str(one.detail.get("remedy", "")) for one in _events(tables, Kind.LEARNER_STARVED)}
    rows = []
    for learner, mine in _by_learner(tables, Kind.LEARNER_STARVED):
        causes = Counter[str]()
        for one in mine:
            causes.update(one.detail.get("causes") or {one.reason: one.steps})
        cause = causes.most_common(1)[0][0]
        remedies_for_link = {one.reason: str(one.detail.get("remedy", "")) for one in mine}
        rows.append({
            "learner": learner,
            "reports": len(mine),
            "rounds_missed": sum(one.steps for one in mine),
            "first_s": mine[0].time_s,
            "cause": cause,
            "remedy": (remedies | remedies_for_link).get(cause, ""),
        })  # fmt: skip
    return rows


def stalled(tables: Tables) -> list[dict[str, Any]]:
    """Return learners whose METADATA became too old because they made no step, by learner."""
    found = _by_learner(tables, Kind.LEARNER_STALLED)
    return [{"learner": learner, "reports": len(mine), "first_s": mine[0].time_s} for learner, mine in found]


def quorums_lost(tables: Tables) -> list[dict[str, Any]]:
    """Return the times in which fewer than K learners could have taken part.

    ``for_s`` lasts up to the end of the run if the quorum was not ``regained``. Of the ``missing`` learners those
    ``quarantined`` need a release. A quorum was ``awaited`` if rounds had not begun, so that there was none yet.
    """
    first = tables.events_of(Kind.ROUNDS_BEGAN)
    regained = _events(tables, Kind.QUORUM_REGAINED)
    closed = tables.span_ns[1]
    result = []
    for one in _events(tables, Kind.QUORUM_LOST):
        at = bisect(regained, one.event, key=lambda other: other.event)
        again = regained[at] if at < len(regained) else None
        result.append({
            "start_s": one.time_s,
            "for_s": ((closed if again is None else again.time_ns) - one.time_ns) * NS,
            "regained": again is not None,
            "possible": int(one.value),
            "quorum": one.steps,
            "missing": list(one.detail.get("missing", ())),
            "quarantined": list(one.detail.get("quarantined", ())),
            "awaited": not len(first) or one.event < int(first[0]),
        })  # fmt: skip
    return result


def own_stops(tables: Tables) -> list[dict[str, Any]]:
    """Return the suspensions that the syncer noticed."""
    return [{"time_s": one.time_s, "for_s": one.value} for one in _events(tables, Kind.SELF_STOPPED)]


def syncer_restarts(tables: Tables) -> int:
    """Return the syncer's starts during the run."""
    return sum(one.reason == "restart" for one in _events(tables, Kind.SYNCER_STARTED))


def own_ends(tables: Tables) -> list[dict[str, Any]]:
    """Return processes that ended without an injected fault and before the end of the run.

    ``how`` is an exit code or a signal, ``line`` the last line of output, or empty.
    """
    struck: dict[int, list[int]] = {}
    for one in _events(tables, Kind.FAULT_INJECTED):
        if one.reason in DEADLY:
            struck.setdefault(one.peer, []).append(one.time_ns)
    closed, found = tables.span_ns[1], []
    for one in _events(tables, Kind.PROCESS_ENDED):
        by_fault = any(0 <= one.time_ns - at_ns < FAULT_SHOWS_NS for at_ns in struck.get(one.peer, ()))
        if one.reason != "exit 0" and one.time_ns < closed and not by_fault:
            line = str(one.detail.get("line", ""))
            found.append({"time_s": one.time_s, "process": label_of(one.peer), "how": one.reason, "line": line})
    return found


def functions_failed(tables: Tables) -> list[dict[str, Any]]:
    """Return where functions of the user failed (name and line), how often, and the last ``error`` there."""
    found: dict[str, dict[str, Any]] = {}
    for one in _events(tables, Kind.ROUND_SKIPPED, Kind.PULL_REFUSED, Kind.FRAGMENT_DROPPED, Kind.SETTING_REFUSED):
        if "line" in one.detail:
            place, _, error = str(one.detail["line"]).partition(": ")
            row = found.setdefault(place, {"place": place, "first_s": one.time_s, "times": 0})
            row.update(times=row["times"] + 1, error=error)
    return list(found.values())


def left_by_hand(tables: Tables) -> list[dict[str, Any]]:
    """Return processes without a supervisor that the syncer lost for good before the end of the run.

    ``reason`` is that of the loss, ``again_s`` the time until another process of the learner joined, or None.
    """
    watched = {(one.peer, one.value) for one in _events(tables, Kind.PROCESS_STARTED)}
    joins = {
        learner: [one for one in mine if (one.peer, one.value) not in watched]
        for learner, mine in _by_learner(tables, Kind.LEARNER_JOINED)
    }
    found = []
    for one in _events(tables, Kind.LEARNER_LOST):
        mine = joins.get(one.learner, [])
        at = bisect(mine, one.event, key=lambda join: join.event)
        after = mine[at] if at < len(mine) else None
        came_back = at and after is not None and after.value == mine[at - 1].value
        if not at or came_back or one.reason in WANTED:
            continue
        again_s = None if after is None else (after.time_ns - one.time_ns) * NS
        found.append({"learner": one.learner, "time_s": one.time_s, "reason": one.reason, "again_s": again_s})
    return found


def settings_changed(tables: Tables) -> list[dict[str, Any]]:
    """Return accepted changes of live settings in order, with the pace of merging before and after each."""
    changed = [
        one
        for one in _events(tables, Kind.SETTING_CHANGED)
        if "quarantined" not in one.detail.get("values", {}) and "assignments" not in one.detail
    ]
    times = [one.time_ns for one in changed]
    found = []
    for one, low, high in zip(changed, [tables.span_ns[0], *times], [*times[1:], tables.span_ns[1]], strict=False):
        before, after = around(tables["merges"], one.time_ns, low, high)
        shares: dict[str, Any] = {key: one.detail[key] for key in ("shares", "in_turn") if key in one.detail}
        found.append({
            "time_s": one.time_s,
            "revision": one.setting,
            "who": str(one.detail.get("who", "")),
            "values": dict(one.detail.get("values", {})),
            **shares,
            "before": before,
            "after": after,
            **({"confounders": confounders(tables, one.time_ns, low, high)} if before and after else {}),
        })  # fmt: skip
    return found


def refused(tables: Tables) -> list[dict[str, Any]]:
    """Return refused contributions (how often by reason) and the number of flags in merges, by learner."""
    events, reasons = tables["events"], dict[int, Counter[str]]()
    dropped = tables.events_of(Kind.FRAGMENT_DROPPED)
    for peer, reason in zip(events["peer"][dropped].tolist(), events["reason"][dropped].tolist(), strict=True):
        if reason in POISON:
            reasons.setdefault(learner_of(peer), Counter())[reason] += 1
    flagged = Counter(m for detail in tables.details_of(Kind.MERGED).values() for m in detail.get("flagged", ()))
    return [
        {"learner": m, "reasons": dict(reasons.get(m, Counter()).most_common()), "flagged": flagged[m]}
        for m in sorted({*reasons, *flagged})
    ]


def quarantines(tables: Tables) -> list[dict[str, Any]]:
    """Return quarantines and releases in order; ``why`` is the reason of a guard."""
    return [
        {
            "time_s": one.time_s,
            "learner": one.learner,
            "quarantined": bool(one.detail["values"]["quarantined"]),
            "who": str(one.detail.get("who", "")),
            "why": one.reason,
        }
        for one in _events(tables, Kind.SETTING_CHANGED)
        if "quarantined" in one.detail.get("values", {})
    ]


WANTED = ("ended", "removed")
"""Reasons of LEARNER_LOST that are not drop-outs: the run is over, or the learner was removed on request."""
NEVER_JOINED = "never joined"


def dropouts(tables: Tables, learners: int) -> list[dict[str, Any]]:
    """Return the first drop-out of every learner that had one, by learner.

    ``learners`` is the number that the run began with. One that never joined has that ``reason``, and no ``time_s``.
    """
    lost = _by_learner(tables, Kind.LEARNER_LOST)
    known = {learner for learner, _ in (*lost, *_by_learner(tables, Kind.LEARNER_JOINED))}
    found: list[tuple[int, float | None, str]] = []
    found += [(learner, None, NEVER_JOINED) for learner in range(learners) if learner not in known]
    for learner, mine in lost:
        found += [(learner, one.time_s, one.reason) for one in mine if one.reason not in WANTED][:1]
    return [
        {"learner": label_of(process_of(learner)), "time_s": time_s, "reason": reason}
        for learner, time_s, reason in sorted(found)
    ]


def dropouts_text(found: list[dict[str, Any]]) -> str:
    """Return one line that names the learners that dropped out; empty without any."""
    named = [
        f"{one['learner']} {one['reason']}"
        if one["time_s"] is None
        else f"{one['learner']} at {one['time_s']:.1f} s ({one['reason']})"
        for one in found
    ]
    return f"dropped out: {', '.join(named)}" if named else ""


def recoveries(tables: Tables) -> list[dict[str, Any]]:
    """Return the states that learners started with, other than the first weights, in order.

    ``source`` is ``peer``, ``snapshot`` (moments alone), ``own`` (all of itself, after a resume) or ``renewed`` (the
    versions that it held, since its own numbers were spoilt). ``donor``, ``bytes`` and ``snapshot`` are None where the
    source has none. ``took_s`` counts since the process took part, or was renewed.
    """
    sent = {(d["donor"], one.version): d["bytes"] for one in _events(tables, Kind.STATE_SENT) if (d := one.detail)}
    since: dict[int, int] = {}
    found = []
    for one in _events(tables, Kind.STATE_ADOPTED, Kind.RESTORED):
        learner = learner_of(one.process)
        if learner < 0:
            continue
        initial = one.kind == Kind.STATE_ADOPTED and one.reason == "initial"
        if initial or one.reason == RENEWED:
            since[one.process] = one.time_ns
        if initial:
            continue
        source = "own" if one.kind == Kind.RESTORED else one.reason
        timed = source not in ("own", RENEWED) and one.process in since
        found.append({
            "time_s": one.time_s,
            "learner": learner,
            "source": source,
            "donor": label_of(one.peer) if source == "peer" else None,
            "snapshot": None if source in ("peer", RENEWED) else int(one.value),
            "took_s": (one.time_ns - since[one.process]) * NS if timed else None,
            "bytes": sent.get((one.peer, one.version)) if source == "peer" else None,
        })  # fmt: skip
    return found


def snapshots_taken(tables: Tables) -> dict[str, Any]:
    """Return how many snapshots are ``complete``, the newest and when it lay on disk, and those ``given_up``."""
    complete = _events(tables, Kind.SNAPSHOT_COMPLETED)
    newest = complete[-1] if complete else None
    return {
        "complete": len(complete),
        "newest": None if newest is None else int(newest.value),
        "newest_s": None if newest is None else newest.time_s,
        "given_up": [
            {"time_s": one.time_s, "snapshot": int(one.value), "reason": why_given_up(one.reason, one.detail)}
            for one in _events(tables, Kind.SNAPSHOT_ABANDONED)
        ],
    }


def resumes(tables: Tables) -> list[dict[str, Any]]:
    """Return the resumes of the run in order, and the snapshot that each returned to (None: nothing lost)."""
    return [
        {"time_s": one.time_s, "epoch": one.epoch, "snapshot": (one.detail.get("cut") or {}).get("snapshot")}
        for one in _events(tables, Kind.SYNCER_STARTED)
        if one.reason == "resume"
    ]
