"""Assertions on messages to the user that survive a change of wording."""

import re

NUMBER = re.compile(r"(?<![\w.])-?\d+(?:,\d{3})*(?:\.\d+)?")


def assert_mentions(message: str | None, *parts: str) -> None:
    """Assert that a message holds the parts in this order: keys, values, file names, a command to type."""
    __tracebackhide__ = True
    assert message is not None, f"no message; expected one with {parts}"
    position = 0
    for part in parts:
        start = message.find(part, position)
        assert start >= 0, f"{part!r} is missing after character {position} of {message!r}"
        position = start + len(part)


def numbers_in(message: str) -> list[float]:
    """Return all numbers of a message in their order; digits of a name such as L1 are not numbers."""
    return [float(number.replace(",", "")) for number in NUMBER.findall(message)]
