"""The package as users get it: its declared dependencies, and a wheel made from a copy of the repository."""

import shutil
import subprocess
import sys
import tomllib
from pathlib import Path

from packaging.requirements import Requirement
from packaging.utils import canonicalize_name

ROOT = Path(__file__).parents[1]
PYPROJECT = tomllib.loads((ROOT / "pyproject.toml").read_text(encoding="utf-8"))
PROJECT = PYPROJECT["project"]
JAX_FAMILY = ("jax", "jaxlib", "flax", "optax", "orbax-checkpoint")
IGNORED = ("__pycache__", ".ipynb_checkpoints", "runs", "loss_gains.json")


def parse_requirements(lines):
    """Return the requirements that apply on this Python."""
    return [each for each in map(Requirement, lines) if each.marker is None or each.marker.evaluate()]


def requirements(*extras):
    """Return the declared dependencies, and those of some extras, by canonical name."""
    lines = [*PROJECT["dependencies"], *(line for extra in extras for line in PROJECT["optional-dependencies"][extra])]
    return {canonicalize_name(requirement.name): requirement for requirement in parse_requirements(lines)}


def bound(requirement, operator):
    """Return the version behind an operator such as ``>=``, None if the requirement has none."""
    return next((part.version for part in requirement.specifier if part.operator == operator), None)


def copy_source(folder):
    """Copy what a build reads, because it writes into its source. The lock stays behind."""
    for name in ("workbench", "workbench_loop", "notebooks", "apps", "data"):
        shutil.copytree(ROOT / name, folder / name, symlinks=True, ignore=shutil.ignore_patterns(*IGNORED))
    for name in ("pyproject.toml", "README.md"):
        shutil.copy(ROOT / name, folder)
    return folder


def build_wheel(source):
    offline = ("--no-deps", "--no-build-isolation", "--no-index")
    command = [sys.executable, "-m", "pip", "--quiet", "wheel", *offline, "--wheel-dir", source / "dist", source]
    subprocess.run(command, check=True)
    return next((source / "dist").glob("*.whl"))
