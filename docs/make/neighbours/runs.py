"""One run of the study: a method in a scenario, for a fixed virtual time, without a tape."""

from __future__ import annotations

import math
import time
from collections.abc import Iterable, Iterator
from functools import cache
from typing import Any, NamedTuple

from workbench.algorithms import rng
from workbench.algorithms.trigger import NUMBER_BYTES, SUMMARY
from workbench.config import DataConfig, RunConfig
from workbench.config.methods import NO_LIMIT
from workbench.datasets import Corpus, open_text
from workbench.faults.kinds import Fault, FaultPlan
from workbench.host.cores import keep_compiled
from workbench.protocol.records import Kind, Record
from workbench.protocol.settings import SECOND

SECONDS, POINTS = 24.0, 6
SETTINGS = {
    "learners": 4,
    "period": 12,
    "fragments": 4,
    "model.layers": 2,
    "model.width": 32,
    "model.heads": 2,
    "model.kv_heads": 1,
    "model.mlp": 64,
    "model.context": 32,
    "inner.batch": 4,
    "inner.schedule": "constant",
    "eval_every": 0,
    "eval_batches": 6,
    "eval_batch": 64,
    "machine.threads": 1,
}
OPTIONS: dict[str, dict[str, Any]] = {
    "adloco": {"work.batch_max": 8, "work.accumulation_max": 2},  # a larger batch would leave time for few merges
    "noloco": {"topology.allow_unstable": True},  # the search may leave the stable range
}
CALM, SLOW_LINKS, FAILURES = "calm data centre", "slow links", "failures"
LINKS = {
    CALM: {"virtual.bandwidth": 1e8},
    SLOW_LINKS: {"virtual.bandwidth": 2.5e5, "virtual.delay_s": 0.02},
    FAILURES: {"virtual.bandwidth": 1e8},
}
MTBF_S, FAULT_S, SLOW_FACTOR = 16.0, 2.0, 3.0
"""Mean time between two kills of a learner, and between two slow-downs; the length of either."""


class Run(NamedTuple):
    """A method in a scenario, with its hyperparameters as (key, value) pairs, and a seed."""

    scenario: str
    method: str
    hyperparameters: tuple[tuple[str, float], ...]
    seed: int

    @property
    def key(self) -> str:
        values = " ".join(f"{name}={value:g}" for name, value in self.hyperparameters)
        return f"{self.scenario}: {self.method} {values} seed={self.seed}"


def faults_of(seed: int, learners: int) -> Iterator[Fault]:
    """Yield kills and slow-downs at Poisson times; with one seed every method gets the same."""
    for learner in range(learners):
        for number, kind in enumerate(("kill", "slow")):
            at_s, count = 1.0, 0
            while (at_s := at_s + rng.exponential(MTBF_S, seed, learner, number, count)) < SECONDS:
                factor = SLOW_FACTOR if kind == "slow" else 1.0
                yield Fault(kind, round(at_s * SECOND), learner, round(FAULT_S * SECOND), factor=factor)
                at_s, count = at_s + FAULT_S, count + 1


def config_of(run: Run) -> RunConfig:
    config = RunConfig().set({**SETTINGS, **LINKS[run.scenario], "seed": run.seed}).set(method=run.method)
    return config.set(
        {"rounds": NO_LIMIT, "inner.horizon": 1, **OPTIONS.get(run.method, {}), **dict(run.hyperparameters)}
    )


def bytes_sent(records: Iterable[Record], is_star: bool) -> int:
    """Return the bytes that learners sent, as ``bytes_sent`` of a tape counts them."""
    total = 0
    for record in records:
        if is_star and record.kind == Kind.FRAGMENT_CAPTURED:
            total += record.detail["bytes"]
        elif record.kind == Kind.MERGED:
            total += sum(map(sum, record.detail.get("link_bytes", ())))
        elif record.kind == Kind.STEP_ENDED:
            total += NUMBER_BYTES * len(record.detail.get("measures", {}).get(SUMMARY, ()))
    return total


@cache
def _text(data: DataConfig) -> Corpus:
    return open_text(data)


def train(run: Run) -> dict[str, Any]:
    """Return a run's validation loss and bytes at `POINTS` equal parts of its time; ``val_loss`` is None for NaN."""
    keep_compiled()
    from workbench.training.environment import use_threads
    from workbench.training.program import TrainingProgram
    from workbench.virtual.jax_backend import JaxBackend
    from workbench.virtual.world import World

    began, config = time.process_time(), config_of(run)
    use_threads(config.machine.threads)
    program = TrainingProgram(config, _text(config.data))
    numbers = JaxBackend(config, program)
    faults = sorted(faults_of(run.seed, config.learners), key=lambda fault: fault.at_ns)
    world = World(config, numbers, FaultPlan(tuple(faults) if run.scenario == FAILURES else ()))
    losses, sent = [], []
    for point in range(1, POINTS + 1):
        world.run(until_ns=round((config.virtual.start_s + SECONDS * point / POINTS) * SECOND))
        losses.append(round(program.scores(numbers.current).loss, 4))
        sent.append(bytes_sent(world.records, config.topology == "star"))
    if world.failed:
        raise RuntimeError(f"{run.key}: {world.failed}")
    is_finite = all(map(math.isfinite, losses))
    return {
        "val_loss": losses[-1] if is_finite else None,
        "losses": losses if is_finite else [],
        "bytes": sent,
        "tokens": sum(record.tokens for record in world.records if record.kind == Kind.STEP_ENDED),
        "cpu_s": round(time.process_time() - began, 1),
    }
