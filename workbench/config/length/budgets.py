"""Budgets as a user gives them, and the refusal of a length that the learning rate schedule cannot follow."""

import math
from collections.abc import Iterable
from contextlib import suppress
from numbers import Real
from typing import Any

from workbench.config.capabilities import sets_lr_schedule
from workbench.config.length.conversions import estimate_steps, step_tokens
from workbench.config.length.limits import BUDGET_KEYS, NO_LIMIT, RunLength
from workbench.config.schema import RunConfig
from workbench.config.typed_numbers import number_of
from workbench.errors import ConfigError

ENDS = {"tokens": int, "seconds": float, "loss": float, "epochs": float}
"""Quantities that a budget may limit, with the types of their settings."""
ADVISED_STEPS_MIN = 100
"""Fewest joint steps in a budget of tokens that is advised in place of another length."""


def parse_until(texts: Iterable[str]) -> dict[str, float]:
    """Return the budgets in texts such as ``tokens=1e6``, by their names in `ENDS`.

    >>> parse_until(["tokens=4.1M", "seconds=5min", "loss=-0.5"])
    {'tokens': 4100000, 'seconds': 300.0, 'loss': -0.5}
    """
    budgets = {}
    for text in texts:
        name, _, number = text.partition("=")
        limit = _read_limit(name, number)
        size = abs(limit) if name == "loss" else limit
        if not 0 < size < math.inf:
            raise ConfigError(
                f"--until {text!r} is not a budget; allowed: epochs=1, tokens=1e6, seconds=60 or loss=2.0, above 0. "
                "A loss may be negative, but 0 stands for no limit, so type loss=1e-9 for it"
            )
        budgets[name] = limit
    return budgets


def _read_limit(name: str, text: str) -> float:
    """Return the number in a text, as ``--set until.NAME`` reads it; NaN if it is none. Tokens may be fractional."""
    if name not in ENDS:
        return math.nan
    try:
        return number_of(f"until.{name}", text, ENDS[name])
    except ConfigError:  # also a ValueError, but it says more
        raise
    except ValueError:
        with suppress(ValueError):
            return float(text)
    return math.nan


def changes_for(config: RunConfig, budget: dict[str, float]) -> dict[str, Any]:
    """Return the changes of `RunConfig.ending_at`, by dotted key."""
    changes: dict[str, Any] = {f"until.{name}": value for name, value in budget.items()}
    tokens: Any = budget.get("tokens")
    if isinstance(tokens, Real) and math.isfinite(tokens):  # any other value is read or refused as a setting
        changes["until.tokens"] = math.ceil(tokens)
    if changes.keys() & BUDGET_KEYS:
        changes["rounds"] = NO_LIMIT
    return changes


def check_length(config: RunConfig) -> None:
    """Refuse a new run whose merges would end it at an unknown point of its learning rate schedule."""
    length = RunLength.of(config)
    if config.inner.schedule_by == "tokens" and not (length.tokens or length.epochs):
        line = f"inner.schedule_by = tokens needs a run that ends by tokens ({_advise_tokens(config)})"
        raise ConfigError(line, code="conflict", key="inner.schedule_by")

    schedule_follows_rounds = sets_lr_schedule(config) and not config.inner.decay_steps and not length.has_budget
    if config.pace == "any_step" and length.rounds and schedule_follows_rounds:
        raise ConfigError(
            f"with pace = any_step, rounds = {length.rounds} can be over after any number of steps, long before the "
            f"learning rate schedule; end the run by tokens ({_advise_tokens(config)})",
            code="conflict",
            key="pace",
        )


def _advise_tokens(config: RunConfig) -> str:
    """Return the flags for a budget of tokens that lasts as long as a run's schedule or its present limits."""
    steps = config.inner.decay_steps or estimate_steps(config, step_tokens=None) or 0
    tokens = max(math.ceil(steps), ADVISED_STEPS_MIN) * step_tokens(config)
    return f"try --set rounds=none --until tokens={tokens}"  # rounds that the user gave would remain a limit
