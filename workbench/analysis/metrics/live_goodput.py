"""Goodput of the last seconds of a running run, record by record.

`goodput` computes the same share from a whole tape. It also knows which steps were rolled back later.
"""

import math
from collections import defaultdict, deque
from collections.abc import Sequence
from dataclasses import dataclass
from typing import NamedTuple

from workbench.protocol.records import Kind, Record, learner_of
from workbench.supervisor.status import LearnerProcessStatus

WINDOW_S = 10.0
SILENT_S = 2.0
"""Silence after which a learner is left out of the window, with a note [s]."""

Status = LearnerProcessStatus


class WindowGoodput(NamedTuple):
    """Goodput and tokens within a window of time.

    goodput: useful over allocated time in the window; None without allocated time
    tokens_per_s: summed over the learners [1/s]
    unheard: silent learners, which are left out, with the time since their last report [s]
    lost: the learner that lost most time, and its share of all allocated time; None without allocated time
    """

    goodput: float | None
    tokens_per_s: float | None
    unheard: dict[int, float]
    lost: tuple[int, float] | None = None


@dataclass(slots=True)  # whose fields are read much faster than those of a named tuple
class StepSpan:
    """An inner step on the run's clock, the time in it that went into training, and its tokens."""

    start_s: float
    end_s: float
    useful_s: float
    tokens: int


class LearnerStop(NamedTuple):
    """A time in which a learner was suspended or hung, on the run's clock; ``end_s`` is infinite while it lasts."""

    learner: int
    start_s: float
    end_s: float


class _LearnerWork(NamedTuple):
    """The work of a learner in its part of a window, which is ``allocated_s`` long."""

    learner: int
    allocated_s: float
    useful_s: float
    tokens: float


class GoodputTracker:
    """Useful time and tokens of the last `WINDOW_S` seconds, by learner. Times are on the run's clock.

    A learner's work is counted up to its newest record. The time after that counts only if the run knows that it makes
    no step: its process is gone or stopped, or the syncer hears it and it has stalled.
    """

    def __init__(self) -> None:
        self._steps: dict[int, deque[StepSpan]] = defaultdict(deque)  # of two windows
        self._last_record_s: dict[int, float] = {}
        self._first_joined_s: dict[int, float] = {}
        self._first_record_s = math.inf
        self._failover_s = -math.inf  # when the last one ended
        self._off_clock_s = 0.0  # for how long it stopped the run's clock

    def note(self, record: Record) -> None:
        """Take the next record of the journal."""
        time_s = record.time_ns / 1e9
        learner = learner_of(record.process)
        self._first_record_s = min(self._first_record_s, time_s)
        if learner >= 0:
            self._last_record_s[learner] = max(self._last_record_s.get(learner, 0.0), time_s)

        if record.kind == Kind.LEARNER_JOINED:
            self._first_joined_s.setdefault(learner_of(record.peer), time_s)
        elif record.kind == Kind.PROCESS_STARTED and record.detail.get("failover"):
            self._failover_s = time_s
            self._off_clock_s = record.detail["off_clock_ns"] / 1e9
        elif record.kind == Kind.STEP_ENDED:
            steps = self._steps[learner]
            previous = steps[-1] if steps else None
            steps.append(_read_step(record, previous))
            while steps[0].end_s < steps[-1].end_s - 2 * WINDOW_S:
                steps.popleft()

    def shares(
        self, now_s: float, began_s: float | None, learners: Sequence[Status], stops: Sequence[LearnerStop] = ()
    ) -> WindowGoodput:
        """Return goodput and throughput of the window that ends now.

        With sums over the learners m that have joined and are not silent::

            goodput = sum_m useful_m / sum_m allocated_m
            tokens_per_s = sum_m tokens_m / allocated_m

        Parameters
        ----------
        now_s : float
        began_s : float or None
            Start of training, before which no time is allocated; None if it lies ahead.
        learners : sequence of LearnerProcessStatus
            From the run's latest status.
        stops : sequence of LearnerStop
            The suspensions and hangs, which lie within steps and are no work.
        """
        if began_s is None:
            began_s = now_s
        off_clock_s = min(max(0.0, WINDOW_S - (now_s - self._failover_s)), self._off_clock_s)  # within the window
        window_start_s = max(now_s - WINDOW_S + off_clock_s, self._first_record_s, began_s)

        work = []
        unheard = {}
        for status in filter(has_joined, learners):
            learner = status["learner"]
            start_s = max(window_start_s, self._first_joined_s.get(learner, 0.0))
            end_s = now_s
            if not _is_surely_idle(status):
                end_s = min(now_s, self._last_record_s.get(learner, self._first_record_s))

            silent_s = now_s - end_s
            if silent_s > SILENT_S:
                if _is_running(status):  # one that has left is not missed
                    unheard[learner] = silent_s
            elif end_s > start_s:
                its_stops = [stop for stop in stops if stop.learner == learner and stop.end_s > start_s]
                its_work = self._measure_work(learner, start_s, end_s, its_stops)
                work.append(its_work._replace(allocated_s=its_work.allocated_s + off_clock_s))
        return _sum_work(work, unheard)

    def _measure_work(self, learner: int, start_s: float, end_s: float, stops: Sequence[LearnerStop]) -> _LearnerWork:
        """Return a learner's work between two times, with that of each step spread evenly over its length."""
        useful_s = 0.0
        tokens = 0.0
        for step in reversed(self._steps[learner]):
            # Every tick of the live page comes here for every step, and few steps cross an edge of the window.
            if step.end_s <= start_s:
                break
            if not stops and start_s <= step.start_s < step.end_s <= end_s:
                useful_s += step.useful_s
                tokens += step.tokens
                continue

            overlap_s = max(0.0, min(step.end_s, end_s) - max(step.start_s, start_s))
            share = overlap_s / max(step.end_s - step.start_s, 1e-9)
            stopped_s = 0.0
            for stop in stops:
                stopped_s += max(0.0, min(stop.end_s, step.end_s, end_s) - max(stop.start_s, step.start_s, start_s))
            useful_s += max(0.0, step.useful_s * share - stopped_s)
            tokens += step.tokens * share
        return _LearnerWork(learner=learner, allocated_s=end_s - start_s, useful_s=useful_s, tokens=tokens)


def _sum_work(work_by_learner: Sequence[_LearnerWork], unheard: dict[int, float]) -> WindowGoodput:
    if not work_by_learner:
        return WindowGoodput(goodput=None, tokens_per_s=None, unheard=unheard)

    allocated_s = 0.0
    useful_s = 0.0
    tokens_per_s = 0.0
    for work in work_by_learner:
        allocated_s += work.allocated_s
        useful_s += work.useful_s
        tokens_per_s += work.tokens / work.allocated_s

    most_lost_s, learner = max((work.allocated_s - work.useful_s, work.learner) for work in work_by_learner)
    return WindowGoodput(
        goodput=min(1.0, useful_s / allocated_s),
        tokens_per_s=tokens_per_s,
        unheard=unheard,
        lost=(learner, max(most_lost_s, 0.0) / allocated_s),
    )


def _read_step(record: Record, previous: StepSpan | None) -> StepSpan:
    """Return a step. Its useful time is its length less waits and injected sleep, or 0 if its loss is not finite.

    Its recorded waiting first fills the gap since the ``previous`` step, and only the rest lies within it.
    """
    start_s = record.detail["start_ns"] / 1e9
    end_s = record.detail["end_ns"] / 1e9
    injected_s = max(0, int(record.detail.get("injected_ns", 0))) / 1e9
    waited_s = max(0, int(record.detail.get("waited_ns", 0))) / 1e9
    if previous is not None:
        gap_s = max(0.0, start_s - previous.end_s)
        waited_s = max(0.0, waited_s - gap_s)

    waited_s += (record.detail.get("data_wait_ns", 0) + record.detail.get("straggler_wait_ns", 0)) / 1e9

    useful_s = 0.0
    if math.isfinite(record.value):
        useful_s = max(0.0, end_s - start_s - injected_s - waited_s)
    return StepSpan(start_s=start_s, end_s=end_s, useful_s=useful_s, tokens=record.tokens)


def has_joined(learner: Status) -> bool:
    """Return whether a learner has made a step or is connected, so that time is allocated to it."""
    return bool(learner.get("stepped") or learner.get("connected"))


def awaits_revival(learner: Status) -> bool:
    """Return whether a learner was ended by a fault without a restart. Its time stays allocated, as on the tape."""
    return learner["state"] == "ended" and learner.get("how", "") not in ("", "exit 0")


def _is_running(learner: Status) -> bool:
    return learner["state"] in ("running", "silent")


def _is_surely_idle(learner: Status) -> bool:
    """Return whether a learner has time allocated, and its status shows that it makes no step."""
    if learner["state"] in ("left", "ended", "removed"):
        return awaits_revival(learner)
    if not _is_running(learner):
        return True
    if not learner.get("connected"):  # it may train behind a partition
        return False
    return bool(learner.get("stalled")) or not learner.get("healed")
