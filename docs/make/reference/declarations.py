"""Meanings of fields and constants, read from the comments and docstrings with which the source declares them."""

import ast
import inspect
import re
from annotationlib import Format, get_annotations
from collections.abc import Iterator, Sequence
from itertools import pairwise, takewhile
from types import ModuleType
from typing import Any, is_typeddict

_ENTRY = re.compile(r"^(\w+(?:, \w+)*)(?: : .*|: (.*))?((?:\n {4}.*)*)$", re.MULTILINE)
"""An attribute in a docstring: ``low, high: text``, or numpydoc's name with an indented text below it."""


def fields(cls: type) -> dict[str, str]:
    """Return the meaning of each public field that a class declares; a TypedDict includes those of its bases.

    A meaning is the comment beside or above the field, or its entry in the docstring of the class. Fields that share an
    entry share a key, as in ``low, high``. Raises LookupError: a field has no meaning.
    """
    meanings = _entries(cls) | _comments(cls)
    described = {name for names in meanings for name in names.split(", ")}
    if missing := [
        name for name in get_annotations(cls, format=Format.FORWARDREF) if name[0] != "_" and name not in described
    ]:
        raise LookupError(f"the manual prints the meaning of {cls.__name__}.{missing[0]}; give it a comment")
    return {name: text for name, text in meanings.items() if name[0] != "_"}


def attributes(cls: type) -> dict[str, str]:
    """Return `fields`, and the public properties and methods of the class itself with the prose of their docstrings."""
    meanings = fields(cls)
    for name, member in vars(cls).items():
        if name[0] == "_" or not (isinstance(member, property) or inspect.isfunction(member)):
            continue
        prose = re.split(r"\n\w+\n-{3,}|\n>>>", inspect.getdoc(member) or "")[0]
        meanings[name if isinstance(member, property) else f"{name}()"] = prose
    return meanings


def constants(module: ModuleType) -> dict[str, str]:
    """Return the docstring of each constant of a module that has one, by name."""
    return dict(_docstrings(ast.parse(inspect.getsource(module)).body))


def codes(module: ModuleType, *values: str) -> dict[str, str]:
    """Return the docstrings of a module's text constants by their values: of these, or else of all."""
    members = vars(module)
    meanings = {members[name]: text for name, text in constants(module).items() if isinstance(members[name], str)}
    return {value: meanings[value] for value in values or meanings}


def flags(cls: type) -> dict[str, str]:
    """Return the docstring of each attribute that the constructor of a class sets."""
    nodes = ast.walk(ast.parse(inspect.getsource(cls)))
    init = next(node for node in nodes if isinstance(node, ast.FunctionDef) and node.name == "__init__")
    return {name.removeprefix("self."): text for name, text in _docstrings(init.body)}


def paragraphs(function: Any) -> list[str]:
    return (inspect.getdoc(function) or "").split("\n\n")


def _docstrings(body: Sequence[ast.stmt]) -> Iterator[tuple[str, str]]:
    for statement, following in pairwise(body):
        match statement, following:
            case (ast.Assign([target]) | ast.AnnAssign(target), ast.Expr(ast.Constant(str(text)))):
                if not isinstance(target, ast.Tuple):
                    yield ast.unparse(target), text


def _entries(cls: type) -> dict[str, str]:
    entries = _ENTRY.findall((inspect.getdoc(cls) or "").partition("\n")[2])
    return {names: first + rest for names, first, rest in entries if first or rest}


def _comments(cls: type) -> dict[str, str]:
    source = inspect.getsource(cls)
    lines = [line.strip() for line in source.splitlines()]
    (definition,) = ast.parse(source).body
    assert isinstance(definition, ast.ClassDef)
    comments = {}
    for node in definition.body:
        if isinstance(node, ast.AnnAssign):
            above = list(takewhile(lambda line: line.startswith("#"), reversed(lines[: node.lineno - 1])))
            beside = lines[node.lineno - 1].partition("  # ")[2]
            if text := beside or " ".join(line.removeprefix("# ") for line in reversed(above)):
                comments[ast.unparse(node.target)] = text
    if is_typeddict(cls):  # which forgets its bases at run time
        bases = (getattr(inspect.getmodule(cls), ast.unparse(base)) for base in definition.bases)
        for base in filter(is_typeddict, bases):
            comments |= {name: text for name, text in _comments(base).items() if name not in comments}
    return comments
