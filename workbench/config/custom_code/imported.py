"""The user's own modules that a part imports. Other processes import them again, and see no later assignment."""

import ast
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
from workbench.config.custom_code.inspection import class_of
from workbench.errors import ConfigError
from workbench_loop.file_reads import is_tracked

DEPTH_MAX = 4
"""Levels of classes, objects and dicts below a module in which constants are looked for."""
type ConstantPath = tuple[str, ...]
"""Names of the attributes and keys that lead from a module to a number or a text."""


def refuse_changed_modules(name: str, source: str) -> None:
    """Refuse the stored text of the part ``name`` if it uses a module's constant that a new import would not give."""
    trees: dict[ModuleType, ast.Module] = {}
    _add_imports(ast.parse(source), "", trees)
    read_names = set(re.findall(r"\w+", source)).union(*map(_list_read_names, trees.values()))
    for module, tree in trees.items():
        suspects = _find_suspects(module, tree, read_names)
        if suspects and (path := _find_changed(module, suspects)):
            raise ConfigError(
                f"{name} uses {'.'.join((module.__name__, *path))}, which is {suspects[path]!r:.60} here but not in "
                f"{Path(module.__file__ or '').name}, and other processes import that file again; write the value "
                f"there and reload the module, or make it an option of {name}"
            )


def _add_imports(tree: ast.Module, package: str, trees: dict[ModuleType, ast.Module]) -> None:
    """Add the user's modules that a tree imports, directly or not."""
    for name in _list_imports(tree, package):
        module = sys.modules.get(name)
        file = getattr(module, "__file__", None) or ""
        if module and module not in trees and file.endswith(".py") and is_tracked(os.path.realpath(file)):
            with suppress(OSError, SyntaxError):
                trees[module] = ast.parse(Path(file).read_bytes())
                _add_imports(trees[module], module.__package__ or "", trees)


def _list_imports(tree: ast.Module, package: str) -> Iterator[str]:
    for node in ast.walk(tree):
        if isinstance(node, ast.Import):
            yield from (alias.name for alias in node.names)
        elif isinstance(node, ast.ImportFrom):
            parent = None
            if node.level:
                parent = package.rsplit(".", node.level - 1)[0]
            module = ".".join(filter(None, (parent, node.module)))
            yield module
            yield from (f"{module}.{alias.name}" for alias in node.names)


def _list_read_names(tree: ast.Module) -> Iterator[str]:
    for node in ast.walk(tree):
        match node:
            case ast.Name(id=name, ctx=ast.Load()) | ast.Attribute(attr=name, ctx=ast.Load()):
                yield name


def _find_suspects(module: ModuleType, tree: ast.Module, read_names: set[str]) -> dict[ConstantPath, Any]:
    """Return the constants below ``read_names`` of a module to whose names its file gives only other literals."""
    literals = defaultdict(list)
    variables = set(read_names)
    for node in ast.walk(tree):
        if isinstance(node, ast.Global):  # the module assigns these itself
            variables.difference_update(node.names)
        for name, expression in _list_assignments(node):
            with suppress(ValueError, TypeError):
                value = ast.literal_eval(expression)
                literals[name].append(value)
    return {
        path: value
        for path, value in _walk_constants(vars(module), module.__name__)
        if path[0] in variables and value not in literals.get(path[-1], [value])
    }


def _list_assignments(node: ast.AST) -> list[tuple[str, ast.expr]]:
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


def _walk_constants(
    namespace: Mapping[Any, Any], module: str, above: ConstantPath = ()
) -> Iterator[tuple[ConstantPath, Any]]:
    """Yield the numbers and texts of a namespace and of the module's own classes and objects, with their paths."""
    for name, value in namespace.items():
        if not isinstance(name, str) or name.startswith("__") or len(above) >= DEPTH_MAX:
            continue
        path = (*above, name)
        if isinstance(value, bool | int | float | str):
            yield path, value
        elif isinstance(value, dict):
            yield from _walk_constants(value, module, path)
        elif class_of(value).__module__ in (module, *PLAIN_MODULES):
            yield from _walk_constants(getattr(value, "__dict__", {}), module, path)


def _find_changed(module: ModuleType, suspects: dict[ConstantPath, Any]) -> ConstantPath | None:
    """Return the first suspect that executing the module again does not give; the module may have computed it."""
    with suppress(Exception, SystemExit):
        namespace = runpy.run_path(module.__file__ or "", run_name=module.__name__)
        fresh = dict(_walk_constants(namespace, module.__name__))
        for path, value in suspects.items():
            fresh_value = fresh.get(path)
            are_both_nan = value != value and fresh_value != fresh_value
            if value != fresh_value and not are_both_nan:
                return path
    return None
