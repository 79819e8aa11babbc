"""CPU time of a merge with an update codec, over that of a merge without one.

Run as ``python -m tests.benchmarks.bench_update_codec [LEARNERS]``. One thread merges a fragment of 16.8M parameters by
RDA with Nesterov momentum. As in a run, slots and remainders lie in files, and the allocator has a syncer's settings.
The codecs take turns, so that the load of the machine affects all alike.
"""

import sys
import tempfile
import time
from collections import defaultdict
from contextlib import closing
from pathlib import Path
from statistics import median

import numpy as np

from tests.benchmarks.rows import Row, print_rows
from workbench.algorithms.fragment_slots import RuleMemory, map_slots
from workbench.algorithms.fragment_versions import OUTER_VECTORS
from workbench.algorithms.fragments import Fragmentation, TensorSpec
from workbench.algorithms.merging import MergeRow, MergeSettings
from workbench.algorithms.syncer_arithmetic import SyncerArithmetic
from workbench.algorithms.update_coding import apply_differences
from workbench.config import RunConfig
from workbench.host.worker_pool import WorkerPool

BUDGET = 3.0
CODECS = ("bf16", "int4")
WARM = 5
TIMED = 7
TENSORS = tuple(TensorSpec(str(index), (2048, 2048), "float32", "matrix") for index in range(4))
FRAGMENTATION = Fragmentation(TENSORS, (0,) * len(TENSORS), 1)


def run(learners: int = 8) -> list[Row]:
    """Time merges, and the decoding of their differences."""
    with closing(WorkerPool()) as workers:
        times_s = workers.run(_measure, learners)
    rows = [Row(name, 1000 * time_s, "CPU ms", None, True) for name, time_s in times_s.items()]
    for codec in CODECS:
        ratio = times_s[f"{codec}: merge"] / times_s["f32: merge"]
        rows.append(Row(f"merge with {codec}, over one without", ratio, "", BUDGET, ratio <= BUDGET))
    return rows


def _syncer(codec: str, theta: np.ndarray, folder: Path) -> SyncerArithmetic:
    slots = map_slots(folder / f"slots-{codec}", FRAGMENTATION.sizes, 2, OUTER_VECTORS)
    memory = RuleMemory(folder / f"memory-{codec}")
    update_codec = RunConfig(update_codec=codec).update_codec
    return SyncerArithmetic(FRAGMENTATION, [theta], slots, memory=memory, update_codec=update_codec, threads=1)


def _measure(learners: int) -> dict[str, float]:
    """Return the median CPU time of each operation [s]."""
    layout = FRAGMENTATION.layout(0)
    theta = np.random.default_rng(0).standard_normal(layout.size, np.float32)
    contributions = [MergeRow(m, theta + np.roll(theta, m + 1) / 100, 1.0, 0) for m in range(learners)]
    times_s = defaultdict(list)
    with tempfile.TemporaryDirectory() as folder:
        syncers = {codec: _syncer(codec, theta, Path(folder)) for codec in ("f32", *CODECS)}
        for base in range(WARM + TIMED):
            for codec, syncer in syncers.items():
                began = time.process_time()
                syncer.merge(0, base + 1, contributions, MergeSettings())
                syncer.commit(0, base + 1)
                difference = syncer.difference(0)
                merged = time.process_time()
                times_s[f"{codec}: merge"].append(merged - began)
                if codec in CODECS:
                    apply_differences(0, layout, syncer.anchor(0, base), base, difference, syncer.update_codec)
                    times_s[f"{codec}: decoding at a learner"].append(time.process_time() - merged)
    return {name: median(samples[WARM:]) for name, samples in times_s.items()}


if __name__ == "__main__":
    from tests.benchmarks import bench_update_codec  # the worker cannot import __main__

    print_rows(bench_update_codec.run(*map(int, sys.argv[1:])))
