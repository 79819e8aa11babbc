"""Refuse packed lines: a conditional expression within another, and comments that switch the formatter off."""

import ast
import io
import re
import tokenize
from collections.abc import Iterator

from wording.source import Finding, SourceFile

FORMATTER_OFF = re.compile(r"\bfmt:\s*(skip|off)\b")


def check(source: SourceFile) -> Iterator[Finding]:
    """Yield a finding for each packed line."""
    for line in sorted({node.lineno for node in source.nodes if _is_nested_conditional(node)}):
        message = "nested conditional expression; use if statements, or name the inner value"
        yield Finding(source.path, line, "nested-conditional", message)
    if not FORMATTER_OFF.search(source.text):  # tokenizing is slow, and only tells comments from strings
        return
    for token in tokenize.generate_tokens(io.StringIO(source.text).readline):
        if token.type == tokenize.COMMENT and (match := FORMATTER_OFF.search(token.string)):
            message = f"remove {match[0]!r}; if the formatted code is too tall, name an intermediate value"
            yield Finding(source.path, token.start[0], "formatter-off", message)


def _is_nested_conditional(node: ast.AST) -> bool:
    return isinstance(node, ast.IfExp) and sum(isinstance(inner, ast.IfExp) for inner in ast.walk(node)) > 1
