"""The storm of ``data/storm.toml`` on eight learners, beside runs without faults that have the same seeds.

It trains three pairs in virtual time, and three of five minutes each in real processes. Limits in seconds are asserted
in virtual time, by ``tests/virtual/test_storm.py``.
"""

import tempfile
import time
from collections.abc import Callable
from pathlib import Path
from statistics import fmean
from typing import NamedTuple

import numpy as np

import workbench as wb
from tests import storm_checks
from tests.benchmarks.pace import paced_learners
from tests.benchmarks.rows import Row, at_least, at_most, figure, holds
from tests.engine.real_runs import GUARD_S, records_of, until
from workbench.analysis.tables import tables_of
from workbench.config import RunConfig
from workbench.engine.launch import launch
from workbench.faults.kinds import NO_FAULTS, FaultPlan
from workbench.faults.scenario import load_faults
from workbench.protocol.records import Kind
from workbench.replay.machines import rerun_machines
from workbench.virtual.train import train_virtual

PAIRS = 3
STORM_S = 285.0
REAL = {"rounds": 10**6}
VIRTUAL = {
    "model.layers": 1,
    "model.width": 32,
    "model.mlp": 64,
    "model.seq_len": 32,
    "inner.batch_size": 4,
    "virtual.step_s": 0.6,
    "rounds": 450,
    "eval_every": 25,
    "checkpoint_every_s": 0.0,
}
"""Settings with which the five minutes of the storm are some 500 steps of each learner."""


class StormPair(NamedTuple):
    """Folders of two runs with one configuration."""

    config: RunConfig
    calm: Path
    storm: Path


def train_real(config: RunConfig, path: Path, plan: FaultPlan) -> None:
    """Train for as long as the storm lasts."""
    with paced_learners(), launch(config, path, faults=plan) as real:
        until(lambda: bool(real.status().get("began")), "rounds begin", 3 * GUARD_S)
        time.sleep(STORM_S)


def train_pairs(train: Callable, settings: dict, folder: Path) -> list[StormPair]:
    pairs = []
    for seed in range(PAIRS):
        config = wb.preset("storm").set(settings, seed=seed)
        pair = StormPair(config=config, calm=folder / f"calm-{seed}", storm=folder / f"storm-{seed}")
        train(config, pair.calm, NO_FAULTS)
        train(config, pair.storm, load_faults(storm_checks.STORM, config))
        pairs.append(pair)
    return pairs


def loss_rows(name: str, pairs: list[StormPair]) -> list[Row]:
    """Compare validation losses where the shortest run was evaluated last.

    The storm's loss must lie between those without faults at equal tokens and at their end, give or take their spread.
    It may be lower at equal tokens: merges in a storm hold fewer tokens, so more outer steps were made by then.
    """
    calm = [storm_checks.of_kind(records_of(pair.calm), Kind.EVALUATED) for pair in pairs]
    stormy = [storm_checks.of_kind(records_of(pair.storm), Kind.EVALUATED) for pair in pairs]
    tokens = min(course[-1].tokens for course in calm + stormy)

    def losses_of(courses):
        return [np.interp(tokens, [r.tokens for r in course], [r.value for r in course]) for course in courses]

    calm_losses = losses_of(calm)
    spread = max(calm_losses) - min(calm_losses)
    calm_final = fmean(course[-1].value for course in calm)
    loss = fmean(losses_of(stormy))
    return [
        figure(f"{name}: loss in the storm, at {tokens:,} tokens", loss, "nats"),
        at_most("  minus that without faults", loss - fmean(calm_losses), spread, "nats"),
        at_least("  minus that at the end of the runs without faults", loss - calm_final, -spread, "nats"),
    ]


def participation_rows(pair: StormPair) -> list[Row]:
    calm, stormy = (storm_checks.shares(tables_of(wb.open_tape(path)))[0] for path in (pair.calm, pair.storm))
    return [
        at_least(f"participation in the storm, seed {pair.config.seed}", stormy, 0.95),
        at_most("  below that without faults", calm - stormy, 0.03),
    ]


def survival_rows(pair: StormPair) -> list[Row]:
    records = records_of(pair.storm)
    storm_checks.ledger_of(records, pair.config)  # raises unless it balances
    counts = storm_checks.injected(records, long_s=3.0)
    recoveries = storm_checks.recoveries(records)
    excesses = storm_checks.excesses(records, tables_of(wb.open_tape(pair.storm)), pair.config)
    delays_s = storm_checks.after_kills(records)
    return [
        at_least("faults in one storm", counts.total(), 60),
        *(at_least(f"  {kind}", counts[kind], 12) for kind in ("kill", "stall", "cut")),
        holds("  the syncer was killed once", counts["kill_syncer"] == 1),
        at_least("  deaths while another learner was down", storm_checks.two_down(records), 4),
        at_least("states adopted from peers", len(recoveries), 1),
        holds("  each is the donor's", all(adopted.digest == left.digest for adopted, left in recoveries)),
        at_most("gaps between merges beyond their bound", len(excesses), 0),
        *(figure(f"median time after a kill until: {name}", seconds, "s") for name, seconds in delays_s.items()),
        holds("the replay is bit-exact", wb.replay(pair.storm).report.bit_exact),
        holds("the state machines decide the same again", rerun_machines(pair.storm).equal),
    ]


def run() -> list[Row]:
    with tempfile.TemporaryDirectory() as folder:
        virtual = train_pairs(train_virtual, VIRTUAL, Path(folder, "virtual"))
        real = train_pairs(train_real, REAL, Path(folder, "real"))
        return [
            *loss_rows("virtual time", virtual),
            *loss_rows("real processes", real),
            *(row for pair in real for row in participation_rows(pair)),
            *survival_rows(real[0]),
        ]
