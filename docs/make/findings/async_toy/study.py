"""The arms and seeds of the experiment, and the file that holds their curves."""

import inspect
import json
import tempfile
from pathlib import Path
from typing import Any

import numpy as np
import xxhash

import workbench as wb
from docs.make.findings.async_toy import engine_runs, plain_loop, problem
from docs.make.findings.sides import STUDY
from docs.make.findings.store import RESULTS, list_study_inputs, locate_beside, storing

NAME = "async-toy"
SEEDS = tuple(range(1001, 1011))
"""Each draws the data, their order and the initial params. The search for the early gap's cause used other seeds."""
SYNC = "synchronous, engine"
ASYNC = "asynchronous, engine"
LOOP = "asynchronous, plain loop"
NO_GRACE = "the loop without the grace window"
NO_WAITING = "the same, and learners never wait"
LOOP_OPTIONS: dict[str, dict[str, Any]] = {
    LOOP: {},
    NO_GRACE: {"grace_s": 0.0},
    NO_WAITING: {"grace_s": 0.0, "waits": False},
}
ARMS = (SYNC, *LOOP_OPTIONS, ASYNC)


class Curves:
    """The valid curves of the experiment, in a file beside the other results that has a line for each run.

    A change of the experiment's code outdates them, and so does whatever outdates all other studies.
    """

    def __init__(self, results_path: Path = RESULTS) -> None:
        self.path = locate_beside(results_path, f"{NAME}.json")
        definition = [LOOP_OPTIONS, *map(inspect.getsource, (problem, plain_loop, engine_runs))]
        self.inputs = list_study_inputs(STUDY, results_path)
        self.inputs["experiment"] = xxhash.xxh3_64_hexdigest(json.dumps(definition).encode())
        self.runs: dict[str, problem.Curve] = {}
        if self.path.exists():
            stored = json.loads(self.path.read_text(encoding="utf-8"))
            if not wb.changed_inputs(stored["inputs"], self.inputs):
                self.runs = stored["runs"]

    @property
    def missing(self) -> list[tuple[str, int]]:
        """The arm and seed of each run that is still to be trained."""
        return [(arm, seed) for seed in SEEDS for arm in ARMS if _name_run(arm, seed) not in self.runs]

    def read(self, arm: str, variable: str = "loss") -> np.ndarray:
        """Return an arm's ``loss`` or ``time_s`` (seed, evaluation)."""
        return np.array([self.runs[_name_run(arm, seed)][variable] for seed in SEEDS])

    def keep(self, arm: str, seed: int, curve: problem.Curve) -> None:
        """Store one run at once, so that an interruption loses no finished run."""
        self.runs[_name_run(arm, seed)] = {name: np.round(values, 5).tolist() for name, values in curve.items()}
        lines = ",\n".join(f" {json.dumps(name)}: {json.dumps(run)}" for name, run in sorted(self.runs.items()))
        with storing(self.path) as draft:
            draft.write_text(f'{{"inputs": {json.dumps(self.inputs)}, "runs": {{\n{lines}\n}}}}\n', "utf-8")


def _name_run(arm: str, seed: int) -> str:
    return f"{arm}, seed={seed}"


def train_arm(arm: str, seed: int, out: Path) -> problem.Curve:
    """Train one run; one of the engine leaves its tape in a new folder of ``out``."""
    if arm in LOOP_OPTIONS:
        return plain_loop.train(seed, **LOOP_OPTIONS[arm])
    out.mkdir(parents=True, exist_ok=True)
    pace = "sync" if arm == SYNC else "async"
    folder = tempfile.mkdtemp(prefix=f"{pace}-{seed}-", dir=out)
    return engine_runs.train(seed, Path(folder), is_synchronous=arm == SYNC)


def train(results_path: Path, out: Path, retrain: bool = False) -> None:
    """Train the runs that the file lacks, or all with ``retrain``, one after the other in this process."""
    curves = Curves(results_path)
    if retrain:
        curves.runs.clear()
    for arm, seed in curves.missing:
        print(f"{NAME}: {_name_run(arm, seed)}", flush=True)
        curves.keep(arm, seed, train_arm(arm, seed, out / NAME))
