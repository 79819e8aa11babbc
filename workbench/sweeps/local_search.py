"""Local search for the hyperparameters of a side, on a grid without edges.

For three keys it starts with 7 points, where the full grid has 27, and each move adds at most 5.

It moves to the best neighbour as long as that lowers the loss by 0.1 %, up to 8 times. A neighbour has one value halved
or doubled, or the outer learning rate changed by a factor of 1.41. A change of the outer momentum also moves the outer
learning rate in the opposite direction, because good values lie along that ridge.
"""

import math
from collections.abc import Iterator, Mapping, Sequence
from copy import replace
from dataclasses import dataclass
from statistics import fmean

from workbench.config.learning_rates import OUTER_LEARNING_RATES
from workbench.sweeps.search_space import Trial, TuningResult, clipped, trial_at
from workbench.sweeps.training import SweepCell

OUTER_MOMENTUM = "outer_momentum"

# Ratios of neighbouring values; the loss is more sensitive to the outer learning rate than to the others.
FACTOR = 2.0
OUTER_FACTOR = math.sqrt(2.0)

GAIN_MIN = 0.001
"""Share of the loss that a move must gain. Without it a search would never end where a key no longer matters."""

type Point = Mapping[str, int]
"""Moves from the start of the search, by key."""


@dataclass
class LocalSearch:
    """Search of one side, of which ``cell`` is any run, around the point ``centre``; ``start`` has values by key."""

    cell: SweepCell
    start: dict[str, float]
    centre: Point
    seeds: Sequence[int]
    after: tuple[int, ...] | None = None  # the side whose best values it waits for
    momenta: frozenset[str] = frozenset()  # the keys whose distance to 1 is scaled

    def trials(self) -> Iterator[Trial]:
        """Yield the centre and then its neighbours, each with its runs."""
        return (trial_at(self.cell, self._values(point), self.seeds) for point in self._points())

    def best(self, losses: Mapping[SweepCell, float]) -> TuningResult:
        """Return the centre, or its best neighbour if that gains `GAIN_MIN`; ``at_edge`` has the keys that moved.

        A point with a failed seed is ruled out. If all are, the search moves toward smaller values.
        """
        means = [(fmean(losses[cell] for cell in cells), values) for values, cells in self.trials()]
        centre_loss, centre = means[0]
        finite = [(loss, values) for loss, values in means if math.isfinite(loss)]
        loss, values = min(finite, key=lambda mean: mean[0]) if finite else means[min(1, len(means) - 1)]
        if math.isfinite(centre_loss) and loss >= centre_loss - GAIN_MIN * abs(centre_loss):
            return TuningResult(centre)
        return TuningResult(values, tuple(key for key in values if values[key] != centre[key]))

    def widened(self, values: dict[str, float]) -> LocalSearch:
        """Return the search around the neighbour with these values."""
        return replace(self, centre=next(point for point in self._points() if self._values(point) == values))

    def start_at(self, values: Mapping[str, float]) -> LocalSearch:
        """Return the search from these values; a key that they lack keeps its start."""
        return replace(self, start={key: values.get(key, start) for key, start in self.start.items()})

    def _points(self) -> Iterator[Point]:
        yield self.centre
        present = self._values(self.centre)
        for key in self.start:
            for move in (-1, 1):
                point = {**self.centre, key: self.centre[key] + move}
                if key == OUTER_MOMENTUM:  # good values lie along a ridge: more momentum, a lower learning rate
                    point |= {rate: point[rate] - move for rate in OUTER_LEARNING_RATES if rate in point}
                if self._values(point)[key] != present[key]:  # else the range of the setting ends here
                    yield point

    def _values(self, point: Point) -> dict[str, float]:
        return {key: _moved(key, value, point[key], key in self.momenta) for key, value in self.start.items()}


def _moved(key: str, start: float, moves: int, is_momentum: bool = False) -> float:
    """Return the value some moves from the start; for a momentum, its distance to 1 is scaled.

    >>> _moved("inner.learning_rate", 0.02, -1), _moved("outer_learning_rate", 0.5, 1)
    (0.01, 0.707)
    >>> _moved("outer_momentum", 0.5, 1, True)
    0.75
    """
    if not moves:
        return start
    if is_momentum:
        return clipped(key, 1 - (1 - start) / FACTOR**moves)
    factor = OUTER_FACTOR if key in OUTER_LEARNING_RATES else FACTOR
    return clipped(key, float(f"{start * factor**moves:.3g}"))
