"""First step of a run with 20,000 small files, and with one file of the same bytes: `python -m tests.benchmarks start`.

Both take turns, from the command's start to the first step in the journal.  It should not matter how many files there
are: they are read once, beside the imports.
"""

import signal
import subprocess
import sys
import tempfile
import time
from pathlib import Path
from statistics import median

import numpy as np

from tests.benchmarks.rows import Row, print_rows
from tests.engine.real_runs import GUARD_S, of_kind, until
from workbench.protocol.records import Kind
from workbench.tape.journal.file import read_journal

FILES = 20_000
FILE_BYTES = 1000
TURNS = 4
BUDGET = 0.9
PAUSE_S = 0.5
"""Between looks at the journal: to read the names of 20,000 files takes time that the run would use [s]."""


def run(turns: int = TURNS) -> list[Row]:
    """Return both times, and the ratio of one file's to that of many."""
    with tempfile.TemporaryDirectory() as name:
        root = Path(name)
        text = np.random.default_rng(0).integers(97, 123, (FILES, FILE_BYTES), np.uint8)
        (root / "one.txt").write_bytes(text.tobytes())
        for index, row in enumerate(text):
            folder = root / "many" / f"{index // 1000}"
            folder.mkdir(parents=True, exist_ok=True)
            (folder / f"{index}.txt").write_bytes(row.tobytes())
        times_s = [[first_step_s(root / data, root) for data in ("one.txt", "many")] for _ in range(turns)]
    single, many = (median(column) for column in zip(*times_s, strict=True))
    return [
        Row("first step with one file", single, "s", None, True),
        Row(f"  with {FILES:,} files of the same bytes", many, "s", None, True),
        Row("  one file over many", single / many, "ratio", BUDGET, single / many >= BUDGET),
    ]


def first_step_s(data: Path, root: Path) -> float:
    """Return the time from the start of ``workbench train`` to the first recorded step [s]; the run is stopped then."""
    out = root / f"run-{time.monotonic_ns()}"
    words = ["train", "--data", str(data), "--out", str(out), "--set", "learners=1"]
    began = time.monotonic()
    command = subprocess.Popen(
        [sys.executable, "-m", "workbench", *words], stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL
    )
    try:
        until(lambda: (out / "journal").exists() and (out / "journal").stat().st_size > 0, "the run is prepared")
        while not (steps := of_kind(read_journal(out / "journal").records, Kind.STEP_ENDED)):
            assert time.monotonic() - began < GUARD_S, "the first step is not recorded"
            time.sleep(PAUSE_S)
        newest = read_journal(out / "journal").records[-1]
        return time.monotonic() - began - (newest.time_ns - steps[0].time_ns) / 1e9
    finally:
        command.send_signal(signal.SIGINT)
        command.wait()


if __name__ == "__main__":
    print_rows(run(*map(int, sys.argv[1:2])))
