"""CPU time of the checks and the merge of a large fragment, in a process of its own.

    python -m tests.benchmarks.merge_rounds   # prints a `RoundCost` as JSON

Four learners send a fragment of 16 matrices of 1024 x 1024 as bf16. It is merged into a mapped file by RDA with
Nesterov momentum, on one thread.
"""

import json
import os
import tempfile
import time
from pathlib import Path
from statistics import median
from typing import NamedTuple

import numpy as np

from workbench.algorithms import codecs
from workbench.algorithms.digest import digest
from workbench.algorithms.fragment_slots import map_slots
from workbench.algorithms.fragment_versions import OUTER_VECTORS
from workbench.algorithms.fragments import Fragmentation, TensorSpec
from workbench.algorithms.merging import MergeRow, MergeSettings
from workbench.algorithms.syncer_arithmetic import SyncerArithmetic

LEARNERS = 4
MATRICES = 16
SIDE = 1024
CODEC = "bf16"
SLOTS = 2
TURNS = 5


class RoundCost(NamedTuple):
    """CPU time for one parameter of one contribution, including that of the kernel [s]."""

    check_s: float
    merge_s: float


def one_round(arithmetic: SyncerArithmetic, payloads: list[np.ndarray], path: Path) -> RoundCost:
    version = arithmetic.version(0)
    digests = [digest(payload) for payload in payloads]
    began = time.process_time()
    checks = [
        arithmetic.check_payload(0, payload, CODEC, version, sent)
        for payload, sent in zip(payloads, digests, strict=True)
    ]
    checked = time.process_time()
    rows = [MergeRow(m, check.arrived.values, 1.0, version) for m, check in enumerate(checks)]
    arithmetic.merge(0, version + 1, rows, MergeSettings())
    arithmetic.commit(0, version + 1)
    merged = time.process_time()
    with path.open("rb") as file:  # in a run of this size the system saves a version before its slot is used again
        os.fsync(file)
    contributed = LEARNERS * MATRICES * SIDE**2
    return RoundCost((checked - began) / contributed, (merged - checked) / contributed)


def measure(path: Path) -> RoundCost:
    """Return the median cost of a round, after a turn that compiles the kernels."""
    tensors = tuple(TensorSpec(f"{i:04}", (SIDE, SIDE), "float32", "matrix", 0) for i in range(MATRICES))
    fragmentation = Fragmentation(tensors, (0,) * MATRICES, 1)
    theta = np.random.default_rng(0).standard_normal(MATRICES * SIDE**2, np.float32)
    arithmetic = SyncerArithmetic(fragmentation, [theta], map_slots(path, fragmentation.sizes, SLOTS, OUTER_VECTORS))
    payloads = [codecs.encode(0, theta + np.roll(theta, m + 1) / 100, theta, CODEC) for m in range(LEARNERS)]
    # A turn merges once into each slot, because the system may cache the slots in pages of different sizes.
    turns = [np.mean([one_round(arithmetic, payloads, path) for _ in range(SLOTS)], axis=0) for _ in range(1 + TURNS)]
    return RoundCost(*(median(times_s) for times_s in zip(*turns[1:], strict=True)))


if __name__ == "__main__":
    with tempfile.TemporaryDirectory() as folder:
        print(json.dumps(measure(Path(folder, "slots"))))
