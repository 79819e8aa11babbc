"""Warnings about a sweep that are known before training: settings without effect, and unfair comparisons."""

from collections import defaultdict
from collections.abc import Iterable, Sequence
from itertools import chain

from workbench.analysis.compare.settings import WITHIN
from workbench.config import RunConfig
from workbench.config.capabilities import plans_tokens
from workbench.config.continuation import continuation_warnings
from workbench.config.given_keys import given_keys
from workbench.config.idle_settings import idle_in_all
from workbench.config.learning_rates import has_unknown_outer_learning_rate
from workbench.config.length.conversions import merges_per_sync_interval
from workbench.config.placeholders import UNFITTED_SCHEDULE, takes_batch, takes_steps
from workbench.datasets.prepare import data_warnings
from workbench.sweeps.conditions import ignores_transfer_steps
from workbench.sweeps.results import list_no_effect_notes
from workbench.sweeps.step_sizes import StepSize
from workbench.sweeps.training import (
    SweepAxis,
    SweepCell,
    group_by_point,
)
from workbench.sweeps.tuning import (
    TuneSpec,
)

UNTUNED_OUTER_OPTIMIZER = (
    "an outer optimiser is not tuned, because it has no float option named learning_rate, lr or rate. "
    'Name the option to tune, as in tune=["inner.learning_rate", "outer.step_size"]. '
    "Wrap an optax object in a function that takes learning_rate, and give a schedule an option named peak"
)
UNEQUAL_CLIPPING = (
    "only the runs with a built-in inner optimiser clip their grads; set inner.max_grad_norm, such as 1 or 0, to treat "
    "all alike"
)
FRAGMENTS_FOLLOW_SYNC_INTERVAL = (
    "the default of fragments shrinks with sync_interval, so the runs differ in both; set fragments={} to vary only one"
)
IGNORED_TRANSFER_STEPS = "transfer_steps has no effect on runs that set virtual.bandwidth"


def list_setting_warnings(cells: Sequence[SweepCell], axes: list[SweepAxis], tune: TuneSpec) -> list[str]:
    """Return the warnings that follow from a sweep's settings alone.

    Parameters
    ----------
    cells : sequence of SweepCell
        All runs of the sweep.
    axes : list of SweepAxis
        The swept settings.
    tune : bool, list of str, mapping or None
        The hyperparameters to tune, as for `workbench.sweep`.
    """
    configs = [cell.config for cell in cells if cell.has_first_seed]
    warnings = _describe_ineffective_settings(configs, axes)

    for compared_cells in group_by_point(cells, axes):
        token_warning = _describe_unequal_tokens(compared_cells)
        if token_warning is not None and token_warning not in warnings:
            warnings.append(token_warning)
    if len({config.inner.max_grad_norm for config in configs if "inner.max_grad_norm" not in given_keys(config)}) > 1:
        warnings.append(UNEQUAL_CLIPPING)
    if fragment_counts := _fragments_along_sync_interval(cells, axes):
        warnings.append(FRAGMENTS_FOLLOW_SYNC_INTERVAL.format(min(fragment_counts)))
    if any(_has_unfitted_schedule(cell) for cell in cells):
        warnings.append(UNFITTED_SCHEDULE)
    if tune is True and any(has_unknown_outer_learning_rate(config) for config in configs):
        warnings.append(UNTUNED_OUTER_OPTIMIZER)
    if any(ignores_transfer_steps(cell.config, cell.conditions) for cell in cells):
        warnings.append(IGNORED_TRANSFER_STEPS)
    warnings += _join_distinct(continuation_warnings(config) for config in configs)
    return warnings


def list_corpus_warnings(cells: Sequence[SweepCell]) -> list[str]:
    """Return the warnings about the runs' corpora, such as leaked validation data. Uncached ones are tokenized."""
    distinct_corpora = dict.fromkeys(cell.config.data for cell in cells if cell.has_first_seed)
    return _join_distinct(data_warnings(data) for data in distinct_corpora)


def _join_distinct(groups: Iterable[Iterable[str]]) -> list[str]:
    """Return the warnings of all groups in their order, without repeats."""
    warnings = chain.from_iterable(groups)
    return list(dict.fromkeys(warnings))


def _describe_ineffective_settings(configs: list[RunConfig], axes: list[SweepAxis]) -> list[str]:
    """Return warnings about swept settings that have no effect in some config, and settings that have none in any."""
    notes_by_config = [list_no_effect_notes(config, axes) for config in configs]
    common_notes = idle_in_all(configs, clock="virtual")
    return _join_distinct([*notes_by_config, common_notes])


def _describe_unequal_tokens(cells: Sequence[SweepCell]) -> str | None:
    """Return a warning if the planned tokens of the cells differ by more than the share `WITHIN`."""
    if any(cell.conditions.total_steps for cell in cells):
        return None  # at equal steps, the arms differ in tokens on purpose

    configs = [cell.config for cell in cells if cell.has_first_seed]
    sizes = [cell.step_size for cell in cells if cell.has_first_seed]
    planned = [
        _estimate_work(config, size)
        for config, size in zip(configs, sizes, strict=True)
        if plans_tokens(config) and not config.until.seconds
    ]
    if not planned or min(planned) >= (1 - WITHIN) * max(planned):
        return None
    amounts = f"about {min(planned):,} to {max(planned):,} {sizes[0].unit}"
    return f"unequal budgets: {amounts}; set until.tokens instead of rounds"


def _estimate_work(config: RunConfig, step_size: StepSize) -> int:
    """Return the work of all learners until ``rounds`` or ``until.tokens`` ends a run, in the unit of its steps."""
    steps = config.rounds * config.sync_interval / merges_per_sync_interval(vars(config))
    work = round(steps * step_size.amount)
    if config.until.tokens:  # the unit is tokens, unless this budget is the only limit of all runs
        return min(work, config.until.tokens)
    return work


def _fragments_along_sync_interval(cells: Sequence[SweepCell], axes: list[SweepAxis]) -> set[int]:
    """Return the numbers of fragments of those runs in which they change with a swept sync interval."""
    keys = [axis.key for axis in axes]
    if "sync_interval" not in keys:
        return set()

    position = keys.index("sync_interval")
    fragments_by_line = defaultdict[tuple[int, ...], set[int]](set)
    for cell in cells:
        other_indices = (*cell.place[:position], *cell.place[position + 1 :])
        if cell.config.pace != "any_step":  # that pace needs a fragment for each step
            fragments_by_line[other_indices].add(cell.config.fragments)
    return {count for counts in fragments_by_line.values() if len(counts) > 1 for count in counts}


def _has_unfitted_schedule(cell: SweepCell) -> bool:
    """Return whether a script's learning rate schedule cannot be fitted to the steps that a cluster's outages leave.

    That concerns a run with a time budget, whose command has a placeholder for the batch size but not for the steps.
    """
    if not cell.conditions.cluster or not cell.config.until.seconds:
        return False
    script = cell.config.script
    return takes_batch(script) and not takes_steps(script)
