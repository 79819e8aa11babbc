"""Float32 precision for params that a script holds in 16 bits."""

from collections.abc import Mapping

import jax.numpy as jnp
import numpy as np

from workbench_loop.state import split_rows


def remainders(tensors: Mapping[str, np.ndarray], dtypes: Mapping[str, str]) -> dict[str, np.ndarray]:
    """Return what the script's types round off these float32 tensors or blocks of rows.

    It is added to what is read later. Otherwise the rounding would count as the learner's work, and the next outer
    gradient would take back every update that is smaller than the type's resolution.
    """
    rounded_off = {}
    for name, values in tensors.items():
        if dtype := dtypes.get(split_rows(name)[0]):
            with np.errstate(over="ignore", invalid="ignore"):  # a fault may have written anything
                rounded_off[name] = values - values.astype(jnp.dtype(dtype)).astype(np.float32)
    return rounded_off
