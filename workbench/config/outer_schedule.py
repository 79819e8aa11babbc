"""Values of ``outer_learning_rate`` that are no numbers: schedules of optax, and functions."""

import re
from typing import Any

from workbench.config import registry

FOLDER = "outer_schedules"


def is_schedule(value: Any) -> bool:
    """Return whether a value is a function, the stored text of one, or ``FILE.py:NAME``."""
    return callable(value) or (isinstance(value, str) and re.search(r"\.py:\w+$|@[0-9a-f]{16}$", value) is not None)


def complete(schedule: Any) -> str:
    """Return the stored value of a schedule. One of optax is named after the function that made it."""
    if (getattr(schedule, "__module__", None) or "").startswith("optax."):
        maker, is_made, _ = getattr(schedule, "__qualname__", "").partition(".<locals>")
        if is_made:
            return str(registry.rebuilt_part(schedule, maker))
    if callable(schedule) and registry.returns_another(schedule):
        return str(registry.custom_part(schedule))
    return registry.complete(FOLDER, "outer_learning_rate", schedule)
