"""The Poisson processes of ``--chaos``, one for each learner. Every draw is a function of a seed and a counter."""

from collections.abc import Callable, Collection, Iterator
from copy import replace
from itertools import dropwhile, takewhile
from typing import NamedTuple

from workbench.algorithms import rng
from workbench.faults.kinds import Fault, sort_by_time
from workbench.protocol.settings import SECOND

# Keys that keep the two streams of random numbers of a draw apart.
_TIME_STREAM = 0
_KIND_STREAM = 1


class Arrival(NamedTuple):
    """The ``draw``-th fault of a learner, from 1. Arrivals sort by time."""

    at_s: float
    learner: int
    draw: int

    @property
    def at_ns(self) -> int:
        return int(self.at_s * SECOND)


class PoissonFaults(NamedTuple):
    """Random faults without an end.

    Attributes
    ----------
    mtbi_s
        The mean time between two faults of a learner.
    seed
        The seed of the draws.
    choices
        By learner, one fault at time 0 for each kind that can be drawn.
    """

    mtbi_s: float
    seed: int
    choices: tuple[tuple[Fault, ...], ...]

    def draw_until(self, end_s: float) -> tuple[Fault, ...]:
        """Return the faults before a time, in the order of time."""
        faults: list[Fault] = []
        for learner in range(len(self.choices)):
            arrivals = takewhile(lambda arrival: arrival.at_s < end_s, self._draw_arrivals(learner))
            faults += map(self.build_fault, arrivals)
        return sort_by_time(faults)

    def continue_after(self, planned: Collection[Fault]) -> LaterFaults:
        """Return the faults that follow those which a plan has already."""
        planned_ns = {fault.at_ns for fault in planned}
        upcoming = self._pass_over(lambda arrival: arrival.at_ns in planned_ns)
        if all(arrival.draw == 1 for arrival in upcoming):  # the plan's may have been drawn with another seed
            last_ns = max(planned_ns, default=-1)
            upcoming = self._pass_over(lambda arrival: arrival.at_ns <= last_ns)
        return LaterFaults(source=self, upcoming=upcoming, planned=len(planned) + 1)

    def draw_next(self, last: Arrival) -> Arrival:
        """Return a learner's arrival after its ``last`` one."""
        draw = last.draw + 1
        interval_s = rng.exponential(self.mtbi_s, self.seed, last.learner, draw, _TIME_STREAM)
        return Arrival(at_s=last.at_s + interval_s, learner=last.learner, draw=draw)

    def build_fault(self, arrival: Arrival) -> Fault:
        choices = self.choices[arrival.learner]
        kind_draw = rng.uniform(self.seed, arrival.learner, arrival.draw, _KIND_STREAM)
        return replace(choices[int(kind_draw * len(choices))], at_ns=arrival.at_ns)

    def _pass_over(self, is_past: Callable[[Arrival], bool]) -> tuple[Arrival, ...]:
        """Return each learner's first arrival that is not past."""
        return tuple(next(dropwhile(is_past, self._draw_arrivals(learner))) for learner in range(len(self.choices)))

    def _draw_arrivals(self, learner: int) -> Iterator[Arrival]:
        arrival = Arrival(at_s=0.0, learner=learner, draw=0)
        while True:
            arrival = self.draw_next(arrival)
            yield arrival


class LaterFaults(NamedTuple):
    """The random faults beyond a plan, which are drawn one by one while the run goes on.

    Attributes
    ----------
    source
        The processes that draw them.
    upcoming
        By learner, its next arrival.
    planned
        The number of the first of them, counted on from those of the plan.
    """

    source: PoissonFaults
    upcoming: tuple[Arrival, ...]
    planned: int

    def pop(self) -> tuple[Fault, LaterFaults]:
        """Return the first fault, and the rest."""
        first = min(self.upcoming)
        upcoming = list(self.upcoming)
        upcoming[first.learner] = self.source.draw_next(first)
        fault = replace(self.source.build_fault(first), planned=self.planned)
        return fault, self._replace(upcoming=tuple(upcoming), planned=self.planned + 1)
