"""Equivalents against runs that are planned shorter, for the table "Equivalents" of docs/results/what-if-errors.md."""

import tempfile
from pathlib import Path

import numpy as np

import workbench as wb
from tests.benchmarks.rows import Row, at_most, figure, holds

SCHEDULES = ("cosine", "wsd")
FACTOR_MAX = 1.5
KILL = {"kind": "kill", "learner": 2, "at_s": 10, "down_s": 30}
# The calibration has none of these seeds, and none of the shorter lengths.
SEEDS = (1, 2, 3)
LENGTHS = (160, 140, 96)


def end_of(config, folder):
    curve = wb.train_virtual(config.set(eval_every=config.rounds), folder).tape.wb.efficiency()
    return curve["loss"].values[-1], curve["tokens_processed"].values[-1]


def measure(schedule: str, folder: Path) -> list[Row]:
    config = wb.preset("lab-4").set({"inner.lr_schedule": schedule, "checkpoint_every": 0})
    killed = wb.train_virtual(config, folder / "killed", [KILL]).path
    effects = [wb.effect(killed, without="kill"), wb.effect(killed, grace="none", pairs=3)]
    ends = [
        [end_of(config.set(seed=seed, rounds=rounds), folder / f"{seed}-{rounds}") for seed in SEEDS]
        for rounds in LENGTHS
    ]
    losses, tokens = np.mean(ends, axis=1).T
    rows = []
    for effect in effects:
        cost = abs(effect.interval[0])
        truth = tokens[0] - np.interp(losses[0] + cost, losses, tokens, right=np.nan)
        equivalent = abs(effect["equivalent_tokens"].item())
        on_the_curve = abs(effect["difference_in_tokens"].mean().item())
        factor = np.maximum(equivalent / truth, truth / equivalent)
        rows += [
            figure(f"{schedule}, {effect['change'].item()}: cost", cost, "nats"),
            figure("  truth", 100 * truth / tokens[0], "% of the run"),
            figure("  equivalent", 100 * equivalent / tokens[0], "% of the run"),
            figure("  read from the curve", 100 * on_the_curve / tokens[0], "% of the run"),
            at_most("  factor between equivalent and truth", factor, FACTOR_MAX, "x"),
            holds("  the answer states the equivalent", "equivalent" in repr(effect)),
        ]
    return rows


def run() -> list[Row]:
    with tempfile.TemporaryDirectory() as folder:
        return [row for schedule in SCHEDULES for row in measure(schedule, Path(folder, schedule))]
