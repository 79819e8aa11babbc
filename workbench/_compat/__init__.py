"""Import paths of earlier releases.

Users' programs and the code stored with runs import modules and names that have since moved. An import hook serves
them from the tables in `released_paths`. The workbench itself uses today's paths only.
"""

import sys
from collections.abc import Sequence
from functools import partial
from importlib import import_module
from importlib.machinery import ModuleSpec, PathFinder, SourceFileLoader
from types import ModuleType
from typing import Any

from workbench._compat.released_paths import MOVED_MODULES, RENAMED_NAMES

PREFIX = "workbench."


def install() -> None:
    """Add the import hook, once."""
    if not any(isinstance(finder, ReleasedPathFinder) for finder in sys.meta_path):
        sys.meta_path.insert(0, ReleasedPathFinder())


class ReleasedPathFinder:
    """Meta path finder for the modules that moved, and for those in which a name changed."""

    def find_spec(self, name: str, path: Sequence[str] | None, target: ModuleType | None = None) -> ModuleSpec | None:
        key = name.removeprefix(PREFIX)
        if not name.startswith(PREFIX) or (key not in MOVED_MODULES and key not in RENAMED_NAMES):
            return None
        spec = PathFinder.find_spec(name, path)
        # A folder without __init__.py is what git leaves of a moved package that had a __pycache__.
        if spec is not None and spec.origin is not None:
            if isinstance(spec.loader, SourceFileLoader):
                spec.loader = ForwardingLoader(name, spec.origin)
            return spec
        is_package = any(other.startswith(f"{key}.") for other in MOVED_MODULES)
        return ModuleSpec(name, AliasLoader(), is_package=is_package)  # type: ignore[arg-type]


class ForwardingLoader(SourceFileLoader):
    """Loader of a module that still exists, and that also answers to the names that it had."""

    def exec_module(self, module: ModuleType) -> None:
        super().exec_module(module)
        vars(module).setdefault("__getattr__", partial(_released_attribute, module))


class AliasLoader:
    """Loader of an empty module that forwards every attribute to its successor."""

    def create_module(self, spec: ModuleSpec) -> ModuleType | None:
        if spec.name != "workbench.simulate":
            return None
        from workbench.utils.callable_package import CallablePackage

        return CallablePackage(spec.name)  # importing it takes the place of the function wb.simulate

    def exec_module(self, module: ModuleType) -> None:
        successor = import_module(PREFIX + MOVED_MODULES[module.__name__.removeprefix(PREFIX)])
        vars(module).update(__getattr__=partial(_released_attribute, module), __dir__=partial(dir, successor))


def _released_attribute(module: ModuleType, name: str) -> Any:
    """Return what ``name`` was in an earlier release of a module that does not define it."""
    key = module.__name__.removeprefix(PREFIX)
    if name in RENAMED_NAMES.get(key, {}):
        home, _, new_name = RENAMED_NAMES[key][name].rpartition(".")
        return getattr(import_module(PREFIX + home) if home else module, new_name)
    if key in MOVED_MODULES and name == "__all__":
        successor = MOVED_MODULES[key]
        names = [*dir(import_module(PREFIX + successor)), *RENAMED_NAMES.get(successor, {})]
        return [public for public in names if not public.startswith("_")]
    if key in MOVED_MODULES and not name.startswith("__") and not _is_submodule(module, name):
        return getattr(import_module(PREFIX + MOVED_MODULES[key]), name)
    raise AttributeError(f"module {module.__name__!r} has no attribute {name!r}")


def _is_submodule(package: ModuleType, name: str) -> bool:
    """Return whether a package has this module: ``from package import module`` asks for the attribute first."""
    return PathFinder.find_spec(f"{package.__name__}.{name}", vars(package).get("__path__", [])) is not None
