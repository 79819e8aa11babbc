"""Parity: two sides are equally good if the whole interval of their difference lies within a margin."""

from typing import Any

import numpy as np
import xarray as xr

from workbench.errors import ConfigError

MARGIN = "margin"
"""Attribute of a sweep's Dataset: the margin of parity that was fixed before it trained."""


def check_margin(margin: Any) -> float:
    """Return a user's margin of parity as a share in [0, 1), or raise `ConfigError`. None gives 0, for no margin."""
    if margin is None:
        return 0.0
    is_number = isinstance(margin, int | float) and not isinstance(margin, bool)
    if not is_number or not 0 <= margin < 1:
        raise ConfigError(f"margin = {margin!r:.60} is not possible; allowed: a share below 1, as in 0.01", key=MARGIN)
    return float(margin)


def read_margin(sweep: xr.Dataset, variable: str) -> float:
    """Return the margin of parity that a sweep has fixed, or 0. It holds only for the validation loss."""
    if variable != "val_loss":
        return 0.0
    margin = np.asarray(sweep.attrs.get(MARGIN)).tolist()  # NetCDF gives NumPy's numbers
    return check_margin(margin)
