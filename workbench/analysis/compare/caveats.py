"""Caveats of a verdict: whatever differs between its two sides besides the setting, or was left out."""

from __future__ import annotations

import math
from collections.abc import Collection, Iterator, Mapping
from typing import Any

import numpy as np
import xarray as xr

from workbench.analysis.compare.injected_faults import (
    ADDED,
    WITHOUT,
)
from workbench.analysis.compare.settings import SCRIPT_FILES, SEEDS, WITHIN
from workbench.analysis.metrics.exclusions import make_guard_caveat
from workbench.analysis.run_sets.curves import COSTS, CURVES
from workbench.analysis.run_sets.grid import DERIVED, INCIDENTAL, SWEPT
from workbench.analysis.run_sets.labels import renamed_settings
from workbench.analysis.run_sets.logged import LOGGED_AS, SUFFIXES, judged_as
from workbench.analysis.run_sets.records import FAILURES, MISSING
from workbench.analysis.run_sets.sweep_files import CHAOS, FINISHED
from workbench.analysis.statistics import ConfidenceInterval
from workbench.config.aliases import documented_key, documented_keys
from workbench.config.keys import METHOD, SETTINGS
from workbench.config.learning_rates import LEARNING_RATES, UNKNOWN_OUTER
from workbench.config.methods import METHODS
from workbench.config.placeholders import BATCH_SCALE
from workbench.utils.caveat import CODES, Caveat
from workbench.utils.formatting import plus_minus

Sides = Mapping[Any, xr.Dataset]
"""Runs of each of the two values, with a dimension ``seed`` and some of the texts of `open_runs`."""
AT_EQUAL_PLACES = (*CURVES.values(), *COSTS.values())
"""Variables that compare runs at the same tokens, time or loss, whatever their lengths."""
OF_LOSS = ("val_loss", *AT_EQUAL_PLACES)


def failed_seeds(side: xr.Dataset, variable: str) -> int:
    """Return the number of seeds with a failed run; without a variable ``outcome``, with a NaN or infinite one.

    A run that never reached a loss has failed at what it needed to reach it.
    """
    return _seeds_with(_failed(side, variable))


def _failed(side: xr.Dataset, variable: str) -> Any:
    if "outcome" not in side:
        return ~np.isfinite(side[variable])
    failed = side["outcome"].isin(FAILURES)
    if variable in COSTS.values():
        return failed | (side[variable].isnull() & side["val_loss"].notnull())
    return failed


def _seeds_with(mask: xr.DataArray) -> int:
    return int(mask.any([dim for dim in mask.dims if dim != "seed"]).sum())


def in_order(*caveats: Caveat) -> tuple[Caveat, ...]:
    return tuple(sorted(caveats, key=lambda caveat: CODES.index(caveat.code)))


def caveats_of(sweep: xr.Dataset, variable: str, key: str, values: Mapping[str, Any]) -> tuple[Caveat, ...]:
    """Return the caveats of how a sweep varies the setting ``key``, for two of its ``values`` by name."""
    if stored_keys := renamed_settings(sweep):
        sweep, key = sweep.rename(stored_keys), stored_keys.get(key, key)
    sides = {name: sweep.sel({key: value}) for name, value in values.items()}
    caveats = [*no_effect(sides, variable, key), *_confounded(sides, key)]
    if variable in OF_LOSS and key in LEARNING_RATES:
        caveats += _best_at_edge(sweep, key, "")
    elif judged_as(sweep, variable) in OF_LOSS and key not in (*LEARNING_RATES, WITHOUT, ADDED, "clock"):
        # Nobody tunes for one fault.
        chosen = [rate for rate in LEARNING_RATES if _chosen_per_side(sweep, rate, key)]
        caveats += tuning_caveats(sides, chosen)
    return in_order(*caveats)


def caveats_between(sides: Sides, variable: str) -> Iterator[Caveat]:
    """Yield the caveats that the runs of two sides show, whichever settings differ."""
    yield from _left_out(sides, variable)
    yield from _part_failures(sides)
    yield from _exclusions(sides)
    yield from _emulated(sides)
    table = next(iter(sides.values()))
    if variable not in ("tokens", *AT_EQUAL_PLACES) and not variable.endswith(tuple(SUFFIXES.values())):
        for caveat in _unequal_tokens(sides):
            yield caveat
            if LOGGED_AS in table[variable].attrs and judged_as(table, variable) not in OF_LOSS:
                text = f"{variable} is a mean over each whole run; {variable}_by_tokens compares them at one point"
                yield Caveat("uncut", text)
    if judged_as(table, variable) in OF_LOSS:
        yield from _other_inputs(sides, variable)
        yield from _too_short(sides)


def seed_noise(variable: str, difference: ConfidenceInterval, seeds: int) -> Iterator[Caveat]:
    """Yield a caveat if other seeds could well turn a difference around; ``seeds`` are those of the smaller side."""
    if not math.isfinite(difference.middle) or difference.middle == 0:
        return
    if seeds < 2:
        text = "the difference may be within seed noise, which one seed cannot show; a sweep over seeds measures it"
        yield Caveat("within_seed_noise", text)
    elif difference.low <= 0 <= difference.high:
        half = (difference.high - difference.low) / 2
        size = f"{plus_minus(abs(difference.middle), half)} in {variable}, {seeds} seeds"
        yield Caveat("within_seed_noise", f"the difference is within seed noise ({size})")


def _texts(side: xr.Dataset, name: str) -> set[str]:
    """Return the distinct values of a variable of text, without the empty one."""
    return (
        {text for text in side[name].values.ravel().tolist() if isinstance(text, str) and text}
        if name in side
        else set()
    )


def _left_out(sides: Sides, variable: str) -> Iterator[Caveat]:
    for value, side in sides.items():
        seeds, failed = side.sizes["seed"], _failed(side, variable)
        if failed.any():
            outcomes = sorted(_texts(side, "outcome") & set(FAILURES))
            if variable in COSTS.values() and (failed & side["val_loss"].notnull()).any():
                outcomes.append("did not reach the loss")
            how = ", ".join(outcomes) or f"no finite {variable}"
            yield Caveat("failed_seeds", f"{value} failed in {_seeds_with(failed)} of {seeds} seeds ({how})")
        if missing := _seeds_with(side[variable].isnull() & ~failed):
            yield Caveat("missing_seeds", f"{value} has no {variable} for {missing} of {seeds} seeds")
        if unfinished := sorted(_texts(side, "outcome") - {FINISHED, MISSING, *FAILURES}):
            count, how = _seeds_with(side["outcome"].isin(unfinished)), ", ".join(unfinished).replace("_", " ")
            yield Caveat("unfinished", f"{value} has not reached its end in {count} of {seeds} seeds ({how})")


def _part_failures(sides: Sides) -> Iterator[Caveat]:
    """Yield a caveat for each side that finished although its merge rule, or another part, failed at times."""
    for value, side in sides.items():
        if not (texts := _texts(side, "part_failures")):
            continue
        if seeds := _seeds_with(side["part_failures"].isin(sorted(texts)) & ~side["outcome"].isin(FAILURES)):
            yield Caveat(
                "part_failed",
                f"a merge rule or another part of {value} failed in {seeds} of {side.sizes['seed']} seeds, which can "
                "skip rounds or contributions; workbench inspect shows the error",
            )


def _exclusions(sides: Sides) -> Iterator[Caveat]:
    """Yield a caveat for each side in which a guard kept a learner out of merges; a failed run has its own."""
    for value, side in sides.items():
        if not (texts := _texts(side, "exclusions")):
            continue
        if seeds := _seeds_with(side["exclusions"].isin(sorted(texts)) & ~side["outcome"].isin(FAILURES)):
            lines = [line for text in texts for line in text.splitlines()]
            yield make_guard_caveat(f"{seeds} of {side.sizes['seed']} seeds of {value}", lines)


def _too_short(sides: Sides) -> Iterator[Caveat]:
    reasons = {value: min(texts) for value, side in sides.items() if (texts := _texts(side, "too_short"))}
    if not reasons:
        return
    why = "; ".join(f"{value}: {reason}" for value, reason in reasons.items())
    if len(reasons) == len(sides):
        why = next(iter(reasons.values()))
    yield Caveat("too_short", f"too short ({why}); the order may change in longer runs")


def no_effect(sides: Sides, variable: str, key: str) -> Iterator[Caveat]:
    """Yield a caveat if the setting ``key`` is switched off by another, or if it changed no result."""
    first, second = sides.values()
    texts = _texts(first, "no_effect") | _texts(second, "no_effect")
    spellings = (f"{documented_key(key)} ", f"{key} ")  # saved results of earlier releases have the stored key
    notes = sorted({note for text in texts for note in text.splitlines() if note.startswith(spellings)})
    if notes:
        yield Caveat("no_effect", "; ".join(notes))
    elif np.array_equal(first[variable].values, second[variable].values):
        yield Caveat(
            "no_effect",
            f"{documented_key(key)} had no effect: {variable} is the same in both configurations for every seed",
        )


def _confounded(sides: Sides, key: str) -> Iterator[Caveat]:
    """Yield a caveat if further settings differ between the sides, which `open_runs` holds as coordinates.

    Those that follow from a swept value, a method, a budget or tuning belong to a side.
    """
    first, second = sides.values()
    if key in first.attrs.get(SWEPT, "").split():
        return
    expected = {key, *SEEDS, *DERIVED, *LEARNING_RATES}
    if key == "clock":  # a what-if with other faults is always virtual, and a verdict names its sides by the faults
        expected.add(WITHOUT if WITHOUT in first.coords else ADDED)
    if key == METHOD:
        expected |= {name for method in sides if method in METHODS for name in METHODS[method].values}
        if "data_parallel" in sides:  # its one process has the batches of all learners
            expected |= {"data.streams", "inner.batch", BATCH_SCALE}
    has_pair = (first.get("outcome", "") != MISSING) & (second.get("outcome", "") != MISSING)
    differing = [
        name
        for name in map(str, first.coords)
        if _is_setting(name) and name not in expected and ((first[name] != second[name]) & has_pair).any()
    ]
    if differing:
        text = (
            f"the configurations also differ in {documented_keys(differing)}, so {documented_key(key)} may not be "
            "the cause"
        )
        yield Caveat("confounded", text)


def _is_setting(name: str) -> bool:
    is_of_run = name in SETTINGS or name in (CHAOS, WITHOUT, SCRIPT_FILES, "clock") or name.startswith("faults.")
    return is_of_run and not name.startswith(INCIDENTAL)


def _emulated(sides: Sides) -> Iterator[Caveat]:
    for value, side in sides.items():
        if labels := sorted({label for text in _texts(side, "emulated") for label in text.splitlines()}):
            yield Caveat("emulated", f"{value} is emulated: {'; '.join(labels)}")


def _where_known(sides: Sides, name: str, variable: str) -> list[Any]:
    """Return for each side the entries of ``name`` of the runs that have ``variable``; of pairs, if there are any."""
    if not all(name in side for side in sides.values()):
        return [(), ()]
    known = [np.isfinite(side[variable].values) for side in sides.values()]
    if known[0].shape == known[1].shape and (known[0] & known[1]).any():
        known = [known[0] & known[1]] * 2
    return [
        side[name].broadcast_like(side[variable]).values[mask] for side, mask in zip(sides.values(), known, strict=True)
    ]


def _unequal_tokens(sides: Sides) -> Iterator[Caveat]:
    first, second = _where_known(sides, "tokens", "tokens")
    if not (len(first) and len(second)):
        return
    tokens = [first.mean(), second.mean()]
    if min(tokens) < (1 - WITHIN) * max(tokens):
        counts = " against ".join(f"{count:,.0f} for {value}" for value, count in zip(sides, tokens, strict=True))
        advice = "until.tokens in place of rounds makes them equal"
        if all(side.attrs.get("budget") == "time" for side in sides.values()):
            advice = "the runs are compared at equal time"
        elif all("ended_by" in side["tokens"].attrs for side in sides.values()):
            advice = "each run ends within about a step of its until.tokens"
        yield Caveat("unequal_tokens", f"tokens differ, {counts}; {advice}")


def _other_inputs(sides: Sides, variable: str) -> Iterator[Caveat]:
    first, second = map(set, _where_known(sides, "validation_set", variable))
    inputs = [_texts(side, "incomparable") for side in sides.values()]
    # Where both sides differ from the other runs in the same way, they still compare with each other.
    named = [f"{value}: {text}" for value, own in zip(sides, inputs, strict=True) for text in sorted(own)]
    differences = "; ".join(named) if inputs[0] != inputs[1] else ""
    if first and second and first != second:
        which = f" ({differences})" if differences else ""
        yield Caveat("validation_sets", f"the two configurations were evaluated on different validation sets{which}")
    elif differences:
        yield Caveat("incomparable", f"the two configurations have different data ({differences})")


def _chosen_per_side(sweep: xr.Dataset, rate: str, key: str) -> bool:
    """Return whether a swept learning rate was chosen for each side, as by ``sweep.sel(outer_rate=best)``."""
    return rate in sweep.coords and key in sweep[rate].dims and "grid_edges" in sweep[rate].attrs


def tuning_caveats(sides: Sides, chosen: Collection[str] = ()) -> Iterator[Caveat]:
    """Yield what is amiss with the learning rates; those in ``chosen`` were picked for each side from a grid."""
    rates = {rate for side in sides.values() for text in _texts(side, "untuned") for rate in text.split()}
    texts = []
    if untuned := documented_keys(sorted(rates - {*chosen, UNKNOWN_OUTER})):
        texts.append(f"not tuned for each configuration: {untuned}; a sweep with tune=True (--tune) does that")
    if UNKNOWN_OUTER in rates:
        texts.append(
            "an outer optimiser was not tuned, because it has no float option named learning_rate, lr or rate, "
            "nor a schedule with one named peak"
        )
    if texts:
        yield Caveat("untuned", "; ".join(texts))
    for value, side in sides.items():
        for tuned in sorted({tuned for text in _texts(side, "at_edge") for tuned in text.split()}):
            yield Caveat("grid_edge", f"the best {documented_key(tuned)} of {value} is at the edge of its grid")
        for rate in LEARNING_RATES:
            if rate in side.dims or rate in chosen:
                yield from _best_at_edge(side, rate, f" of {value}")


def _best_at_edge(runs: xr.Dataset, rate: str, whose: str) -> Iterator[Caveat]:
    """Yield a caveat if the best or chosen value of a swept learning rate is the lowest or highest of its grid."""
    best = runs[rate].values.ravel()
    if best.dtype.kind in "US":  # a rate that changed during a run is a history in words, which has no order
        return
    if rate in runs.dims:
        losses = runs["val_loss"].mean([dim for dim in runs["val_loss"].dims if dim != rate], skipna=False)
        edges = runs[rate].attrs.get("grid_edges", [min(best), max(best)])
        best = best[losses.values == losses.fillna(np.inf).values.min()]
    else:
        edges = runs[rate].attrs.get("grid_edges", [])
    if len(set(edges)) > 1 and (at_edge := [value for value in best.tolist() if value in edges]):
        yield Caveat(
            "grid_edge",
            f"the best {documented_key(rate)}{whose}, {at_edge[0]}, is at the edge of its grid; widen the grid",
        )
