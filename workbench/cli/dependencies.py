"""Declared ranges of the dependencies, the installed packages outside them, and the commands that mend those.

It imports none of the packages that it judges but `packaging`.
"""

from __future__ import annotations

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

from workbench.host.plugins import JAX_EXTRAS, mismatched_plugins

CHECKOUT = Path(__file__).parents[2]
"""Folder above the package; only in a checkout it has our pyproject.toml."""
TIED = (
    {"jax", "jaxlib", "flax", "optax", "orbax-checkpoint", *JAX_EXTRAS},
    {"numpy", "numba", "llvmlite"},
    {"panel", "bokeh", "holoviews", "param"},
)
"""Packages that limit each other's versions. pip minds the limits only of those that a command names."""


def declared() -> dict[str, Requirement]:
    """Return the dependencies by canonical name, without those of extras."""
    requirements = map(Requirement, _declared_lines())
    return {
        canonicalize_name(requirement.name): requirement
        for requirement in requirements
        if requirement.marker is None or requirement.marker.evaluate({"extra": ""})
    }


def _declared_lines() -> list[str]:
    path = CHECKOUT / "pyproject.toml"
    if path.is_file():  # the metadata of an editable install stay as they were before a git pull
        project = tomllib.loads(path.read_text(encoding="utf-8")).get("project", {})
        if project.get("name") == "workbench":
            return project["dependencies"]
    return importlib.metadata.requires("workbench") or []


def installed_version(name: str) -> str | None:
    try:
        return importlib.metadata.version(name)
    except importlib.metadata.PackageNotFoundError:
        return None


def unmet() -> dict[str, str]:
    """Return the problem of each dependency that is missing or outside its range, and of JAX's plugins, by name."""
    problems = {}
    for name, requirement in declared().items():
        version = installed_version(name)
        if version is None:
            problems[name] = "the package is not installed"
        elif not requirement.specifier.contains(version, prereleases=True):
            problems[name] = f"{version} is outside the tested range {requirement.specifier}"
    return problems | mismatched_plugins()


def mend_command() -> str:
    """Return the shell command that installs the unmet dependencies; if there are none, all of them anew."""
    names = set(unmet())
    if not names:
        return _install_command(declared(), "--force-reinstall")
    for group in TIED:
        if names & group:
            names |= group
    return _install_command(names)


def _install_command(names: Collection[str], *flags: str) -> str:
    requirements = declared()
    requirements["jax"].extras |= {extra for plugin, extra in JAX_EXTRAS.items() if installed_version(plugin)}
    words = ["--upgrade", *flags, *(str(requirement) for name, requirement in requirements.items() if name in names)]
    lock = CHECKOUT / "requirements.lock"
    if Path(sys.prefix) == CHECKOUT / ".venv" and lock.is_file():  # make's environment
        words += ["--constraint", str(lock)]
    return f"{_installer()} {shlex.join(words)}"


def _installer() -> str:
    """Return the command that installs into this interpreter's environment; those of uv have no pip."""
    python = shlex.quote(sys.executable)
    if importlib.util.find_spec("pip"):
        return f"{python} -m pip install"
    if shutil.which("uv"):
        return f"uv pip install --python {python}"
    return f"{python} -m ensurepip && {python} -m pip install"
