"""Print a digest of the dependencies and the packaging, which ``make test-install`` compares with a stored one."""

import hashlib
import json
import tomllib
from pathlib import Path


def packaging_digest(root):
    pyproject = tomllib.loads((root / "pyproject.toml").read_text(encoding="utf-8"))
    del pyproject["project"]["version"]
    links = [path for path in (root / "workbench" / "examples").rglob("*") if path.is_symlink()]
    inputs = {
        "project": pyproject["project"],
        "build-system": pyproject["build-system"],
        "setuptools": pyproject["tool"]["setuptools"],
        "lock": (root / "requirements.lock").read_text(encoding="utf-8"),
        "links": {str(link.relative_to(root)): str(link.readlink()) for link in links},
    }
    return hashlib.sha256(json.dumps(inputs, sort_keys=True).encode()).hexdigest()


if __name__ == "__main__":
    print(packaging_digest(Path(__file__).parents[1]))
