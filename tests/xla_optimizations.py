"""XLA's optimisations, which the tests switch off: a tiny model takes far longer to compile than to train.

They decide the last bits. So a test that compares with a stored run switches them on, as does one that trains long.
"""

from contextlib import contextmanager

import pytest

VARIABLE = "JAX_DISABLE_MOST_OPTIMIZATIONS"


@contextmanager
def optimized():
    """Compile as users do, in this process and in those that it starts."""
    import jax

    def disable_optimizations(disabled):
        jax.config.update(VARIABLE.lower(), disabled)
        jax.clear_caches()  # the flag is no part of the key of JAX's caches in memory

    before = jax.config.read(VARIABLE.lower())
    disable_optimizations(False)
    try:
        with pytest.MonkeyPatch.context() as patch:
            patch.setenv(VARIABLE, "0")
            yield
    finally:
        disable_optimizations(before)
