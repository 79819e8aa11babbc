"""Compilation of the kernels of a merge, before a process needs them or forks."""

import numpy as np

from workbench.algorithms.aggregators import AGGREGATORS
from workbench.algorithms.codecs import CODECS
from workbench.algorithms.digest import digest
from workbench.algorithms.fragments import Fragmentation, TensorSpec
from workbench.algorithms.merging import MergeRow, MergeSettings
from workbench.algorithms.syncer_arithmetic import SyncerArithmetic


def warm_up() -> None:
    """Load the kernels of a merge from their cache, or compile them, by a tiny merge for each rule.

    Kernels start no threads, so children may be forked afterwards.
    """
    matrix = TensorSpec("a", shape=(4, 4), dtype="float32", kind="matrix")
    embedding = TensorSpec("b", shape=(8,), dtype="float32", kind="embedding")
    fragmentation = Fragmentation(tensors=(matrix, embedding), assignment=(0, 0), fragments=1)
    fragment = 0
    theta = np.zeros(matrix.size + embedding.size, np.float32)
    contributions = [np.full_like(theta, 1.0), np.full_like(theta, 2.0)]
    contributions[0][: matrix.size] = 0.0  # an outer gradient of zero takes the path in float64, a kernel of its own

    for codec in CODECS.values():
        payload = codec.encode(contributions[0], theta)
        payload.flags.writeable = False  # like a payload from the wire, since read-only arrays have their own kernels
        codec.decode(payload, theta)

    for rule in AGGREGATORS:
        arithmetic = SyncerArithmetic(fragmentation, initial=[theta])
        rows = []
        for learner, values in enumerate(contributions):
            arithmetic.check_payload(fragment, values, codec="f32", base_version=0, sent_digest=digest(values))
            rows.append(MergeRow(learner, values, weight=1.0, base_version=0))
        arithmetic.merge(fragment, new_version=1, rows=rows, settings=MergeSettings(merge=rule))
