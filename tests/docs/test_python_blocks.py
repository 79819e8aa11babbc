"""Every Python block of the manual compiles, and uses names and keywords that exist, also if it does not run alone."""

import ast
import importlib
import inspect
from collections.abc import Iterator
from operator import attrgetter
from pathlib import Path
from types import SimpleNamespace

import pytest

import workbench as wb
import workbench_loop
from tests.docs.blocks import PAGES, ROOT, blocks
from workbench.analysis.accessor import TapeAnalyses

MODULES = SimpleNamespace(wb=wb, wl=workbench_loop)


def resolve(node: ast.AST) -> object:
    """Return what ``wb.NAME``, ``wl.NAME`` or ``TAPE.wb.NAME`` stands for, and None for any other node."""
    if not isinstance(node, ast.Attribute):
        return None
    if isinstance(node.value, ast.Attribute) and node.value.attr == "wb":
        return getattr(TapeAnalyses, node.attr)
    names = ast.unparse(node).split(".")
    if names[0] in vars(MODULES) and all(name.isidentifier() for name in names):
        return attrgetter(".".join(names))(MODULES)
    return None


def unknown_names(source: str) -> Iterator[str]:
    """Yield the attributes, imports and keyword arguments in ``source`` that the workbench does not have."""
    for node in ast.walk(ast.parse(source)):
        if isinstance(node, ast.ImportFrom) and node.module.startswith("workbench"):
            module = importlib.import_module(node.module)
            yield from (alias.name for alias in node.names if not hasattr(module, alias.name))
        try:
            value = resolve(node.func if isinstance(node, ast.Call) else node)
        except AttributeError as error:
            yield error.name
            continue
        if isinstance(node, ast.Call) and callable(value):
            parameters = inspect.signature(value).parameters
            if all(parameter.kind != parameter.VAR_KEYWORD for parameter in parameters.values()):
                yield from (keyword.arg for keyword in node.keywords if keyword.arg not in (None, *parameters))


@pytest.mark.parametrize("page", PAGES, ids=lambda page: page.stem)
def test_every_block_compiles_and_its_names_exist(page: Path) -> None:
    for block in blocks(page):
        if block.kind in ("python", "py"):
            compile(block.text, str(page), "exec")
            assert set(unknown_names(block.text)) == set(), block.text


@pytest.mark.parametrize(
    "source",
    [
        "wb.typo()",
        "wb.views.typo",
        "wb.open_tape(run).wb.typo()",
        "wl.join(model, typo=1)",
        "from workbench.virtual.train import typo",
    ],
)
def test_an_unknown_name_is_noticed(source: str) -> None:
    assert set(unknown_names(source)) == {"typo"}


@pytest.mark.parametrize("name", ["README.md", "docs/start/tutorial.md"])
def test_the_first_pages_have_only_blocks_that_are_run(name: str) -> None:
    assert {block.kind for block in blocks(ROOT / name)} & {"python", "py"} == {"python"}
