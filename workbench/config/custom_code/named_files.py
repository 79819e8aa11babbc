"""Python files that a file of settings names, and that reading its settings therefore executes."""

import functools
import logging
import re
from collections.abc import Mapping
from pathlib import Path
from typing import Any

logger = logging.getLogger(__name__)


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


@functools.lru_cache(maxsize=1)  # one command reads its file several times
def announce_code(file: Path, names: tuple[str, ...]) -> None:
    """Say that the `named_code` of a file is about to be executed."""
    if names:
        logger.warning("executing Python code that %s names: %s", file, ", ".join(map(repr, names)))
