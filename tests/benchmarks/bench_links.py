"""Cost of one learner on a slow link for the other two (K = 2): merges a second with it over those without.

Run as ``python -m tests.benchmarks.bench_links [PAIRS [WINDOW_S]]``.  In a run of real processes the link of learner 2
is slow and sound by turns, so that a busy neighbour slows both; the median over the pairs counts.  Virtual time runs
the same configuration with steps as long, and as uneven, as the real ones were.

Real learners compute little and sleep for the rest of a step, as a host does that waits for its accelerator. Three
busy learners on two cores would measure how the cores are shared.
"""

import os
import sys
import tempfile
from dataclasses import asdict
from pathlib import Path
from statistics import mean, median, pstdev
from typing import NamedTuple
from unittest.mock import patch

from tests.benchmarks.rows import Row, print_rows
from tests.benchmarks.windows import Window, watched
from tests.virtual.slow_links import FAR, LAGS, Course, config_of, course_of
from tests.virtual.slow_links import run as run_virtual
from workbench.config import VirtualConfig
from workbench.engine.launch import Run, launch
from workbench.protocol.records import FIRST_LEARNER, Kind, Record
from workbench.tape.journal.file import read_journal

BUDGET = 0.9
PAIRS = 3
WINDOW_S = 5.0
SETTLE_S = 2.0
START_S = 240.0
NS = 1e-9
TESTS = Path(__file__).parents[1]
PACED = {"STEP_S": "0.05", "PYTHONPATH": os.pathsep.join([str(TESTS / "paced"), str(TESTS.parent)])}


class Measured(NamedTuple):
    """Courses of a run of real processes, and the mean and spread of its steps [s]."""

    near: dict[str, list[Course]]
    far: dict[str, list[Course]]
    step_s: float
    jitter: float


def run(pairs: int = PAIRS, window_s: float = WINDOW_S) -> list[Row]:
    """Measure real processes by turns, then virtual time with their steps."""
    with patch.dict(os.environ, PACED):
        real = _measure(pairs, window_s)
    rows = [
        Row("steps of the real processes", real.step_s * 1e3, "ms", None, True),
        Row("  their coefficient of variation", real.jitter, "", None, True),
    ]
    config = config_of(real.step_s, min(real.jitter, 0.3), rounds=400)
    near = run_virtual(config)
    rows.append(Row("merges without a far learner, virtual", near.merges_per_s, "merges/s", None, True))
    for link in LAGS:
        # as in the real run, the link turns slow while rounds are under way
        far = run_virtual(config, link, from_s=SETTLE_S)
        ratio = far.merges_per_s / near.merges_per_s
        ratios = [b.merges_per_s / a.merges_per_s for a, b in zip(real.near[link], real.far[link], strict=True)]
        rows += [
            Row(f"{link}: merges with it over those without, virtual", ratio, "", BUDGET, ratio >= BUDGET),
            Row("  real, median of the pairs", median(ratios), "", BUDGET, median(ratios) >= BUDGET),
            Row("  its share of the merges, virtual", far.shares[FAR], "", None, True),
            Row("  real", mean(course.shares[FAR] for course in real.far[link]), "", None, True),
        ]
    return rows


def _measure(pairs: int, window_s: float) -> Measured:
    virtual = {f"virtual.{key}": value for key, value in asdict(VirtualConfig()).items()}
    config = config_of().set({"rounds": 10**6, "inner.batch_size": 1, "model.seq_len": 8, **virtual})
    windows: dict[str, list[tuple[Window, Window]]] = {link: [] for link in LAGS}
    with tempfile.TemporaryDirectory() as folder, launch(config, Path(folder) / "run") as real:
        real.wait(rounds=config.sync_interval, timeout_s=START_S)
        for link, values in LAGS.items():
            for _ in range(pairs):
                near = watched(real, window_s)
                _slow_down(real, values)
                watched(real, SETTLE_S)
                far = watched(real, window_s)
                real.heal(FAR)
                watched(real, SETTLE_S)
                windows[link].append((near, far))
        real.stop()
        records = read_journal(real.path / "journal").records
    near_s = [near for link_windows in windows.values() for near, _ in link_windows]
    steps = [
        (r.detail["end_ns"] - r.detail["start_ns"]) * NS
        for r in records
        if r.kind == Kind.STEP_ENDED and r.process != FIRST_LEARNER + FAR and any(_holds(w, r) for w in near_s)
    ]
    courses = {
        link: [tuple(_course(records, w) for w in pair) for pair in link_windows]
        for link, link_windows in windows.items()
    }
    return Measured(
        {link: [near for near, _ in link_pairs] for link, link_pairs in courses.items()},
        {link: [far for _, far in link_pairs] for link, link_pairs in courses.items()},
        mean(steps),
        pstdev(steps) / mean(steps),
    )


def _slow_down(real: Run, values: dict[str, float]) -> None:
    """Give the far learner a link or speed of `LAGS`."""
    if values["kind"] == "delay":
        real.delay(FAR, delay_s=values["delay_ns"] * NS)
    elif values["kind"] == "slow":
        real.slow(FAR, factor=values["factor"])
    else:
        real.bandwidth(FAR, bytes_per_s=values["bytes_per_s"])


def _holds(window: Window, record: Record) -> bool:
    return window.begin_s <= record.time_ns * NS <= window.end_s


def _course(records: list[Record], window: Window) -> Course:
    return course_of([r for r in records if _holds(window, r)], FAR + 1, skipped=0.0)


if __name__ == "__main__":
    print_rows(run(*(kind(word) for kind, word in zip((int, float), sys.argv[1:3], strict=False))))
