"""A merge on several threads has the bits of that on one."""

import threading

import numpy as np
import pytest

from workbench.algorithms import merging
from workbench.algorithms.aggregators import AGGREGATORS
from workbench.algorithms.fragments import STATISTIC, Fragmentation, TensorSpec
from workbench.algorithms.merging import MergeRow, MergeSettings
from workbench.algorithms.syncer_arithmetic import SyncerArithmetic

TENSORS = (
    TensorSpec("a", (900, 1001), "float32", "embedding"),
    TensorSpec("b", (700, 999), "float32", "matrix"),
    TensorSpec("c", (33,), "float32", "vector"),
    TensorSpec("d", (17,), "float32", STATISTIC),
    TensorSpec("e", (600, 1000), "float32", "matrix"),
)
FRAGMENTATION = Fragmentation(TENSORS, (0,) * len(TENSORS), 1)


@pytest.fixture(scope="module")
def theta_and_contributions():
    arrays = np.random.default_rng(0).standard_normal((4, FRAGMENTATION.sizes[0]), np.float32)
    arrays[:, ::5] *= np.float32(1e-39)  # denormals, which a thread without flush_to_zero would keep
    return arrays[0], list(arrays[1:])


def two_merges(theta, contributions, rule, threads):
    arithmetic = SyncerArithmetic(FRAGMENTATION, [theta], threads=threads)
    infos = []
    for version in (1, 2):
        rows = [MergeRow(learner, values, learner + 1.0, version - 1) for learner, values in enumerate(contributions)]
        infos.append(arithmetic.merge(0, version, rows, MergeSettings(merge=rule)))
        arithmetic.commit(0, version)
    return infos, arithmetic.theta(0).tobytes(), arithmetic.outer_state(0).vectors.tobytes()


@pytest.mark.parametrize("rule", AGGREGATORS)
def test_threads_change_no_bit(rule, theta_and_contributions, monkeypatch):
    expected = two_merges(*theta_and_contributions, rule, threads=1)
    merge_piece = merging._merge_piece
    merging_threads = set()

    def noting_thread(*arguments):
        merging_threads.add(threading.current_thread())
        return merge_piece(*arguments)

    monkeypatch.setattr(merging, "_merge_piece", noting_thread)
    assert two_merges(*theta_and_contributions, rule, threads=3) == expected
    assert merging_threads and not any(thread.is_alive() for thread in merging_threads)
