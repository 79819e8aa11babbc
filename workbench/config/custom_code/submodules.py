"""Submodules that a stored text reads through their package, as in ``urllib.request.urlopen``.

After ``import urllib.request`` a function holds only ``urllib``, so its text imports only that. The submodule is
imported when the text is loaded, and not written into it: the text's digest names the part in runs and caches.
"""

import ast
import importlib.util
import re
import sys
from collections.abc import Iterator
from types import ModuleType

type AttributePath = tuple[str, ...]
"""A variable, and the attributes that are read from it in turn."""


def import_submodules(tree: ast.Module, filename: str) -> None:
    """Import the submodules that a stored text reads, and that the import of their package does not give.

    Parameters
    ----------
    tree
        The parsed text of a module.
    filename
        The name under which it is compiled, by which `workbench.utils.part_imports` finds the user's own packages.
    """
    paths = sorted(set(_list_attribute_paths(tree)))
    aliases = [alias for statement in tree.body if isinstance(statement, ast.Import) for alias in statement.names]
    for alias in aliases:
        variable = re.sub(r"_\d+_$", "", alias.asname or alias.name)  # `by_value` numbers its variables
        read_paths = [path for path in paths if path[0] in (variable, alias.name)]
        if not read_paths:
            continue
        exec(compile(f"import {alias.name}", filename, "exec"), {})
        for path in read_paths:
            _import_along(sys.modules[alias.name], path[1:])


def _list_attribute_paths(tree: ast.Module) -> Iterator[AttributePath]:
    for node in ast.walk(tree):
        attributes: list[str] = []
        while isinstance(node, ast.Attribute):
            attributes.insert(0, node.attr)
            node = node.value
        if attributes and isinstance(node, ast.Name):
            yield node.id, *attributes


def _import_along(package: object, attributes: tuple[str, ...]) -> None:
    """Follow attributes from a package, and import each that it lacks and that names one of its submodules."""
    for attribute in attributes:
        if not isinstance(package, ModuleType) or "__path__" not in vars(package):
            return
        if attribute not in vars(package):
            name = f"{package.__name__}.{attribute}"
            try:
                is_submodule = name in sys.modules or importlib.util.find_spec(name) is not None
                if is_submodule and not hasattr(package, attribute):  # a lazy package may give something else there
                    __import__(name)
            except ImportError:  # the part may read it only where its dependencies are installed
                return
        package = vars(package).get(attribute)
