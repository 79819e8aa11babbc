"""All that changes along the axis of a map or a trend, read from the records of its runs."""

import math
from collections.abc import Iterator, Sequence
from typing import Any, NamedTuple

import numpy as np
import xarray as xr

from workbench.analysis.compare.held_fixed import FAULT_KEYS, SAME_AMOUNT
from workbench.analysis.compare.settings import NAMES_ONLY, SEEDS, find_differing_settings
from workbench.analysis.run_sets.figures import RUN_RECORD, number
from workbench.analysis.run_sets.grid import SEED
from workbench.analysis.run_sets.labels import labels_of, renamed_settings
from workbench.analysis.run_sets.points import PARAMETER_COUNT
from workbench.analysis.run_sets.records import RunRecord
from workbench.analysis.run_sets.run_entries import decode_entry
from workbench.sweeps.along import MODEL_SIZE
from workbench.utils import formatting

VALUE_LETTERS_MAX = 16
"""Longest value that a sentence quotes."""


class VariedSetting(NamedTuple):
    """A setting that changes along an axis, or an amount that follows from settings, such as the tokens in a step.

    name: the key of a setting, or the amount in words
    values: for each arm in which it changes, its value at each point; None where it is unknown
    is_in_all: whether it changes in every arm
    """

    name: str
    values: dict[str, tuple[Any, ...]]
    is_in_all: bool


def find_varied_settings(runs: xr.Dataset, key: str) -> tuple[VariedSetting, ...]:
    """Return what changes along the dimension ``key`` besides that setting itself; nothing without ``run_record``.

    Each combination of the other dimensions is an arm, and is read at the first seed that has a record at each point.
    """
    if RUN_RECORD not in runs or not {key, SEED} <= set(runs[RUN_RECORD].dims):
        return ()
    others = [dim for dim in runs[RUN_RECORD].dims if dim not in (key, SEED)]
    arm_indices = list(np.ndindex(*(runs.sizes[dim] for dim in others)))
    values_by_name: dict[str, dict[str, tuple[Any, ...]]] = {}
    for index in arm_indices:
        arm = runs.isel(dict(zip(others, index, strict=True)))
        arm_name = ", ".join(str(arm[dim].item()) for dim in others)
        for name, values in _read_changes(arm, key):
            values_by_name.setdefault(name, {})[arm_name] = tuple(values)

    values_by_name.pop(renamed_settings(runs).get(key, key), None)
    return tuple(
        VariedSetting(name=name, values=values, is_in_all=len(values) == len(arm_indices))
        for name, values in values_by_name.items()
    )


def _read_changes(arm: xr.Dataset, key: str) -> Iterator[tuple[str, Sequence[Any]]]:
    """Yield the name and the values of all that changes in the runs of one arm, which are (point, seed)."""
    records = [_read_first_record(texts) for texts in arm[RUN_RECORD].transpose(key, SEED).values]
    for setting, values in find_differing_settings([record.settings for record in records]).items():
        if setting in FAULT_KEYS:
            yield "faults", values
        elif setting not in (*SEEDS, *NAMES_ONLY):
            labels = iter(labels_of(setting, [value for value in values if value is not None]))
            yield setting, [None if value is None else next(labels) for value in values]

    validation_sets = [record.inputs.get("validation set") for record in records]
    if len(set(validation_sets) - {None}) > 1:
        yield "the validation set", validation_sets

    tokens = np.array([number(record.figures, "tokens") for record in records])
    step_shares = np.array([number(record.figures, "step_share") for record in records])
    yield from _keep_if_changed("tokens processed", tokens, SAME_AMOUNT)
    yield from _keep_if_changed("tokens in a step of all learners", tokens * step_shares, SAME_AMOUNT)
    if PARAMETER_COUNT in arm and key != MODEL_SIZE:
        counts = np.fmax.reduce(arm[PARAMETER_COUNT].broadcast_like(arm[RUN_RECORD]).transpose(SEED, key).values)
        yield from _keep_if_changed("parameters", counts, tolerance=0.0)


def _read_first_record(texts: Sequence[Any]) -> RunRecord:
    for entry in map(decode_entry, texts):
        if entry is not None and entry.record.settings is not None:
            return entry.record
    return RunRecord(outcome="")


def _keep_if_changed(name: str, amounts: np.ndarray, tolerance: float) -> Iterator[tuple[str, list[int | None]]]:
    known = amounts[np.isfinite(amounts)]
    if len(known) and known.min() < (1 - tolerance) * known.max():
        yield name, [round(amount) if math.isfinite(amount) else None for amount in amounts.tolist()]


def describe_varied(varied: Sequence[VariedSetting], axis_name: str) -> str | None:
    """Return a sentence that names each of these, with its values if they are short and the arms share them."""
    if not varied:
        return None
    return f"These change with {axis_name} too: {'; '.join(map(_describe_setting, varied))}."


def _describe_setting(setting: VariedSetting) -> str:
    words = [setting.name]
    first, *others = setting.values.values()
    texts = [formatting.number(value) for value in first]
    if all(other == first for other in others) and max(map(len, texts)) <= VALUE_LETTERS_MAX and None not in first:
        words.append(f"({' → '.join(texts)})")
    if not setting.is_in_all:
        words.append(f"in {formatting.quote_labels(setting.values)}")
    return " ".join(words)
