"""Plugins of JAX that do not match it, or each other.

pip moves JAX without its plugin unless the command names the extra, and installs one CUDA's plugin beside another's.
"""

import os
import pkgutil
from importlib.metadata import PackageNotFoundError, entry_points, requires, version
from importlib.util import find_spec

JAX_EXTRAS = {"jax-cuda12-plugin": "cuda12", "jax-cuda13-plugin": "cuda13", "libtpu": "tpu"}
"""Extra of jax that installs a plugin's matching version, by the plugin's package. ROCm's follows the system's ROCm."""
CUDA_VERSIONS = (12, 13)
SHARED_LIBRARIES = ("nvidia-cudnn", "nvidia-nccl", "nvidia-nvshmem")
"""Libraries whose wheels for CUDA 12 and 13 write the same files."""


def package_version(package: str) -> str:
    """Return the version of a package, "" if it is not installed."""
    try:
        return version(package)
    except PackageNotFoundError:
        return ""


def cuda_plugin_packages(cuda: int) -> list[str]:
    """Return the installed packages of the plugin for a major version of CUDA; JAX also loads its PJRT part alone."""
    return [package for package in (f"jax-cuda{cuda}-plugin", f"jax-cuda{cuda}-pjrt") if package_version(package)]


def has_other_plugin() -> bool:
    """Return whether JAX would load a plugin besides CUDA's, which may bring a platform of any name."""
    names = [entry.name for entry in entry_points(group="jax_plugins")]
    if namespace := find_spec("jax_plugins"):
        names += [module.name for module in pkgutil.iter_modules(namespace.submodule_search_locations or [])]
    return "PJRT_NAMES_AND_LIBRARY_PATHS" in os.environ or not all(name.startswith("xla_cuda") for name in names)


def surplus_packages(cuda: int) -> list[str]:
    """Return the installed packages of plugins for another major version of CUDA."""
    return [package for other in CUDA_VERSIONS if other != cuda for package in cuda_plugin_packages(other)]


def overwritten_libraries(cuda: int) -> list[str]:
    """Return the installed libraries of a CUDA whose files may be those of the other, as ``NAME==VERSION``."""
    pins = []
    for library in SHARED_LIBRARIES:
        versions = {major: package_version(f"{library}-cu{major}") for major in CUDA_VERSIONS}
        if all(versions.values()):
            pins.append(f"{library}-cu{cuda}=={versions[cuda]}")
    return pins


def mismatched_plugins() -> dict[str, str]:
    """Return the problem of each installed plugin that was made for another JAX, by its package; none is loaded."""
    return {plugin: problem for plugin in JAX_EXTRAS if (problem := _mismatch(plugin))}


def mismatch_line(platform: str) -> str:
    """Return how the plugin of a platform differs from JAX, and the command that mends it; "" if it matches."""
    for plugin, problem in mismatched_plugins().items():
        extra = JAX_EXTRAS[plugin]
        if extra.startswith(platform):
            return f"{plugin} {problem}; type pip install 'jax[{extra}]=={package_version('jax')}'"
    return ""


def _mismatch(plugin: str) -> str:
    installed = package_version(plugin)
    if not (installed and package_version("jax") and package_version("jaxlib")):
        return ""
    from packaging.requirements import Requirement
    from packaging.version import Version

    if plugin != "libtpu":  # jaxlib takes kernels only from a plugin of its own release
        jaxlib = package_version("jaxlib")
        matches = Version(installed).release == Version(jaxlib).release
        return "" if matches else f"{installed} does not match jaxlib {jaxlib}"
    for requirement in map(Requirement, requires("jax") or ()):
        if requirement.name == plugin and not requirement.specifier.contains(installed, prereleases=True):
            return f"{installed} does not match jax {package_version('jax')}, which wants libtpu{requirement.specifier}"
    return ""
