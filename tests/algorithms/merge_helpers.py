"""Short ways to call a merge rule, and the syncer's arithmetic, on small arrays."""

from collections.abc import Sequence
from typing import Any

import numpy as np
from numpy.typing import ArrayLike

from workbench.algorithms.aggregators import AGGREGATORS
from workbench.algorithms.fragment_slots import RuleMemory
from workbench.algorithms.fragments import TensorSpec, fragment_model
from workbench.algorithms.interfaces import AggregatorInputs, GeometrySums
from workbench.algorithms.jit import addresses, flush_to_zero
from workbench.algorithms.merging import MergeInfo, MergeRow, MergeSettings, normalize_weights
from workbench.algorithms.syncer_arithmetic import SyncerArithmetic
from workbench.config.registry import PartSpec, function_of

PLAIN = MergeSettings("mean", "sgd", 1.0, 0.0)
NESTEROV = MergeSettings("rda", "nesterov", 0.5, 0.9)


def combine(rule: str, v: ArrayLike, w: ArrayLike) -> tuple[np.ndarray, GeometrySums]:
    """Delta (n,) and sums for differences v (learner, n), weights w."""
    v = np.asarray(v, np.float32)
    anchor = np.zeros(v.shape[1], np.float32)
    values = [np.ascontiguousarray(-row) for row in v]
    inputs = AggregatorInputs(
        anchors=addresses([anchor] * len(values)),
        values=addresses(values),
        shares=normalize_weights(np.asarray(w, np.float64)),
        low=0,
        high=v.shape[1],
        out=np.full(v.shape[1], np.nan, np.float32),
    )
    with flush_to_zero(), np.errstate(all="ignore"):
        gradient, geometry = AGGREGATORS[rule].apply(inputs)
        delta = np.float32(gradient.factor) * gradient.direction
    assert gradient.direction is inputs.out
    return delta, geometry


def delta_of(rule: str, v: ArrayLike, w: ArrayLike) -> np.ndarray:
    """Delta (n,) of any rule of the workbench, compiled or a plain function."""
    if rule in AGGREGATORS:
        return combine(rule, v, w)[0]
    shares = normalize_weights(np.asarray(w, np.float64)).astype(np.float32)
    with flush_to_zero(), np.errstate(all="ignore"):
        delta: np.ndarray = function_of("aggregators", PartSpec(rule, {}))(np.array(v, np.float32), shares, None)
    return delta


def syncer(
    theta: Sequence[np.ndarray],
    kinds: Sequence[str] | None = None,
    slot_count: int = 2,
    memory: RuleMemory | None = None,
) -> SyncerArithmetic:
    """Syncer with one tensor per fragment."""
    kinds = kinds or ["matrix"] * len(theta)
    specs = [
        TensorSpec(f"t{p}", (len(x),), "float32", kind, p) for p, (x, kind) in enumerate(zip(theta, kinds, strict=True))
    ]
    flat = [np.asarray(x, np.float32) for x in theta]
    return SyncerArithmetic(fragment_model(specs, len(flat), "tensor"), flat, slot_count=slot_count, memory=memory)


def random_differences(seed: int, learners: int, size: int) -> np.ndarray:
    """Nearly orthogonal float32 (learner, size) of different lengths."""
    generator = np.random.default_rng(seed)
    return (generator.standard_normal((learners, size)) * generator.uniform(0.5, 2, (learners, 1))).astype(np.float32)


def vectors(seed: int, count: int, size: int) -> list[np.ndarray]:
    """Rows of `random_differences`."""
    return list(random_differences(seed, count, size))


def rows_of(learners: Any, values: Any, weights: Any, bases: Any) -> list[MergeRow]:
    """Contributions to a merge."""
    return [MergeRow(*row) for row in zip(learners, values, weights, bases, strict=True)]


def advance(
    arithmetic: SyncerArithmetic, p: int, values: Any, weights: Any = None, settings: MergeSettings = NESTEROV
) -> MergeInfo:
    """Merge and commit the next version from learners 0, 1, … on the current base."""
    base = arithmetic.version(p)
    count = len(values)
    rows = rows_of(range(count), values, weights or [1.0] * count, [base] * count)
    info = arithmetic.merge(p, base + 1, rows, settings)
    arithmetic.commit(p, base + 1)
    return info
