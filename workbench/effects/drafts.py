"""Drafts: how far the arms in training are. Workers write them into a temporary folder, which the caller polls."""

from __future__ import annotations

import time
from contextlib import suppress
from pathlib import Path

import msgspec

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


class DraftWriter:
    """Writer of one arm's draft; without a folder it does nothing."""

    def __init__(self, folder: str, pair: int, arm: str) -> None:
        self._folder = folder
        self._pair = pair
        self._arm = arm
        self._reached: list[tuple[int, float]] = []
        self._written_s = 0.0

    def note(self, merges: int, points: list[ArmPoint] | None = None, *, is_last: bool = False) -> None:
        if not self._folder:
            return
        now_s = time.monotonic()
        if self._reached and merges < self._reached[-1][0]:  # a rollback, or a start from another checkpoint
            self._reached.clear()
        if not self._reached or merges > self._reached[-1][0]:
            self._reached.append((merges, now_s))
        if is_last or now_s - self._written_s >= WRITE_EVERY_S:
            self._written_s = now_s
            evaluated = [point for point in points or () if point.loss is not None]
            is_settled = is_last or (points is not None and len(self._reached) > PACE_MERGES)
            draft = ArmDraft(self._pair, self._arm, merges, self._merge_s(is_settled), evaluated)
            with suppress(OSError):  # the result does not depend on drafts
                write_private(Path(self._folder, f"{self._pair}-{self._arm}.json"), msgspec.json.encode(draft))

    def restart_clock(self) -> None:
        """Forget the pace on the way to the fork, where nothing is evaluated."""
        self._reached.clear()

    def _merge_s(self, is_settled: bool) -> float | None:
        """Return the pace without the first third of the merges, which may include compilation."""
        reached = self._reached
        if len(reached) < 3 or not (is_settled or reached[-1][1] - reached[0][1] > PACE_S):
            return None
        first, first_s = reached[len(reached) // 3]
        last, last_s = reached[-1]
        return (last_s - first_s) / (last - first)


def read_drafts(folder: str) -> list[ArmDraft]:
    return [msgspec.json.decode(path.read_bytes(), type=ArmDraft) for path in sorted(Path(folder).glob("*.json"))]
