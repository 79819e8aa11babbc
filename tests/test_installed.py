"""The wheel is complete, and its dependencies are declared with bounds. test_plain_install.py installs it."""

import ast
import os
import re
import sys
import zipfile
from functools import cache
from importlib.metadata import packages_distributions
from itertools import chain
from pathlib import Path

import pytest
from packaging.requirements import Requirement
from packaging.utils import canonicalize_name
from packaging.version import Version

from tests.distribution import (
    PROJECT,
    PYPROJECT,
    ROOT,
    bound,
    build_wheel,
    copy_source,
    parse_requirements,
    requirements,
)

OPTIONAL = {"ipython", "ray", "torch"}
"""Packages that are imported only where they are already in use."""
UPPER_BOUNDS = {
    "jax",
    "jaxlib",
    "xarray",
    "zarr",
    "panel",
    "holoviews",
    "bokeh",
    "pyviz-comms",
    "lm-eval",
    "tokenizers",
}
"""Packages whose private names are used, or whose next release breaks something; pyproject.toml has the reasons."""
EVERY_REQUIREMENT = parse_requirements(chain(PROJECT["dependencies"], *PROJECT["optional-dependencies"].values()))


def locked_versions():
    pins = map(Requirement, (ROOT / "requirements.lock").read_text(encoding="utf-8").splitlines())
    return {pin.name: Version(bound(pin, "==")) for pin in pins}


@cache
def imported_names():
    """Return the dotted names that the package imports, without those of relative imports."""
    names = set()
    for path in (ROOT / "workbench").rglob("*.py"):
        for node in ast.walk(ast.parse(path.read_text(encoding="utf-8"))):
            if isinstance(node, ast.Import):
                names |= {alias.name for alias in node.names}
            elif isinstance(node, ast.ImportFrom) and not node.level:
                names |= {f"{node.module}.{alias.name}" for alias in node.names}
    return names


@pytest.mark.usefixtures("real_processes")
def test_the_wheel_holds_every_file_of_the_package(tmp_path):
    copy_source(tmp_path)
    wheel = build_wheel(tmp_path)
    expected = {
        str(Path(folder, name).relative_to(tmp_path))
        for package in ("workbench", "workbench_loop")
        for folder, _, names in os.walk(tmp_path / package, followlinks=True)
        for name in names
    }
    assert {"workbench/py.typed", "workbench/examples/apps/dashboard.py"} <= expected
    assert {"workbench_loop/wire.py", "workbench/examples/client/workbench_loop/wire.py"} <= expected
    with zipfile.ZipFile(wheel) as archive:
        assert expected - set(archive.namelist()) == set()
        assert any(name.endswith("/finding.json") for name in archive.namelist())


def test_every_lower_bound_is_the_version_of_the_lock():
    makefile = (ROOT / "Makefile").read_text(encoding="utf-8")
    (ray,) = re.findall(r"^RAY_VERSION \S*= (\S+)$", makefile, re.MULTILINE)  # only make test-ray installs it
    versions = locked_versions() | {"ray": Version(ray)}
    for requirement in [*EVERY_REQUIREMENT, *parse_requirements(PYPROJECT["build-system"]["requires"])]:
        version = versions[canonicalize_name(requirement.name)]
        assert Version(bound(requirement, ">=") or "0") == version, requirement
        assert version in requirement.specifier, requirement


def test_only_packages_that_need_an_upper_bound_have_one():
    limited = [each for each in EVERY_REQUIREMENT if any(part.operator != ">=" for part in each.specifier)]
    assert {canonicalize_name(requirement.name) for requirement in limited} == UPPER_BOUNDS


def test_no_private_name_of_flax_optax_or_orbax_is_imported():
    """A private name would need an upper bound, which these three lack."""
    assert [name for name in imported_names() if re.match(r"(flax|optax|orbax)\b.*\._(?!_)", name)] == []


def test_the_project_the_workflows_and_the_recipes_name_one_python():
    version = (ROOT / ".python-version").read_text(encoding="utf-8").strip()
    assert re.fullmatch(r"3\.\d+", version)
    assert PROJECT["requires-python"] == f"=={version}.*"
    assert PROJECT["dependencies"][0].endswith(f"-{version}.zip ; python_version != '{version}'")
    pages = ("README.md", "docs/start/installation.md", "docs/start/tutorial.md", "docs/deploy/*.md")
    named = {
        (path.name, number)
        for pattern in (".github/workflows/*", "docs/recipes/*", *pages)
        for path in ROOT.glob(pattern)
        for number in re.findall(r"""(?i)python(?:-version)?[\s:="'\[]*(3\.\d+)""", path.read_text(encoding="utf-8"))
    }
    assert {("README.md", version), ("kubernetes.yaml", version)} <= named
    assert {(name, number) for name, number in named if number != version} == set()


@pytest.mark.parametrize("extra", ["cuda12", "cuda13", "tpu"])
def test_accelerator_extras_have_the_range_of_jax(extra):
    assert requirements(extra)["jax"].specifier == requirements()["jax"].specifier


def test_every_imported_package_is_declared():
    declared = requirements("tasks").keys() | OPTIONAL
    modules = {name.partition(".")[0] for name in imported_names()}
    providers = packages_distributions()
    undeclared = {
        module
        for module in modules - {"workbench", "workbench_loop", "workbench_files", *sys.stdlib_module_names}
        if declared.isdisjoint(map(canonicalize_name, providers.get(module, [module])))
    }
    assert undeclared == set()


def test_no_file_advises_installing_by_name():
    """The name on PyPI belongs to another project."""
    advice = re.compile(r"""pip install (-\S+ )*['"]?workbench(?![-/\w])""")
    paths = [
        *ROOT.glob("*.md"),
        *ROOT.glob("docs/**/*.md"),
        *ROOT.glob("docs/recipes/*"),
        *ROOT.glob("workbench/**/*.py"),
    ]
    assert [path for path in paths if advice.search(path.read_text(encoding="utf-8"))] == []
