"""The decimal mark and the order of dates of a log, for the cells that have two readings."""

from dataclasses import dataclass

from workbench.errors import ConfigError

POINT = "."
COMMA = ","
DECIMAL_MARKS = (POINT, COMMA)
DAY_FIRST = "dmy"
MONTH_FIRST = "mdy"
YEAR_FIRST = "ymd"
DATE_ORDERS = (DAY_FIRST, MONTH_FIRST, YEAR_FIRST)


@dataclass(frozen=True)
class Notation:
    """The decimal mark and the order of dates as the user gave them; None leaves one to the file."""

    decimal: str | None = None
    date_order: str | None = None

    def __post_init__(self) -> None:
        for key, allowed in (("decimal", DECIMAL_MARKS), ("date_order", DATE_ORDERS)):
            value = getattr(self, key)
            if value is not None and value not in allowed:
                line = f"{key} = {value!r} is unknown; allowed: {', '.join(map(repr, allowed))}"
                raise ConfigError(line, code="unknown_word", key=key)


NO_NOTATION = Notation()
