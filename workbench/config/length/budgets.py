"""Budgets as a user gives them, and the refusal of a length that the learning rate schedule cannot follow."""

from __future__ import annotations

import math
from collections.abc import Iterable
from contextlib import suppress
from numbers import Real
from typing import Any

from workbench.config.aliases import number_of
from workbench.config.capabilities import sets_lr_schedule
from workbench.config.length.conversions import horizon_of, step_tokens
from workbench.config.length.limits import BUDGET_KEYS, NO_LIMIT, RunLength
from workbench.config.schema import RunConfig
from workbench.errors import ConfigError

ENDS = ("tokens", "seconds", "loss", "epochs")
"""Quantities that a budget may limit."""


def parse_until(texts: Iterable[str]) -> dict[str, float]:
    """Return the budgets in texts such as ``tokens=1e6``; each has a name of `ENDS` and a number above 0."""
    budgets = {}
    for text in texts:
        name, _, number = text.partition("=")
        value = _read_budget(name, number) if name in ENDS else math.nan
        if not 0 < value < math.inf:
            raise ConfigError(
                f"--until {text!r} is not a budget; allowed: epochs=1, tokens=1e6, seconds=60 or loss=2.0, above 0"
            )
        budgets[name] = value
    return budgets


def _read_budget(name: str, text: str) -> float:
    """Return the number in a text, as ``--set until.NAME`` reads it; NaN if it is none. Tokens may be fractional."""
    with suppress(ValueError):
        return float(text)
    try:
        return number_of(f"until.{name}", text, int if name == "tokens" else float)
    except ConfigError:  # also a ValueError, but it says more
        raise
    except (ValueError, OverflowError):
        return math.nan


def check_length(config: RunConfig) -> None:
    """Refuse a new run whose merges would end it at an unknown point of its learning rate schedule."""
    if config.inner.schedule_by == "tokens" and not (config.until.tokens or config.until.epochs):
        tokens = horizon_of(config) * step_tokens(config)
        raise ConfigError(
            f"inner.schedule_by = tokens needs a run that ends by tokens (try --until tokens={tokens})",
            code="conflict",
            key="inner.schedule_by",
        )
    length = RunLength.of(config)
    has_open_schedule = sets_lr_schedule(config) and not config.inner.decay_steps and not length.has_budget
    if config.pace == "any_step" and length.rounds and has_open_schedule:
        tokens = horizon_of(config) * step_tokens(config)
        raise ConfigError(
            f"with pace = any_step, rounds = {config.rounds} can be over after any number of steps, long before the "
            f"learning rate schedule; end the run by tokens (try --until tokens={tokens})",
            code="conflict",
            key="pace",
        )


def changes_for(config: RunConfig, budget: dict[str, float]) -> dict[str, Any]:
    """Return the changes of `RunConfig.ending_at`, by dotted key."""
    changes: dict[str, Any] = {f"until.{name}": value for name, value in budget.items()}
    tokens: Any = budget.get("tokens")
    if isinstance(tokens, Real) and math.isfinite(tokens):  # any other value is read or refused as a setting
        changes["until.tokens"] = math.ceil(tokens)
    if changes.keys() & BUDGET_KEYS:
        changes["rounds"] = NO_LIMIT
    return changes
