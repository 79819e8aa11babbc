"""Refuse docstrings that begin as a riddle, and citations of pages outside the repository.

A docstring begins with a verb (function) or a noun (class, constant, module), and says what the thing does or is.
"""

import ast
import re
from collections.abc import Iterator

from wording.source import Finding, SourceFile

RIDDLE = re.compile(
    r"(What|Who|Whom|Whose|Whoever|Whatever|Whichever|How|When|Where|Why|So (many|much|long|often|far)|"
    r"Nobody|Somebody|Anybody|Everybody|Those|They)\b"
)
OUTSIDE = re.compile(r"\b(DESIGN|PROTOCOL|ALGORITHM|REPORTED|REDESIGN)\b(?!_)|\b[Ss]ections? \d")
PAPER_SECTION = re.compile(r"arXiv\s+\d{4}\.\d{5},\s+Section \d")
"""A section of a named paper, which any reader can look up."""


def check(source: SourceFile) -> Iterator[Finding]:
    """Yield a finding for each docstring that has to be written anew."""
    for line, text in _docstrings(source):
        if RIDDLE.match(text):
            message = f"begins with {text.split()[0]!r}; say what it does (a verb) or is (a noun)"
            yield Finding(source.path, line, "riddle", message)
        if match := OUTSIDE.search(PAPER_SECTION.sub("", text)):
            message = f"cites {match[0]!r}, which is not in the repository; cite a page of docs/, or say it here"
            yield Finding(source.path, line, "outside-citation", message)


def _docstrings(source: SourceFile) -> Iterator[tuple[int, str]]:
    """Yield line and text of every string that stands alone: of modules, classes, functions and attributes."""
    for node in source.nodes:
        if isinstance(node, ast.Expr) and isinstance(node.value, ast.Constant) and isinstance(node.value.value, str):
            yield node.lineno, node.value.value.strip()
