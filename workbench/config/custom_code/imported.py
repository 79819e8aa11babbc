"""The user's own modules that a part imports. Other processes import them again, and see no later assignment."""

from __future__ import annotations

import ast
import math
import os
import re
import runpy
import sys
from collections import defaultdict
from collections.abc import Iterator, Mapping
from contextlib import suppress
from pathlib import Path
from types import ModuleType
from typing import Any

from workbench.config.custom_code.by_value import PLAIN_MODULES
from workbench.errors import ConfigError
from workbench_loop.reads import is_tracked

DEPTH_MAX = 4
"""Levels of classes, objects and dicts below a module in which constants are looked for."""
Constants = dict[tuple[str, ...], Any]


def refuse_changed_modules(name: str, source: str) -> None:
    """Refuse the stored text of the part ``name`` if it uses a module's constant that a new import would not give."""
    trees: dict[ModuleType, ast.Module] = {}
    _add_imports(ast.parse(source), "", trees)
    read_names = set(re.findall(r"\w+", source))
    for tree in trees.values():
        read_names.update(_read_names(tree))
    for module, tree in trees.items():
        suspects = {path: value for path, value in _unwritten(module, tree).items() if path[0] in read_names}
        if suspects and (path := _first_changed(module, suspects)):
            raise ConfigError(
                f"{name} uses {'.'.join((module.__name__, *path))}, which is {suspects[path]!r:.60} here but not in "
                f"{Path(module.__file__ or '').name}, and other processes import that file again; write the value "
                f"there and reload the module, or make it an option of {name}"
            )


def _add_imports(tree: ast.Module, package: str, trees: dict[ModuleType, ast.Module]) -> None:
    """Add the user's modules that a tree imports, directly or not."""
    for name in _imported_names(tree, package):
        module = sys.modules.get(name)
        file = getattr(module, "__file__", None) or ""
        if module and module not in trees and file.endswith(".py") and is_tracked(os.path.realpath(file)):
            with suppress(OSError, SyntaxError):
                trees[module] = ast.parse(Path(file).read_bytes())
                _add_imports(trees[module], module.__package__ or "", trees)


def _imported_names(tree: ast.Module, package: str) -> Iterator[str]:
    for node in ast.walk(tree):
        if isinstance(node, ast.Import):
            yield from (alias.name for alias in node.names)
        elif isinstance(node, ast.ImportFrom):
            parent = package.rsplit(".", node.level - 1)[0] if node.level else ""
            module = ".".join(filter(None, (parent, node.module)))
            yield module
            yield from (f"{module}.{alias.name}" for alias in node.names)


def _read_names(tree: ast.Module) -> Iterator[str]:
    for node in ast.walk(tree):
        if isinstance(node, ast.Name | ast.Attribute) and isinstance(node.ctx, ast.Load):
            yield node.id if isinstance(node, ast.Name) else node.attr


def _unwritten(module: ModuleType, tree: ast.Module) -> Constants:
    """Return the constants of a module to whose names its file gives only other literals."""
    literals = defaultdict(list)
    self_assigned = set()
    for node in ast.walk(tree):
        if isinstance(node, ast.Global):
            self_assigned.update(node.names)
        for name, expression in _assignments(node):
            with suppress(ValueError, TypeError):
                value = ast.literal_eval(expression)
                literals[name].append(value)
    return {
        path: value
        for path, value in _constants(vars(module), module.__name__)
        if path[0] not in self_assigned and value not in literals.get(path[-1], [value])
    }


def _assignments(node: ast.AST) -> list[tuple[str, ast.expr]]:
    """Return the names to which a statement, a keyword argument or a dict gives a value, with their expressions."""
    match node:
        case ast.Assign(targets=[target], value=value) | ast.AnnAssign(target=target, value=ast.expr() as value):
            return [(ast.unparse(target).rpartition(".")[2], value)]
        case ast.keyword(arg=str(name), value=value):
            return [(name, value)]
        case ast.Dict(keys=keys, values=values):
            pairs = zip(keys, values, strict=True)
            return [(str(key.value), item) for key, item in pairs if isinstance(key, ast.Constant)]
    return []


def _constants(
    namespace: Mapping[Any, Any], module: str, above: tuple[str, ...] = ()
) -> Iterator[tuple[tuple[str, ...], Any]]:
    """Yield the numbers and texts of a namespace and of the module's own classes and objects, with their paths."""
    for name, value in namespace.items():
        if not isinstance(name, str) or name.startswith("__") or len(above) >= DEPTH_MAX:
            continue
        path = (*above, name)
        kind = value if isinstance(value, type) else type(value)
        if isinstance(value, bool | int | float | str):
            yield path, value
        elif isinstance(value, dict):
            yield from _constants(value, module, path)
        elif kind.__module__ in (module, *PLAIN_MODULES):
            yield from _constants(getattr(value, "__dict__", {}), module, path)


def _first_changed(module: ModuleType, suspects: Constants) -> tuple[str, ...] | None:
    """Return the first suspect that executing the module again does not give; the module may have computed it."""
    with suppress(Exception, SystemExit):
        fresh = dict(_constants(runpy.run_path(module.__file__ or "", run_name=module.__name__), module.__name__))
        return next((path for path, value in suspects.items() if not _is_same(fresh.get(path), value)), None)
    return None


def _is_same(ours: Any, theirs: Any) -> bool:
    are_nan = all(isinstance(value, float) and math.isnan(value) for value in (ours, theirs))
    return are_nan or bool(ours == theirs)
