"""Tune and train the points of the design, and keep their numbers in a file beside the other results."""

import json
from collections.abc import Sequence
from pathlib import Path
from typing import Any

import msgspec
import xarray as xr

import workbench as wb
from docs.make.findings.many_learners.design import (
    ADAMW,
    DATA_PARALLEL,
    INNER,
    LEARNERS,
    OUTER,
    SCALED,
    SEEDS,
    SHARED,
    START,
    STARTS_FROM,
    STUDY,
    TUNED,
    WALK_SEED,
    WALKED,
    list_arms,
)
from docs.make.findings.many_learners.walk import Walk
from docs.make.findings.store import RESULTS, list_study_inputs, locate_beside, storing
from docs.make.findings.training import run_sweep

NAME = "many-learners"
POINTS = tuple(TUNED)
type Rates = dict[str, float]
"""Learning rates by key."""


class TunedArm(msgspec.Struct, frozen=True):
    """The numbers of one inner optimiser at one number of learners.

    rates: the learning rates of the runs by key, tuned or inherited
    at_edge: the tuned keys whose best value lay at the edge of the search
    trials: the tuned keys and ``val_loss``, each with a value for every trial; a failed trial has no loss
    losses, tokens: a value for each seed
    """

    rates: Rates
    at_edge: str
    tuning_error: float
    trials: dict[str, list[float | None]]
    losses: list[float]
    tokens: list[int]


class _StoredStudy(msgspec.Struct):
    inputs: dict[str, str]
    points: dict[int, dict[str, TunedArm]]


class ManyLearnersResults:
    """The file of the study. A change of the design outdates it, and so does whatever outdates all other studies.

    Parameters
    ----------
    results_path : Path
        The file of the other studies.
    on : str
        Where runs would train, as for `workbench.sweep`.
    """

    def __init__(self, results_path: Path = RESULTS, on: str = "") -> None:
        self.path = locate_beside(results_path, f"{NAME}.json")
        self._inputs = list_study_inputs(STUDY, results_path, on) | {"design": _encode_design()}
        self._points: dict[int, dict[str, TunedArm]] = {}
        if self.path.exists():
            stored = msgspec.json.decode(self.path.read_bytes(), type=_StoredStudy)
            if not wb.changed_inputs(stored.inputs, self._inputs):
                self._points = stored.points

    @property
    def missing(self) -> list[int]:
        """The numbers of learners whose runs are absent or outdated."""
        return [learners for learners in POINTS if learners not in self._points]

    def read(self, optimizer: str, learners: int) -> TunedArm:
        if optimizer == SCALED and learners == LEARNERS[0]:
            optimizer = ADAMW
        return self._points[learners][optimizer]

    def keep(self, learners: int, arms: dict[str, TunedArm]) -> None:
        self._points[learners] = arms
        encoded = msgspec.json.encode(_StoredStudy(inputs=self._inputs, points=self._points))
        with storing(self.path) as draft:
            draft.write_bytes(msgspec.json.format(encoded, indent=1) + b"\n")


def _encode_design() -> str:
    points = {learners: [list_arms(learners), TUNED[learners]] for learners in POINTS}
    return json.dumps(
        [SEEDS, SHARED, START, STARTS_FROM, WALKED, WALK_SEED, points],
        default=lambda function: function.__name__,
    )


def _find_start(stored: ManyLearnersResults, optimizer: str, learners: int) -> Rates:
    """Return the learning rates at which a search starts."""
    if learners == DATA_PARALLEL:
        return {key: rate for key, rate in START.items() if key != OUTER}
    return START | stored.read(optimizer, STARTS_FROM[learners]).rates


def _summarise(runs: xr.Dataset, start: Rates, tuned: list[str]) -> TunedArm:
    """Return the numbers of the runs (seed,) of one arm."""
    first = runs.isel(seed=0)
    trials = first[[f"trial {name}" for name in (*tuned, "val_loss")]].dropna("trial", how="all")
    return TunedArm(
        rates=start | {key: first[f"tuned {key}"].item() for key in tuned},
        at_edge=first["at_edge"].item(),
        tuning_error=first["tuning_error"].item(),
        trials={name: trials[f"trial {name}"].values.tolist() for name in (*tuned, "val_loss")},
        losses=runs["val_loss"].values.tolist(),
        tokens=runs["tokens"].values.astype(int).tolist(),
    )


def _sweep(
    arms: dict[str, dict[str, Any]], learners: int, seeds: Sequence[int], tune: list[str], out: Path, on: str
) -> xr.Dataset:
    """Return the runs (arm, seed) of one point."""
    along = {"learners": [learners]}  # only the results of a sweep along an axis have the trials
    runs = run_sweep(STUDY, out / NAME, on, arms=arms, along=along, seeds=seeds, tune=tune or False, **SHARED)
    return runs.sel(learners=learners)


def _search_and_train(learners: int, starts: dict[str, Rates], out: Path, on: str) -> dict[str, TunedArm]:
    arms = {name: settings | starts[name] for name, settings in list_arms(learners).items()}
    runs = _sweep(arms, learners, SEEDS, TUNED[learners], out, on)
    return {name: _summarise(runs.sel(arm=name), starts[name], TUNED[learners]) for name in arms}


def _walk_and_train(learners: int, starts: dict[str, Rates], out: Path, on: str) -> dict[str, TunedArm]:
    arms = {name: settings | starts[name] for name, settings in list_arms(learners).items()}
    walks = {name: Walk(start=starts[name][INNER]) for name in arms}
    while due := {f"{name} at {rate:g}": (name, rate) for name, walk in walks.items() for rate in walk.propose()}:
        trial_arms = {label: arms[name] | {INNER: rate} for label, (name, rate) in due.items()}
        trials = _sweep(trial_arms, learners, [WALK_SEED], [], out, on)
        for label, (name, rate) in due.items():
            walks[name].losses[rate] = trials["val_loss"].sel(arm=label).item()

    best_arms = {name: arms[name] | {INNER: walk.best} for name, walk in walks.items()}
    runs = _sweep(best_arms, learners, SEEDS, [], out, on)
    return {
        name: TunedArm(
            rates=starts[name] | {INNER: walk.best},
            at_edge="",
            tuning_error=walk.estimate_error(),
            trials={INNER: list(walk.losses), "val_loss": list(walk.losses.values())},
            losses=runs["val_loss"].sel(arm=name).values.tolist(),
            tokens=runs["tokens"].sel(arm=name).values.astype(int).tolist(),
        )
        for name, walk in walks.items()
    }


def train(results_path: Path, out: Path, on: str = "", retrain: bool = False) -> None:
    """Tune and train the points that the file lacks, or all with ``retrain``. Their runs are cached in ``out``."""
    stored = ManyLearnersResults(results_path, on)
    for learners in POINTS:
        if retrain or learners in stored.missing:
            starts = {name: _find_start(stored, name, learners) for name in list_arms(learners)}
            tune_and_train = _walk_and_train if learners == WALKED else _search_and_train
            stored.keep(learners, tune_and_train(learners, starts, out, on))
