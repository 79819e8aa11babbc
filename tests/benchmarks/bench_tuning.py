"""Runs that tuning along an axis needs, against tuning each point in a sweep of its own.

Run as ``python -m tests.benchmarks.bench_tuning [FOLDER]``; a folder keeps the runs for the next call. Both learning
rates of a very small model are tuned for 2 to 16 learners at a fixed global batch, from the values of the preset. Each
point alone is tuned with ``tune=True``, which searches a grid. The local search of each point alone shows how much of
the saving comes from the start, and how much from the kind of search.

The tuned losses are compared on five other seeds. Their noise is the standard deviation over these seeds.
"""

import sys
import tempfile
from pathlib import Path
from typing import Any

import xarray as xr

import workbench as wb
from tests.benchmarks.rows import Row, print_rows
from workbench.sweeps.planning import plan_sweep
from workbench.sweeps.run_cache import specify_runs
from workbench.sweeps.training import SweepCell, result_of
from workbench.sweeps.tuning import tune_sides

BUDGET = 0.7
LEARNERS = {"learners": [2, 4, 8, 16]}
STUDY: dict[str, Any] = {
    "preset": "lab-4",
    "model": {"width": 16, "heads": 2, "kv_heads": 1, "mlp": 32, "seq_len": 16},
    "sync_interval": 4,
    "fragments": 1,
    "total_steps": 48,
    "keep_global_batch": True,
    "seeds": 5,
    "tune": True,
}


def tune_and_train(out: Path, **options: Any) -> tuple[int, xr.DataArray]:
    """Return the number of runs that tuning needs, whether cached or not, and the tuned losses, (learners, seed)."""
    results = wb.sweep(out=out, **STUDY, **options)
    folders = set()

    def read_losses(trials: list[SweepCell]) -> dict[SweepCell, float]:
        run_specs = specify_runs(trials, out / "tuning")
        folders.update(run_spec.folder for run_spec in run_specs.values())
        return {trial: float(result_of(run_spec).get("val_loss", "nan")) for trial, run_spec in run_specs.items()}

    tune_sides(plan_sweep(**STUDY, **options).searches, read_losses)
    return len(folders), results["val_loss"]


def measure(out: Path) -> list[Row]:
    runs, losses = tune_and_train(out, along=LEARNERS)
    rows = [Row("tuning along the axis", runs, "runs", None, True)]
    for search, budget in (("grid", BUDGET), ("local", None)):
        runs_alone, losses_alone = tune_and_train(out, settings=LEARNERS, search=search)
        ratio = runs / runs_alone
        differences = abs((losses - losses_alone).mean("seed", skipna=False))
        in_noise = float((differences / losses_alone.std("seed", ddof=1)).max(skipna=False))
        rows += [
            Row(f"each point alone, {search} search", runs_alone, "runs", None, True),
            Row("  along over alone", ratio, "ratio", budget, budget is None or ratio <= budget),
            Row("  largest difference in loss", float(differences.max()), "nats", None, True),
            Row("  largest difference over the seeds' noise", in_noise, "ratio", 1.0, in_noise <= 1),
        ]
    return rows


def run() -> list[Row]:
    """Measure in a temporary folder."""
    with tempfile.TemporaryDirectory() as folder:
        return measure(Path(folder))


if __name__ == "__main__":
    print_rows(measure(Path(sys.argv[1])) if sys.argv[1:] else run())
