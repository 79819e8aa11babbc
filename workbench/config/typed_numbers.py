"""Numbers as users type them: with a suffix such as ``4.1M``, with commas, or with a unit of time."""

import re
from collections.abc import Mapping
from contextlib import suppress
from typing import Any

from workbench.config.aliases import strip_comment, unquoted
from workbench.errors import ConfigError
from workbench.utils.decimals import scale_decimal

SUFFIX_FACTORS = {"k": 1_000, "K": 1_000, "M": 1_000_000}
SECONDS = {
    "ns": 1e-9,
    **dict.fromkeys(("us", "µs"), 1e-6),
    "ms": 1e-3,
    **dict.fromkeys(("s", "sec", "secs", "second", "seconds"), 1.0),
    **dict.fromkeys(("m", "min", "mins", "minute", "minutes"), 60.0),
    **dict.fromkeys(("h", "hour", "hours"), 3600.0),
    **dict.fromkeys(("d", "day", "days"), 86400.0),
}
"""Seconds in a unit of time."""

_THOUSANDS = re.compile(r"[+-]?\d{1,3}(,\d{3})+")
_ONE_AMBIGUOUS_COMMA = re.compile(r"\s*[+-]?\d{1,3},\d{3}\s*")
"""A number such as ``1,500``, which may mean 1.5 or 1500."""
_AMBIGUOUS_COMMA_WITH_UNIT = re.compile(r"[1-9]\d{0,2},\d{3}\s*(ms|[kKM])")
_DURATION = re.compile(r"\s*(?P<digits>[+-]?[\d.]+(?:[eE][+-]?\d+)?)\s*(?P<unit>[a-zµ]*)\s*")
_DURATION_WITH_COMMA = re.compile(r"\s*\d+,\d+\s*[a-zµ]*\s*")


def number_of(key: str, text: str, kind: type) -> float | int:
    """Return the number in the text of a setting.

    Parameters
    ----------
    key
        The setting's key. A duration accepts units of time, and any other number the `SUFFIX_FACTORS`.
    text
        The value as typed, perhaps with quotes or a comment.
    kind
        ``int`` or ``float``.

    Raises
    ------
    ValueError
        The text is no such number. It is a `ConfigError` if it may mean two numbers.

    Examples
    --------
    >>> number_of("rounds", "4.1M", int), number_of("rounds", "1e3", int), number_of("grace_s", "200ms", float)
    (4100000, 1000, 0.2)
    """
    text = strip_comment(unquoted(text))
    if kind is int:
        return _read_integer(text)

    if _THOUSANDS.fullmatch(text) or _AMBIGUOUS_COMMA_WITH_UNIT.fullmatch(text):
        readings = f"{text.replace(',', '.', 1)} or {text.replace(',', '')}"
        line = f"{key} = {text!r} may mean {readings}; type it without a comma"
        raise ConfigError(line, code="wrong_type", key=key)
    text = re.sub(r"^([+-]?\d+),(\d+)", r"\1.\2", text)  # a decimal comma
    with suppress(ValueError):
        return float(text)
    if is_in_seconds(key):
        return seconds_of(text)
    return float(_read_with_suffix(text))


def _read_integer(text: str) -> int:
    if _THOUSANDS.fullmatch(text) and not text.startswith("0"):  # 0,500 is a half
        text = text.replace(",", "")
    number = _read_with_suffix(text)
    if isinstance(number, int):
        return number
    raise ValueError("not a whole number")


def _read_with_suffix(text: str) -> int | float:
    if factor := SUFFIX_FACTORS.get(text[-1:]):
        return scale_decimal(text[:-1], factor)
    return scale_decimal(text, 1)


def unquoted_numbers(value: Any) -> Any:
    """Return a value with each text that spells a number as that number, also inside lists and tables.

    >>> unquoted_numbers({"seeds": ["2", "1k"], "margin": "0.01", "budget": "time"})
    {'seeds': [2, 1000], 'margin': 0.01, 'budget': 'time'}
    """
    if isinstance(value, Mapping):
        return {key: unquoted_numbers(item) for key, item in value.items()}
    if type(value) in (list, tuple):
        return type(value)(map(unquoted_numbers, value))

    has_digit = isinstance(value, str) and re.search(r"\d", value)  # "nan" is a kind of fault
    if has_digit and not _ONE_AMBIGUOUS_COMMA.fullmatch(value):
        for kind in (int, float):
            with suppress(ValueError):
                return number_of("", value, kind)
    return value


def is_in_seconds(key: str) -> bool:
    return key.endswith(("_s", ".seconds"))


def seconds_of(text: str) -> float:
    """Return the seconds in a length of time such as ``40``, ``40s``, ``200 ms`` or ``1h``; else raise `ValueError`.

    >>> seconds_of("200ms"), seconds_of("1.1 h"), seconds_of("40")
    (0.2, 3960.0, 40.0)
    """
    duration = _DURATION.fullmatch(text)
    if duration and (unit_s := SECONDS.get(duration["unit"] or "s")):
        seconds = scale_decimal(duration["digits"], unit_s)
        if isinstance(seconds, int):
            return float(seconds)
        # The last bit of this product is in the digests of stored sweeps, and in the times of their faults.
        return float(duration["digits"]) * unit_s
    if _DURATION_WITH_COMMA.fullmatch(text):
        raise ValueError(f"{text!r} has a comma; type a decimal point, as in {text.strip().replace(',', '.')}")
    raise ValueError(f"{text!r} is not a length of time; type seconds, or a unit: 200ms, 40s, 5m, 1h")
