"""Steps, tokens and time that each logged line of a replica stands for.

Trainers log every n-th step and write running totals, so a line's values are not those of one step. All arrays are
(line,), in the replica's order; ``first`` marks the first line of each of its incarnations.
"""

from typing import NamedTuple

import numpy as np

from workbench.utils.array_type import Array

TOTAL = "total"
PER_STEP = "per_step"
PER_LINE = "per_line"
TOKEN_KINDS = (TOTAL, PER_STEP, PER_LINE)
"""Meanings of a number of tokens: so far, of one step, or since the line before."""
REGULAR = 0.75
"""Share of the lines that must agree for a pattern to hold."""
RISES_MIN = 20
"""Rises in a row that show a running total, whatever it started from."""
TOLERANCE = 0.1
"""Relative difference up to which durations agree with time stamps."""


class LineDeltas(NamedTuple):
    """Values of each line, and what was assumed for them."""

    values: Array
    notes: tuple[str, ...] = ()


def logging_interval(step: Array, incarnation: Array, has_loss: Array) -> tuple[int, bool]:
    """Return the usual number of steps between two lines, and whether the log keeps to it."""
    for lines in (has_loss, slice(None)):  # lines of syncs may lie between the regular ones
        gaps = np.diff(step[lines])[np.diff(incarnation[lines]) == 0]
        if len(gaps):
            interval = int(np.quantile(gaps, 0.5, method="higher"))
            return interval, bool((gaps == interval).mean() >= REGULAR)
    return 1, True


def steps_per_line(step: Array, first: Array, interval: int, *, may_catch_up: bool) -> LineDeltas:
    """Return the steps that a replica made up to each line since the one before.

    Parameters
    ----------
    step, first
        The number of each line's step, and whether it begins an incarnation.
    interval
        The usual number of steps between two lines.
    may_catch_up
        Whether a jump in the numbers means that the replica took a peer's state, and did not make those steps.
    """
    counts = np.diff(step, prepend=step[:1])
    if (counts[~first] == 1).all() and not first.all():
        return LineDeltas(np.ones_like(counts))
    notes = []
    if interval > 1:
        notes.append(f"a line stands for about {interval:,} steps: steps are counted by their numbers")
    for line in np.flatnonzero(first).tolist():
        counts[line] = _steps_before_first_line(int(step[line]), interval, int(step[-1]))
    jumps = counts > interval
    if jumps.any() and may_catch_up:
        counts[jumps] = interval
        notes.append(
            "step numbers jump ahead: the replica is taken to have caught up from a peer, not made those steps"
        )
    elif jumps.any():
        notes.append("some step numbers have no line: they are counted as made")
    return LineDeltas(counts, tuple(notes))


def _steps_before_first_line(step: int, interval: int, last_step: int) -> int:
    """Return the steps of an incarnation up to its first line; checkpoints are assumed at multiples of the interval.

    >>> [_steps_before_first_line(step, 50, 2000) for step in (0, 1, 49, 50, 1001, 1050)]
    [1, 1, 50, 50, 1, 50]
    """
    if step == 0:
        return 1
    counts_from_0 = (step + 1) % interval == 0 and (interval > 2 or last_step % interval != 0)
    if counts_from_0:
        return interval
    return step % interval or interval


def tokens_per_line(tokens: Array, step: Array, counts: Array, incarnation: Array, kind: str) -> LineDeltas:
    """Return the tokens of the steps that each line stands for.

    Parameters
    ----------
    tokens
        The logged values; 0 where a line has none.
    step, counts, incarnation
        The number of each line's step, how many steps the line stands for, and its incarnation.
    kind
        The meaning of ``tokens``, one of `TOKEN_KINDS`.
    """
    known = np.flatnonzero(tokens)
    if not len(known) or kind == PER_LINE:
        return LineDeltas(tokens)
    values = tokens[known]
    steps = step[known]
    rates = _rates(values, steps, incarnation[known])
    rises = rates > 0
    if kind == TOTAL:
        note = "tokens are a running total of each replica: differences are taken (tokens_are in a map changes that)"
        increments = np.diff(np.cumsum(counts)[known], prepend=0)
        of_incarnation = np.cumsum(counts) - (np.cumsum(counts) - counts)[np.searchsorted(incarnation, incarnation)]
        from_zero = values / np.minimum(increments, of_incarnation[known])
        usual = values / np.maximum(1, steps)
        if rises.any():
            usual = _next_known(rates, rises)
        # after a resume the total includes the checkpoint's tokens, unless the counter began anew
        began_anew = (steps <= of_incarnation[known]) | (from_zero < 1.5 * usual)
        rates = np.where(rises, rates, np.where(began_anew, from_zero, usual))
    elif (counts == 1).all():
        return LineDeltas(tokens)
    else:
        note = "tokens are those of one step, and steps without a line had as many (tokens_are in a map changes that)"
        rates = values
    per_step = np.zeros(len(tokens))
    per_step[known] = rates
    totals = np.rint(np.cumsum(_next_known(per_step, tokens > 0) * counts))
    return LineDeltas(np.diff(totals, prepend=0), (note,))


def _rates(totals: Array, steps: Array, incarnation: Array) -> Array:
    """Return the rise for each step since the line before; NaN at the first line of an incarnation."""
    rates = np.diff(totals, prepend=0) / np.maximum(1, np.diff(steps, prepend=0))
    return np.where(np.diff(incarnation, prepend=-1) == 0, rates, np.nan)


def token_kind(tokens: Array, step: Array, incarnation: Array) -> str:
    """Return `TOTAL` if tokens keep rising by about their own size over the steps; a growing batch rises far slower."""
    known = tokens > 0
    values = tokens[known]
    steps = step[known]
    rates = _rates(values, steps, incarnation[known])
    rises = rates > 0
    if not rises.any() or rises.sum() < (1 - TOLERANCE) * np.isfinite(rates).sum():
        return PER_STEP
    over_steps = np.median(values[rises] / (np.median(rates[rises]) * np.maximum(1, steps[rises])))
    counts_from_step_0 = over_steps <= 2 and (over_steps > 0.5 or rises.sum() >= RISES_MIN)
    counts_from_first_line = values[0] < 1.5 * np.median(np.diff(values, prepend=0)[rises])
    if counts_from_step_0 or counts_from_first_line:
        return TOTAL
    return PER_STEP


def _next_known(values: Array, known: Array) -> Array:
    """Fill each unknown value with the next known one, and those at the end with the last."""
    places = np.flatnonzero(known)
    return np.asarray(values[places[np.minimum(np.searchsorted(places, np.arange(len(values))), len(places) - 1)]])


def durations_per_line(duration_ns: Array, time_ns: Array, counts: Array, first: Array) -> LineDeltas:
    """Return the time of the steps of each line [ns]; -1 where the log has none, or its time stamps disagree.

    Parameters
    ----------
    duration_ns, time_ns
        The logged durations, -1 where a line has none; and the time stamps.
    counts, first
        How many steps each line stands for, and whether it begins an incarnation.
    """
    elapsed_ns = np.diff(time_ns, prepend=time_ns[:1])
    known = duration_ns >= 0
    checked = known & ~first
    if not checked.any():
        return LineDeltas(np.where(counts == 1, duration_ns, -1))
    unknown = np.full(len(counts), -1)
    # stamps may be whole seconds
    if duration_ns[checked].sum(dtype=float) > 1.5 * elapsed_ns[~first].sum() + 2e9:
        return LineDeltas(unknown, ("durations add up to more than the time stamps allow, so they are left out",))
    if (counts == 1).all():
        return LineDeltas(duration_ns)

    def agree(candidate_ns: Array) -> bool:
        return bool(abs(np.median(candidate_ns[checked] / np.maximum(1, elapsed_ns[checked])) - 1) <= TOLERANCE)

    scaled_ns = _next_known(duration_ns, known) * counts.astype(float)
    if (counts == 1).mean() >= REGULAR or agree(scaled_ns):
        note = "durations are those of one step, and steps without a line took as long"
        return LineDeltas(np.where(first, scaled_ns, np.minimum(scaled_ns, elapsed_ns)), (note,))
    if agree(duration_ns):
        return LineDeltas(duration_ns, ("durations are those since the line before, as the time stamps show",))
    return LineDeltas(unknown, ("durations of the logged steps do not explain the time between lines: left out",))
