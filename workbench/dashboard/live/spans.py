"""Data of a running run's last minutes: steps, merges, faults and changes for the lanes; pace of merging."""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Sequence
from typing import Any, NamedTuple

import xarray as xr

from workbench.analysis.metrics.confounders import MEMBERSHIP, Incident, during, membership_change
from workbench.analysis.metrics.live_goodput import WINDOW_S, GoodputTracker, StepSpan, WindowGoodput
from workbench.analysis.metrics.rounds import around, merges_of, pace
from workbench.analysis.presence import acted
from workbench.analysis.tables import Columns, tables_of
from workbench.faults.kinds import ENDING_KINDS, FOREVER_NS, LASTING_KINDS
from workbench.protocol.records import SYNCER, Kind, Record, process_of
from workbench.utils import formatting
from workbench.views import incident_text, tape_text
from workbench.views.palette import BLUE, GREEN, PURPLE, VERMILLION, YELLOW
from workbench.views.sources import SETTING as CHANGE
from workbench.views.sources import marks

Status = dict[str, Any]


def silent_learners_note(unheard: dict[int, float]) -> str:
    """Return a note about the learners that a number leaves out.

    >>> silent_learners_note({1: 6.2}), silent_learners_note({1: 6.2, 2: 3.0}), silent_learners_note({})
    ('without L1: nothing heard for 6 s', 'without L1, L2: nothing heard for 6 s', '')
    """
    if not unheard:
        return ""
    who = ", ".join(f"L{m}" for m in unheard) if len(unheard) < 4 else f"{len(unheard)} learners"
    return f"without {who}: nothing heard for {max(unheard.values()):.0f} s"


MARKS_KEPT = 400
LEAST_S = 0.04
"""Shortest visible span [s]."""
LATE_S = 1.0
"""Time after which an end that should have been reported is assumed [s]."""
BEFORE = float("-inf")
"""Start of a span that was in progress at the first status."""
SILENT, SETTING = "#8b949e", "#8b8b8b"
"""Colours of a silent learner, and of a change of settings."""


class Span(NamedTuple):
    """A coloured part of a lane."""

    process: int
    start_s: float
    end_s: float
    what: str
    colour: str
    height: float
    name: str = ""

    @property
    def kind(self) -> str:
        return self.what.removeprefix("fault: ")

    @property
    def is_band(self) -> bool:
        """Whether it is drawn behind the steps."""
        return self.colour in (VERMILLION, SILENT, SETTING)


def _fault(process: int, kind: str, start_s: float, end_s: float = float("inf"), name: str = "") -> Span:
    return Span(process, start_s, end_s, f"fault: {kind}", VERMILLION, 0.95, name)


class OpenSpans:
    """Spans in progress, updated from records and status messages.

    marks: those that are over, and changes of settings
    """

    def __init__(self) -> None:
        self.marks: deque[Span] = deque(maxlen=MARKS_KEPT)
        self._faults: dict[int, Span] = {}
        self._downs: dict[int, Span] = {}
        self._looked = False

    def note(self, record: Record) -> None:
        at_s, process = record.time_ns / 1e9, record.peer
        if record.kind == Kind.FAULT_INJECTED and acted(record.detail):
            self._injected(record, at_s)
        elif record.kind == Kind.FAULT_ENDED:
            known = self._faults.pop(record.detail.get("fault", -1), None)
            if known is None:  # a fault that counts messages, or one from before this page connected
                known = _fault(process, record.reason, record.detail.get("began_ns", record.time_ns) / 1e9)
                self._close(lambda span: span[:2] == (process, BEFORE) and span.kind == record.reason, at_s)
            self.marks.append(known._replace(end_s=max(at_s, known.start_s + LEAST_S)))
        elif record.kind == Kind.PROCESS_ENDED and record.reason != "exit 0":
            self._close(lambda span: span.process == process and span.kind.startswith("stall"), at_s)
            self._downs.setdefault(process, _fault(process, f"down, {record.reason}", at_s, name="down"))
        elif record.kind in (Kind.LEARNER_JOINED, Kind.SYNCER_STARTED):
            self._up(SYNCER if record.kind == Kind.SYNCER_STARTED else process, at_s)
        elif record.kind == Kind.LEARNER_LOST and record.reason in ("removed", "left", "ended"):
            self._close(lambda span: span.process == process, at_s)
            self._up(process, at_s)

    def _injected(self, record: Record, at_s: float) -> None:
        kind, until_ns = record.reason, int(record.detail.get("until_ns", record.time_ns + record.value * 1e9))
        if kind in ENDING_KINDS:
            self._up(record.peer, at_s)
            self._downs[record.peer] = _fault(record.peer, kind, at_s, name=f"down: {kind.removesuffix('_syncer')}")
        elif until_ns <= record.time_ns:
            self.marks.append(_fault(record.peer, kind, at_s, at_s + LEAST_S, kind))
        else:
            until_s = until_ns / 1e9 if until_ns < FOREVER_NS else float("inf")
            self._faults[record.detail.get("fault", -1)] = _fault(record.peer, kind, at_s, until_s, kind)

    def _up(self, process: int, at_s: float) -> None:
        self._over(self._downs.pop(process, None), at_s)

    def _close(self, over: Callable[[Span], bool], at_s: float) -> None:
        for number, span in list(self._faults.items()):
            if over(span):
                self._over(self._faults.pop(number), at_s)

    def _over(self, span: Span | None, at_s: float) -> None:
        """Keep a span that is over, if its start is known."""
        if span is not None and span.start_s > BEFORE:
            self.marks.append(span._replace(end_s=max(at_s, span.start_s)))

    def began(self, process: int, kind: str, start_s: float) -> bool:
        """Set the start of a span that was in progress at the first status; return whether one began then."""
        spans = self._downs if kind in ENDING_KINDS else self._faults
        for key, span in spans.items():
            is_same = span.process == process and (spans is self._downs or span.kind == kind)
            if is_same and span.start_s in (BEFORE, start_s):
                spans[key] = span._replace(start_s=start_s)
                return True
        return False

    def on_status(self, learners: Sequence[Status], now_s: float) -> None:
        """Sync with a status message: open spans that began before we connected, close spans whose end we missed."""
        acting = {process_of(learner["learner"]): list(learner.get("acting", ())) for learner in learners}
        for learner in () if self._looked else learners:
            process = process_of(learner["learner"])
            known = {fault.kind for fault in self._faults.values() if fault.process == process}
            for place, kind in enumerate(kind for kind in acting[process] if kind not in known):
                self._faults[-2 - 1000 * process - place] = _fault(process, kind, BEFORE, name=kind)
            if learner["state"] == "failed" or (learner["state"] == "waiting" and learner.get("number")):
                self._downs.setdefault(process, _fault(process, "down", BEFORE, name="down"))
        self._looked = True
        for learner in learners:
            down = self._downs.get(process_of(learner["learner"]))
            if down is not None and learner["state"] == "running" and learner.get("connected") and _is_old(down, now_s):
                self._up(down.process, now_s)
        self._close(lambda span: _should_be_over(span, acting, now_s), now_s)

    def lasting(self, now_s: float, unheard: dict[int, float], since_s: float | None = None) -> list[Span]:
        """Return the lasting spans, from ``since_s`` or the start of the window on; ``unheard`` holds silent learners
        and their silence [s].
        """
        low_s = now_s - WINDOW_S if since_s is None else since_s
        lasting = []
        for span in (*self._faults.values(), *self._downs.values()):
            start_s = max(span.start_s, low_s)
            lasting.append(span._replace(start_s=start_s, end_s=max(now_s, start_s)))
        named = {span.process for span in lasting}
        for m, for_s in unheard.items():
            name, start_s = "" if process_of(m) in named else "not heard yet", max(low_s, now_s - for_s)
            lasting.append(Span(process_of(m), start_s, now_s, "nothing heard yet", SILENT, 0.6, name))
        return lasting


def _is_old(span: Span, now_s: float) -> bool:
    return now_s - span.start_s > LATE_S


def _should_be_over(span: Span, acting: dict[int, list[str]], now_s: float) -> bool:
    forgotten = span.kind in LASTING_KINDS and span.process in acting and span.kind not in acting[span.process]
    return _is_old(span, now_s) and (forgotten or now_s > span.end_s + LATE_S)


KEPT, MERGES_KEPT = 3000, 400
TABLE_EVERY_S = 1.0
"""Least time between two tables of merges [s]."""
GAP_S = 0.025
"""Steps closer than this [s] become one box: the gap, a four-hundredth of the lane, is invisible."""
LONGEST_S = 0.4
"""Longest box of several steps [s]."""


def _box(process: int, steps: Sequence[StepSpan]) -> list[Span]:
    """Return steps as one box: waited time before training, injected time after it, as in a replay."""
    if not steps:
        return []
    start_s, end_s, what = steps[0].start_s, steps[-1].end_s, "step" if len(steps) == 1 else f"{len(steps)} steps"
    low = min(start_s + sum(step.waited_s for step in steps), end_s)
    high = max(low, end_s - sum(step.injected_s for step in steps))
    parts = (
        (start_s, low, f"waited, before {what}", YELLOW),
        (low, high, what, BLUE),
        (high, end_s, f"injected into {what}", PURPLE),
    )
    return [Span(process, a, b, what, colour, 0.6) for a, b, what, colour in parts if b > a]


class ActivitySpans(OpenSpans):
    """Activity of a running run in its last minutes.

    changes: changes of settings, the oldest first
    """

    def __init__(self) -> None:
        self._moments: deque[Span] = deque(maxlen=KEPT)
        super().__init__()
        self.changes: list[Record] = []
        self._work = GoodputTracker()
        self._from_tape: list[Span] = []
        self._membership: deque[Incident] = deque(maxlen=MARKS_KEPT)
        self._merged: deque[Record] = deque(maxlen=MERGES_KEPT)
        self._table: tuple[int, Columns] = 0, merges_of([])

    def note(self, record: Record) -> None:
        at_s = record.time_ns / 1e9
        self._work.note(record)
        super().note(record)
        if record.kind in MEMBERSHIP and record.peer >= 0:
            self._membership.append(membership_change(record.kind, record.peer, record.reason, at_s))
        if record.kind == Kind.MERGED:
            self._merged.append(record)
            what = f"merge, fragment {record.fragment}, round {record.round}"
            self._moments.append(Span(SYNCER, at_s, at_s + 0.02, what, GREEN, 0.7))
        elif record.kind == Kind.SETTING_CHANGED and record.peer < 0 and "assignments" not in record.detail:
            self.changes.append(record)
            name = tape_text.values(record.detail.get("values") or {})
            self.marks.append(Span(SYNCER, at_s, at_s, f"set: {name}", SETTING, 0.95, name))
        elif record.kind == Kind.FRAGMENT_DROPPED:
            self._moments.append(Span(record.peer, at_s, at_s + 0.04, f"not merged: {record.reason}", PURPLE, 0.95))

    def before(self, tape: xr.DataTree) -> None:
        """Take the faults and changes of settings from before the first record from a tape.

        They replace those of the last call, because a fault that still acted then ended where that tape ended.
        """
        origin_s = tables_of(tape).span_ns[0] / 1e9
        observed = [span for span in self.marks if span not in self._from_tape]
        starts = {(span.process, round(span.start_s, 6)) for span in observed}
        self._from_tape = []
        for band in reversed(marks(tape)):  # what is still in progress is the newest of its kind
            at_s = band.start_s + origin_s
            if at_s >= self._work.began_s or (band.process, round(at_s, 6)) in starts:
                continue
            if not self.began(band.process, band.kind, at_s):
                colour, name = (SETTING, band.name) if band.kind == CHANGE else (VERMILLION, band.kind)
                self._from_tape.insert(
                    0, Span(band.process, at_s, band.end_s + origin_s, band.kind, colour, 0.95, name)
                )
        self.marks = deque([*self._from_tape, *observed], maxlen=MARKS_KEPT)

    def boxes(self, now_s: float) -> list[Span]:
        """Return steps, merges, and contributions that were not merged, within the window."""
        since_s = now_s - WINDOW_S
        spans = [span for span in self._moments if span.end_s > since_s]
        for learner, steps in self._work.steps.items():
            box: list[StepSpan] = []
            for step in (step for step in steps if step.end_s > since_s):
                if box and (step.start_s - box[-1].end_s > GAP_S or step.end_s - box[0].start_s > LONGEST_S):
                    spans += _box(process_of(learner), box)
                    box = []
                box.append(step)
            spans += _box(process_of(learner), box)
        return spans

    def shares(self, now_s: float, began_s: float | None, learners: Sequence[dict[str, Any]]) -> WindowGoodput:
        return self._work.shares(now_s, began_s, learners)

    def contributed(self, now_s: float) -> set[int]:
        recent = (record for record in self._merged if record.time_ns / 1e9 > now_s - WINDOW_S)
        return {int(m) for record in recent for m in record.detail["learners"]}

    def evaluated_s(self, record: Record, began_s: float | None) -> float:
        """Return when the newest merge in evaluated weights was done [s]; measuring them may end much later."""
        versions = record.detail.get("versions") or ()
        if not any(versions):
            return began_s or 0.0
        merged = [merge.time_ns for merge in self._merged if merge.version <= versions[merge.fragment]]
        # Weights older than the first known merge stand there.
        first_ns = self._merged[0].time_ns if self._merged else record.time_ns
        return max(merged, default=first_ns) / 1e9

    def pace(self, now_s: float, began_s: float | None) -> dict[str, Any] | None:
        """Return the pace of merging in the last `WINDOW_S` seconds."""
        merges = self.merges()
        newest_s = float(merges["merge_ns"].max(initial=0)) / 1e9
        until_s = newest_s if now_s - newest_s < 2 * TABLE_EVERY_S else now_s
        since_s = max(until_s - WINDOW_S, began_s or 0.0)
        return pace(merges, round(since_s * 1e9), round(until_s * 1e9))

    def moved(self, began_s: float | None) -> tuple[str, str] | None:
        """Return the newest change of settings, and the pace around it with whatever else happened then.

        None before that is known.
        """
        if not self.changes:
            return None
        newest, merges = self.changes[-1], self.merges()
        before_ns = self.changes[-2].time_ns if len(self.changes) > 1 else round((began_s or 0.0) * 1e9)
        last_ns = int(merges["merge_ns"].max(initial=0))
        before_ns = max(before_ns, int(merges["merge_ns"].min(initial=last_ns)))  # earlier merges are unknown
        window = newest.time_ns, before_ns, last_ns
        faults = [
            Incident(span.process, span.kind.partition(",")[0], span.start_s, span.end_s)
            for span in (*self.marks, *self.lasting(last_ns / 1e9, {}, 0.0))
            if span.colour == VERMILLION
        ]
        effect = incident_text.pace_change(*around(merges, *window), during(faults, self._membership, *window))
        at = formatting.at(newest.time_ns / 1e9 - (began_s or 0.0))
        return (f"{tape_text.values(newest.detail.get('values') or {})} {at}", effect) if effect else None

    def merges(self) -> Columns:
        """Return the table of the last `MERGES_KEPT` merges, up to a second old."""
        newest = self._merged[-1].time_ns if self._merged else 0
        if newest - self._table[0] > TABLE_EVERY_S * 1e9:
            self._table = newest, merges_of(list(self._merged))
        return self._table[1]
