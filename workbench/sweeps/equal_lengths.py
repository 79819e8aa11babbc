"""Equal tokens for the runs of a sweep, although ``rounds`` counts merges, whose tokens differ between them."""

import math
from collections.abc import Collection, Mapping, Sequence
from contextlib import suppress
from typing import Any

from workbench.analysis.compare.settings import WITHIN
from workbench.analysis.run_sets.sweep_files import ARM, CHAOS
from workbench.config import RunConfig
from workbench.config.capabilities import plans_tokens
from workbench.config.changes import change_config
from workbench.config.given_keys import given_keys
from workbench.config.keys import SETTINGS, slot_of
from workbench.config.length import NO_LIMIT, RunLength
from workbench.config.length.conversions import merges_per_sync_interval, steps_of_rounds
from workbench.errors import ConfigError
from workbench.sweeps.arms import SweepArm
from workbench.sweeps.conditions import LENGTH_KEYS, TIME, TOKENS_PER_PARAMETER
from workbench.sweeps.spec import SweepSpec
from workbench.sweeps.training import SweepAxis, SweepCell
from workbench.training.batches.token_counts import TokenCounter, counting_tokens
from workbench.training.tensors.default_fragments import FragmentFitter

_LENGTH_CONDITIONS = ("total_steps", TOKENS_PER_PARAMETER)
_KEYS_BESIDE_PACE = (CHAOS, "eval_every", *LENGTH_KEYS)
"""Keys that need no budget of tokens. The tokens that a fault costs are part of its effect."""


def with_equal_lengths(
    cells: Sequence[SweepCell], base: RunConfig, axes: Sequence[SweepAxis], spec: SweepSpec
) -> list[SweepCell]:
    """Return the runs of a sweep with the tokens of the base's ``rounds``, if equal merges would be unequal training.

    The ``rounds`` of a preset give way as soon as a varied setting may change the tokens of a merge, if only through
    waiting. Those that the user gave stay, unless the settings show that the tokens differ. Under ``budget = time`` the
    runs get the time of the base. A run whose arm, point or axis has a length keeps it.
    """
    length = RunLength.of(base)
    if length.has_budget or not length.rounds:
        return list(cells)
    followers = [cell for cell in cells if not _has_own_length(cell, axes, spec)]
    if not followers:
        return list(cells)

    has_budgets = any(cell.conditions.total_steps for cell in followers)  # a condition has made them of the rounds
    may_differ = "rounds" not in given_keys(base) and any(map(may_change_pace, list_varied_keys(axes, spec.arms)))
    if not (has_budgets or may_differ or plan_unequal_work(followers)):
        return list(cells)

    changed: dict[tuple[int, ...], SweepCell] = {}
    if not all(plans_tokens(cell.config) for cell in followers):
        changed = _match_script_rounds(followers, base)
    else:
        with counting_tokens() as counter, suppress(ConfigError):  # the check of that run reports it, and names it
            changed = _match_budgets(followers, base, counter)
    return [changed.get(cell.place, cell) for cell in cells]


def list_varied_keys(axes: Sequence[SweepAxis], arms: Mapping[str, SweepArm]) -> list[str]:
    """Return the keys to which an axis, a point or an arm gives values."""
    tables = [*arms.values(), *(point for axis in axes for point in axis.points)]
    keys = [axis.key for axis in axes if axis.key != ARM and not axis.points]
    keys += [key for table in tables for key in table.settings]
    return list(dict.fromkeys(keys))


def plan_unequal_work(cells: Sequence[SweepCell]) -> bool:
    """Return whether the work of some runs differs by more than the share `WITHIN`, if nothing fails or waits."""
    amounts = [_plan_work(cell) for cell in cells]
    return min(amounts) < (1 - WITHIN) * max(amounts)


def _plan_work(cell: SweepCell) -> float:
    """Return the work of all learners until ``rounds`` or ``until.tokens`` ends a run, in the unit of its steps."""
    work = cell.config.rounds * _plan_merge_steps(cell.config) * cell.step_size.amount
    return min(work, cell.config.until.tokens or math.inf)  # beside another limit, the unit is tokens


def _plan_merge_steps(config: RunConfig) -> float:
    return config.sync_interval / merges_per_sync_interval(vars(config))


def may_change_pace(key: str) -> bool:
    """Return whether a setting or an option may change the tokens of a merge. One that is only arithmetic does not."""
    setting = SETTINGS.get(slot_of(key) or key)
    is_arithmetic = setting is not None and setting.what_if == "exact"
    return not is_arithmetic and key not in _KEYS_BESIDE_PACE


def _has_own_length(cell: SweepCell, axes: Sequence[SweepAxis], spec: SweepSpec) -> bool:
    """Return whether the user gave a run another length than the ``rounds`` of the base."""
    keys: set[str] = set()
    conditions: dict[str, Any] = dict(spec.conditions)
    for axis, index in zip(axes, cell.place[:-1], strict=True):
        table = SweepArm(settings={axis.key: axis.values[index]})
        if axis.key == ARM:
            table = spec.arms[axis.values[index]]
        elif axis.points:
            table = axis.points[index]
        keys.update(table.settings)
        conditions |= table.conditions
    return not keys.isdisjoint(LENGTH_KEYS) or any(conditions.get(key) for key in _LENGTH_CONDITIONS)


def _match_budgets(
    cells: Sequence[SweepCell], base: RunConfig, counter: TokenCounter
) -> dict[tuple[int, ...], SweepCell]:
    """Return by their places the runs with the tokens or the time of the base."""
    configs = [cell.config for cell in cells if cell.has_first_seed]
    steps = _count_base_steps(base, configs, counter)
    tokens = math.ceil(steps * (counter.count_step(_choose_token_source(base, configs)) or 1))
    seconds = steps * base.virtual.step_s
    step_tokens = {cell.place[:-1]: counter.count_step(cell.config) or 1 for cell in cells if cell.has_first_seed}

    matched = {}
    for cell in cells:
        conditions = cell.conditions
        budget: dict[str, float] = {"until.tokens": tokens}
        own_steps = tokens / step_tokens[cell.place[:-1]]
        if conditions.budget == TIME:
            budget = {"until.seconds": seconds}
            own_steps = seconds / cell.config.virtual.step_s
        if conditions.total_steps:
            conditions = conditions._replace(total_steps=max(1, round(own_steps)))
        config = change_config(cell.config, derived={"rounds": NO_LIMIT, **budget})
        matched[cell.place] = cell._replace(config=config, conditions=conditions)
    return matched


def _count_base_steps(base: RunConfig, configs: Collection[RunConfig], counter: TokenCounter) -> int:
    """Return the steps of the base. Its ``rounds`` count the fragments that its model fills, if all runs have those."""
    fragments = {config.fragments for config in configs}
    if "rounds" in given_keys(base) and len(fragments) == 1 and base.fragments not in fragments:
        fitted = FragmentFitter(counter.workers).count(base)
        if fitted in fragments:
            base = base.set(fragments=fitted)
    return steps_of_rounds(base)


def _choose_token_source(base: RunConfig, configs: Sequence[RunConfig]) -> RunConfig:
    """Return the base, or the first run if none has the base's custom model and data: its steps would say nothing."""
    if any((config.model.custom, config.data.custom) == (base.model.custom, base.data.custom) for config in configs):
        return base
    return configs[0]


def _match_script_rounds(cells: Sequence[SweepCell], base: RunConfig) -> dict[tuple[int, ...], SweepCell]:
    """Return by their places the runs of a script with merges that hold the batches of the base.

    Only a script knows its tokens, so a mix with other runs, or with budgets, is left to the verdict.
    """
    if plans_tokens(base) or any(cell.conditions.total_steps for cell in cells):
        return {}
    batches = base.rounds * _plan_merge_steps(base) * base.learners * (base.script.batch_scale or 1)
    matched = {}
    for cell in cells:
        merge_batches = _plan_merge_steps(cell.config) * cell.step_size.amount
        rounds = max(1, round(batches / merge_batches))
        matched[cell.place] = cell._replace(config=change_config(cell.config, derived={"rounds": rounds}))
    return matched
