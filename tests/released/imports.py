"""Import paths of a release: its modules, what they export, and what its manual, notebooks and apps import."""

from __future__ import annotations

import importlib
import json
import re
from pathlib import Path

FROM_IMPORT = re.compile(r"^\s*from (workbench[\w.]*) import ([\w, ]+)", re.MULTILINE)
DOTTED_NAME = re.compile(r"`(workbench(?:\.\w+)+)\.(\w+)[(`]")


def module_names(root):
    """Return the dotted names of all modules in the checkout ``root``."""
    paths = [path.relative_to(root).with_suffix("") for path in (root / "workbench").rglob("*.py")]
    names = {".".join(path.parts).removesuffix(".__init__") for path in paths}
    return sorted(name for name in names if not name.startswith(("workbench.examples.", "workbench.__main__")))


def documented_imports(root):
    """Return the (module, name) pairs that the manual, the notebooks and the apps of ``root`` use."""
    texts = [path.read_text(encoding="utf-8") for path in [*root.glob("*.md"), *root.glob("docs/**/*.md")]]
    texts += [path.read_text(encoding="utf-8") for path in root.glob("apps/*.py")]
    for path in root.glob("notebooks/*.ipynb"):
        texts += ["".join(cell["source"]) for cell in json.loads(path.read_text(encoding="utf-8"))["cells"]]
    return imports_in(texts)


def imports_in(texts):
    pairs = set()
    for text in texts:
        pairs.update(DOTTED_NAME.findall(text))
        for module, names in FROM_IMPORT.findall(text):
            pairs.update((module, name.split()[0]) for name in names.split(","))
    return pairs


def stored_imports(runs):
    """Return the (module, name) pairs that the code stored with the runs in the folder ``runs`` imports."""
    return imports_in(path.read_text(encoding="utf-8") for path in Path(runs).rglob("*.py"))


def exported_names(modules):
    """Return the (module, name) pairs of every ``__all__``."""
    return {(module, name) for module in modules for name in getattr(importlib.import_module(module), "__all__", ())}
