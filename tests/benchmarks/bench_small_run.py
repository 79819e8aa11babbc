"""Speed of a warm virtual run of ``lab-4``, beside that of an earlier commit.

Run as ``python -m tests.benchmarks.bench_small_run [PAIRS]``, in a clone with `BASELINE`. Each version has a process
of its own, and they train in turns: the whole preset with `workbench.train_virtual`, and a short run as a worker of a
sweep does, with another seed and other learning rates each time. Both must write the same records.
"""

from __future__ import annotations

import json
import os
import subprocess
import sys
import tempfile
import time
from contextlib import ExitStack
from pathlib import Path
from statistics import median

import workbench as wb
from tests.benchmarks.rows import Row, print_rows
from workbench.algorithms.digest import digest
from workbench.protocol.records import Kind
from workbench.sweeps import training
from workbench.training.devices.scheduler import PLACED

BASELINE = "c42e15c8"
BUDGET = 1.5
SHORT_ROUNDS = 40
ROOT = Path(__file__).parents[2]
STARTS = (Kind.PROCESS_STARTED, Kind.SYNCER_STARTED)
CLOCKS = {"CPU time": time.process_time, "CPU time of the main thread": time.thread_time, "wall time": time.monotonic}


def train_whole(folder: Path, seed: int) -> Path:
    config = wb.preset("lab-4").set(seed=seed)
    return wb.train_virtual(config if seed else config.set(rounds=SHORT_ROUNDS), folder / "run").path


def train_in_sweep(folder: Path, seed: int) -> Path:
    settings = {"rounds": SHORT_ROUNDS, "seed": seed, "lr": 0.01 + seed / 1000, "outer_lr": 0.3 + seed / 100}
    cell = training.SweepCell((0,), "run", training.base_of(wb.preset("lab-4"), settings))
    order = training.order_of(cell, folder, identity="")
    assert "val_loss" in training.train(order)
    return Path(order.folder)


CASES = {"lab-4": train_whole, "120 steps in a sweep": train_in_sweep}


def digest_records(run: Path) -> int:
    """Return a digest of a tape's records, which hold those of all merges; starts name the code and its rules."""
    records = wb.open_tape(run).wb.records()
    return digest(repr([record for record in records if record.kind not in STARTS]).encode())


def serve(case: str) -> None:
    """Train a run for each seed on stdin, and print its seconds by each clock. Seed 0 only warms up."""
    for line in sys.stdin:
        with tempfile.TemporaryDirectory() as folder:
            began = {name: clock() for name, clock in CLOCKS.items()}
            trained = CASES[case](Path(folder), int(line))
            spent = {name: clock() - began[name] for name, clock in CLOCKS.items()}
            print(json.dumps(spent | {"records": digest_records(trained)}), flush=True)


def start_worker(checkout: Path, case: str) -> subprocess.Popen[str]:
    """Start a process that serves a case with the package of a checkout."""
    code = f"import runpy; runpy.run_path({__file__!r})['serve']({case!r})"
    environment = os.environ | {"PYTHONPATH": str(checkout)} | ({PLACED: "1"} if CASES[case] is train_in_sweep else {})
    pipe = subprocess.PIPE
    return subprocess.Popen(
        [sys.executable, "-c", code], cwd=checkout, env=environment, stdin=pipe, stdout=pipe, text=True
    )


def measure(worker: subprocess.Popen[str], seed: int) -> dict[str, float]:
    print(seed, file=worker.stdin, flush=True)
    return json.loads(worker.stdout.readline())


def compare(baseline: Path, case: str, count: int) -> list[Row]:
    """Return the medians of so many pairs of runs."""
    with ExitStack() as stack:
        old, new = (stack.enter_context(start_worker(checkout, case)) for checkout in (baseline, ROOT))
        _, *pairs = [
            {worker: measure(worker, seed) for worker in ((old, new) if seed % 2 else (new, old))}
            for seed in range(count + 1)
        ]
    assert all(pair[old]["records"] == pair[new]["records"] for pair in pairs)
    rows = []
    for clock in CLOCKS:
        ratio = median(pair[old][clock] / pair[new][clock] for pair in pairs)
        budget = BUDGET if (case, clock) == ("lab-4", "CPU time") else None
        rows += [
            Row(f"{case}, {clock}", median(pair[new][clock] for pair in pairs), "s", None, True),
            Row(f"  of {BASELINE}", median(pair[old][clock] for pair in pairs), "s", None, True),
            Row("  speed-up", ratio, "ratio", budget, budget is None or ratio >= budget),
        ]
    return rows


def run(pairs: int = 5) -> list[Row]:
    """Measure each case in so many pairs of runs."""
    with tempfile.TemporaryDirectory() as folder:
        archive = subprocess.run(["git", "archive", BASELINE], cwd=ROOT, check=True, capture_output=True).stdout
        subprocess.run(["tar", "-x", "-C", folder], input=archive, check=True)
        return [row for case in CASES for row in compare(Path(folder), case, pairs)]


if __name__ == "__main__":
    print_rows(run(*map(int, sys.argv[1:2])))
