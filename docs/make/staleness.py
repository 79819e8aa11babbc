"""Runs behind the findings on far learners: ``python -m docs.make.staleness`` trains those that its file lacks.

Two of four learners get a delay from the first merge on.
One process trains all, reusing the compiled step of their model.
"""

from __future__ import annotations

import json
from collections.abc import Iterator, Mapping
from functools import cache
from pathlib import Path
from statistics import fmean
from typing import Any, NamedTuple

from docs.make.science import SMALL
from workbench.config import DataConfig
from workbench.config.load import load
from workbench.faults.kinds import Fault, FaultPlan
from workbench.protocol.records import Kind
from workbench.protocol.settings import SECOND
from workbench.tape.ledger.incremental import Ledger

RESULTS = Path(__file__).parents[1] / "results" / "findings-staleness.json"
FAR_LEARNERS = (2, 3)
COMMON: Mapping[str, Any] = {**SMALL, "inner.rate": 0.012, "heartbeat_limit_s": 30.0, "eval_every": 0}
DROP: Mapping[str, Any] = {"max_staleness": 0, "early_pull": False}

LATENCY_SEEDS = 5
NEAR, DROPPED = "all near", "20 steps, dropped"
LATENCIES: Mapping[str, tuple[float, Mapping[str, Any]]] = {
    NEAR: (0, {}),
    "1 step": (1, {}),
    "3 steps": (3, {}),
    "8 steps": (8, {}),
    "14 steps, `max_staleness=2`": (14, {"max_staleness": 2}),
    "20 steps": (20, {}),
    DROPPED: (20, DROP),
}
"""One-way delay [steps] and settings of each row."""

LAGS: Mapping[str, tuple[float, Mapping[str, Any]]] = {
    "1 step away": (1, {}),
    "3 steps away": (3, {}),
    "4 times slower": (0, {"virtual.slow": (1.0, 1.0, 4.0, 4.0)}),
}
"""Cases in which the default bound is compared with 0, like `LATENCIES`."""

AGE_SEEDS = 5
AGES = (0, 1, 2, 4, 8)
AGE_PERIOD = 4
AGE_COMMON: Mapping[str, Any] = {
    "model.width": 32,
    "model.mlp": 64,
    "inner.batch": 4,
    "period": AGE_PERIOD,
    "fragments": 2,
    "rounds": 100,
    "fold": "delay_corrected",
    "max_staleness": 16,
}
SHARDS = ("iid", "file")
TREATMENTS: Mapping[str, Mapping[str, Any]] = {
    "drop": {"max_staleness": 0},
    "merge": {},
    "discount": {"weights": "discounted(power=2.0)"},
    "Delayed Nesterov": {"outer": "delayed_nesterov(rate=1.0, every=2)"},
    "HeLoCo": {"correct": "heloco(min_age=1)"},
}


class Run(NamedTuple):
    """One run: what differs from `COMMON`, and the far learners' one-way delay [steps]."""

    settings: Mapping[str, Any]
    latency: float
    seed: int

    @property
    def key(self) -> str:
        values = {**self.settings, "latency": self.latency, "seed": self.seed}
        return " ".join(f"{name}={value}" for name, value in values.items())


def latency_run(row: str, seed: int) -> Run:
    latency, settings = LATENCIES[row]
    return Run(settings, latency, seed)


def lag_run(row: str, late_merges: bool, seed: int) -> Run:
    latency, settings = LAGS[row]
    return Run(settings if late_merges else {**settings, "max_staleness": 0}, latency, seed)


def age_run(treatment: str, age: int, shards: str, seed: int) -> Run:
    """Return the run in which a round trip takes ``age`` periods and one step.

    Treatments that cannot differ share a run: at age 0 nothing is stale, and dropped work is lost at any age.
    """
    if age == 0 and treatment != "Delayed Nesterov":
        treatment = "merge"
    elif treatment == "drop":
        age = AGES[-1]
    return Run({**AGE_COMMON, "data.shards": shards, **TREATMENTS[treatment]}, (age * AGE_PERIOD + 1) / 2, seed)


def all_runs() -> Iterator[Run]:
    """Yield the runs, the most telling first; some come twice."""
    for rows in ((NEAR, DROPPED, "1 step", "3 steps", "20 steps"), LATENCIES):
        for seed in range(LATENCY_SEEDS):
            yield from (latency_run(row, seed) for row in rows)
    for seed in range(LATENCY_SEEDS):
        yield from (lag_run(row, late_merges, seed) for row in LAGS for late_merges in (True, False))
    for seed in range(AGE_SEEDS):
        for shards in SHARDS:
            yield from (age_run(treatment, age, shards, seed) for age in AGES for treatment in TREATMENTS)


@cache
def _text(data: DataConfig) -> Any:
    from workbench.datasets import open_text

    return open_text(data)


def train(run: Run) -> dict[str, float | None]:
    """Train a run in virtual time, without a tape; return its numbers."""
    from workbench.training.environment import use_threads
    from workbench.training.program import TrainingProgram
    from workbench.virtual.jax_backend import JaxBackend
    from workbench.virtual.world import World

    config = load(**{**COMMON, **run.settings, "seed": run.seed})
    use_threads(config.machine.threads)
    delay_ns = int(run.latency * config.virtual.step_s * SECOND)
    delays = (Fault("delay", at_ns=0, at_merge=1, learner=m, for_ns=10**15, delay_ns=delay_ns) for m in FAR_LEARNERS)
    program = TrainingProgram(config, _text(config.data))
    numbers = JaxBackend(config, program)
    world = World(config, numbers, FaultPlan(tuple(delays) if delay_ns else ()))
    world.run()
    ledger = Ledger(config.learners, program.fragmentation.sizes)
    for record in world.records:
        ledger.apply(record)
    ledger.check()
    totals = ledger.totals()
    merges = [record for record in world.records if record.kind == Kind.MERGED]
    far_ages = [
        merge.version - 1 - base
        for merge in merges[config.fragments :]
        for learner, base in zip(merge.detail["learners"], merge.detail["base_versions"], strict=True)
        if learner in FAR_LEARNERS
    ]
    return {
        "val_loss": round(program.scores(numbers.current).loss, 5),
        "merged_share": round(totals["tokens_merged"] / totals["tokens_processed"], 4),
        "merges_per_s": round((len(merges) - 1) * SECOND / (merges[-1].time_ns - merges[0].time_ns), 3),
        "far_age": round(fmean(far_ages), 2) if far_ages else None,
    }


def read_results() -> dict[str, dict[str, Any]]:
    return json.loads(RESULTS.read_text(encoding="utf-8")) if RESULTS.exists() else {}


def train_missing() -> None:
    """Train the runs that the file lacks; it is rewritten after each."""
    results = read_results()
    for run in all_runs():
        if run.key not in results:
            results[run.key] = train(run)
            lines = (f" {json.dumps(key)}: {json.dumps(numbers)}" for key, numbers in sorted(results.items()))
            draft = RESULTS.with_suffix(".draft")
            draft.write_text("{\n" + ",\n".join(lines) + "\n}\n", encoding="utf-8")
            draft.rename(RESULTS)


if __name__ == "__main__":
    train_missing()
