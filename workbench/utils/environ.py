"""Environment variables that the workbench sets in this process, kept apart from the user's own.

A notebook may replay a run and then launch another. What was set for the first must not count as a choice of the user
in the second.
"""

from __future__ import annotations

import os
from collections.abc import Mapping

_overridden: dict[str, tuple[str | None, str]] = {}
"""The user's value and ours, by name."""


def override(variables: Mapping[str, str]) -> None:
    """Set variables in this process; `user_environment` does not show them."""
    original = user_environment()
    _overridden.update({name: (original.get(name), value) for name, value in variables.items()})
    os.environ.update(variables)


def user_environment() -> dict[str, str]:
    """Return the environment without the effects of `override`."""
    environment = dict(os.environ)
    for name, (original, ours) in _overridden.items():
        if environment.get(name) == ours:
            del environment[name]
            if original is not None:
                environment[name] = original
    return environment
