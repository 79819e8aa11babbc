"""Changed settings in words, as a user would choose or type them."""

from collections.abc import Mapping
from typing import Any

from workbench.config.grace_window import GRACE, GRACE_S
from workbench.utils import formatting


def describe_settings(changed: Mapping[str, Any]) -> str:
    """Return settings with their values. A fixed grace window is one choice, although it sets two keys.

    >>> describe_settings({"quorum": 2, "lead": None, "outer_learning_rate": 0.7})
    'quorum = 2, lead = none, outer_learning_rate = 0.7'
    >>> [describe_settings({"grace": grace, "grace_s": 0.5}) for grace in ("fixed", "adaptive")]
    ['grace = 500 ms', 'grace = adaptive']
    """
    shown = dict(changed)
    if GRACE in shown and isinstance(shown.get(GRACE_S), int | float):
        window_s = shown.pop(GRACE_S)  # any other kind of window ignores it
        if shown[GRACE] == "fixed":
            shown[GRACE] = formatting.seconds(window_s)
    return ", ".join(f"{key} = {'none' if value is None else value}" for key, value in shown.items())
