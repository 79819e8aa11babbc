"""Limits on the counts in a request, as docs/reference/limits.md states them. They do not apply to stored runs."""

from collections.abc import Iterable
from itertools import islice
from numbers import Integral
from typing import Any, SupportsFloat

from workbench.errors import ConfigError

SEEDS_MAX = 1_000
"""Seeds of a sweep or a what-if, and pairs of an effect."""
FORM_SEEDS_MAX = 100
RUNS_MAX = 10_000
"""Runs of a sweep, and the trials with which its tuning starts."""
SIMULATED_SEEDS_MAX = 10_000
SIMULATED_CELLS_MAX = 10_000
SCHEDULES_MAX = 1_000_000
"""Seeds of the fuzzer."""
LISTED_FAULTS_MAX = 10_000
"""Tables of a scenario."""
SCENARIO_VALUES_MAX = 1_000_000
"""Values in the lists and inline tables of a scenario: more than a plan within the other limits can have."""
REPEATED_FAULTS_MAX = 100_000
"""Injections of all repeated faults of a run."""
DRAWN_FAULTS_MAX = 100_000
"""Faults from ``chaos``, or from a failure log."""
PLANNED_FAULTS_MAX = 500_000
"""Faults of a run from all sources; the header of its journal must hold them."""
CONCURRENT_FAULTS_MAX = 1_000
"""Faults that act on one learner at once; each of its steps and messages looks at all of them."""
CHIP_FAILURES_MAX = 2_000_000
"""Expected failures of a simulated cluster whose outages become faults."""
FAILURE_LOG_BYTES_MAX = 256 << 20
"""Size of a failure log [bytes], also after decompression."""
FAILURE_LOG_CELLS_MAX = 10_000_000
"""Rows times columns of a failure log."""
ALLOCATED_NODES_MAX = 100_000_000
"""Nodes of all jobs in a list of jobs, each counted once for every job that used it."""


def check_count(key: str, count: Any, limit: int) -> None:
    """Refuse an argument that is no whole number from 1 to ``limit``."""
    if not isinstance(count, Integral) or not 1 <= int(count) <= limit:
        raise ConfigError(
            f"{key} = {count!r:.60} is not possible; allowed: 1 to {limit:,}", code="out_of_range", key=key
        )


def check_optional_number(key: str, value: object) -> None:
    if value is not None and not isinstance(value, SupportsFloat):
        raise ConfigError(f"{key} = {value!r:.60} is not a number", code="wrong_type", key=key)


def check_total(what: str, total: float, limit: int, key: str, advice: str = "") -> None:
    """Refuse a request that comes to more than ``limit`` of something; ``what`` is its plural."""
    if total > limit:
        line = f"{total:,.0f} {what}; allowed: up to {limit:,}"
        raise ConfigError(f"{line} ({advice})" if advice else line, code="out_of_range", key=key)


def take_values[T](key: str, values: Iterable[T], limit: int) -> list[T]:
    """Return the values of an argument as a list; refuse more than ``limit`` without reading the rest."""
    try:
        first_values = islice(values, limit + 1)
    except TypeError:
        raise ConfigError(f"{key} = {values!r:.60} is not a list", code="wrong_type", key=key) from None
    taken = list(first_values)
    if len(taken) > limit:
        raise ConfigError(f"{key} has too many values; allowed: up to {limit:,}", code="out_of_range", key=key)
    return taken
