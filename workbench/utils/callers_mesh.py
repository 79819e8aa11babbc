"""The mesh that a notebook has set for its own code, which must not decide where a run computes."""

from __future__ import annotations

import sys
from collections.abc import Iterator
from contextlib import contextmanager


@contextmanager
def without_callers_mesh() -> Iterator[None]:
    """Set aside the mesh of `jax.set_mesh` in this thread, and bring it back afterwards. It does not import JAX."""
    sharding = sys.modules.get("jax.sharding")
    if sharding is None or sharding.get_abstract_mesh().empty:
        yield
        return
    import numpy as np

    no_mesh = sharding.Mesh(np.empty((), object), ())  # JAX 0.9 does not take None
    with sharding.set_mesh(no_mesh):
        yield
