"""A parsed Python file, and a finding in it."""

import ast
from pathlib import Path
from typing import NamedTuple


class Finding(NamedTuple):
    """A broken rule: ``code`` names the rule, and ``message`` says what to write instead."""

    path: str
    line: int
    code: str
    message: str


class SourceFile:
    """A Python file with its path from the root of the checkout, its text, and all nodes of its syntax tree."""

    def __init__(self, root: Path, path: Path) -> None:
        self.path = path.relative_to(root).as_posix()
        self.text = path.read_text(encoding="utf-8")
        self.nodes = list(ast.walk(ast.parse(self.text, self.path)))
