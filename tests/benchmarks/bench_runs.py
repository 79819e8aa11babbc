"""Speed of `open_runs` on 100 runs of the length of ``tiny-4``, against 100 calls of ``workbench inspect``.

Run as ``python -m tests.benchmarks.bench_runs [RUN]``. One run is trained, with a small model and random kills, unless
``RUN`` names one. The others are copies, which cost as much to read. Times are processor time.
"""

import contextlib
import io
import os
import shutil
import sys
import tempfile
import time
from collections.abc import Callable
from pathlib import Path
from unittest import mock

import workbench as wb
from tests.benchmarks.rows import Row, print_rows
from workbench.cli.main import main
from workbench.sweeps.training import faults_of

RUNS = 100
SMALL = {"layers": 2, "width": 16, "heads": 2, "kv_heads": 1, "mlp": 32, "seq_len": 16}


def _trained(out: Path) -> Path:
    config = wb.preset("tiny-4").set(model=SMALL, inner={"batch_size": 2}, eval_batches=1, checkpoint_every=0)
    return wb.train_virtual(config, out=out, faults=faults_of(config, "mtbf=40s,kinds=kill")).path


def _cpu_s(function: Callable[[], object]) -> float:
    began = time.process_time()
    function()
    return time.process_time() - began


def _inspect(runs: list[Path]) -> None:
    with contextlib.redirect_stdout(io.StringIO()):
        for path in runs:
            assert main(["inspect", str(path)]) == 0


def run(original: Path | None = None) -> list[Row]:
    with tempfile.TemporaryDirectory() as name:
        folder = Path(name)
        original = original or _trained(folder / "original")
        copies = [folder / "copies" / f"run-{number}" for number in range(RUNS)]
        for copy in copies:
            shutil.copytree(original, copy, ignore=shutil.ignore_patterns("slots", "*.lock"))
        with mock.patch.dict(os.environ, XDG_CACHE_HOME=str(folder / "cache")):
            _inspect([original])  # imports, for both
            wb.open_runs(original)
            first_s = _cpu_s(lambda: wb.open_runs(folder / "copies"))
            second_s = _cpu_s(lambda: wb.open_runs(folder / "copies"))
            inspect_s = _cpu_s(lambda: _inspect(copies))
            assert wb.open_runs(folder / "copies")["val_loss"].notnull().sum() == RUNS
    return [
        Row(f"inspect of {RUNS} runs in one process", inspect_s, "s", None, True),
        Row(f"open_runs of {RUNS} runs, nothing cached", first_s, "s", None, True),
        Row("  inspect over open_runs", inspect_s / first_s, "x", 3.0, inspect_s >= 3 * first_s),
        Row(f"open_runs of {RUNS} runs, a second time", second_s, "s", 1.0, second_s <= 1.0),
    ]


if __name__ == "__main__":
    print_rows(run(*map(Path, sys.argv[1:])))
