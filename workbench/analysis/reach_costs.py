"""The costs at which two groups of runs reach some losses, read so that the times of evaluations do not matter.

A run with more evaluations shows more dips of its loss, and less of the error of interpolation. Both would put it
ahead in every seed, so no interval over seeds could tell. Runs are therefore read at the same places, which are those
of the rarer evaluations, and the error that remains widens the interval.
"""

from collections.abc import Mapping, Sequence
from typing import Any, NamedTuple

import numpy as np

from workbench.analysis.interpolation import first_reaches, loss_at
from workbench.analysis.statistics import ConfidenceInterval, log_ratio, mean_difference
from workbench.utils.array_type import Array

BRACKET_SHARE_MAX = 0.4
"""Largest distance between the evaluations around a target loss, as a share of the tokens up to the later one."""


class TokenCurve(NamedTuple):
    """The validation loss of a run and its processed tokens, or another cost, both (evaluation,)."""

    loss: Array
    tokens: Array

    @classmethod
    def of(cls, columns: Mapping[str, Any], axis: str = "tokens_processed") -> TokenCurve:
        """Return the curve in the columns ``loss`` and ``axis``; it is empty without them."""
        loss, tokens = (np.asarray(columns.get(name, ()), float) for name in ("loss", axis))
        order = np.argsort(tokens, kind="stable")
        return cls(loss[order], tokens[order])


type SideCurves = Sequence[Sequence[Sequence[TokenCurve]]]
"""Curves by side, seed and run."""


class SideCosts(NamedTuple):
    """The costs at which one side first reached some losses, each (target, seed); NaN where it did not.

    cost: on the cubic through the places that both sides share
    by_chord: on straight lines between these places
    by_own: on the cubic through all of a run's own evaluations
    by_even, by_odd: on the cubic through every second of the shared places
    after, by: the places around ``cost`` between which nothing is known
    """

    cost: Array
    by_chord: Array
    by_own: Array
    by_even: Array
    by_odd: Array
    after: Array
    by: Array


class ReachCosts(NamedTuple):
    """The costs of two sides; if ``paired``, they have the same seeds in the same order."""

    first: SideCosts
    second: SideCosts
    paired: bool

    @property
    def is_coarse(self) -> Array:
        """Whether some seed reached a target between evaluations that lie too far apart, (target,)."""
        is_wide = [side.by - side.after > BRACKET_SHARE_MAX * side.by for side in (self.first, self.second)]
        return np.asarray(np.hstack(is_wide).any(axis=1))

    def is_reached_after(self, place: float) -> Array:
        """Return whether all seeds reached a target, and only after a place, (target,)."""
        costs = np.hstack([self.first.cost, self.first.by_own, self.second.cost, self.second.by_own])
        return np.asarray((costs > place).all(axis=1))

    def select(self, index: Any) -> ReachCosts:
        """Return some targets or seeds, by an index into (target, seed)."""
        return self._replace(
            first=SideCosts(*(column[index] for column in self.first)),
            second=SideCosts(*(column[index] for column in self.second)),
        )

    def reading_error(self) -> Array:
        """Return by how much the difference of the mean costs may be off in all seeds alike, (target,).

        Errors that vary between seeds are in the interval over seeds already.
        """
        sides = (self.first, self.second)
        # Chords err to the same side on both curves, so these two do not add up.
        of_shape = np.max([abs(np.mean(side.by_chord - side.cost, axis=1)) for side in sides], axis=0)
        difference = self.first.cost.mean(axis=1) - self.second.cost.mean(axis=1)

        def shift(mine: Array, theirs: Array) -> Array:
            return np.asarray(abs(mine.mean(axis=1) - theirs.mean(axis=1) - difference))

        of_cadence = shift(self.first.by_own, self.second.by_own)
        # The loss falls in steps as fragments take turns, and two intervals may meet these in different phases.
        of_phase = np.maximum(
            shift(self.first.by_even, self.second.by_even), shift(self.first.by_odd, self.second.by_odd)
        )
        return np.asarray(of_shape + np.maximum(of_cadence, of_phase))

    def savings(self, level: float) -> list[ConfidenceInterval]:
        """Return the second side's cost minus the first's for each target, with seed noise and reading error."""
        return [
            mean_difference(theirs, mine, paired=self.paired, level=level).widen(float(error))
            for mine, theirs, error in zip(self.first.cost, self.second.cost, self.reading_error(), strict=True)
        ]

    def ratio(self, level: float) -> ConfidenceInterval:
        """Return the geometric mean of the first side's costs over the second's, with seed noise and reading error."""
        with np.errstate(divide="ignore"):  # a bracket may begin at 0
            logs = self._replace(first=SideCosts(*np.log(self.first)), second=SideCosts(*np.log(self.second)))
        mine = np.exp(logs.first.cost.mean(axis=0))
        theirs = np.exp(logs.second.cost.mean(axis=0))
        ratio = log_ratio(mine, theirs, paired=self.paired, level=level)
        factor = float(np.exp(logs.reading_error().mean()))
        return ratio._replace(low=ratio.low / factor, high=ratio.high * factor)


def read_costs(curves: SideCurves, targets: Sequence[float], *, paired: bool) -> ReachCosts:
    """Return the costs at which two sides first reached some losses. The runs of one seed are averaged."""
    sides = []
    for own_side, aligned_side in zip(curves, align_curves(curves, paired=paired), strict=True):
        seeds = [
            np.mean([_read_run(own, aligned, targets) for own, aligned in zip(*runs, strict=True)], axis=0)
            for runs in zip(own_side, aligned_side, strict=True)
        ]
        sides.append(SideCosts(*np.transpose(seeds)))
    return ReachCosts(first=sides[0], second=sides[1], paired=paired)


def _read_run(own: TokenCurve, aligned: TokenCurve, targets: Sequence[float]) -> Array:
    """Return the fields of `SideCosts` for one run, (target, field)."""
    halves = [_resample(aligned, aligned.tokens[start::2]) for start in (0, 1)]
    readings = (
        first_reaches(aligned.loss, aligned.tokens, targets),
        first_reaches(aligned.loss, aligned.tokens, targets, on_chord=True),
        first_reaches(own.loss, own.tokens, targets),
        *(first_reaches(half.loss, half.tokens, targets) for half in halves),
    )
    rows = []
    for cost, by_chord, by_own, by_even, by_odd in zip(*readings, strict=True):
        by_halves = np.array([by_even, by_odd])
        by_halves[np.isnan(by_halves)] = aligned.tokens[-1]  # it lacks the only dip that is so low
        widest = max(by_own, cost, key=lambda reach: reach.by - reach.after)
        rows.append([cost, by_chord, by_own, *by_halves, widest.after, widest.by])
    return np.array(rows)


def align_curves(curves: SideCurves, *, paired: bool) -> SideCurves:
    """Return the curves as if the runs of each pair, or else all runs, had been evaluated at the same places."""
    if paired:
        places = [_find_rarest_places([*mine, *theirs]) for mine, theirs in zip(*curves, strict=True)]
    else:
        runs = [run for side in curves for seed in side for run in seed]
        places = [_find_rarest_places(runs)] * max(map(len, curves))
    return [[[_resample(run, places[seed]) for run in runs] for seed, runs in enumerate(side)] for side in curves]


def _find_rarest_places(runs: Sequence[TokenCurve]) -> Array:
    """Return places such that every run which lasts that long has an evaluation from one to the next."""
    places = [max(run.tokens[0] for run in runs)]
    while ongoing := [run.tokens for run in runs if run.tokens[-1] > places[-1]]:
        places.append(max(tokens[tokens.searchsorted(places[-1], "right")] for tokens in ongoing))
    return np.array(places)


def _resample(run: TokenCurve, places: Array) -> TokenCurve:
    """Return a run's curve at some places, and at its own ends."""
    tokens = np.union1d(places[places < run.tokens[-1]], run.tokens[[0, -1]])
    return TokenCurve(loss_at(tokens, run.tokens, run.loss), tokens)
