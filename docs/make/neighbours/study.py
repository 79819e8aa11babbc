"""Which runs the study has: each method is tuned in each scenario on a seed of its own, then trained on the others."""

from __future__ import annotations

import json
import math
from collections.abc import Iterator
from pathlib import Path
from typing import Any

from docs.make.neighbours.runs import CALM, LINKS, SETTINGS, Run

RESULTS = Path(__file__).parents[2] / "results" / "findings-neighbours.json"
TUNING_SEED, SEEDS = 100, 5
Point = tuple[int, int]
"""Grid indices of the inner learning rate and of the method's second hyperparameter."""

SECOND_KNOBS: dict[str, tuple[str, float, float] | None] = {
    "decoupled": ("outer_rate", 0.7, 2**0.5),
    "diloco": ("outer_rate", 0.7, 2**0.5),
    "elastic_data_parallel": None,
    "factored_gossip": ("outer_rate", 0.7, 2**0.5),
    "noloco": ("outer_rate", 0.7, 2**0.5),
    "demo": None,
    "sparseloco": ("outer_rate", 1.0, 2**0.5),
    "muloco": ("outer_rate", 0.7, 2**0.5),
    "fda": ("trigger.threshold", 1.6e-4, 4.0),
    "adloco": ("outer_rate", 0.7, 2**0.5),
    "salf": None,
    "adel_fl": None,
    "ravnest": None,
    "collapipe": None,
}
"""Methods, with key, first value and grid ratio of what is tuned beside ``inner.rate``."""
FIRST_INNER_LEARNING_RATE = 0.01
GAIN_MIN = 0.002
"""Gain in loss below which a search stays: where a hyperparameter no longer matters, it would never end [nat]."""


def run_at(scenario: str, method: str, point: Point, seed: int) -> Run:
    values = [("inner.rate", FIRST_INNER_LEARNING_RATE * 2.0 ** point[0])]
    if knob := SECOND_KNOBS[method]:
        key, first, ratio = knob
        values.append((key, float(f"{first * ratio ** point[1]:.2g}")))
    return Run(scenario, method, tuple(values), seed)


class Study:
    """The results so far; the file is rewritten after each run."""

    def __init__(self, path: Path = RESULTS) -> None:
        self.path = path
        stored = json.loads(path.read_text(encoding="utf-8")) if path.exists() else {"settings": SETTINGS}
        if stored["settings"] != SETTINGS:
            raise SystemExit(f"{path} holds runs with other settings; move it away to start again")
        self.results: dict[str, dict[str, Any]] = stored.get("runs", {})

    def keep(self, run: Run, result: dict[str, Any]) -> None:
        self.results[run.key] = result
        lines = ",\n".join(f"  {json.dumps(key)}: {json.dumps(value)}" for key, value in sorted(self.results.items()))
        draft = self.path.with_suffix(".draft")
        draft.write_text(f'{{\n "settings": {json.dumps(SETTINGS)},\n "runs": {{\n{lines}\n }}\n}}\n', "utf-8")
        draft.rename(self.path)

    def search(self, scenario: str, method: str) -> tuple[Point, Run | None]:
        """Move to the first better neighbour until there is none; return the best point and the run that is missing.

        The other scenarios start at the best point of the calm one.
        """
        best, missing = ((0, 0), None) if scenario == CALM else self.search(CALM, method)
        moves = [(1, 0), (-1, 0), (0, 1), (0, -1)][: 4 if SECOND_KNOBS[method] else 2]
        best_loss, candidates = math.nan, [best]
        while candidates and missing is None:
            point = candidates.pop(0)
            run = run_at(scenario, method, point, TUNING_SEED)
            if run.key not in self.results:
                return best, run
            loss = self.results[run.key]["val_loss"] or math.inf
            if math.isnan(best_loss) or loss < best_loss - GAIN_MIN:
                best, best_loss = point, loss
                candidates = [(point[0] + inner, point[1] + second) for inner, second in moves]
        return best, missing

    def runs_of(self, scenario: str, method: str) -> list[Run]:
        """Return a method's run for each seed; none before it is tuned."""
        best, missing = self.search(scenario, method)
        return [] if missing else [run_at(scenario, method, best, seed) for seed in range(SEEDS)]

    def missing(self) -> Iterator[Run]:
        """Yield the runs that can train now: tuning first, then seed by seed."""
        cells = [(scenario, method) for scenario in LINKS for method in SECOND_KNOBS]
        yield from dict.fromkeys(run for cell in cells if (run := self.search(*cell)[1]))
        runs = (run for cell in cells for run in self.runs_of(*cell) if run.key not in self.results)
        yield from sorted(runs, key=lambda run: run.seed)
