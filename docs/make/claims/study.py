"""Which runs the study has, in which order they train, and the file of their results."""

from __future__ import annotations

import json
import math
from collections.abc import Iterator
from pathlib import Path
from typing import Any

from docs.make.claims.runs import DECOUPLED, METHODS, SMALL, Run, Side, Size, steps_of
from docs.make.claims.tuning import Point, Search, search

RESULTS = Path(__file__).parents[2] / "results" / "findings-claims.json"
TUNING_SEED = 100
FIRST_SEEDS = 3
"""Seeds that every claim gets before any gets more, so that a study that is cut short has intervals."""
FAILURE_LEARNERS = 8
SCAVENGED = (1, 3)
PERIODS_MIN = 3
"""A budget is left out for a batch with which it lasts fewer periods."""


class Study:
    """The sides of a size, and their results so far; the file is rewritten after each run."""

    def __init__(self, size: Size = SMALL, path: Path = RESULTS) -> None:
        self.size, self.path = size, path
        stored = json.loads(path.read_text(encoding="utf-8")) if path.exists() else {"settings": size.settings}
        if stored["settings"] != size.settings:
            raise SystemExit(f"{path} holds runs with other settings; move it away to start again")
        self.results: dict[str, dict[str, Any]] = stored.get("runs", {})

    def keep(self, run: Run, result: dict[str, Any]) -> None:
        self.results[run.key] = result
        lines = ",\n".join(f"  {json.dumps(key)}: {json.dumps(value)}" for key, value in sorted(self.results.items()))
        self.path.parent.mkdir(exist_ok=True)
        draft = self.path.with_suffix(".draft")
        draft.write_text(
            f'{{\n "settings": {json.dumps(self.size.settings)},\n "runs": {{\n{lines}\n }}\n}}\n', "utf-8"
        )
        draft.rename(self.path)

    def gap_side(self, method: str, batch: int, tokens: int) -> Side:
        return Side(method, self.size.learners, batch, tokens)

    def scavenging_side(self, method: str, scavenged: int) -> Side:
        return self.gap_side(method, self.size.batches[0], self.size.budgets[-2])._replace(scavenged=scavenged)

    def failure_side(self, method: str, failures: str) -> Side:
        return Side(method, FAILURE_LEARNERS, self.size.batches[0], self.size.failure_tokens, failures)

    def gap_sides(self, batch: int) -> list[Side]:
        """Return the sides of Decoupled DiLoCo with a batch, by rising budget."""
        sides = (self.gap_side(DECOUPLED, batch, tokens) for tokens in self.size.budgets)
        return [side for side in sides if steps_of(side, self.size) >= PERIODS_MIN * self.size.settings["period"]]

    def sides(self) -> list[Side]:
        """Return all sides; those of the largest budget cost as much as the others together, so they come late."""
        gap = [self.gap_sides(batch) for batch in self.size.batches]
        compared = [
            *(side for sides in gap for side in sides[:-1]),
            self.failure_side(DECOUPLED, "time"),
            self.scavenging_side(DECOUPLED, SCAVENGED[-1]),
            self.failure_side(DECOUPLED, ""),
            self.failure_side(DECOUPLED, "tokens"),
            *(sides[-1] for sides in gap[::-1]),
            *(self.scavenging_side(DECOUPLED, scavenged) for scavenged in SCAVENGED[:-1]),
        ]
        paired = (side._replace(method=method) for side in compared for method in METHODS)
        return [side for side in paired if side.method == DECOUPLED or side.failures != "tokens"]

    def tuned_as(self, side: Side) -> Side:
        """Return the side whose hyperparameters a side takes: itself, unless it is a reference for failures."""
        is_reference = side in (self.failure_side(side.method, ""), self.failure_side(side.method, "tokens"))
        return side._replace(failures="time") if is_reference else side

    def _starts_from(self, side: Side) -> Side | None:
        """Return the cheaper side at whose best point the search of a side starts."""
        if side.failures or side.scavenged:
            return self.scavenging_side(side.method, 0)
        index = self.size.budgets.index(side.tokens)
        return side._replace(tokens=self.size.budgets[index - 1]) if index > 1 else None

    def search_of(self, side: Side) -> Search | None:
        """Return the search of a side; None while it waits for the one that it starts from."""
        start = Point()
        if cheaper := self._starts_from(side):
            before = self.search_of(cheaper)
            if before is None or before.wanted:
                return None
            start = before.best

        def loss_of(point: Point) -> float | None:
            result = self.results.get(_run(side, point, TUNING_SEED).key)
            return None if result is None else result["val_loss"] or math.inf

        return search(start, side.method == DECOUPLED, loss_of)

    def runs_of(self, side: Side) -> list[Run]:
        """Return a side's run for each seed; none before it is tuned."""
        state = self.search_of(self.tuned_as(side))
        return [] if state is None or state.wanted else [_run(side, state.best, s) for s in range(self.size.seeds)]

    def results_of(self, side: Side) -> dict[int, dict[str, Any]]:
        """Return the finished runs of a side by seed."""
        return {run.seed: self.results[run.key] for run in self.runs_of(side) if run.key in self.results}

    def missing(self) -> Iterator[Run]:
        """Yield the runs that can train now, the most needed first."""
        later = []
        for side in self.sides():
            state = self.search_of(side) if self.tuned_as(side) == side else None
            if state and state.wanted:
                yield _run(side, state.wanted, TUNING_SEED)
            runs = [run for run in self.runs_of(side) if run.key not in self.results]
            yield from (run for run in runs if run.seed < FIRST_SEEDS)
            later += [run for run in runs if run.seed >= FIRST_SEEDS]
        yield from sorted(later, key=lambda run: run.seed)


def _run(side: Side, point: Point, seed: int) -> Run:
    return Run(side, point.hyperparameters(side.method == DECOUPLED), seed)
