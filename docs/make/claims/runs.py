"""Sides of the study, and one run of a side: the protocol's machines in virtual time with real gradients, no tape."""

from __future__ import annotations

import math
import time
from collections.abc import Mapping
from functools import cache
from typing import Any, NamedTuple

from workbench.cluster_sim.hardware import Cluster
from workbench.cluster_sim.protocol_rounds import RoundRules, config_of, outages_of
from workbench.cluster_sim.runs import DAY_S, simulate_run
from workbench.config import DataConfig, RunConfig
from workbench.datasets import Corpus, open_text
from workbench.faults.kinds import Fault, FaultPlan
from workbench.host.cores import keep_compiled
from workbench.protocol.records import Kind
from workbench.protocol.settings import SECOND

DECOUPLED, DATA_PARALLEL = METHODS = ("decoupled", "data_parallel")
CHIPS = 1_200_000
STEP_S = Cluster().step_s
CURVE_POINTS = 8
OVERTIME = 1.5
"""A run that needs this many times its planned time has diverged: its guards refuse every contribution."""


class Size(NamedTuple):
    """Scale of the study; ``batches`` are sequences of a learner in a step, and the other studies use the first."""

    settings: Mapping[str, Any]
    learners: int
    batches: tuple[int, ...]
    budgets: tuple[int, ...]  # tokens
    failure_tokens: int  # what eight learners without failures process in the wall time of the study of failures
    seeds: int


SMALL = Size(
    {
        "model.layers": 1,
        "model.width": 32,
        "model.heads": 2,
        "model.kv_heads": 1,
        "model.mlp": 96,
        "model.context": 32,
        "period": 12,
        "fragments": 4,
        "eval_batches": 16,
        "eval_batch": 64,
    },
    learners=4,
    batches=(4, 12),
    budgets=(18_432, 73_728, 294_912, 1_179_648),
    failure_tokens=393_216,
    seeds=5,
)
LARGE = Size(
    {
        "model.layers": 4,
        "model.width": 128,
        "model.context": 64,
        "period": 24,
        "fragments": 24,
        "eval_batches": 32,
        "eval_batch": 64,
    },
    learners=8,
    batches=(4, 16),
    budgets=(2**19, 2**21, 2**23, 2**25),
    failure_tokens=2**23,
    seeds=10,
)


class Side(NamedTuple):
    """One side of a comparison; data parallel trains on the sequences of all ``learners`` with one opt_state."""

    method: str
    learners: int
    batch: int
    tokens: int
    failures: str = ""  # "time": the run ends when one without failures would; "tokens": when it has its tokens
    scavenged: int = 0  # extra learners for the middle half of the tokens, as a multiple of ``learners``


class Run(NamedTuple):
    """A side with its hyperparameters, as (key, value) pairs, and a seed."""

    side: Side
    hyperparameters: tuple[tuple[str, float], ...]
    seed: int

    @property
    def key(self) -> str:
        values = {**self.side._asdict(), **dict(self.hyperparameters), "seed": self.seed}
        return " ".join(f"{name}={value}" for name, value in values.items() if value or name == "seed")


class Schedule(NamedTuple):
    """Faults of a run, its global steps, over which the learning rate decays, and its planned wall time [s]."""

    faults: tuple[Fault, ...]
    steps: int
    seconds: float


def steps_of(side: Side, size: Size) -> int:
    """Return the steps that the side's tokens take without failures and extra learners."""
    return int(side.tokens // (side.learners * side.batch * size.settings["model.context"]))


def _under_failures(side: Side, steps: int, seed: int) -> Schedule:
    """Return the outages of the paper's cluster; with one seed the same chips fail under both methods."""
    cluster = Cluster(chips=CHIPS, learners=side.learners)
    elastic = side.method == DATA_PARALLEL
    method, as_of = ("elastic_data_parallel", side.learners) if elastic else (DECOUPLED, 1)
    outages = simulate_run(cluster, method, days=4 * steps * STEP_S / DAY_S, seed=seed, events=True, as_of=as_of)
    seconds = steps * STEP_S / (outages.goodput if side.failures == "tokens" else 1.0)
    # The global step stands still while the one learner resizes. With several, some learner nearly always steps.
    stops = outages.stop_table[0][:, :2].clip(max=seconds)
    stopped_s = float((stops[:, 1] - stops[:, 0]).sum()) if elastic else 0.0
    return Schedule(outages_of(outages), round((seconds - stopped_s) / STEP_S), seconds)


def _scavenging(side: Side, steps: int) -> Schedule:
    factor = 1 + side.scavenged
    window = steps // (2 * factor)
    arrive_ns, leave_ns = (round(step * STEP_S * SECOND) for step in (steps // 4, steps // 4 + window))
    if side.method == DATA_PARALLEL:  # it is configured with the large batch, which shrinks outside the window
        started_ns = SECOND // 1000  # a fault needs a running process; the first step begins later
        spans = (started_ns, arrive_ns), (leave_ns, 0)
        faults = [Fault("shrink", at_ns, 0, for_ns, share=1 / factor) for at_ns, for_ns in spans]
    else:
        extra = range(side.learners, factor * side.learners)
        faults = [*(Fault("add", arrive_ns) for _ in extra), *(Fault("remove", leave_ns, m) for m in extra)]
    return Schedule(tuple(faults), steps // 2 + window, (steps // 2 + window) * STEP_S)


def planned(run: Run, size: Size) -> tuple[RunConfig, Schedule]:
    """Return the configuration of a run, with the paper's rules for rounds, and its schedule."""
    side, steps = run.side, steps_of(run.side, size)
    if side.failures:
        schedule = _under_failures(side, steps, run.seed)
    else:
        schedule = _scavenging(side, steps) if side.scavenged else Schedule((), steps, steps * STEP_S)
    config = config_of(Cluster(chips=CHIPS, learners=side.learners), RoundRules(), run.seed)
    config = config.set({**size.settings, "inner.batch": side.batch, "machine.threads": 1})
    if side.method == DATA_PARALLEL:
        config = config.set(learners=side.learners * (1 + side.scavenged)).set(method=DATA_PARALLEL)
    budget = {"until.seconds": schedule.seconds} if side.failures == "time" else {"until.tokens": side.tokens}
    decay = {"inner.horizon": schedule.steps, "inner.warmup": schedule.steps // 10}
    return config.set({**budget, **decay, **dict(run.hyperparameters)}), schedule


@cache
def _text(data: DataConfig) -> Corpus:
    return open_text(data)


def train(run: Run, size: Size) -> dict[str, Any]:
    """Train a run and return its numbers; ``val_loss`` is None if it diverged.

    ``curve`` has the validation loss at equal parts of the planned wall time, for runs that this time ends.
    """
    keep_compiled()
    from workbench.training.environment import use_threads
    from workbench.training.program import TrainingProgram
    from workbench.virtual.jax_backend import JaxBackend
    from workbench.virtual.world import World

    began = time.process_time()
    config, schedule = planned(run, size)
    use_threads(config.machine.threads)
    program = TrainingProgram(config, _text(config.data))
    numbers = JaxBackend(config, program)
    world = World(config, numbers, FaultPlan(schedule.faults))
    curve = []
    for point in range(1, CURVE_POINTS if run.side.failures == "time" else 0):
        world.run(until_ns=round(schedule.seconds * point / CURVE_POINTS * SECOND))
        curve.append(round(program.scores(numbers.current).loss, 5))
    world.run(until_ns=round(OVERTIME * schedule.seconds * SECOND))
    if world.failed:
        raise RuntimeError(f"{run.key}: {world.failed}")
    loss = program.scores(numbers.current).loss if world.finished else math.nan
    steps = [record for record in world.records if record.kind == Kind.STEP_ENDED]
    return {
        "val_loss": round(loss, 5) if math.isfinite(loss) else None,
        "tokens": sum(step.tokens for step in steps),
        "time_s": round(world.now / SECOND, 1),
        "cpu_s": round(time.process_time() - began, 1),
        **({"curve": [*curve, round(loss, 5)]} if curve and math.isfinite(loss) else {}),
    }
