"""Times and durations in the columns of a failure log, as seconds."""

from __future__ import annotations

import re
from contextlib import suppress
from typing import TYPE_CHECKING, Any

import numpy as np

from workbench.cluster_sim.failure_logs.outages import Array
from workbench.cluster_sim.failure_logs.vocabulary import plain
from workbench.config.aliases import SECONDS
from workbench.errors import ConfigError
from workbench.importers.dates import parse_dates, warn_if_ambiguous

if TYPE_CHECKING:
    import pandas as pd


UNITS_S = {unit: SECONDS[unit] for unit in ("ns", "us", "ms", "s", "min", "h", "d")}
UNKNOWN = ("", "unknown", "none", "n/a", "null", "-")
"""Words for an unknown time."""
DURATION = re.compile(r"(?:\w+_)?(?:duration|down_?time|outage|repair_time|ttr)_[\[(]?([a-z]+)[\])]?")
"""Name of a column with the duration of each failure, with its unit, such as ``duration_s`` or ``Downtime (h)``."""


def seconds(name: str, column: pd.Series, unit: str | None) -> Array:
    """Return times in seconds: numbers by their unit, texts as dates of one format; NaN for a missing time."""
    import pandas as pd

    column = column.mask(column.astype(str).str.strip().str.lower().isin(UNKNOWN))
    is_date = pd.api.types.is_datetime64_any_dtype(column)
    numbers = pd.Series(np.nan, column.index) if is_date else pd.to_numeric(column, errors="coerce")
    given = column.notna()
    times_s = pd.Series(np.nan, column.index)
    if numbers.notna().any():
        if (given & numbers.isna()).any():
            raise _two_spellings(name, column, numbers.notna(), given & numbers.isna())
        times_s = numbers * _unit_s(name, numbers.to_numpy(float), unit, column.name)
    elif given.any():
        dates = _dates(name, column[given].astype(str).str.strip())
        times_s[given] = (dates - pd.Timestamp(0, tz="UTC")) / pd.Timedelta(seconds=1)
    return times_s.to_numpy(float)


def durations(table: pd.DataFrame) -> Array:
    """Return the duration of each failure [s]; NaN without a column for it that has a unit."""
    import pandas as pd

    for column in table.columns:
        if match := DURATION.fullmatch(plain(column)):
            with suppress(ValueError):  # another word than a unit of time
                unit_s = pd.Timedelta(1, match[1]).total_seconds()
                return pd.to_numeric(table[column], errors="coerce").to_numpy(float) * unit_s
    return np.full(len(table), np.nan)


def _unit_s(name: str, values: Array, unit: str | None, column: Any) -> float:
    """Return the seconds of a unit; without one, the size of times since 1970 shows it."""
    if unit is not None:
        return UNITS_S[unit]
    largest = float(np.nanmax(np.abs(values)))
    for since_1970, size in ((3e8, "s"), (3e11, "ms"), (3e14, "us"), (3e17, "ns")):
        if since_1970 <= largest < 20 * since_1970:
            return UNITS_S[size]
    raise ConfigError(
        f"{name}: the times in {str(column)!r} go up to {largest:g}, without a unit; say which they have: "
        f"{', '.join(UNITS_S)}"
    )


def _dates(name: str, texts: pd.Series) -> pd.Series:
    """Return dates that all have one format, or refuse them with an example."""
    import pandas as pd

    if (dates := parse_dates(texts)) is not None:
        warn_if_ambiguous(texts, dates)
        return dates
    iso = pd.to_datetime(texts, utc=True, format="ISO8601", errors="coerce").notna()
    shape = texts.str.replace(r"\d", "0", regex=True)
    like = iso if iso.any() else shape == shape.iloc[0]
    if like.all():
        raise ConfigError(f"{name}: {texts.iloc[0][:40]!r} is not a date; expected: as in 2026-03-31 14:05:00")
    raise _two_spellings(name, texts, like, ~like)


def _two_spellings(name: str, column: pd.Series, like: pd.Series, other: pd.Series) -> ConfigError:
    """Return the error of a column with times in two formats; it shows one of each."""
    rows = [int(np.flatnonzero(mask.to_numpy())[0]) for mask in (like, other)]
    examples = [f"{str(column.iloc[row])[:40]!r}" for row in rows]
    places = [column.index[row] + 1 for row in rows]
    return ConfigError(
        f"{name}: times are written in two ways, {examples[0]} in row {places[0]} "
        f"and {examples[1]} in row {places[1]}; allowed: one spelling in a column"
    )
