"""Import paths of a release: what its manual, notebooks, apps and stored code import."""

import json
import re
from pathlib import Path

FROM_IMPORT = re.compile(r"^\s*from (workbench[\w.]*) import ([\w, ]+)", re.MULTILINE)
DOTTED_NAME = re.compile(r"`(workbench(?:\.\w+)+)\.(\w+)[(`]")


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
