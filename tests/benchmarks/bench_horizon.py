"""Effects after few and many merges, for the table "Short horizons" of docs/results/what-if-errors.md.

It needs Debian's package dict-gcide.
"""

import tempfile
from pathlib import Path

import workbench as wb
from tests.benchmarks.rows import Row, figure, holds
from workbench.analysis.statistics import mean_interval
from workbench.sweeps.paper.corpus import DICTIONARY, write_corpus

MODEL = {"layers": 1, "width": 32, "heads": 2, "kv_heads": 1, "mlp": 64, "seq_len": 16, "vocab": 32}
TRAINING = {"learners": 4, "fragments": 4, "sync_interval": 12, "rounds": 200, "checkpoint_every": 50}
FORK = 60
HORIZONS = (4, 16, 32, 64, 140)
SIGNS = {
    ("grace", "none"): {16: 1, 64: 1, 140: 1},
    ("merge", "mean"): {4: -1, 16: -1, 140: 1},
    ("outer_learning_rate", 0.15): {64: 1, 140: 1},
}
"""For each change, the sign that its interval must have at some horizons."""


def train(folder: Path) -> Path:
    write_corpus(DICTIONARY, folder / "corpus")
    config = wb.RunConfig().set({f"model.{key}": value for key, value in MODEL.items()} | TRAINING)
    config = config.set(learning_rate=0.01, warmup_steps=10, eval_every=4, eval_batches=4, eval_batch=64)
    return wb.train_virtual(config, folder / "run", data=folder / "corpus").path


def run() -> list[Row]:
    rows = []
    with tempfile.TemporaryDirectory() as folder:
        path = train(Path(folder))
        for (key, value), signs in SIGNS.items():
            differences = wb.effect(path, {key: value}, from_round=3 * FORK)["loss_difference"]
            for horizon in HORIZONS:
                mean, low, high = mean_interval(differences.sel(merge=FORK + horizon).values.tolist())
                rows.append(figure(f"{key}={value}, after {horizon} merges", mean, "nats"))
                rows.append(figure("  half of its interval", high - mean, "nats"))
                if sign := signs.get(horizon):
                    rows.append(holds(f"  the interval has the sign {sign:+}", (low > 0) - (high < 0) == sign))
    return rows
