"""One book of the token ledger: the fates of the tokens of one (learner, fragment).

Tokens are places on the learner's own axis, whose first processed token is 0. An *interval* is the range between two
resets of the fragment's counters. The last one is open and reaches the learner's total, so a step changes no book.
Merged contributions are ranges inside intervals.
"""

import math
from array import array
from collections.abc import Hashable, Mapping
from dataclasses import dataclass, field
from typing import Any

from workbench.protocol.records import UNKNOWN_ALPHA

MERGED = "merged"
OVERWRITTEN = "overwritten"
NOT_MERGED = "not_merged"
BLENDED = "blended"
LOST = "lost"
ROLLED_BACK = "rolled_back"
LOCAL = "local"
CLOSED_FATES = (MERGED, OVERWRITTEN, NOT_MERGED, BLENDED, LOST, ROLLED_BACK)
"""Fates that an event assigns; tokens without one are local."""

NOT_READY = "not_ready"
CUSTOM_FOLD = "custom"


def blend_key(alpha: float) -> float | str:
    """Return the key of blended tokens: the alpha of their fold, which a custom fold does not have."""
    return CUSTOM_FOLD if alpha == UNKNOWN_ALPHA else alpha


@dataclass
class RunTotals:
    """Tokens of the whole run by fate, local left out, each times the size of its fragment (whole numbers).

    ``keys`` holds the same by fate and reason (not merged, lost) or alpha (blended). ``processed`` are the tokens of
    all steps, unweighted.
    """

    fates: dict[str, int] = field(default_factory=lambda: dict.fromkeys(CLOSED_FATES, 0))
    keys: dict[tuple[str, Hashable], int] = field(default_factory=dict)
    processed: int = 0


@dataclass(slots=True)
class MergedRange:
    """A merged range of tokens [lo, hi) and the version made of it (-1: rolled back, or made again)."""

    lo: int
    hi: int
    version: int


@dataclass(slots=True)
class TokenInterval:
    """A closed interval of tokens with its disjoint merged ``parts``, and the fate of the others.

    ``closed_at`` is the learner's total at the time of closing; above ``end`` only where a delay-corrected fold carries
    a tail on.
    """

    start: int
    end: int
    closed_at: int
    fate: str
    key: Hashable
    parts: list[MergedRange]

    @property
    def rest(self) -> int:
        """Tokens that were not merged."""
        return self.end - self.start - sum(part.hi - part.lo for part in self.parts)


class FragmentAccount:
    """Fates of the tokens of one learner in one fragment; ``run`` moves along, weighted by the fragment's size."""

    __slots__ = (
        "fates",
        "folded",
        "history",
        "parts",
        "reason",
        "reason_rank",
        "reason_round",
        "redone",
        "run",
        "size",
        "start",
    )

    def __init__(self, size: int, run: RunTotals) -> None:
        self.size = size
        self.run = run
        self.start = 0
        self.parts: list[MergedRange] = []
        self.history: list[TokenInterval] = []
        self.fates = dict.fromkeys(CLOSED_FATES, 0)
        self.folded = False
        self.redone = 0
        self._forget_reason()

    def _forget_reason(self) -> None:
        self.reason = NOT_READY
        self.reason_round = -1
        self.reason_rank = 0

    def add(self, fate: str, key: Hashable, tokens: int) -> None:
        """Give tokens a fate, or take it from them where the number is negative."""
        if tokens:
            self.fates[fate] += tokens
            weighted = tokens * self.size
            self.run.fates[fate] += weighted
            self.run.keys[fate, key] = self.run.keys.get((fate, key), 0) + weighted

    def local(self, total: int) -> int:
        """Return the unmerged tokens of the open interval of a learner that processed ``total``."""
        return total - self.start - sum(part.hi - part.lo for part in self.parts)

    def start_of(self, end: int) -> int:
        """Return the start of the interval with the token just before ``end``."""
        if end <= self.start:
            for interval in reversed(self.history):
                if interval.start < end <= interval.end:
                    return interval.start
        return self.start

    def note(self, reason: str, round_: int, rank: int, captured_at: int | None = None) -> None:
        """Remember why an interval is not merged; a later round, or a more specific reason of the same round, replaces
        it.

        With ``captured_at`` (the learner's total at the capture) the reason belongs to the interval of that capture. If
        it is closed by now, its reason changes.
        """
        if captured_at is not None and captured_at <= self.start:
            for interval in reversed(self.history):
                if interval.start < captured_at <= interval.end:
                    self._rename(interval, NOT_MERGED, reason)
                    return
                if interval.end < captured_at:
                    return
        elif round_ > self.reason_round or (round_ == self.reason_round and rank >= self.reason_rank):
            self.reason = reason
            self.reason_round = round_
            self.reason_rank = rank

    def _rename(self, interval: TokenInterval, fate: str, key: Hashable) -> None:
        """Change the fate or reason of an interval's unmerged tokens; only not_merged changes."""
        if interval.fate == NOT_MERGED:
            self.add(interval.fate, interval.key, -interval.rest)
            interval.fate = fate
            interval.key = key
            self.add(fate, key, interval.rest)

    def merge(self, lo: int, hi: int, version: int) -> int:
        """Move the tokens [lo, hi) to merged; return how many were not merged before."""
        moved = 0
        if hi > self.start:
            moved = _take(self.parts, max(lo, self.start), hi, version)
        for interval in reversed(self.history):
            if interval.end <= lo:
                break
            taken = _take(interval.parts, max(lo, interval.start), min(hi, interval.end), version)
            self.add(interval.fate, interval.key, -taken)
            if taken:
                self._rename(interval, OVERWRITTEN, "")
            moved += taken
        self.add(MERGED, "", moved)
        return moved

    def close(self, end: int, total: int, fate: str, key: Hashable = "") -> None:
        """End the open interval at ``end``: its unmerged tokens get the fate, later ones open the next interval."""
        inside = [MergedRange(part.lo, min(part.hi, end), part.version) for part in self.parts if part.lo < end]
        self.parts = [MergedRange(max(part.lo, end), part.hi, part.version) for part in self.parts if part.hi > end]
        if end > self.start:
            interval = TokenInterval(self.start, end, total, fate, key, inside)
            self.history.append(interval)
            self.add(fate, key, interval.rest)
        self.start = end
        self.redone = 0
        self._forget_reason()

    def set_back(self, cut: int, total: int) -> None:
        """Lose the open tokens from ``cut`` on, which their process makes again; earlier ones stay open."""
        taken = _take(self.parts, max(cut, self.start), total, -1)
        self.add(LOST, "redone", taken)
        self.redone += taken

    def replace(self, end: int, total: int) -> None:
        """Close at ``end`` as a fold with alpha = 0 does: overwritten if a capture was merged, else not merged."""
        if any(part.lo < end for part in self.parts):
            self.close(end, total, OVERWRITTEN)
        else:
            self.close(end, total, NOT_MERGED, self.reason)

    def cross(self, end: int) -> None:
        """Skip intervals up to ``end``, which are booked elsewhere."""
        self.start = end
        self.folded = True
        self._forget_reason()

    def roll_back(self, cut: int, total: int, version: int, open_tokens: int | None = None) -> None:
        """Undo everything after the cut of a resume (the learner's total goes from ``total`` to ``cut``).

        Tokens after the cut are rolled back. Intervals that were closed after it are open again, without the merges
        after ``version``. If a merge after it took tokens of an interval closed before, those are rolled back.
        ``open_tokens`` is the length of the open interval: an interval closed at the cut itself may be after it.
        """
        undone = self.parts
        for part in self.parts:
            self.add(MERGED, "", part.lo - part.hi)
        self.start = min(self.start, cut)
        start = cut + 1 if open_tokens is None else cut - open_tokens
        while self.history and (self.history[-1].closed_at > cut or self.history[-1].end > start):
            interval = self.history.pop()
            self.add(interval.fate, interval.key, -interval.rest)
            for part in interval.parts:
                self.add(MERGED if part.version >= 0 else ROLLED_BACK, "", part.lo - part.hi)
            undone = interval.parts + undone
            self.start = min(self.start, interval.start)
        self.parts = [part for part in undone if part.hi <= cut and 0 <= part.version <= version]
        for part in self.parts:
            self.add(MERGED, "", part.hi - part.lo)
        for interval in self.history:
            for part in interval.parts:
                if part.version > version:
                    self.add(MERGED, "", part.lo - part.hi)
                    self.add(ROLLED_BACK, "", part.hi - part.lo)
                    part.version = -1
        self.add(ROLLED_BACK, "", total - cut)
        self._forget_reason()

    def fault(self, total: int, rolled_back: int) -> str:
        """Return the error of the book, "" if it balances."""
        merged = sum(part.hi - part.lo for part in self.parts)
        local = total - self.start - merged
        given = sum(self.fates.values())
        if given != self.start + merged + rolled_back:
            return (
                f"{given} tokens are booked, but the closed intervals hold {self.start + rolled_back} and the open "
                f"one {merged} merged: {self.fates}"
            )
        if local < 0 or min(self.fates.values()) < 0:
            return f"a count is negative: {self.fates | {LOCAL: local}}"
        return ""


def _take(parts: list[MergedRange], lo: int, hi: int, version: int) -> int:
    """Add the missing tokens of [lo, hi) to ``parts``; return their number."""
    taken = 0
    for part in sorted(parts, key=lambda part: part.lo):
        if part.hi <= lo or part.lo >= hi:
            continue
        if part.lo > lo:
            parts.append(MergedRange(lo, part.lo, version))
            taken += part.lo - lo
        lo = max(lo, part.hi)
    if lo < hi:
        parts.append(MergedRange(lo, hi, version))
        taken += hi - lo
    return taken


GAP_MAX = 1_000_000
"""Most own steps that may be missing between two records of one learner."""


class LedgerError(ValueError):
    """The ledger does not balance, or a record contradicts the tokens of earlier steps."""


class LearnerAccount:
    """Account of one learner: its total, the totals after its own steps, and a book for each fragment.

    ``total`` leaves out what a resume took back (``rolled_back``). ``ends[0]`` is the total after own step
    ``first_step``. ``number`` is that of the process that trains, -1 before the first. One that ``left`` did so at the
    end of the run: the exit that follows ends no interval.
    """

    __slots__ = ("books", "connected", "ends", "first_step", "left", "number", "rolled_back", "total")

    def __init__(self, books: list[FragmentAccount]) -> None:
        self.books = books
        self.total = 0
        self.rolled_back = 0
        self.first_step = 0
        self.ends = array("q")
        self.number = -1
        self.connected = False
        self.left = False

    def at(self, step: int) -> int | None:
        """Return the total after own step ``step``; 0 just before the first, None if the journal lacks the step."""
        index = step - self.first_step
        if 0 <= index < len(self.ends):
            return self.ends[index]
        return 0 if index == -1 or not self.ends else None

    def realign(self, step: int) -> None:
        """Make ``step`` the next one: forget steps that are repeated, bridge those without a record."""
        ends = self.ends
        missing = step - self.first_step - len(ends)
        if not ends or missing > GAP_MAX or step < self.first_step:
            self.first_step = step
            del ends[:]
        elif missing < 0:
            del ends[missing:]
        else:
            ends.extend([self.total] * missing)


def is_balanced(summary: Mapping[str, Any]) -> bool:
    """Return whether the token fates in a run's summary add up to the tokens that were processed."""
    total = sum(summary[f"tokens_{fate}"] for fate in (*CLOSED_FATES, LOCAL))
    return math.isclose(total, summary["tokens_processed"], rel_tol=1e-9, abs_tol=1e-6)
