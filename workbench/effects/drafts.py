"""Drafts: how far the arms in training are. Workers write them into a temporary folder, which the caller polls."""

import time
from collections.abc import Sequence
from contextlib import suppress
from pathlib import Path
from statistics import median
from typing import NamedTuple

import msgspec

from workbench.effects.design import Design
from workbench.effects.store import ArmPoint
from workbench.utils.files import write_private

WRITE_EVERY_S = 0.2
PACE_MERGES = 12
"""An arm reports its pace after this many merges."""
PACE_S = 10.0
"""It does so after this time at the latest, also on the way to the fork [s]."""


class ArmDraft(msgspec.Struct):
    """An arm in training; it has no ``points`` while its worker recomputes the way to the fork."""

    pair: int
    arm: str
    merges: int  # since the start of the run
    merge_s: float | None  # wall time of a merge; None until it is known
    points: list[ArmPoint]


class _MergeTime(NamedTuple):
    merges: int
    clock_s: float  # when the arm first had so many


class DraftWriter:
    """Writer of one arm's draft; without a folder it does nothing."""

    def __init__(self, folder: str | None, pair_number: int, arm: str) -> None:
        self._folder = folder
        self._pair_number = pair_number
        self._arm = arm
        self._merge_times: list[_MergeTime] = []
        self._written_s = 0.0

    def report(self, merges: int, points: list[ArmPoint] | None = None, *, is_last: bool = False) -> None:
        """Time the arm's progress, and write its draft at most every `WRITE_EVERY_S`.

        Parameters
        ----------
        merges : int
            Merges since the start of the run.
        points : list of ArmPoint, optional
            The arm so far; None on the way to the fork. The draft gets those that have a loss.
        is_last : bool
            Whether the arm has ended. This draft is always written.
        """
        if self._folder is None:
            return
        now_s = time.monotonic()
        self._time_merge(merges, now_s)
        if not is_last and now_s - self._written_s < WRITE_EVERY_S:
            return
        self._written_s = now_s

        has_enough_merges = points is not None and len(self._merge_times) > PACE_MERGES
        has_enough_time = self._merge_times[-1].clock_s - self._merge_times[0].clock_s > PACE_S
        merge_s = None
        if is_last or has_enough_merges or has_enough_time:
            merge_s = self._estimate_merge_s()

        evaluated_points = [point for point in points or () if point.loss is not None]
        draft = ArmDraft(pair=self._pair_number, arm=self._arm, merges=merges, merge_s=merge_s, points=evaluated_points)
        path = Path(self._folder, f"{self._pair_number}-{self._arm}.json")
        with suppress(OSError):  # the result does not depend on drafts
            write_private(path, msgspec.json.encode(draft))

    def restart_clock(self) -> None:
        """Forget the pace on the way to the fork, where nothing is evaluated."""
        self._merge_times.clear()

    def _time_merge(self, merges: int, now_s: float) -> None:
        """Note when the arm first had so many merges."""
        times = self._merge_times
        if times and merges < times[-1].merges:  # a rollback, or a start from another checkpoint
            times.clear()
        if not times or merges > times[-1].merges:
            times.append(_MergeTime(merges=merges, clock_s=now_s))

    def _estimate_merge_s(self) -> float | None:
        """Return the mean wall time of a merge, without the first third, which may compile; None below three."""
        times = self._merge_times
        if len(times) < 3:
            return None
        first = times[len(times) // 3]
        last = times[-1]
        return (last.clock_s - first.clock_s) / (last.merges - first.merges)


def read_drafts(folder: str) -> list[ArmDraft]:
    paths = sorted(Path(folder).glob("*.json"))
    return [msgspec.json.decode(path.read_bytes(), type=ArmDraft) for path in paths]


def estimate_seconds_left(design: Design, drafts: Sequence[ArmDraft], arms: int, arms_at_once: int) -> float | None:
    """Estimate the wall time until all arms are trained; None until a draft has a pace.

    It is the merges that remain for the busiest worker, times the median time of a merge. This assumes that workers are
    equally fast, and that each waiting arm starts at the fork, on the worker that is free first.

    Parameters
    ----------
    design : Design
        Says where the arms start and stop.
    drafts : sequence of ArmDraft
        Of the arms that have begun, finished ones included.
    arms : int
        Number of all arms, with or without a draft.
    arms_at_once : int
        Number of workers.
    """
    paces_s = [draft.merge_s for draft in drafts if draft.merge_s is not None]
    if not paces_s:
        return None

    merges_left_by_arm = [max(0, design.last_merge - draft.merges) for draft in drafts]
    merges_left_by_worker = sorted(merges_left_by_arm, reverse=True)[:arms_at_once]
    idle_workers = arms_at_once - len(merges_left_by_worker)
    merges_left_by_worker += [0] * idle_workers

    waiting_arms = arms - len(drafts)
    for _ in range(waiting_arms):
        first_free = merges_left_by_worker.index(min(merges_left_by_worker))
        merges_left_by_worker[first_free] += design.horizon
    return max(merges_left_by_worker) * median(paces_s)
