"""The file of results: the numbers of each side's runs, which `workbench.sweep` trained."""

import itertools
import json
import math
from collections.abc import Iterable, Mapping
from pathlib import Path
from typing import Any

import xxhash

import workbench as wb
from docs.make.findings.sides import HOLD_BACK, INNER, STUDY, Hyperparameters, Side
from docs.make.findings.store import RESULTS, list_study_inputs, storing

Result = dict[str, Any]


def run_key(hyperparameters: Hyperparameters, seed: int) -> str:
    """Return the name of a run among those of its side."""
    return " ".join(f"{key}={value:g}" for key, value in {**hyperparameters, "seed": seed}.items())


class Results:
    """Results by side and run; the file has a line for each run.

    on: where runs would train, as for `workbench.sweep`
    common: the settings that all sides have from the study
    kills: the faults of the sides with ``kills``, as tables of a scenario, by seed
    """

    def __init__(self, path: Path = RESULTS, on: str = "") -> None:
        self.path = path
        self.on = on
        self._shared = list_study_inputs(STUDY, path, on)
        published = json.loads(RESULTS.read_text(encoding="utf-8"))
        self.common: dict[str, Any] = published["common"]
        self.kills: dict[str, list[dict[str, Any]]] = published["kills"]
        stored = json.loads(path.read_text(encoding="utf-8")) if path.exists() else {"sides": {}}
        self.sides: dict[str, dict[str, Any]] = stored["sides"]

    def inputs(self, side: Side) -> dict[str, str]:
        """Return what a side's runs would rest on today, apart from the hyperparameters and seeds in their keys."""
        arm = side.arm({})
        if side.staleness:  # its code counts, not its place
            arm["correct"] = HOLD_BACK.read_text(encoding="utf-8")
        settings = [side.definition, arm, side.inner_factor, self.kills if side.faults == "kills" else {}]
        return {"side": xxhash.xxh3_64_hexdigest(json.dumps(settings, sort_keys=True).encode()), **self._shared}

    def changed(self, side: Side) -> list[str]:
        """Return the inputs of a stored side that have changed since it was trained."""
        if side.name not in self.sides:
            return []
        stored = self.sides[side.name]
        return wb.changed_inputs(stored["inputs"], self.inputs(side)) if "inputs" in stored else ["inputs"]

    def runs(self, side: Side) -> dict[str, Result]:
        """Return all results of a side by `run_key`, valid or not."""
        return dict(self.sides.get(side.name, {}).get("runs", {}))

    def tuning_error(self, side: Side) -> float:
        """Return by how much better hyperparameters might lower a side's loss [nats]; NaN if that is unknown."""
        return float(self.sides.get(side.name, {}).get("tuning_error", math.nan))

    def keep(self, side: Side, runs: Mapping[str, Result], tuning_error: float = math.nan) -> None:
        """Store the runs of a side; outdated ones stay in the file under another name."""
        if self.changed(side):
            names = (f"outdated-{number} {side.name}" for number in itertools.count(1))
            self.sides[next(name for name in names if name not in self.sides)] = self.sides[side.name]
        head: dict[str, Any] = {"definition": side.definition, "inputs": self.inputs(side), "version": wb.__version__}
        if math.isfinite(tuning_error):
            head["tuning_error"] = round(tuning_error, 5)
        self.sides[side.name] = {**head, "runs": dict(runs)}
        self.write()

    def write(self) -> None:
        sides = ",\n".join(_side_text(name, **stored) for name, stored in sorted(self.sides.items()))
        kills = ",\n".join(f" {json.dumps(seed)}: {json.dumps(tables)}" for seed, tables in self.kills.items())
        head = f'"common": {json.dumps(self.common)}, "kills": {{\n{kills}\n}}'
        with storing(self.path) as draft:
            draft.write_text(f'{{{head}, "sides": {{\n{sides}\n}}}}\n', "utf-8")

    def best(self, side: Side) -> Hyperparameters | None:
        """Return the hyperparameters with which a side was compared; None if it is not trained."""
        key = next((key for key in self.runs(side) if key.endswith(f"seed={side.seeds[0]}")), None)
        if key is None:
            return None
        pairs = (word.split("=") for word in key.split())
        return {name: float(value) for name, value in pairs if name != "seed"}

    def start(self, side: Side) -> Hyperparameters | None:
        """Return the hyperparameters of a side before tuning; None if the side that gives them is not trained."""
        start = self.best(side.start) if isinstance(side.start, Side) else side.start
        return None if start is None else {**start, INNER: start[INNER] * side.inner_factor}

    def of(self, side: Side) -> list[Result]:
        """Return the results of a side in the order of its seeds; none unless it has all, and they are valid."""
        return [] if self.changed(side) else self.stored(side)

    def stored(self, side: Side) -> list[Result]:
        """Return the same as `of`, but also outdated results."""
        best = self.best(side)
        runs = self.runs(side)
        keys = [] if best is None else [run_key(best, seed) for seed in side.seeds]
        return [runs[key] for key in keys] if runs.keys() >= set(keys) else []

    def has(self, sides: Iterable[Side]) -> bool:
        """Return whether all these sides have all their seeds."""
        return all(map(self.of, sides))


def _side_text(name: str, runs: dict[str, Result], **head: Any) -> str:
    lines = ",\n".join(f"  {json.dumps(key)}: {json.dumps(result)}" for key, result in sorted(runs.items()))
    return f' {json.dumps(name)}: {json.dumps(head)[:-1]}, "runs": {{\n{lines}\n }}}}'
