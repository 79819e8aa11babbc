"""A duration as the value of ``grace``, which stands for ``grace = fixed`` and its ``grace_s``."""

import datetime
import numbers
import re
from typing import Any

from workbench.config.aliases import unquoted

GRACE = "grace"
GRACE_S = "grace_s"


def is_grace_duration(key: str, value: Any) -> bool:
    """Return whether a value is meant as the length of the grace window, whether or not it is a valid one.

    >>> [is_grace_duration("grace", value) for value in (0.2, "200ms", "fixed", True)]
    [True, True, False, False]
    """
    if key != GRACE or isinstance(value, bool):
        return False
    if isinstance(value, str):
        return bool(re.match(r"[+-]?\.?\d", unquoted(value.strip())))
    return isinstance(value, numbers.Real | datetime.timedelta)
