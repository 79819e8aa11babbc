"""Sides as calls of `workbench.sweep`, and the numbers that the page takes from their tapes."""

import math
from collections import defaultdict
from collections.abc import Iterable, Mapping, Sequence
from copy import replace
from pathlib import Path
from typing import Any

import numpy as np
import xarray as xr

import workbench as wb
from docs.make.findings import fashion_mnist
from docs.make.findings.results import Result, Results, run_key
from docs.make.findings.sides import CURVE_POINTS, STUDY, TUNING_SEED, Hyperparameters, Side

CURVE_EVAL_EVERY = 8
"""Merges between the evaluations of a side whose curve is shown, which is every 24 steps."""

Arms = Sequence[tuple[Side, Hyperparameters]]


def sweep_arguments(results: Results, arms: Arms, seeds: Sequence[int]) -> dict[str, Any]:
    """Return the arguments beside `STUDY` that train some sides; those with ``kills`` get the first seed's."""
    tables = {}
    for side, hyperparameters in arms:
        tables[side.name] = side.arm(hyperparameters)
        if side.faults == "kills":
            tables[side.name]["faults"] = results.kills[str(seeds[0])]
        if side.budget == "time":
            tables[side.name].setdefault("eval_every", CURVE_EVAL_EVERY)
    return {"arms": tables, "seeds": list(seeds), "tune": False}


def _swept(out: Path, on: str, **arguments: Any) -> xr.Dataset:
    if any(arm.get("data.path") == str(fashion_mnist.FOLDER) for arm in arguments["arms"].values()):
        fashion_mnist.write_images()
    return run_sweep(STUDY, out, on, **arguments)


def run_sweep(study: str, out: Path, on: str, **arguments: Any) -> xr.Dataset:
    """Call `workbench.sweep`, and raise if a run was interrupted or crashed, so that nothing partial is stored."""
    runs = wb.sweep(study, out=out, on=on, **arguments)
    if runs.attrs["interrupted"]:
        raise KeyboardInterrupt
    if (runs["outcome"] == "crashed").any():
        raise RuntimeError(f"a run crashed; see traceback.txt in {out}")
    return runs


def train(results: Results, sides: Sequence[Side], out: Path, on: str = "") -> None:
    """Tune and train the sides that the results lack, after those that they start from; tapes stay in ``out``."""
    lacking = [side for side in sides if not results.of(side)]
    if starts := [side.start for side in lacking if isinstance(side.start, Side)]:
        train(results, starts, out, on)
    for group in _sweeps_of(side for side in lacking if not results.of(side)):
        arms: Arms = [(side, results.start(side) or {}) for side in group]
        tuning_errors: dict[str, float] = {}
        if group[0].tuned:
            arms, tuning_errors = _tune(results, arms, out, on)
        _train_seeds(results, arms, tuning_errors, out, on)


def retrain(results: Results, sides: Sequence[Side], out: Path, on: str = "") -> None:
    """Replace the stored runs of these sides by those of today's code, with the stored hyperparameters."""
    for group in _sweeps_of(replace(side, tuned=()) for side in sides if results.stored(side)):
        tuning_errors = {side.name: results.tuning_error(side) for side in group}
        _train_seeds(results, [(side, results.best(side) or {}) for side in group], tuning_errors, out, on)


def train_again(results: Results, side: Side, out: Path, on: str = "") -> Result:
    """Train the first seed of a stored side with its stored hyperparameters, and return its numbers."""
    arguments = sweep_arguments(results, [(side, results.best(side) or {})], side.seeds[:1])
    return result_of(side, _swept(out, on, **arguments).isel(arm=0, seed=0))


def _sweeps_of(sides: Iterable[Side]) -> list[list[Side]]:
    """Group the sides that can be the arms of one sweep."""
    groups = defaultdict[Any, dict[str, Side]](dict)
    for side in sides:
        groups[side.tuned, side.seeds, side.faults == "kills"][side.name] = side
    return [list(group.values()) for group in groups.values()]


def _tune(results: Results, arms: Arms, out: Path, on: str) -> tuple[Arms, dict[str, float]]:
    """Return the sides with their best hyperparameters, and their errors of tuning by name."""
    first = arms[0][0]
    seeds = [TUNING_SEED] if first.faults == "kills" else first.seeds
    runs = _swept(out, on, **sweep_arguments(results, arms, seeds) | {"tune": list(first.tuned)}).isel(seed=0)
    best = {key: runs[f"tuned {key}"] for key in first.tuned}
    tuned = [(side, {**start, **{key: best[key].sel(arm=side.name).item() for key in best}}) for side, start in arms]
    return tuned, {side.name: runs["tuning_error"].sel(arm=side.name).item() for side, _ in arms}


def _train_seeds(results: Results, arms: Arms, tuning_errors: Mapping[str, float], out: Path, on: str) -> None:
    first = arms[0][0]
    batches = [(seed,) for seed in first.seeds] if first.faults == "kills" else [first.seeds]
    runs = xr.concat([_swept(out, on, **sweep_arguments(results, arms, seeds)) for seeds in batches], "seed")
    for side, hyperparameters in arms:
        by_seed = {seed: result_of(side, runs.sel(arm=side.name, seed=seed)) for seed in side.seeds}
        by_key = {run_key(hyperparameters, seed): result for seed, result in by_seed.items()}
        results.keep(side, by_key, tuning_errors.get(side.name, math.nan))


def _param_count(tape: xr.DataTree) -> int:
    return sum(math.prod(tensor["shape"]) for tensor in tape.attrs["manifest"].values())


def _initial_bytes(tape: xr.DataTree) -> int:
    """Return the bytes of the initial weights that the syncer sent, in float32, which the page does not count."""
    events = tape["events"]
    codes = dict(zip(events["kind"].flag_meanings.lower().split(), events["kind"].flag_values, strict=True))
    fragments = events["fragment"].values[(events["kind"] == codes["update_sent"]) & (events["version"] == 0)]
    return 4 * _param_count(tape) * len(fragments) // len(set(fragments))


def result_of(side: Side, run: xr.Dataset) -> Result:
    """Return the numbers of one run of a sweep; ``val_loss`` is None if it failed.

    For a run that its time ends, ``curve`` and ``bytes`` are at equal parts of that time, interpolated between its
    evaluations. The bytes down are shared out by merges.
    """
    if not math.isfinite(loss := run["val_loss"].item()):
        return {"val_loss": None}
    tape = wb.open_tape(run["run"].item())
    contributions = tape.wb.staleness()
    efficiency = tape.wb.efficiency()
    staleness = contributions["versions"].values[contributions["lag"].notnull()]  # of the merged ones
    merges = int(run["merges"])
    sent = [int(run["bytes"]), max(0, int(run["bytes_down"]) - _initial_bytes(tape))]
    result = {
        "val_loss": round(loss, 5),
        "tokens": int(run["tokens"]),
        "time_s": round(float(run["time"]), 1),
        "merges": merges,
        "learners_per_merge": round(len(staleness) / merges, 2),
        "stale_share": round(float(np.mean(staleness > 0)), 3),
        "bytes": [sent],
    }
    if any(key.startswith("model.") for key in side.settings):
        result["params"] = _param_count(tape)
    if side.settings.get("model.kind") == "vit":
        result["accuracy"] = round(tape.wb.summary()["accuracy"], 2)
    if "scavenged" in side.settings:
        result["scavenged_steps"] = int((tape["steps"]["learner"] >= side.learners).sum())
    if "inner.beta1" in side.settings:
        result["merged_share"] = round(float(run["merged_share"]), 3)
    if side.budget == "tokens":
        return result
    times_s = side.steps * side.step_s * np.arange(1, CURVE_POINTS) / CURVE_POINTS
    losses, up, merged = (
        np.interp(times_s, efficiency["time_s"], efficiency[name]) for name in ("loss", "bytes_sent", "merges")
    )
    earlier = np.column_stack([up, sent[1] * merged / merges]).round().astype(int).tolist()
    return result | {"bytes": [*earlier, sent], "curve": [*losses.round(5).tolist(), result["val_loss"]]}
