"""Faults in progress, in real and virtual time: numeric ones, and those on links and steps."""

from __future__ import annotations

import math
from collections import deque
from collections.abc import Iterable
from typing import NamedTuple

from workbench.algorithms import rng
from workbench.algorithms.corruption import AFTER_CODEC, Corruption
from workbench.algorithms.rng import sub_seed
from workbench.faults.kinds import (
    BOTH,
    CONTRIBUTION,
    COUNT,
    COUNTED_KINDS,
    DELAY,
    FACTOR,
    FAULTS,
    HANG,
    KEPT,
    SHARE,
    SPEED,
    TO_LEARNER,
    TO_SYNCER,
    Fault,
    FaultParameter,
)
from workbench.protocol.details import Detail
from workbench.protocol.events import FaultActed

__all__ = ["TO_LEARNER", "TO_SYNCER", "ActiveFault", "ActiveFaults", "Corruptions", "batches_under", "seeded"]

# Values of the column ``round`` for faults on a learner's own state, which belong to no round.
WEIGHTS = -1
OPT_STATE = -2
GRADIENT = -3
RESULT = -4

OWN_PARTS = {"weights": WEIGHTS, "moments": OPT_STATE, "gradient": GRADIENT, "result": RESULT}


class StateCorruption(NamedTuple):
    """A fault on a learner's own state; ``part`` is one of `OWN_PARTS`, ``event`` the input for its machine."""

    part: int
    fragment: int
    poison: Corruption
    event: FaultActed


def _seed_of(fault: Fault, fresh_seed: int | None) -> int:
    return fault.seed if fresh_seed is None else sub_seed(fresh_seed, "fault", fault.seed)


class _ArmedCorruption:
    """A numeric fault after ``used`` of its effects, which have a seed each."""

    def __init__(self, acting: ActiveFault, used: int) -> None:
        self.number = acting.number
        self.fault = acting.fault
        self.used = used
        self.share = acting.fault.share if acting.has(SHARE) else 1.0

    def draw(self, fresh_seed: int | None) -> Corruption:
        seed = sub_seed(_seed_of(self.fault, fresh_seed), self.used) & 0x7FFFFFFFFFFFFFFF
        return Corruption(self.fault.kind, self.fault.factor, seed)


class Corruptions:
    """Numeric faults on the contributions and the weights of one learner process.

    A driver asks `on_capture` before it encodes a host copy and `before_step` before a step. It passes the returned
    event to the machine before it does anything else. It also empties ``used_up``, the numbers of faults without
    further effects.
    """

    def __init__(self) -> None:
        self._contributions: deque[_ArmedCorruption] = deque()
        self._weights: deque[tuple[int, Corruption]] = deque()
        self._own: deque[_ArmedCorruption] = deque()
        self.used_up: list[int] = []
        self.fresh_seed: int | None = None  # gives all faults other draws than those of their own seeds

    def add(self, acting: ActiveFault, used: int = 0) -> None:
        """Add a fault after ``used`` of its effects; contributions are for one fault after the other."""
        if used < acting.fault.count:
            faults = self._contributions if acting.fault.part == CONTRIBUTION else self._own
            faults.append(_ArmedCorruption(acting, used))

    def _goes_on(self, armed: _ArmedCorruption) -> bool:
        """Count an effect; return whether there are more."""
        armed.used += 1
        if armed.used == armed.fault.count:
            self.used_up.append(armed.number)
        return armed.used < armed.fault.count

    def on_capture(self, fragment: int, round_: int) -> tuple[Corruption, FaultActed] | None:
        if not self._contributions:
            return None
        armed = self._contributions[0]
        poison = armed.draw(self.fresh_seed)
        if armed.fault.persistent and armed.fault.kind not in AFTER_CODEC:
            self._weights.append((fragment, poison))
        if not self._goes_on(armed):
            self._contributions.popleft()
        return poison, _event(poison, fragment, round_)

    def before_step(self, fragments: int, n: int) -> list[StateCorruption]:
        """Return the faults on the learner's own state at its local step ``n``; their seeds choose the fragment."""
        corruptions = []
        while (on_weights := self.on_weights()) is not None:
            corruptions.append(StateCorruption(WEIGHTS, *on_weights))
        for _ in range(len(self._own)):  # another thread may add one meanwhile
            armed = self._own.popleft()
            poison = armed.draw(self.fresh_seed)
            part = OWN_PARTS[armed.fault.part]
            hits = rng.uniform(poison.seed, n) < armed.share
            if hits:
                fragment = poison.seed % fragments
                corruptions.append(StateCorruption(part, fragment, poison, _event(poison, fragment, part)))
            if not hits or self._goes_on(armed):
                self._own.append(armed)
        return corruptions

    def on_weights(self) -> tuple[int, Corruption, FaultActed] | None:
        """Return the next fault on the learner's own fragment, None if there is none."""
        if not self._weights:
            return None
        fragment, poison = self._weights.popleft()
        return fragment, poison, _event(poison, fragment, WEIGHTS)


def _event(poison: Corruption, fragment: int, round_: int) -> FaultActed:
    detail: Detail = {"round": round_, "factor": poison.factor, "seed": poison.seed}
    return FaultActed(poison.kind, fragment, detail)


_LOSS = 0
_JITTER = 1


class ActiveFault(NamedTuple):
    """A fault in progress; ``number`` is its number in the run."""

    number: int
    fault: Fault

    def has(self, parameter: FaultParameter) -> bool:
        """Return whether its kind has a parameter, and therefore its effect."""
        return parameter in FAULTS[self.fault.kind].parameters

    def loses(self, direction: int) -> bool:
        return direction in FAULTS[self.fault.kind].loses

    def cuts(self, direction: int) -> bool:
        """Return whether it loses all messages in a direction."""
        return self.loses(direction) and not (self.has(COUNT) or self.has(SHARE))


class ActiveFaults:
    """Faults in progress of all learners; the owner empties ``used_up``, those that have lost their last message."""

    def __init__(self) -> None:
        self._acting: dict[int, list[ActiveFault]] = {}
        self._left: dict[int, int] = {}
        self._seen: dict[tuple[int, int], int] = {}
        self.used_up: list[int] = []
        self.fresh_seed: int | None = None  # gives all faults other draws than those of their own seeds

    @property
    def any(self) -> bool:
        return bool(self._acting)

    @property
    def learners(self) -> list[int]:
        return sorted(self._acting)

    def of(self, learner: int) -> list[ActiveFault]:
        return list(self._acting.get(learner, ()))

    def begin(self, acting: ActiveFault) -> None:
        self.set(acting.fault.learner, [*self.of(acting.fault.learner), acting])

    def end(self, learner: int, number: int) -> ActiveFault | None:
        """End a fault's effect and return it; None if it did not act."""
        ended = next((a for a in self.of(learner) if a.number == number), None)
        if ended is not None:
            self.set(learner, [a for a in self.of(learner) if a.number != number])
        return ended

    def set(self, learner: int, acting: list[ActiveFault]) -> None:
        """Replace the faults of a learner; remaining counts are kept."""
        numbers = {a.number for a in acting}
        for a in self._acting.get(learner, ()):
            if a.number not in numbers:
                self._left.pop(a.number, None)
        if acting:
            self._acting[learner] = list(acting)
        else:
            self._acting.pop(learner, None)
        for a in acting:
            if a.fault.kind in COUNTED_KINDS:
                self._left.setdefault(a.number, a.fault.count)

    def slow_factor(self, learner: int) -> float:
        factor = 1.0
        for a in self._acting.get(learner, ()):
            if a.has(FACTOR):
                factor *= a.fault.factor
        return min(factor, FACTOR.high)  # the product of many would overflow

    def is_hung(self, learner: int) -> bool:
        """Return whether a fault blocks a learner's step."""
        return any(a.fault.kind == HANG for a in self._acting.get(learner, ()))

    def sequences(self, learner: int, batch: int, n: int) -> int:
        """Return how many of a batch's sequences local step ``n`` has.

        Since sequences are whole, the number alternates between two values whose mean matches the share.

        Examples
        --------
        >>> faults = ActiveFaults()
        >>> faults.begin(ActiveFault(1, Fault("shrink", 0, 2, share=0.9)))
        >>> [faults.sequences(2, 8, n) for n in range(1, 6)], faults.sequences(0, 8, 1)
        ([7, 7, 7, 7, 8], 8)
        """
        share = 1.0
        for a in self._acting.get(learner, ()):
            if a.has(KEPT):
                share *= a.fault.share
        wanted = round(batch * share, 9)
        return batch if share == 1.0 else max(1, int(n * wanted) - int((n - 1) * wanted))

    def is_cut(self, learner: int, direction: int | None = None) -> bool:
        """Return whether all messages in a direction are lost; without a direction, in either."""
        wanted = BOTH if direction is None else (direction,)
        return any(a.cuts(d) for a in self._acting.get(learner, ()) for d in wanted)

    def takes(self, learner: int, direction: int) -> bool:
        """Return whether the next message in a direction is lost; call this once for each."""
        acting = self._acting.get(learner)
        if not acting:
            return False
        nth = self._seen[learner, direction] = self._seen.get((learner, direction), 0) + 1
        if self.is_cut(learner, direction):
            return True
        for a in acting:
            if a.has(COUNT) and a.loses(direction) and self._left[a.number] > 0:
                self._left[a.number] -= 1
                if not self._left[a.number]:
                    self.used_up.append(a.number)
                return True
        drawn = (a for a in acting if a.has(SHARE) and a.loses(direction))
        return any(self._drawn(a, _LOSS, direction, nth) < a.fault.share for a in drawn)

    def added_ns(self, learner: int, direction: int) -> int:
        """Return the extra delay of the message that was last asked about [ns]."""
        nth = self._seen.get((learner, direction), 0)
        added = 0
        for a in self._acting.get(learner, ()):
            if a.has(DELAY):
                off = 2.0 * self._drawn(a, _JITTER, direction, nth) - 1.0
                added += max(0, a.fault.delay_ns + int(off * a.fault.jitter_ns))
        return added

    def bytes_per_s(self, learner: int) -> float:
        """Return the speed limit of fragments, 0 if there is none."""
        limits = [a.fault.bytes_per_s for a in self._acting.get(learner, ()) if a.has(SPEED)]
        return min(limits, default=0.0)

    def _drawn(self, acting: ActiveFault, what: int, direction: int, nth: int) -> float:
        return rng.uniform(_seed_of(acting.fault, self.fresh_seed), what, direction, nth)


def batches_under(faults: Iterable[Fault], learner: int, batch: int) -> set[int]:
    """Return the possible batch sizes of a learner under its planned faults, for one fault at a time.

    Examples
    --------
    >>> sorted(batches_under([Fault("shrink", 0, 2, share=0.9)], 2, 8))
    [7, 8]
    """
    shares = {fault.share for fault in faults if fault.learner == learner and KEPT in FAULTS[fault.kind].parameters}
    wanted = [round(batch * share, 9) for share in shares]
    return {max(1, size) for exact in wanted for size in (math.floor(exact), math.ceil(exact))}


def seeded(fault: Fault, number: int, run_seed: int) -> int:
    """Return the seed of a fault's draws: its own, or one derived from the run's and its number."""
    chosen = fault.seed if fault.seed >= 0 else sub_seed(run_seed, "fault", number)
    return chosen & 0x7FFFFFFFFFFFFFFF
