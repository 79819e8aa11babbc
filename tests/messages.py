"""Assertions on messages to the user that survive a change of wording."""

from __future__ import annotations


def assert_mentions(message: str | None, *parts: str) -> None:
    """Assert that a message holds the parts in this order: keys, values, file names, a command to type."""
    __tracebackhide__ = True
    assert message is not None, f"no message; expected one with {parts}"
    position = 0
    for part in parts:
        start = message.find(part, position)
        assert start >= 0, f"{part!r} is missing after character {position} of {message!r}"
        position = start + len(part)
