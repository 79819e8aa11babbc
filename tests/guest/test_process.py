"""Every public function leaves its caller's process as it was, but for the changes that the manual lists."""

import json
import os
import re
from fnmatch import fnmatchcase
from pathlib import Path

import nbformat
import pytest
from nbclient import NotebookClient

import workbench as wb
from tests.guest.public_calls import FILES, LINES
from tests.one_worker import ONE_WORKER

MANUAL = Path(__file__).parents[2] / "docs/design/architecture.md"
ALLOWED = {
    "imports": ("logger:workbench", "logger:param", "sys.meta_path:workbench.*"),
    "registries": (
        "member:xarray.*.wb",
        "holoviews:backend",
        "holoviews:datatypes",
        "holoviews.interface:workbench_*",
    ),
    "JAX's backend": ("jax:has_backend",),
    "background work": (
        "process:children",
        "thread:zarr_*",
        "thread:idle workers",
        "thread:live panes",
        "thread:reading real",
        "thread:watching real",
    ),
}
"""Patterns of the names of `process_state`, by the row of the manual that allows them."""
SET_BY_TESTS = ("JAX_PLATFORMS", "PJRT_NPROC", "JAX_COMPILATION_CACHE", "JAX_PERSISTENT_CACHE")
LIMIT_S = 600


def as_users_have_it(environment):
    return {name: value for name, value in environment.items() if not name.startswith(SET_BY_TESTS)}


@pytest.fixture
def folder(tmp_path):
    for name, text in FILES.items():
        (tmp_path / name).write_text(text)
    return tmp_path


@pytest.fixture
def kernel(folder):
    client = NotebookClient(nbformat.v4.new_notebook(), timeout=LIMIT_S, kernel_name="python3")
    with client.setup_kernel(cwd=str(folder), env=as_users_have_it(os.environ)):
        yield client


def forbidden_changes(folder):
    entries = [json.loads(line) for line in (folder / "changes.jsonl").read_text().splitlines()]
    assert [entry["line"] for entry in entries] == LINES
    assert any("member:xarray.core.datatree.DataTree.wb" in entry["changes"] for entry in entries)  # it sees classes
    patterns = [pattern for row in ALLOWED.values() for pattern in row]
    return [
        (entry["line"], name, change)
        for entry in entries
        for name, change in entry["changes"].items()
        if not any(fnmatchcase(name, pattern) for pattern in patterns)
    ]


def test_every_public_function_is_called():
    functions = {f"wb.{name}" for name in wb.__all__ if name[0].islower() and name not in ("testing", "views")}
    functions |= {f"wb.testing.{name}" for name in wb.testing.__all__ if name[0].islower()}
    figures = {f"wb.views.{name}" for name in wb.views.__all__ if name[0].islower()}
    called = set(re.findall(r"(?<![.\w])(wb\.[\w.]+)\(", "\n".join(LINES)))
    assert (functions | figures) - called == set()


def test_the_manual_lists_the_allowed_changes():
    section = MANUAL.read_text().partition("## What a call leaves behind")[2].partition("\n## ")[0]
    assert re.findall(r"^\| (.+?) \|", section, re.MULTILINE)[1:] == list(ALLOWED)


@pytest.mark.timeout(LIMIT_S)
def test_a_kernel_stays_as_it_was(kernel, folder):
    cells = ["from tests.guest.tour import Tour; tour = Tour(display)", *(f"tour.run({line!r})" for line in LINES)]
    effect = next(index for index, cell in enumerate(cells) if "wb.effect(" in cell)
    cells.insert(effect, ONE_WORKER)  # it then trains in the kernel itself
    kernel.nb.cells = [nbformat.v4.new_code_cell(cell) for cell in cells]
    for index, cell in enumerate(kernel.nb.cells):
        kernel.execute_cell(cell, index)
    assert forbidden_changes(folder) == []
