"""Dates as people and spreadsheets write them, for trainers' logs and failure logs alike."""

from __future__ import annotations

import logging
import re
import warnings
from contextlib import suppress
from typing import TYPE_CHECKING, Any

if TYPE_CHECKING:
    import pandas as pd  # type: ignore[import-untyped]

logger = logging.getLogger(__name__)

MONTHS = 12
_ELAPSED = re.compile(r"(?:(\d{1,6}) days?, )?(\d{1,6}):([0-5]\d):([0-5]\d(?:\.\d+)?)")


def elapsed_as_seconds(value: Any) -> Any:
    """Return the seconds in the text of a ``timedelta``; other values as they are.

    >>> elapsed_as_seconds("1 day, 0:01:02"), elapsed_as_seconds(5)
    (86462.0, 5)
    """
    parts = _ELAPSED.fullmatch(value.strip()) if isinstance(value, str) else None
    if parts is None:
        return value
    days, hours, minutes, seconds = map(float, parts.groups("0"))
    return ((days * 24 + hours) * 60 + minutes) * 60 + seconds


def parse_dates(texts: pd.Series) -> pd.Series | None:
    """Return dates that all have one format, ISO 8601 or that of the first; None if they have none.

    The month comes first, unless there are dots between the numbers, or a first number above 12.
    """
    import pandas as pd

    dotted = bool(texts.str.match(r"\d{1,2}\.\d{1,2}\.\d{4}").all())
    for options in ({"format": "ISO8601"}, {"dayfirst": dotted}, {"dayfirst": True}):
        with suppress(ValueError), warnings.catch_warnings(action="ignore"):  # rare spellings are slow to read
            return pd.to_datetime(texts, utc=True, **options)  # type: ignore[call-overload]
    return None


def warn_if_ambiguous(texts: pd.Series, dates: pd.Series) -> None:
    """Warn if the result of `parse_dates` could as well have the day first, which would change the times between."""
    has_year_last = texts.str.match(r"\d{1,2}[/-]\d{1,2}[/-]\d{2}").all()
    if has_year_last and (dates.dt.day <= MONTHS).all() and dates.dt.normalize().nunique() > 1:
        logger.warning(
            "dates such as %r are read with the month first; if the day comes first, write them as in 2026-03-31",
            texts.iloc[-1][:40],
        )
