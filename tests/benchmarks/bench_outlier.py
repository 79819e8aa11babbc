"""Every method with its defaults, with and without one contribution that is scaled by 1,000."""

import tempfile
from collections.abc import Iterable
from pathlib import Path

import workbench as wb
from tests.benchmarks.rows import Row, at_most, figure
from workbench.config.methods import METHODS
from workbench.protocol.records import Kind
from workbench.testing.tiny import TINY

STEPS = 64
"""Steps of each learner."""
STEP_TOKENS = TINY["inner.batch_size"] * TINY["model.seq_len"]
LOSS_BUDGET = 0.1


def train(folder: Path, method: str, learners: int, fault_at_s: float | None) -> tuple[float, int]:
    """Return a run's last validation loss, and how many contributions the guard refused."""
    settings = {key: value for key, value in TINY.items() if key not in ("rounds", "eval_every")}
    config = wb.RunConfig().set(settings | {"learners": learners, "eval_batches": 4}).set(method=method)
    fault = {"kind": "scale", "learner": 0, "at_s": fault_at_s, "factor": 1000.0, "count": 1}
    faults = [] if fault_at_s is None else [fault]
    tape = wb.train_virtual(config.set(until_tokens=STEPS * learners * STEP_TOKENS), folder, faults=faults).tape
    refusals = sum(r.kind == Kind.FRAGMENT_DROPPED and r.reason == "guard" for r in tape.wb.records())
    return tape.wb.summary()["val_loss_last"], refusals


def measure(method: str, learners: int, times_s: Iterable[float] = (0.0, 2.0)) -> list[Row]:
    name = f"{method}, {learners} learners"
    with tempfile.TemporaryDirectory() as folder:
        healthy_loss, refusals = train(Path(folder, "healthy"), method, learners, None)
        rows = [figure(f"{name}: loss", healthy_loss), at_most(f"{name}: healthy refusals", refusals, 0)]
        for at_s in times_s:
            loss, _ = train(Path(folder, f"at-{at_s}"), method, learners, at_s)
            rows.append(at_most(f"{name}: cost of the fault at {at_s:g} s", loss - healthy_loss, LOSS_BUDGET))
    return rows


def run() -> list[Row]:
    return [row for learners in (2, 4, 16) for method in METHODS for row in measure(method, learners)]
