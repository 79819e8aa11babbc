"""Cost of lost work in `lab-4`, and what the advice regains, for the table in docs/results/validation.md."""

import random
import tempfile
from pathlib import Path
from statistics import fmean

import workbench as wb
from tests.benchmarks.rows import Row, above, at_least, at_most, figure
from workbench.analysis.reports import overview

SEEDS = range(5)
COMMON = {"virtual.jitter": 0.01, "eval_every": 10**6, "eval_batches": 8, "checkpoint_every": 0}
NARROW_LINKS = [
    {"kind": "bandwidth", "learner": learner, "at_s": 0, "for_s": 0, "bytes_per_s": 60_000} for learner in (2, 3)
]
"""Two links with 70 % of the bandwidth that they need."""
REGAINED_MIN = 0.8
FAR_S = (0.4, 1.4)


def train(values, faults=()):
    """Return the mean validation loss over the seeds, and the advice of the last run."""
    losses = []
    for seed in SEEDS:
        config = wb.preset("lab-4").set(COMMON | values, seed=seed)
        rng = random.Random(seed)
        new_phases = [
            {"kind": "stall", "learner": learner, "at_s": 1, "for_s": rng.uniform(0.1, 0.4)}
            for learner in range(1, config.learners)
        ]
        with tempfile.TemporaryDirectory() as folder:
            tape = wb.train_virtual(config, Path(folder, "run"), [*new_phases, *faults]).tape
            losses.append(tape.wb.summary()["val_loss_last"])
            rows = overview(tape)["incidents"]["lost_work"]
    return fmean(losses), {key: value for row in rows for key, value in row["settings"].items()}


def advised_row(loss, advice) -> Row:
    return figure("  with " + " ".join(f"{key}={value}" for key, value in advice.items()), loss, "nats")


def long_rounds() -> list[Row]:
    two, _ = train({"learners": 2})
    four, _ = train({"virtual.delay_s": 0.017, "virtual.merge_s": 0.136})
    return [
        figure("two learners", two, "nats"),
        figure("four, with long rounds", four, "nats"),
        above("  gain over two learners", two - four, 0, "nats"),
    ]


def narrow_links() -> list[Row]:
    healthy, _ = train({})
    narrow, advice = train({}, NARROW_LINKS)
    advised, further_advice = train(advice, NARROW_LINKS)
    return [
        figure("four learners", healthy, "nats"),
        figure("four, two of them on narrow links", narrow, "nats"),
        above("  cost of these links", narrow - healthy, 0, "nats"),
        advised_row(advised, advice),
        at_least("  share of the cost that this regains", (narrow - advised) / (narrow - healthy), REGAINED_MIN),
        at_most("  further advice", len(further_advice), 0, "settings"),
    ]


def far_links(far_s: float) -> list[Row]:
    values = {"virtual.far_s": (0, 0, far_s, far_s), "heartbeat_limit_s": 10}
    far, advice = train(values)
    advised, _ = train(values | advice)
    return [
        figure(f"four, two of them {far_s} s away", far, "nats"),
        advised_row(advised, advice),
        above("  gain by this advice", far - advised, 0, "nats"),
    ]


def run() -> list[Row]:
    return [*long_rounds(), *narrow_links(), *(row for far_s in FAR_S for row in far_links(far_s))]
