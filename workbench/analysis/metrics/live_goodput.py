"""Goodput of the last seconds of a running run, record by record.

`goodput` computes the same share from a whole tape. It also knows which steps were rolled back or frozen later.
"""

from __future__ import annotations

import math
from collections import defaultdict, deque
from collections.abc import Iterable, Sequence
from typing import NamedTuple

from workbench.protocol.records import FIRST_LEARNER, Kind, Record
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
    lost: the learner that lost most time, and its share of all allocated time; (-1, 0) for none
    """

    goodput: float | None
    tokens_per_s: float | None
    unheard: dict[int, float]
    lost: tuple[int, float] = (-1, 0.0)


class StepSpan(NamedTuple):
    """An inner step [s]: it waits first, then trains, and then sleeps as long as a fault says."""

    start_s: float
    end_s: float
    waited_s: float
    injected_s: float
    useful_s: float
    tokens: int


class GoodputTracker:
    """Useful time and tokens of the last `WINDOW_S` seconds, by learner.

    A learner's work is known up to its newest record. The time after that counts only if the run knows that it makes no
    step: its process is gone or stopped, or the syncer hears it and it has stalled.

    steps: of each learner, those of twice that time
    began_s: time of the first record
    """

    def __init__(self) -> None:
        self.steps: dict[int, deque[StepSpan]] = defaultdict(deque)
        self._heard_s: dict[int, float] = {}
        self._joined_s: dict[int, float] = {}
        self.began_s = float("inf")

    def note(self, record: Record) -> None:
        at_s = record.time_ns / 1e9
        learner = record.process - FIRST_LEARNER
        self.began_s = min(self.began_s, at_s)
        if learner >= 0:
            self._heard_s[learner] = max(self._heard_s.get(learner, 0.0), at_s)
        if record.kind == Kind.LEARNER_JOINED:
            self._joined_s.setdefault(record.peer - FIRST_LEARNER, at_s)
        elif record.kind == Kind.STEP_ENDED:
            steps = self.steps[learner]
            steps.append(_step(record, steps[-1].end_s if steps else math.inf))
            while steps[0].end_s < steps[-1].end_s - 2 * WINDOW_S:
                steps.popleft()

    def shares(self, now_s: float, began_s: float | None, learners: Sequence[Status]) -> WindowGoodput:
        """Return the shares of the window that ends now; ``began_s`` is the start of training, None before it."""
        since = max(now_s - WINDOW_S, self.began_s, now_s if began_s is None else began_s)
        allocated = useful = tokens_per_s = 0.0
        lost = (0.0, -1)
        unheard: dict[int, float] = {}
        for status in learners:
            learner = status["learner"]
            if not (status.get("stepped") or status.get("connected")):
                continue
            until = min(now_s, self._heard_s.get(learner, self.began_s)) if _only_reports_tell(status) else now_s
            low = max(since, self._joined_s.get(learner, 0.0))
            if now_s - until > SILENT_S:
                if _runs(status):
                    unheard[learner] = now_s - until
            elif until > low:
                done, tokens = _work_within(self.steps[learner], low, until)
                allocated += until - low
                useful += done
                tokens_per_s += tokens / (until - low)
                lost = max(lost, (until - low - done, learner))
        if not allocated:
            return WindowGoodput(None, None, unheard)
        return WindowGoodput(min(1.0, useful / allocated), tokens_per_s, unheard, (lost[1], lost[0] / allocated))


def _work_within(steps: Iterable[StepSpan], since_s: float, until_s: float) -> tuple[float, float]:
    """Return useful time [s] and tokens between two times; those of a step are spread evenly over its time."""
    useful_s = tokens = 0.0
    for step in steps:
        inside_s = max(0.0, min(step.end_s, until_s) - max(step.start_s, since_s))
        share = inside_s / max(step.end_s - step.start_s, 1e-9)
        useful_s += step.useful_s * share
        tokens += step.tokens * share
    return useful_s, tokens


def _step(record: Record, before_s: float) -> StepSpan:
    """Return a step; ``before_s`` is the end of the one before it, and waiting fills the gap between them."""
    start_s = record.detail["start_ns"] / 1e9
    end_s = record.detail["end_ns"] / 1e9
    injected_s = max(0, int(record.detail.get("injected_ns", 0))) / 1e9
    waited_s = max(0, int(record.detail.get("waited_ns", 0))) / 1e9
    waited_s = max(0.0, waited_s - max(0.0, start_s - before_s))
    useful_s = max(0.0, end_s - start_s - injected_s - waited_s) if math.isfinite(record.value) else 0.0
    return StepSpan(start_s, end_s, waited_s, injected_s, useful_s, record.tokens)


def awaits_revival(learner: Status) -> bool:
    """Return whether a learner was ended by a fault without a restart. Its time stays allocated, as on the tape."""
    return learner["state"] == "ended" and learner.get("how", "") not in ("", "exit 0")


def _runs(learner: Status) -> bool:
    return learner["state"] in ("running", "silent")


def _only_reports_tell(learner: Status) -> bool:
    """Return whether a learner's work is known from its own reports only: it is not gone, stopped or stalled."""
    left = learner["state"] in ("left", "ended", "removed") and not awaits_revival(learner)
    return left or (
        _runs(learner) and not (learner.get("connected") and (learner.get("stalled") or not learner.get("healed")))
    )
