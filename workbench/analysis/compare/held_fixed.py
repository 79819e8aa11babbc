"""The check that the runs of a trend kept fixed along its axis what their settings kept fixed.

`workbench.analysis.compare.fairness` compares the arms at one point. This compares the points of one arm. Settings only
tell what was planned; the amounts come from the runs' records. An amount that a record lacks gets no caveat.
"""

import math
from collections.abc import Iterator, Mapping, Sequence
from itertools import permutations
from statistics import fmean
from typing import Any, NamedTuple

from workbench.analysis.compare.injected_faults import ADDED
from workbench.analysis.compare.settings import SCRIPT_FILES, WITHIN
from workbench.analysis.compare.sides import Side
from workbench.analysis.run_sets.figures import number
from workbench.analysis.run_sets.received import SPARE_STEPS
from workbench.analysis.run_sets.sweep_files import CHAOS, FINISHED
from workbench.config.combinations import FIXED
from workbench.config.keys import COMMAND
from workbench.config.placeholders import BATCH_SCALE
from workbench.reporting.caveat import Caveat
from workbench.utils import formatting

SAME_AMOUNT = 0.1
"""Share by which measured tokens may differ and count as equal, since a run ends within a few steps of its budget."""
FAULT_KEYS = ("faults.scenario", ADDED)
_DIVISION_KEYS = (
    "learners",
    "data.streams",
    "inner.batch_size",
    "inner.batch_sizes",
    "inner.gradient_accumulation_steps",
    BATCH_SCALE,
)
"""Settings that divide a global batch. If all are equal, only a condition such as ``scavenged`` can change it."""
_EXAMPLE_KEYS = ("model.seq_len", "model.custom", "data.custom", "data.path", "data.tokenizer", COMMAND, SCRIPT_FILES)
"""Settings with which a user asks for other tokens in an example, or in a batch that custom code makes."""


class _MeasuredPoint(NamedTuple):
    """The finished runs of one arm at one point: the settings of the first, and means over all. NaN is unknown.

    tokens: processed in a run
    step_tokens: processed in one step of all learners
    """

    label: Any
    settings: Mapping[str, Any]
    tokens: float
    step_tokens: float


def check_held_fixed(sides: Mapping[Any, Side], arm_name: str, axis_name: str) -> Caveat | None:
    """Return a caveat if the global batch or the tokens of one arm change along an axis against its settings.

    Parameters
    ----------
    sides : mapping
        The runs of the arm, by the label of each point.
    arm_name, axis_name : str
        The arm and the axis in a sentence.
    """
    points = list(_measure_points(sides))
    pairs = list(permutations(points, 2))
    if any(_has_larger_steps(point, other) for point, other in pairs):
        claim = "the global batch was to stay fixed, but did not"
        amounts = [point.step_tokens for point in points]
        unit = "tokens in a step"
    elif any(_is_alone_in_reaching_budget(point, other) for point, other in pairs):
        claim = "some points ended before their until.tokens"
        amounts = [point.tokens for point in points]
        unit = "tokens"
    else:
        return None
    counts = formatting.listed([f"{amount:,.0f}" for amount in amounts])
    labels = formatting.listed([formatting.number(point.label) for point in points])
    return Caveat.from_clauses("not_held_fixed", claim, f"{arm_name} has {counts} {unit} at {axis_name} {labels}")


def _measure_points(sides: Mapping[Any, Side]) -> Iterator[_MeasuredPoint]:
    for label, side in sides.items():
        records = [run.record for run in side.counted if run.record.outcome == FINISHED]
        if not records or records[0].settings is None:
            continue
        tokens = [number(record.figures, "tokens") for record in records]
        step_shares = [number(record.figures, "step_share") for record in records]
        step_tokens = fmean(count * share for count, share in zip(tokens, step_shares, strict=True))
        yield _MeasuredPoint(label=label, settings=records[0].settings, tokens=fmean(tokens), step_tokens=step_tokens)


def _has_larger_steps(point: _MeasuredPoint, other: _MeasuredPoint) -> bool:
    """Return whether both points divide one global batch in their own ways, but ``point`` has clearly larger steps."""
    factors = _factor_global_batch(point.settings)
    other_factors = _factor_global_batch(other.settings)
    if factors is None or other_factors is None or not math.isclose(math.prod(factors), math.prod(other_factors)):
        return False
    if not _differ_in(point, other, _DIVISION_KEYS) or _differ_in(point, other, _EXAMPLE_KEYS):
        return False
    return other.step_tokens < (1 - SAME_AMOUNT) * point.step_tokens


def _differ_in(point: _MeasuredPoint, other: _MeasuredPoint, keys: Sequence[str]) -> bool:
    return any(point.settings.get(key) != other.settings.get(key) for key in keys)


def _factor_global_batch(settings: Mapping[str, Any]) -> list[float] | None:
    """Return numbers whose product is the planned global batch [examples, or a script's typed batches].

    Returns None if the global batch may vary during the run.
    """
    if settings.get("work", FIXED) != FIXED or _may_resize_by_faults(settings):
        return None
    if settings.get("inner.batch_sizes"):  # their sum is no product, so the tokens of the steps must tell
        return None
    if settings.get(COMMAND):
        factors = [settings["learners"], settings.get(BATCH_SCALE) or 1]
    elif settings.get("global_batch"):
        factors = [settings["global_batch"]]
    else:
        factors = [settings["learners"], settings["inner.batch_size"], settings["inner.gradient_accumulation_steps"]]
    if not all(isinstance(factor, int | float) for factor in factors):  # a live change leaves a history
        return None
    return factors


def _may_resize_by_faults(settings: Mapping[str, Any]) -> bool:
    """Return whether a run has faults that may add learners, shrink batches, or move shares of a global batch."""
    if any(settings.get(key) for key in FAULT_KEYS):
        return True
    has_outages = settings.get(CHAOS) or settings.get("faults.under")
    keeps_batches = (settings.get("data.custom") or settings.get(COMMAND)) and not settings.get("global_batch")
    return bool(has_outages and not keeps_batches)


def _is_alone_in_reaching_budget(point: _MeasuredPoint, other: _MeasuredPoint) -> bool:
    """Return whether ``point`` used up its budget of tokens, while ``other`` ended clearly before its own."""
    budget = _read_token_budget(point.settings)
    other_budget = _read_token_budget(other.settings)
    if budget is None or other_budget is None or point.tokens < (1 - WITHIN) * budget:
        return False
    return other.tokens + SPARE_STEPS * other.step_tokens < (1 - SAME_AMOUNT) * other_budget


def _read_token_budget(settings: Mapping[str, Any]) -> int | None:
    """Return ``until.tokens``; None without it, or if a limit of time or loss makes the token count a result."""
    if settings.get("until.seconds") or settings.get("until.loss"):
        return None
    return settings.get("until.tokens") or None
