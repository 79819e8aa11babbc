"""Declared ranges of the dependencies, the installed packages outside them, and the command that repairs those.

Of the packages that it checks it imports only `packaging`, so it works while the others are broken.
"""

import importlib.metadata
import importlib.util
import shlex
import shutil
import sys
import tomllib
from collections.abc import Collection
from pathlib import Path

from packaging.requirements import Requirement
from packaging.utils import canonicalize_name

from workbench.host.accelerators import cuda_conflicts, cuda_version
from workbench.host.plugins import JAX_EXTRAS, mismatched_plugins, overwritten_libraries, surplus_packages

CHECKOUT = Path(__file__).parents[2]
"""Folder above the package. Only in a checkout does it have the workbench's pyproject.toml."""
TIED = (
    {"jax", "jaxlib", "flax", "optax", "orbax-checkpoint", *JAX_EXTRAS},
    {"numpy", "numba", "llvmlite"},
    {"panel", "bokeh", "holoviews", "param"},
)
"""Packages that limit each other's versions. pip minds the limits only of those that a command names."""


def read_requirements() -> dict[str, Requirement]:
    """Return the dependencies by canonical name, without those of extras."""
    return {
        canonicalize_name(requirement.name): requirement
        for requirement in map(Requirement, _read_requirement_lines())
        if requirement.marker is None or requirement.marker.evaluate({"extra": ""})
    }


def _read_requirement_lines() -> list[str]:
    """Return the workbench's requirements: from pyproject.toml in a checkout, or else from the installed metadata."""
    path = CHECKOUT / "pyproject.toml"
    if path.is_file():  # the metadata of an editable install stay as they were before a git pull
        project = tomllib.loads(path.read_text(encoding="utf-8")).get("project", {})
        if project.get("name") == "workbench":
            return project["dependencies"]
    return importlib.metadata.requires("workbench") or []


def installed_version(name: str) -> str | None:
    """Return the version of a package; None if it is not installed."""
    try:
        return importlib.metadata.version(name)
    except importlib.metadata.PackageNotFoundError:
        return None


def find_unmet_dependencies() -> dict[str, str]:
    """Return the problem of each dependency that is missing or outside its range, and of JAX's plugins, by name."""
    problems = {}
    for name, requirement in read_requirements().items():
        version = installed_version(name)
        if version is None:
            problems[name] = "the package is not installed"
        elif not requirement.specifier.contains(version, prereleases=True):
            problems[name] = f"{version} is outside the tested range {requirement.specifier}"
    return problems | mismatched_plugins() | cuda_conflicts()


def build_repair_command() -> str:
    """Return the shell command that installs the unmet dependencies, or reinstalls all if none is unmet.

    It leaves at most one CUDA plugin.
    """
    unmet = set(find_unmet_dependencies())
    cuda = cuda_version()
    surplus = surplus_packages(cuda)  # those of plugins for another major version of CUDA
    extras = {extra for plugin, extra in JAX_EXTRAS.items() if installed_version(plugin) and plugin not in surplus}
    if not unmet:
        return _join_pip_calls([_build_install_call(read_requirements(), extras, "--force-reinstall")])
    if not surplus:
        return _join_pip_calls([_build_install_call(unmet, extras)])

    calls = [["uninstall", *surplus]]
    if libraries := overwritten_libraries(cuda):  # their files may be those of the other version
        calls.append(["install", "--force-reinstall", "--no-deps", *libraries])
    calls.append(_build_install_call(unmet | {"jax"}, extras | {f"cuda{cuda}"}))
    return _join_pip_calls(calls)


def _build_install_call(packages: Collection[str], jax_extras: set[str], *flags: str) -> list[str]:
    """Return pip's arguments that install some dependencies, and those whose versions depend on theirs (`TIED`).

    JAX gets the ``jax_extras``, such as ``cuda12``. ``flags`` are further options of ``pip install``.
    """
    names = set(packages)
    for group in TIED:
        if names & group:
            names |= group

    requirements = read_requirements()
    requirements["jax"].extras |= jax_extras
    words = ["install", "--upgrade", *flags]
    words += [str(requirement) for name, requirement in requirements.items() if name in names]
    lock = CHECKOUT / "requirements.lock"
    if Path(sys.prefix) == CHECKOUT / ".venv" and lock.is_file():  # the environment of `make setup`
        words += ["--constraint", str(lock)]
    return words


def _join_pip_calls(calls: list[list[str]]) -> str:
    """Return one shell command that makes these calls of pip in this interpreter's environment."""
    has_pip = importlib.util.find_spec("pip") is not None
    uses_uv = not has_pip and shutil.which("uv")  # an environment that uv has made has no pip
    commands = []
    if not has_pip and not uses_uv:
        commands.append([sys.executable, "-m", "ensurepip"])
    for verb, *words in calls:
        if uses_uv:
            commands.append(["uv", "pip", verb, "--python", sys.executable, *words])
            continue
        if verb == "uninstall":
            words.insert(0, "--yes")
        commands.append([sys.executable, "-m", "pip", verb, *words])
    return " && ".join(map(shlex.join, commands))
