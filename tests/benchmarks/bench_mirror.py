"""Cost of mirroring at 20 million parameters: tokens a second with it over those without, in one run.

Run as ``python -m tests.benchmarks.bench_mirror [PAIRS [WINDOW_S [UPLOADS]]]``. The mirror process is suspended and
continued by turns, which gives the steady cost of the journal and the lease. The training time that the upload of a
checkpoint costs is measured apart, and spread over the default interval between checkpoints. Writing the checkpoint is
no part of it: a run without a mirror does that too. The store, MinIO if it is installed, runs on the same cores.
"""

import sys
import tempfile
import time
from pathlib import Path
from statistics import mean

import psutil

from tests.benchmarks.rows import Row, print_rows
from tests.benchmarks.windows import Window, steps_s, stopped, watched
from tests.engine.real_runs import until
from tests.object_stores import MINIO, object_store
from workbench.config import preset
from workbench.engine.control import address_of
from workbench.engine.launch import Run, launch
from workbench.tape.journal.file import read_journal

BUDGET = 0.97
PAIRS = 4
WINDOW_S = 10.0
UPLOADS = 2
LIMIT_S = 900.0
LEASE_S = 600.0
"""Long enough that the suspended mirror process is not replaced as hung."""


def run(pairs: int = PAIRS, window_s: float = WINDOW_S, uploads: int = UPLOADS) -> list[Row]:
    config = preset("llama-20m").set(
        {"inner.batch_size": 1, "machine.hang_limit_s": 0},
        rounds=10**6,
        eval_every=0,
        checkpoint_every=0,
        checkpoints_kept=1,
    )
    on: list[Window] = []
    off: list[Window] = []
    with tempfile.TemporaryDirectory() as name, object_store(Path(name)) as store:
        folder = Path(name) / "run"
        with launch(config, folder, mirror=store.url("bench"), lease_s=LEASE_S) as run:
            run.await_control()
            until(lambda: bool(run.status()["mirror"]["checkpoint"]), "the first checkpoint is mirrored", LIMIT_S)
            supervisor = psutil.Process(address_of(folder).pid)
            (mirror,) = (child for child in supervisor.children() if child.name() == "wb-mirror")
            cpu_s = [sum(mirror.cpu_times()[:2])]
            for is_on in (pair % 2 == turn for pair in range(pairs) for turn in range(2)):
                with stopped([] if is_on else [mirror.pid]):
                    (on if is_on else off).append(watched(run, window_s))
            cpu_s.append(sum(mirror.cpu_times()[:2]))
            uploading = [_upload(run, mirror.pid, window_s) for _ in range(uploads)]
            cpu_s.append(sum(mirror.cpu_times()[:2]))
            newest = folder / "snapshots" / str(run.status()["mirror"]["checkpoint"])
            checkpoint_bytes = sum(path.stat().st_size for path in newest.rglob("*") if path.is_file())
        records = read_journal(folder / "journal").records

    def steps_per_s(windows: list[Window]) -> float:
        return sum(
            1 / mean(step_s for window in windows for step_s in steps_s(records, window, learner))
            for learner in range(config.learners)
        )

    steady = steps_per_s(on) / steps_per_s(off)
    lost_s = mean((end - begin) * (1 - steps_per_s([Window(begin, end)]) / steps_per_s(on)) for begin, end in uploading)
    ratio = steady * (1 - lost_s / config.machine.autosave_s)
    pair_ratios = [steps_per_s([a]) / steps_per_s([b]) for a, b in zip(on, off, strict=True)]
    title = f"tokens/s with a mirror ({'MinIO' if MINIO else 'folder'}) over without"
    return [
        Row(title, ratio, "ratio", BUDGET, ratio >= BUDGET),
        Row("  between checkpoints", steady, "ratio", None, True),
        Row("  lowest pair of windows", min(pair_ratios), "ratio", None, True),
        Row("  highest", max(pair_ratios), "ratio", None, True),
        Row("  training time lost to one upload", lost_s, "s", None, True),
        Row("size of a checkpoint", checkpoint_bytes / 1e6, "MB", None, True),
        Row(
            "mirror process between checkpoints",
            100 * (cpu_s[1] - cpu_s[0]) / (pairs * window_s),
            "% of a core",
            None,
            True,
        ),
        Row("mirror process for one upload", (cpu_s[2] - cpu_s[1]) / uploads, "CPU s", None, True),
    ]


def _upload(run: Run, mirror_pid: int, least_s: float) -> Window:
    """Return a window that holds the whole upload of a checkpoint, and none of its writing."""
    with stopped([mirror_pid]):
        number = run.checkpoint()
    begin_s = run.status()["elapsed_s"]
    time.sleep(least_s)
    until(lambda: run.status()["mirror"]["checkpoint"] == number, "the checkpoint is mirrored", LIMIT_S)
    return Window(begin_s, run.status()["elapsed_s"])


if __name__ == "__main__":
    print_rows(run(*(kind(word) for kind, word in zip((int, float, int), sys.argv[1:], strict=False))))
