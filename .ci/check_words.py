#!/usr/bin/env python3
"""Refuse docstrings that begin as a riddle, and citations of pages outside the repository.

A docstring begins with a verb (function) or a noun (class, constant, module), and says what the thing does or is.
Run by ``make check``; prints one line for each finding.
"""

from __future__ import annotations

import ast
import re
import sys
from collections.abc import Iterator
from pathlib import Path

ROOT = Path(__file__).resolve().parent.parent
FOLDERS = ("workbench", "tests", "docs", "apps", "data", ".ci")
RIDDLE = re.compile(
    r"(What|Who|Whom|Whose|Whoever|Whatever|Whichever|How|When|Where|Why|So (many|much|long|often|far)|"
    r"Nobody|Somebody|Anybody|Everybody|Those|They)\b"
)
OUTSIDE = re.compile(r"\b(DESIGN|PROTOCOL|ALGORITHM|REPORTED|REDESIGN)\b(?!_)|\b[Ss]ections? \d")


def docstrings(tree: ast.AST) -> Iterator[tuple[int, str]]:
    """Yield line and text of every string that stands alone: of modules, classes, functions and attributes."""
    for node in ast.walk(tree):
        if isinstance(node, ast.Expr) and isinstance(node.value, ast.Constant) and isinstance(node.value.value, str):
            yield node.lineno, node.value.value.strip()


def findings(path: Path) -> Iterator[str]:
    """Yield a line for each docstring that has to be written anew."""
    for line, text in docstrings(ast.parse(path.read_text(encoding="utf-8"))):
        where = f"{path.relative_to(ROOT)}:{line}"
        if RIDDLE.match(text):
            yield f"{where}: begins with {text.split()[0]!r}; say what it does (a verb) or is (a noun)"
        if match := OUTSIDE.search(text):
            yield f"{where}: cites {match[0]!r}, which is not in the repository; cite a page of docs/, or say it here"


def main() -> int:
    """Check all Python files; return 1 if something was found."""
    problems = [line for folder in FOLDERS for path in sorted((ROOT / folder).rglob("*.py")) for line in findings(path)]
    print("\n".join(problems), end="\n" if problems else "")
    return 1 if problems else 0


if __name__ == "__main__":
    sys.exit(main())
