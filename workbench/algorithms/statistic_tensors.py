"""The path of statistics: tensors without a gradient, such as the running variance of a BatchNorm.

A statistic tracks a target, and closes the gap to it anew in every sync interval. Whatever extrapolates its change, as
momentum and error feedback do, counts that gap twice, and can make a variance negative. So each stage keeps a statistic
between values that learners have computed (docs/extend/custom-models.md, "Statistics").
"""

import math
from collections.abc import Iterable, Mapping, Sequence
from copy import replace
from typing import Any

import numpy as np

from workbench.algorithms.companions import is_companion
from workbench.algorithms.context import TensorContext
from workbench.algorithms.fragments import STATISTIC, FragmentLayout, TensorSpec
from workbench.config.groups import CUSTOM_NUMERICS, NUMERICS_WITH_SOUND_STATISTICS
from workbench.config.registry import min_contributions, read_part

AVERAGES_STATISTICS = "averages_statistics"
"""Option by which a custom merge rule asks for the mean of the statistics."""
MEDIAN_ROWS_MIN = 3
"""Fewest contributions of which a median outvotes one."""
VARIANCE_NAMES = ("var", "variance", "running_var", "moving_variance")
"""Last parts of the names that Flax, PyTorch and Keras give a running variance."""

_ROLES = {"correct": "correction", "codec": "codec"}
"""Settings whose custom parts cannot act on statistics, and what a note calls those parts."""


def find_statistic_spans(tensors: FragmentLayout | TensorContext) -> list[slice]:
    """Return the slices of a fragment's flat vector that hold statistics."""
    spans = []
    start = 0
    for shape, kind in zip(tensors.shapes, tensors.kinds, strict=True):
        end = start + math.prod(shape)
        if kind == STATISTIC:
            spans.append(slice(start, end))
        start = end
    return spans


def mask_statistics(tensors: FragmentLayout | TensorContext, size: int) -> np.ndarray:
    """Return which elements of a fragment's flat vector are statistics, bool (size,)."""
    is_statistic = np.zeros(size, bool)
    for span in find_statistic_spans(tensors):
        is_statistic[span] = True
    return is_statistic


def drop_statistics[ContextT: TensorContext](ctx: ContextT) -> ContextT:
    """Return the context of a fragment without its statistics."""
    kept = [index for index, kind in enumerate(ctx.kinds) if kind != STATISTIC]
    return replace(  # type: ignore[return-value]  # mypy forgets the subclass
        ctx,
        names=tuple(ctx.names[index] for index in kept),
        shapes=tuple(ctx.shapes[index] for index in kept),
        kinds=tuple(ctx.kinds[index] for index in kept),
    )


def is_robust_rule(merge: str) -> bool:
    """Return whether a value of ``merge`` is a built-in rule that outvotes learners, and so needs several."""
    rule = read_part(merge)
    return not rule.digest and min_contributions(merge) > 1


def is_presumed_robust(merge: str, num_rows: int) -> bool:
    """Return whether a value of ``merge`` is a custom rule that may outvote one of so many contributions."""
    rule = read_part(merge)
    return bool(rule.digest) and num_rows >= MEDIAN_ROWS_MIN and not rule.options.get(AVERAGES_STATISTICS)


def undo_negative_variances(
    layout: FragmentLayout, values: np.ndarray, base: np.ndarray, is_change: bool
) -> np.ndarray:
    """Return a contribution (size,) in which each negative variance is as in its base; ``values`` itself without any.

    No learner computes one, so it comes from a fault. The mean and the median of the rest are never negative.

    Parameters
    ----------
    layout : FragmentLayout
        The fragment's tensors.
    values : ndarray, float32 (size,)
        The learner's params, or their change if ``is_change``.
    base : ndarray, float32 (size,)
        The params from which the learner trained.
    is_change : bool
        Whether the learners send gradients.
    """
    sound_values = values
    for index, (name, kind) in enumerate(zip(layout.names, layout.kinds, strict=True)):
        if kind != STATISTIC or is_companion(name) or name.rpartition(".")[2] not in VARIANCE_NAMES:
            continue
        span = slice(layout.offsets[index], layout.offsets[index + 1])
        variances = base[span] + values[span] if is_change else values[span]
        is_negative = variances < 0
        if is_negative.any():
            sound_values = sound_values.copy()
            sound_values[span] = np.where(is_negative, 0 if is_change else base[span], values[span])
    return sound_values


def merge_statistics(rows: Sequence[np.ndarray], shares: np.ndarray, is_robust: bool) -> np.ndarray:
    """Return the learners' weighted mean (n,), or their median under a robust rule.

    Every robust rule takes the median of each element, which stays within the range of an honest majority. A geometric
    median bounds only the distance over all elements, which would leave a small variance unprotected.

    Parameters
    ----------
    rows : sequence of ndarray, float32 (n,)
        Each learner's statistics, or their changes.
    shares : ndarray (learner,)
        The learners' weights, with sum 1.
    is_robust : bool
        Whether to take the median, in which each learner counts once.
    """
    if is_robust:
        return np.asarray(np.median(rows, axis=0))
    return np.asarray(sum(share * row for share, row in zip(shares, rows, strict=True)))


def describe_bypassed_parts(values: Mapping[str, Any], tensors: Iterable[TensorSpec], numerics: int) -> str | None:
    """Return a warning if some parts do not act on a model's statistics as they do on its params; else None.

    Parameters
    ----------
    values : mapping
        The settings of a new run, or those that are being changed, by key.
    tensors : iterable of TensorSpec
        The tensors of the run's fragments.
    numerics : int
        The run's ``model.numerics``.
    """
    names = [spec.name for spec in tensors if spec.kind == STATISTIC]
    if not names:
        return None
    example = min(names, key=is_companion)  # one that the user knows, if there is any
    subject = f"the model's statistics, such as {example},"
    parts = {key: read_part(values[key]) for key in ("merge", *_ROLES) if key in values}

    if numerics < NUMERICS_WITH_SOUND_STATISTICS:
        is_coded = "codec" in parts and parts["codec"].name != "f32"
        is_outvoted = "merge" in parts and is_robust_rule(values["merge"])
        if is_coded or is_outvoted or any(part.digest for part in parts.values()):
            return (
                f"under model.numerics = {numerics}, {subject} bypass merge rules and corrections, and a codec can "
                f"make a variance negative; a new run with model.numerics={CUSTOM_NUMERICS} protects them"
            )
        return None

    custom_parts = [f"the {_ROLES[key]} {part.name}" for key, part in parts.items() if key in _ROLES and part.digest]
    if not custom_parts:
        return None
    return (
        f"{subject} bypass {' and '.join(custom_parts)}: they are sent and merged as they are, so no clipping or "
        "noise covers them; a robust rule, such as merge=median, takes their median"
    )
