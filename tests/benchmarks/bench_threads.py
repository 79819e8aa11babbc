"""A merge on two threads beside that on one, and what two threads gain in a plain copy of memory.

Four learners contribute to a fragment of 16 matrices of 1024 x 1024 in a mapped file, merged by RDA with Nesterov. One
and two threads take turns, and the median of the pairs counts. All digests, norms and cosines must be equal.
"""

import os
import tempfile
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from statistics import median

import numpy as np

from tests.benchmarks.rows import Row, print_rows
from workbench.algorithms.fragment_slots import map_slots
from workbench.algorithms.fragment_versions import OUTER_VECTORS
from workbench.algorithms.fragments import Fragmentation, TensorSpec
from workbench.algorithms.merging import MergeInfo, MergeRow, MergeSettings
from workbench.algorithms.syncer_arithmetic import SyncerArithmetic

LEARNERS = 4
MATRICES = 16
SIDE = 1024
WARM_UP = 2
PAIRS = 12
BUDGET = 1.5
LIMIT_TOLERANCE = 0.95
"""Share of the copy's gain from which a merge counts as being at the memory's limit."""


def timed_merge(arithmetic: SyncerArithmetic, path: Path, contributions: list[np.ndarray]) -> tuple[float, MergeInfo]:
    version = arithmetic.version(0)
    rows = [MergeRow(learner, values, 1.0, version) for learner, values in enumerate(contributions)]
    began = time.perf_counter()
    info = arithmetic.merge(0, version + 1, rows, MergeSettings())
    elapsed_s = time.perf_counter() - began
    arithmetic.commit(0, version + 1)
    with path.open("rb") as file:  # in a run of this size the system saves a version before its slot is used again
        os.fsync(file)
    return elapsed_s, info


def copy_s(sources: list[np.ndarray], targets: list[np.ndarray], threads: int) -> float:
    began = time.perf_counter()
    with ThreadPoolExecutor(threads) as pool:
        list(pool.map(np.copyto, targets, sources))
    return time.perf_counter() - began


def run() -> list[Row]:
    tensors = tuple(TensorSpec(f"{i:04}", (SIDE, SIDE), "float32", "matrix", 0) for i in range(MATRICES))
    fragmentation = Fragmentation(tensors, (0,) * MATRICES, 1)
    theta = np.random.default_rng(0).standard_normal(MATRICES * SIDE**2, np.float32)
    contributions = [theta + np.roll(theta, learner + 1) / 100 for learner in range(LEARNERS)]
    targets = [values.copy() for values in contributions]
    merge_times = []
    copy_gains = []
    with tempfile.TemporaryDirectory() as folder:
        syncers = []
        for threads in (1, 2):
            path = Path(folder, f"slots-{threads}")
            slots = map_slots(path, fragmentation.sizes, 2, OUTER_VECTORS)
            syncers.append((SyncerArithmetic(fragmentation, [theta], slots, threads=threads), path))
        for _ in range(WARM_UP + PAIRS):
            (serial_s, serial), (threaded_s, threaded) = (timed_merge(*syncer, contributions) for syncer in syncers)
            assert serial == threaded, "other bits"
            merge_times.append((serial_s, threaded_s))
            copy_gains.append(copy_s(contributions, targets, 1) / copy_s(contributions, targets, 2))
    gain = median(serial_s / threaded_s for serial_s, threaded_s in merge_times[WARM_UP:])
    copy_gain = median(copy_gains[WARM_UP:])
    is_met = gain >= min(BUDGET, LIMIT_TOLERANCE * copy_gain)
    rows = [
        Row("a merge on two threads over one (or as the copy)", gain, "ratio", BUDGET, is_met),
        Row("a copy of memory on two threads over one", copy_gain, "ratio", None, True),
    ]
    for name, times_s in zip(("one thread", "two threads"), zip(*merge_times[WARM_UP:], strict=True), strict=True):
        rows.append(Row(f"  a merge on {name}", 1e3 * median(times_s), "ms", None, True))
    return rows


if __name__ == "__main__":
    print_rows(run())
