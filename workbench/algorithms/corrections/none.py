"""No correction."""

from typing import Any

import numpy as np


def none(v: np.ndarray, state: Any) -> np.ndarray:
    """Return a learner's outer gradient v (n,) as it is."""
    return v
