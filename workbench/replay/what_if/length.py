"""The length of a what-if's answer, and that of its learning rate schedule.

In all functions, ``parent`` is the parent's configuration and ``config`` the answer's.
"""

from collections.abc import Mapping
from typing import Any

from workbench.config import RunConfig
from workbench.config.capabilities import sets_lr_schedule
from workbench.config.length import BUDGET_KEYS, RunLength, is_limit
from workbench.config.length.budgets import check_length
from workbench.errors import ConfigError
from workbench.protocol.settings import budget_settings_of


def apply_changes(parent: RunConfig, requested: Mapping[str, Any]) -> RunConfig:
    """Return the parent's configuration with new values.

    The parent's ``rounds`` stay a limit beside a new budget, even where `RunConfig.set` would drop them.
    """
    config = parent.set(requested)
    if is_limit(config.rounds) or not is_limit(parent.rounds):
        return config
    # The budget has removed a preset's rounds. They are not simply the parent's, since another method converts them.
    without_budgets = parent.set({key: value for key, value in requested.items() if key not in BUDGET_KEYS})
    return config.set(rounds=without_budgets.rounds)


def follows_budget(config: RunConfig) -> bool:
    """Return whether the protocol fits the learning rate schedule to a budget, in place of a length in the settings."""
    budget = budget_settings_of(config)
    return budget is not None and budget.fits_schedule


def refits_schedule(parent: RunConfig, config: RunConfig) -> bool:
    """Return whether the answer's budget gives its steps other learning rates than the tape records."""
    if not follows_budget(config):
        return False
    return RunLength.of(config) != RunLength.of(parent) or budget_settings_of(config) != budget_settings_of(parent)


def keeps_parent_schedule(parent: RunConfig, config: RunConfig) -> bool:
    """Return whether an answer with other ``rounds`` takes the length of its schedule from the parent's ``rounds``."""
    if config.inner.decay_steps or not sets_lr_schedule(config):
        return False
    if follows_budget(parent) or follows_budget(config):
        return False
    return is_limit(parent.rounds)


def check_answer_length(parent: RunConfig, config: RunConfig) -> None:
    """Raise `ConfigError` if the answer would not end, or its learning rate schedule would not fit it."""
    length = RunLength.of(config)
    if RunLength.of(parent).has_budget and not (length.has_budget or length.rounds):
        raise ConfigError(
            "without its budget the run has no length; set rounds or another budget too", code="conflict", key="rounds"
        )
    check_length(config)
