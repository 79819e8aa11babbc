"""Python files that a file of settings names, and that reading its settings therefore executes."""

import re
from collections.abc import Mapping
from pathlib import Path
from typing import Any

from workbench.errors import ConfigError

_PART_OF_STUDIES = Path(__file__).parents[2] / "sweeps" / "paper" / "hold_back.py"
"""The file that the stored sweep of a paper's study names. It is our own, so it needs no trust."""


def names_code(value: Any) -> bool:
    """Return whether a value is a text ``FILE.py:NAME``."""
    return isinstance(value, str) and re.search(r"\.py:\w+$", value) is not None


def named_code(values: Any) -> tuple[str, ...]:
    """Return each ``FILE.py:NAME`` in nested tables and lists once.

    >>> named_code({"merge": ["rda", "rules.py:mine"], "script": ["python", "train.py", "nets.py:small"]})
    ('rules.py:mine',)
    """
    if isinstance(values, Mapping):  # the words of a command are not read as parts
        values = [value for key, value in values.items() if key not in ("script", "script.command")]
    if isinstance(values, list | tuple):
        return tuple(dict.fromkeys(name for value in values for name in named_code(value)))
    if names_code(values):
        return (values,)
    return ()


def refuse_named_code(file: Path, names: tuple[str, ...]) -> None:
    """Raise `ConfigError` if a file that the user has not trusted has any `named_code`."""
    names = tuple(name for name in names if Path(name.rpartition(":")[0]) != _PART_OF_STUDIES)
    if names:
        raise ConfigError(
            f"{file} names Python code, {', '.join(map(repr, names)):.200}, which is executed only if you trust it: "
            "read it, and give --trust (trust=True)",
            code="untrusted",
        )
