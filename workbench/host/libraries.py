"""The libraries whose versions decide a result, for a run's fingerprint and for the inputs of a stored result."""

from workbench.host.plugins import package_version

LIBRARIES = ("jax", "jaxlib", "flax", "optax", "numpy", "numba")


def library_versions() -> dict[str, str]:
    """Return the installed version of each of `LIBRARIES`, without importing it."""
    return {name: package_version(name) for name in LIBRARIES}
