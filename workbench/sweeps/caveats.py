"""Caveats of a verdict: whatever differs between its two sides besides the setting, or was left out."""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from typing import Any, NamedTuple

import numpy as np
import xarray as xr

from workbench.analysis.compare.settings import WITHIN
from workbench.config.aliases import documented_key
from workbench.sweeps.training import FINISHED
from workbench.sweeps.tuning import LEARNING_RATES

Sides = Mapping[Any, xr.Dataset]
"""Runs of each of the two values."""


class Caveat(NamedTuple):
    """A limit of a verdict; `docs/analyse/sweeps.md` lists the codes."""

    code: str
    text: str


def failed_seeds(side: xr.Dataset, variable: str) -> int:
    """Return the number of seeds with a failed run; without a variable ``outcome``, with a NaN or infinite one."""
    return _seeds_with(_failed(side, variable))


def _failed(side: xr.Dataset, variable: str) -> Any:
    return ~side["outcome"].isin(["", FINISHED]) if "outcome" in side else ~np.isfinite(side[variable])


def _seeds_with(mask: xr.DataArray) -> int:
    return int(mask.any([dim for dim in mask.dims if dim != "seed"]).sum())


def caveats_of(sweep: xr.Dataset, variable: str, key: str, between: tuple[Any, Any]) -> tuple[Caveat, ...]:
    """Return the caveats of a comparison of two values of the setting ``key``, the gravest first."""
    sides = {value: sweep.sel({key: value}) for value in between}
    caveats = [*_left_out(sides, variable), *_no_effect(sides, variable, key)]
    if variable != "tokens":
        caveats += _unequal_tokens(sides)
    if variable == "val_loss":
        caveats += _other_validation_sets(sides)
        if key in LEARNING_RATES:
            caveats += _best_at_edge(sweep, key, "")
        else:
            caveats += [*_untuned(sweep, sides, key), *_edges(sweep, sides, key)]
    return (*caveats, *_emulated(sides))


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
            outcomes = ", ".join(sorted(_texts(side, "outcome") - {FINISHED})) or f"no finite {variable}"
            yield Caveat("failed_seeds", f"{value} failed in {_seeds_with(failed)} of {seeds} seeds ({outcomes})")
        if missing := _seeds_with(side[variable].isnull() & ~failed):
            yield Caveat("missing_seeds", f"{value} has no {variable} for {missing} of {seeds} seeds")


def _no_effect(sides: Sides, variable: str, key: str) -> Iterator[Caveat]:
    first, second = sides.values()
    texts = _texts(first, "no_effect") | _texts(second, "no_effect")
    spellings = (f"{documented_key(key)} ", f"{key} ")  # saved results of earlier releases have the stored key
    notes = sorted({note for text in texts for note in text.splitlines() if note.startswith(spellings)})
    if notes:
        yield Caveat("no_effect", "; ".join(notes))
    elif (first[variable].values == second[variable].values).all():
        yield Caveat(
            "no_effect", f"{documented_key(key)} had no effect: {variable} is the same on both sides for every seed"
        )


def _emulated(sides: Sides) -> Iterator[Caveat]:
    for value, side in sides.items():
        if labels := sorted({label for text in _texts(side, "emulated") for label in text.splitlines()}):
            yield Caveat("emulated", f"{value} is emulated: {'; '.join(labels)}")


def _unequal_tokens(sides: Sides) -> Iterator[Caveat]:
    if not all("tokens" in side for side in sides.values()):
        return
    first, second = (side["tokens"].values for side in sides.values())
    paired = np.isfinite(first) & np.isfinite(second)
    tokens = [first[paired].mean(), second[paired].mean()] if paired.any() else [0, 0]
    if min(tokens) < (1 - WITHIN) * max(tokens):
        counts = " against ".join(f"{count:,.0f} for {value}" for value, count in zip(sides, tokens, strict=True))
        advice = "until.tokens in place of rounds makes them equal"
        if all("ended_by" in side["tokens"].attrs for side in sides.values()):
            advice = "each run ends within about a step of its until.tokens"
        yield Caveat("unequal_tokens", f"tokens differ, {counts}; {advice}")


def _other_validation_sets(sides: Sides) -> Iterator[Caveat]:
    first, second = (_texts(side, "validation_set") for side in sides.values())
    if first and second and first.isdisjoint(second):
        yield Caveat("validation_sets", "the two sides were evaluated on different validation sets")


def _chosen_per_side(sweep: xr.Dataset, rate: str, key: str) -> bool:
    """Return whether a swept learning rate was chosen for each side, as by ``sweep.sel(outer_rate=best)``."""
    return rate in sweep.coords and key in sweep[rate].dims


def _untuned(sweep: xr.Dataset, sides: Sides, key: str) -> Iterator[Caveat]:
    rates = {rate for side in sides.values() for text in _texts(side, "untuned") for rate in text.split()}
    untuned = sorted(rate for rate in rates if not _chosen_per_side(sweep, rate, key))
    if untuned:
        yield Caveat("untuned", f"not tuned for each side: {', '.join(untuned)}; tune=True (--tune) does that")


def _edges(sweep: xr.Dataset, sides: Sides, key: str) -> Iterator[Caveat]:
    for value, side in sides.items():
        for tuned in sorted({tuned for text in _texts(side, "at_edge") for tuned in text.split()}):
            yield Caveat("grid_edge", f"the best {tuned} of {value} is still at the edge of the widened grid")
        for rate in LEARNING_RATES:
            if rate in side.dims or _chosen_per_side(sweep, rate, key):
                yield from _best_at_edge(side, rate, f" of {value}")


def _best_at_edge(runs: xr.Dataset, rate: str, whose: str) -> Iterator[Caveat]:
    """Yield a caveat if the best or chosen value of a swept learning rate is the lowest or highest of its grid."""
    best = runs[rate].values.ravel()
    if rate in runs.dims:
        losses = runs["val_loss"].mean([dim for dim in runs["val_loss"].dims if dim != rate], skipna=False)
        edges = runs[rate].attrs.get("grid_edges", [min(best), max(best)])
        best = best[losses.values == losses.fillna(np.inf).values.min()]
    else:
        edges = runs[rate].attrs.get("grid_edges", [])
    if len(set(edges)) > 1 and (at_edge := [value for value in best.tolist() if value in edges]):
        yield Caveat("grid_edge", f"the best {rate}{whose}, {at_edge[0]}, is at the edge of its grid; widen the grid")
