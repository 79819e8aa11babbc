"""The libraries whose versions decide a result, for a run's fingerprint and for the inputs of a stored result."""

import functools
import sys

from workbench.host.plugins import package_version
from workbench_loop.file_reads import changed_ns

LIBRARIES = ("jax", "jaxlib", "flax", "optax", "numpy", "numba")


def library_versions() -> dict[str, str]:
    """Return the installed version of each of `LIBRARIES`, without importing it."""
    stamps = tuple((folder, changed_ns(folder or ".")) for folder in sys.path)
    return dict(_read_versions(stamps))


@functools.lru_cache(maxsize=1)  # an installation changes its folder, and to parse the metadata takes milliseconds
def _read_versions(stamps: tuple[tuple[str, int], ...]) -> dict[str, str]:
    return {name: package_version(name) for name in LIBRARIES}
