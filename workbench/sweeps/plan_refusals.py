"""Refusals of sweeps whose runs would not compare, or that vary what a custom model or custom data cannot follow.

They come before training, and not while planning, because a page plans a stored sweep again to read its results.
"""

import math
from collections import defaultdict
from collections.abc import Sequence
from typing import Any

from workbench.config import RunConfig, flatten
from workbench.config.baselines import has_default_ring
from workbench.config.capabilities import follows_batch_size, plans_tokens
from workbench.config.custom_limits import CUSTOM_MODEL, DATA_FUNCTION, EXAMPLES, find_ignoring_part
from workbench.config.given_keys import given_keys
from workbench.config.keys import SETTINGS, value_of
from workbench.config.learner_lists import check_learner_lists
from workbench.config.learning_rates import has_unknown_outer_learning_rate
from workbench.config.length import RunLength
from workbench.config.methods import current_method
from workbench.config.requirements import STAR
from workbench.errors import ConfigError
from workbench.faults.chaos import parse_chaos_spec
from workbench.faults.counts import count_added_learners
from workbench.faults.kinds import Fault
from workbench.faults.scenario import build_fault_plan
from workbench.faults.tables import check_injectable
from workbench.sweeps.conditions import LENGTH_KEYS
from workbench.sweeps.equal_lengths import list_varied_keys, plan_unequal_work
from workbench.sweeps.spec import SweepSpec
from workbench.sweeps.training import SweepAxis, SweepCell

_ADVICE = {
    CUSTOM_MODEL: "give the model's function a keyword-only argument, and vary that as model.custom.NAME",
    DATA_FUNCTION: "give the function a keyword-only argument, and vary that as data.custom.NAME",
    EXAMPLES: "prepare the examples in each way, and vary data",
}


def check_cells(cells: Sequence[SweepCell], axes: Sequence[SweepAxis], spec: SweepSpec) -> None:
    """Raise `ConfigError` if runs would not compare, or would ignore a fault or what the sweep varies or keeps fixed.

    Parameters
    ----------
    cells : sequence of SweepCell
        All runs of the sweep.
    axes : sequence of SweepAxis
        The swept settings, and any points.
    spec : SweepSpec
        All that was asked for.
    """
    combinations = [cell for cell in cells if cell.has_first_seed]
    _check_global_batch([cell.config for cell in combinations if cell.conditions.keep_global_batch])
    varied_keys = list_varied_keys(axes, spec.arms)
    for key in varied_keys:
        if key in SETTINGS:  # and no option of a part
            _check_varied_key(key, [cell.config for cell in combinations])
    if set(varied_keys).isdisjoint(LENGTH_KEYS):
        _check_rounds_beside_tokens(combinations)
    _check_fragments(combinations, axes)
    if spec.tune is True:
        _check_outer_learning_rates([cell.config for cell in combinations])
    _check_topologies([cell.config for cell in combinations])
    for cell in combinations:
        _check_faults(cell)


def _check_topologies(configs: Sequence[RunConfig]) -> None:
    """Refuse a method that has its ring in only some runs, since that would pass for the effect of another setting."""
    stars = {config.method for config in configs if config.topology == STAR and "topology" not in given_keys(config)}
    for config in configs:
        values = flatten(config)
        if config.method in stars and has_default_ring(values, current_method(values, config.chosen_method)):
            raise ConfigError(
                f"{config.method} all-reduces in a ring, but some of its runs have a setting that needs a syncer; "
                "give topology=star, so that all of them pay for the same exchange",
                code="conflict",
                key="topology",
            )


def _check_global_batch(configs: Sequence[RunConfig]) -> None:
    """Refuse runs that were given smaller batches to keep their global batch, if a data function makes them."""
    unresizable = [config for config in configs if not follows_batch_size(config)]
    if not _differs_within_part("inner.batch_size", unresizable, part_key="data.custom"):
        return
    learners = math.lcm(*(config.learners * config.data.streams for config in unresizable))
    raise ConfigError(
        "keep_global_batch needs smaller batches for more learners, and a data function decides their size; "
        f"set learners={learners} for the whole sweep, so that fewer learners accumulate several batches, "
        "or pass examples in memory as data",
        code="conflict",
        key="keep_global_batch",
    )


def _check_rounds_beside_tokens(cells: Sequence[SweepCell]) -> None:
    """Refuse ``rounds`` that would end some runs before a budget of tokens which all have."""
    lengths = [RunLength.of(cell.config) for cell in cells]
    budgets = {length.tokens for length in lengths}
    have_both_limits = all(length.rounds and length.tokens and not length.seconds for length in lengths)
    are_planned = all(plans_tokens(cell.config) for cell in cells)
    if have_both_limits and len(budgets) == 1 and are_planned and plan_unequal_work(cells):
        raise ConfigError(
            f"rounds would end some runs before their {lengths[0].tokens:,} tokens, so they would not compare; "
            "set rounds=none",
            code="conflict",
            key="rounds",
        )


def _check_fragments(cells: Sequence[SweepCell], axes: Sequence[SweepAxis]) -> None:
    """Refuse runs whose number of fragments changes with a swept sync interval."""
    keys = [axis.key for axis in axes]
    if "sync_interval" not in keys:
        return

    position = keys.index("sync_interval")
    fragments_by_line = defaultdict[tuple[int, ...], set[int]](set)
    for cell in cells:
        other_indices = (*cell.place[:position], *cell.place[position + 1 :])
        if cell.config.pace != "any_step":  # that pace needs a fragment for each step
            fragments_by_line[other_indices].add(cell.config.fragments)
    if fewest := [min(counts) for counts in fragments_by_line.values() if len(counts) > 1]:
        raise ConfigError(
            f"fragments shrinks with sync_interval, so the runs would differ in both; set fragments={min(fewest)}",
            code="conflict",
            key="fragments",
        )


def _check_outer_learning_rates(configs: Sequence[RunConfig]) -> None:
    """Refuse to tune the learning rates of some runs, and not the outer one of others."""
    if any(map(has_unknown_outer_learning_rate, configs)):
        raise ConfigError(
            "an outer optimiser cannot be tuned, because it has no float option named learning_rate, lr or rate; "
            'name the keys to tune, as in tune=["inner.learning_rate", "outer.step_size"]. '
            "Wrap an optax object in a function that takes learning_rate, and give a schedule an option named peak",
            code="conflict",
            key="tune",
        )


def _check_varied_key(key: str, configs: Sequence[RunConfig]) -> None:
    """Refuse a setting that no run follows. If some do, the others are a baseline, and only get a warning."""
    parts = [find_ignoring_part(key, flatten(config)) for config in configs]
    part = parts[0]
    if part is None or None in parts:
        return
    part_key = "model.custom" if part == CUSTOM_MODEL else "data.custom"
    if _differs_within_part(key, configs, part_key):
        line = f"{key} has no effect with {part}, so a sweep cannot vary it; {_ADVICE[part]}"
        raise ConfigError(line, code="conflict", key=key)


def _differs_within_part(key: str, configs: Sequence[RunConfig], part_key: str) -> bool:
    """Return whether a setting has several values among runs with the same custom part, options included."""
    values_by_part = defaultdict[str, set[Any]](set)
    for config in configs:
        value = value_of(config, key)
        if key == "inner.batch_size":  # a data-parallel run has the batches of all its streams
            value /= config.data.streams
        values_by_part[value_of(config, part_key)].add(value)
    return any(len(values) > 1 for values in values_by_part.values())


def _check_faults(cell: SweepCell) -> None:
    added = round(cell.conditions.scavenged * cell.config.learners)
    if cell.conditions.faults:
        faults = build_fault_plan(cell.conditions.fault_tables, cell.config).faults
        check_injectable(faults, cell.config)
        added += count_added_learners(faults, cell.config)
    check_learner_lists(cell.config, "virtual", added)
    if cell.chaos:
        _numbers, kinds = parse_chaos_spec(cell.chaos)
        check_injectable([Fault(kind, 0) for kind in kinds], cell.config)
